// The ring of regions, the lag of each link, the volumes and their conflicts.

import { confirm, menu } from "../actions.js";
import { resource } from "../api.js";
import { h } from "../dom.js";
import { count, dateTime, duration, number, percent, quoted, size } from "../format.js";
import { state } from "../state.js";
import { action, actionColumn, badge, card, empty, fromLeader, loaded, notice, table } from "../widgets.js";

const LEVELS = {
  active: "healthy",
  "awaits resync": "warning",
  resyncing: "warning",
  restored: "error",
  stopped: "error",
};
const FILES = { both: "Keep both files", this: "Replace the other file with this one", other: "Delete this file" };
const KINDS = {
  name: ["Another file took its name", FILES],
  write: ["Two regions wrote it", FILES],
  removal: ["Removed while in use", { both: "Keep it as it is", this: "Give it its old name, if that is free", other: "Delete it" }],
  move: ["A move was skipped", { both: "Leave it where it is", other: "Move it to the other path" }],
  unsent: ["Not sent before a resync", { both: "Copy it to /lost+found", other: "Delete it" }],
};
const RADIUS = 38;
const seconds = (value, perSecond) => (value == null ? null : value / perSecond);

const resolve = ({ inode, kind, path, other_path }) =>
  confirm({
    title: `Resolve ${path}`,
    effect: `${KINDS[kind][0]}. The other path is ${other_path}. A deleted or replaced file is gone in all regions.`,
    fields: menu("keep", "Decision", Object.entries(KINDS[kind][1])),
    verb: "Resolve",
    command: ({ keep }) => `volume conflict resolve ${quoted(path)} --keep ${keep}`,
    call: ({ keep }) => ["volume/conflict/resolve", { path, inode, keep }],
    then: () => toast("The conflict is resolved"),
  });

function ring({ ring, region, links }) {
  const node = (name, index) => {
    const angle = (2 * Math.PI * index) / ring.length;
    const link = links.find((link) => link.region === name);
    const detail = name === region ? "this region" : !link.up ? "silent" : link.lag_ms ? `${duration(link.lag_ms / 1e3)} behind` : "current";
    const style = `left:${50 + RADIUS * Math.sin(angle)}%;top:${50 - RADIUS * Math.cos(angle)}%`;
    return h("div", { key: name, style }, badge(link?.up === false ? "warning" : "healthy", name), h("small", detail));
  };
  return h(".region-ring", h("svg", { viewBox: "0 0 100 100", "aria-hidden": "true" }, h("circle", { cx: 50, cy: 50, r: RADIUS })), ring.map(node));
}

const linkTable = (rows) =>
  table("links", rows, [
    { name: "Region", value: (row) => row.region },
    { name: "State", cell: (row) => (row.up ? badge("healthy", "up") : badge("warning", "silent")) },
    { name: "Lag", format: duration, value: (row) => seconds(row.lag_ms, 1e3) },
    { name: "Round trip", format: duration, value: (row) => seconds(row.round_trip_us, 1e6) },
    { name: "Sent", format: size, value: (row) => row.sent_bytes },
    { name: "Received", format: size, value: (row) => row.received_bytes },
  ], (row) => row.region);

const lag = ({ region, changes, bytes }) => h("span.chip", `${region}: ${changes ? `${count(changes, "change")}, ${size(bytes)}` : "current"}`);

const volumeTable = (rows) =>
  table("volumes", rows, [
    { name: "Volume", value: (row) => row.name },
    { name: "Mode", value: (row) => row.mode },
    { name: "State", cell: (row) => badge(LEVELS[row.state] ?? "info", row.state) },
    { name: "Home", cell: (row) => row.home ?? "–" },
    { name: "Lag by region", cell: (row) => row.lags.map(lag) },
    { name: "Backlog", format: percent, value: (row) => row.backlog_percent / 100 },
    { name: "Conflicts", format: number, value: (row) => row.conflicts },
  ], (row) => row.volume);

function conflictTable({ conflicts: rows }) {
  if (!rows.length) return empty("There is no conflict.");
  return table("conflicts", rows, [
    { name: "Path", kind: "wide", value: (row) => row.path },
    { name: "Cause", value: (row) => KINDS[row.kind][0] },
    { name: "Time", format: dateTime, value: (row) => Date.parse(row.time) },
    ...actionColumn((row) => action("Resolve", () => resolve(row))),
  ], (row) => row.inode);
}

export default function regions() {
  const { regions, health } = state.live;
  if (!regions) return fromLeader(!health.leaderless && empty("This cluster is in no federation. `mooseng region init NAME` begins one."));
  const reasons = health.reasons.filter(({ topic }) => topic === "regions");
  const paths = Object.fromEntries(((state.user.operator && resource("volume/ls", {}, 10).value?.volumes) || []).map(({ volume, name }) => [volume, name]));
  const volumes = regions.volumes.map((row) => ({ ...row, name: paths[row.volume] ?? row.name }));
  return [
    reasons.length > 0 && h(".notices", reasons.slice(0, 5).map(({ level, text }) => notice(level.toLowerCase(), text))),
    h(".columns",
      card("Ring", "changes travel clockwise", ring(regions)),
      card("Links", count(regions.gateways.length, "gateway"), regions.links.length ? linkTable(regions.links) : empty("`mooseng token create region` invites a region."))),
    card("Volumes", null, volumes.length ? volumeTable(volumes) : empty("`mooseng volume create PATH` creates one.")),
    state.user.operator && card("Conflicts", "the first 1,000", loaded(resource("volume/conflict/ls", { limit: 1000 }, 10), conflictTable)),
  ];
}
