// A browser with a treemap of directory totals, the parts of a file, and lists of files by their redundancy.

import { grant, setClass, setQuota } from "../actions.js";
import { resource } from "../api.js";
import { h } from "../dom.js";
import { child, count, date, number, size, sum } from "../format.js";
import { fileHolders } from "../holders.js";
import { allSnapshots, snapshots, snapshotsFigure } from "../snapshots.js";
import { changed, link, parameter, state } from "../state.js";
import { trash, trashFigure } from "../trash.js";
import { action, actionColumn, anchor, badge, card, empty, entryName, figure, fullness, loaded, notice, serverLevel, table } from "../widgets.js";

const TILES_MAX = 30;
const OWNERS_MAX = 20000;
/** Smaller entries share one tile. */
const TILE_SHARE_MIN = 0.015;
const SEARCHES = { unreadable: "Unreadable files", "at-risk": "Files at risk", incomplete: "Files that lack a part" };

/** Splits items, largest first, into two halves along the longer side, and so on. `aspect` is width by height. */
function split(items, aspect, tile) {
  if (items.length === 1) return tile(items[0]);
  const bytes = (some) => sum(some, (item) => item.bytes);
  const middle = Math.max(items.findIndex((item, index) => bytes(items.slice(0, index)) + item.bytes / 2 > bytes(items) / 2), 1);
  const isRow = aspect > 1.4;
  return h(".split", { class: !isRow && "down" }, [items.slice(0, middle), items.slice(middle)].map((half) => {
    const share = bytes(half) / bytes(items);
    return h("div", { style: `flex:${share * 100}` }, split(half, isRow ? aspect * share : aspect / share, tile));
  }));
}

function treemap(directory, entries) {
  const items = entries.filter((entry) => entry.bytes > directory.bytes * TILE_SHARE_MIN).slice(0, TILES_MAX);
  const rest = directory.bytes - sum(items, (item) => item.bytes);
  const tile = ({ name, bytes, kind }) => {
    const attributes = { class: kind, title: `${name}: ${size(bytes)}`, style: `--depth:${14 + (30 * bytes) / items[0].bytes}%` };
    const href = kind && link("/files", { path: child(directory.name, name) });
    return h(kind ? "a.area" : ".area", { ...attributes, href }, h("b", name), h("span", size(bytes)));
  };
  const all = rest > directory.bytes * TILE_SHARE_MIN ? [...items, { name: "Everything else", bytes: rest }] : items;
  return items.length > 0 && h(".treemap", split(all, innerWidth / 320, tile));
}

function directory({ entry, entries, next }) {
  if (!entries.length) return card("Entries", null, empty("This directory is empty. Fill it through a mount: `mooseng mount DIRECTORY`."));
  const sorted = entries.toSorted((one, other) => other.bytes - one.bytes);
  const name = (row) => entryName(row, link("/files", { path: child(entry.name, row.name) }));
  return [
    treemap(entry, sorted),
    card("Entries", next && [`${entries.length} at a time`, h("a.button", { href: changed({ cookie: next }) }, "Next")], table("entries", sorted, [
      { name: "Name", kind: "wide", value: (row) => row.name, cell: name },
      { name: "Size", format: size, value: (row) => row.bytes },
      { name: "Inodes", format: number, value: (row) => (row.kind === "directory" ? row.inodes : null) },
      { name: "Quota", format: size, value: (row) => row.quota?.bytes },
      { name: "Class", value: (row) => row.class },
      { name: "Owner", value: (row) => `${row.uid}:${row.gid}` },
      { name: "Modified", format: date, value: (row) => Date.parse(row.modified) },
    ])),
  ];
}

function part({ server: id, damaged }) {
  const bucket = state.live.slices.buckets.find((one) => one.bucket === id);
  if (bucket) return badge(damaged ? "error" : "healthy", `${damaged ? "damaged in " : ""}bucket ${bucket.label || id}`);
  const server = state.live.servers.find(({ source }) => source === `chunk/${id}`);
  if (!server) return badge("warning", "missing");
  const note = damaged ? "damaged" : server.state !== "alive" && server.state;
  return h("a.badge.tile", { class: damaged ? "error" : serverLevel(server), href: link(`/servers/${server.source}`) }, id, note && h("small", note));
}

const file = ({ slices, more_slices }) =>
  card("Slices", more_slices && `the first ${slices.length}`, !slices.length ? empty("It has no data.") : table("slices", slices, [
    { name: "Slice", cell: (row) => row.slice },
    { name: "Size", format: size, value: (row) => row.length_bytes },
    { name: "Stored size", format: size, value: (row) => row.stored_bytes },
    { name: "Stage", format: number, value: (row) => row.stage },
    { name: "Stored as", cell: (row) => row.class },
    { name: "Chunk servers of its parts", kind: "wide", cell: ({ parts }) => (parts.length ? h(".tiles", parts.map(part)) : "still in the metadata") },
  ]));

function summary({ name: path, kind, retention_seconds, bytes, inodes, quota, uid, gid, mode, class: storageClass }) {
  const limited = (name, value, limit, format) => limit == null
    ? figure(name, format(value), kind === "directory" ? "no quota" : "as programs see it")
    : figure(name, [format(value), h("small", ` of ${format(limit)}`)], fullness(value / limit));
  return h(".figures",
    limited("Size", bytes, quota?.bytes ?? quota?.soft_bytes, size),
    kind === "directory" && limited("Files and directories", inodes, quota?.inodes ?? quota?.soft_inodes, number),
    figure("Storage class", storageClass, "for new data"),
    kind === "directory" && [snapshotsFigure(path), trashFigure(retention_seconds)],
    figure("Owner", `${uid}:${gid}`, `mode ${mode.toString(8).padStart(4, "0")}`));
}

function browser(path) {
  const listing = resource("files", { path, cookie: parameter("cookie") });
  const entry = listing.value?.entry;
  const names = path.split("/").filter(Boolean);
  const crumb = (name, index) => [h("span.muted", " / "), anchor("/files", { path: `/${names.slice(0, index + 1).join("/")}` }, name)];
  return [
    h(".toolbar", h("h2.title.name", anchor("/files", {}, "Root"), names.map(crumb)),
      entry && h(".buttons", h("a.button", { href: link("/files", { show: "owners" }) }, "Users and groups"),
        action("Set class", () => setClass(entry)),
        entry.kind === "directory" && [action("Set quota", () => setQuota(entry)), action("Grant access", () => grant(path))])),
    loaded(listing, (value) => [summary(entry), entry.kind === "directory" ? directory(value) : file(value)]),
    entry?.kind === "directory" && [h(".stack", { id: "snapshots" }, snapshots(path)), h(".stack", { id: "trash" }, trash(entry))],
    fileHolders(path),
  ];
}

function search(filter, losses) {
  const found = resource("file/find", Object.hasOwn(SEARCHES, filter) ? { [filter.replace("-", "_")]: true } : { class: filter, losses });
  const condition = losses < 0 ? "are unreadable" : `can lose ${count(+losses, "more part")}`;
  const title = Object.hasOwn(SEARCHES, filter) ? SEARCHES[filter] : `Files with ${filter} slices that ${condition}`;
  return card(title, found.value && count(found.value.items.length, "file"), loaded(found, ({ items, complete }) => [
    !complete && h(".body", notice("info", "there may be more; `mooseng file find` lists all files that are in danger")),
    items.length ? table("paths", items, [{ name: "Path", kind: "wide", cell: ({ path }) => anchor("/files", { path }, path) }]) : empty("None found."),
  ]));
}

/** In the form that a directory's entry has. */
const ownerRow = ({ user, id, bytes, inodes, grace_seconds }) => ({
  kind: user == null ? "group" : "user", id, bytes: bytes.used, inodes: inodes.used,
  quota: { bytes: bytes.hard, soft_bytes: bytes.soft, inodes: inodes.hard, soft_inodes: inodes.soft, grace_seconds },
  grace_end: [bytes.grace_end, inodes.grace_end].filter(Boolean).toSorted()[0],
});

function owners() {
  const listing = resource("quota/ls", { users: true, groups: true, limit: OWNERS_MAX }, 10);
  const columns = (name, field, format) => [
    { name, format, value: (row) => row[field] },
    { name: `${name}: soft limit`, format, value: (row) => row.quota?.[`soft_${field}`] },
    { name: `${name}: hard limit`, format, value: (row) => row.quota?.[field] },
  ];
  const isFull = (row) => ["bytes", "inodes"].some((field) => row[field] >= (row.quota?.[field] ?? Infinity));
  const mark = (row) => (isFull(row) ? badge("error", "full") : row.grace_end && badge("warning", `grace until ${date(Date.parse(row.grace_end))}`));
  return card("Users and groups", "without volumes, the trash and snapshots", loaded(listing, ({ quotas, partial }) => [
    partial && h(".body", notice("warning", "a metadata group does not answer, so the use may be too low")),
    quotas.length === OWNERS_MAX && h(".body", notice("info", "there may be more; `mooseng quota ls --users --groups` lists all")),
    table("owners", quotas.map(ownerRow).toSorted((one, other) => other.bytes - one.bytes), [
      { name: "Owner", kind: "wide", value: (row) => row.id, cell: (row) => [`${row.kind} ${row.id} `, mark(row)] },
      ...columns("Size", "bytes", size),
      ...columns("Inodes", "inodes", number),
      ...actionColumn((row) => action("Set quota", () => setQuota(row))),
    ]),
  ]));
}

export default function files() {
  if (parameter("show") === "owners") return owners();
  if (parameter("show") === "snapshots") return allSnapshots();
  return parameter("find") ? search(parameter("find"), parameter("losses")) : browser(parameter("path") ?? "/");
}
