// The search in the audit log of a metalogger, and the named cursors of its feed.

import { reloadAll, resource } from "./api.js";
import { h } from "./dom.js";
import { count, dateTime, duration, toTime } from "./format.js";
import { changed, go, parameter } from "./state.js";
import { badge, card, choice, empty, loaded, options, table } from "./widgets.js";

const FILTERS = ["path", "uid", "principal", "operations", "since", "until"];
const KINDS = [
  ["", "Everything"], ["create,link,remove,rename,write,attributes", "Changes of files"], ["remove", "Removals"],
  ["refused", "Refusals"], ["open", "Opens"], ["admin,call", "Administration"], ["session", "Sessions"],
];
const LEVELS = { refused: "warning", gap: "error", lost: "error", damaged: "error" };

/** The form has local times, and the URL seconds since 1970. */
function localTime(seconds) {
  const time = new Date(seconds * 1000);
  return seconds > 0 && seconds < 2 ** 32 ? new Date(time - time.getTimezoneOffset() * 60000).toISOString().slice(0, 16) : "";
}

function submit(event) {
  event.preventDefault();
  const values = Object.fromEntries(new FormData(event.target));
  for (const name of ["since", "until"]) values[name] &&= Date.parse(values[name]) / 1000;
  go(changed({ ...values, after: null }));
  reloadAll();
}

function form() {
  const field = (label, name, attributes) => h("label", label, h("input", { name, value: parameter(name), autocomplete: "off", ...attributes }));
  const time = (label, name) => field(label, name, { type: "datetime-local", min: "1970-01-02T00:00", max: "2100-01-01T00:00", value: localTime(parameter(name)) });
  const kind = parameter("operations") ?? "";
  const kinds = KINDS.some(([value]) => value === kind) ? KINDS : [...KINDS, [kind, kind]];
  return h("form.filters", { "aria-label": "Audit search", onsubmit: submit },
    field("At or below the path", "path", { placeholder: "/home/anna" }),
    field("Principal", "principal", { placeholder: "mount/laptop" }),
    field("User ID", "uid", { type: "number", min: 0, max: 2 ** 32 - 1 }),
    h("label", "Kind", h("select", { name: "operations", value: kind }, options(kinds, kind))),
    time("Since", "since"),
    time("Until", "until"),
    h("button.primary", "Search"));
}

const only = (filter, text) => h("a", { href: changed({ ...filter, after: null }) }, text);
const pathLink = (path) => h("div", only({ path }, h("span.name", path)));

function actor({ principal, uid, region, peer }) {
  const parts = [principal && only({ principal }, principal), uid != null && only({ uid }, `uid ${uid}`), region != null && `region ${region}`, peer];
  return h(".parts", parts.filter(Boolean).map((part) => h("div", part)));
}

function subject(line) {
  const { path, from, inode, action, detail, error } = line;
  const notes = [line.op === "lost" && `${count(line.count ?? 0, "note")} missing`, action, detail, error].filter(Boolean);
  return [
    h(".parts", from && [pathLink(from), h("div", line.exchange ? "↔" : "→")], path ? pathLink(path) : inode && `inode ${inode}`),
    notes.length > 0 && h(path || inode ? "small.name" : "span.name", notes.join(": ")),
  ];
}

const COLUMNS = [
  { name: "Time", cell: ({ time }) => h("span.muted", { title: time }, Date.parse(time) ? dateTime(Date.parse(time)) : "–") },
  { name: "Kind", cell: ({ op, error }) => badge(LEVELS[op] ?? (error ? "warning" : "info"), op) },
  { name: "Who", cell: actor },
  { name: "What", kind: "wide", cell: subject },
];

function results({ items: lines, next, metalogger }) {
  const more = next && h("a.more", { href: changed({ after: next, metalogger }) }, lines.length ? "Older lines" : "Search older files");
  if (lines.length) return [h(".log", table("audit log", lines, COLUMNS)), more];
  return [empty(next ? "No line matches so far." : "No line matches. The log cannot show what a mount answers from its cache."), more];
}

function cursors(metaloggers) {
  const rows = metaloggers.flatMap(({ name, cursors }) => cursors.map((cursor) => ({ ...cursor, metalogger: name })));
  if (!rows.length) return empty("There is none. `mooseng file watch PATH --name NAME` creates one, as each hook does.");
  return table("cursors", rows, [
    { name: "Name", value: ({ name }) => name, cell: ({ name }) => h("b", name) },
    { name: "Metalogger", value: ({ metalogger }) => metalogger },
    { name: "State", cell: ({ behind }) => (behind ? badge("warning", "behind") : badge("healthy", "keeps up")) },
    { name: "Lag", format: duration, value: ({ lag_ms }) => lag_ms / 1000 },
  ]);
}

function search({ metaloggers }) {
  const names = metaloggers.filter(({ address }) => address).map(({ name }) => [name, `Metalogger ${name}`]);
  if (!metaloggers.length) return card("Audit log", null, empty("The audit log needs a metalogger. `mooseng server metalogger --help` shows how to run one."));
  const given = Object.fromEntries([...FILTERS, "metalogger", "after"].map((name) => [name, parameter(name)]));
  const found = resource("security/audit/search", { ...given, since: toTime(given.since), until: toTime(given.until) });
  const source = names.length > 1 || parameter("metalogger")
    ? choice("Metalogger", "metalogger", [["", "Any metalogger"], ...names], { after: null })
    : found.value && h("span", "from the metalogger ", h("b", found.value.metalogger));
  return [
    h("section.card", form()),
    card("Newest first", [parameter("after") && only({}, "Back to the newest"), source], loaded(found, results)),
    card("Named cursors", "how long their oldest event has waited", cursors(metaloggers)),
  ];
}

export const auditLog = () => loaded(resource("metaloggers", {}, 2), search);
