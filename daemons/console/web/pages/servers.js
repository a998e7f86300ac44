// Racks as columns, hosts as cards and disks as bars or as a row of tiles; a table of all servers; and the page of one server.

import { addHost, cancelDrain, drain, endMaintenance, rebalance, replaceHost, retire, startMaintenance, stopRebalance } from "../actions.js";
import { h } from "../dom.js";
import { count, date, dateTime, duration, number, percent, sentence, size } from "../format.js";
import { chart, series } from "../history.js";
import { link, parameter, state } from "../state.js";
import {
  LOAD_COLUMNS, action, anchor, badge, card, contains, empty, facts, filter, fullness, isChunk, limited, loadColumn, notice, racks,
  serverLevel, serverLink, serverName, serverOrders, serverWords, silenceNotice, table,
} from "../widgets.js";
import { slowCalls } from "./performance.js";

const EXPIRY_WARNING_MS = 7 * 86400e3;
/** A host with more disks shows them as a row, and has bars only for the first ones in trouble. */
const BARS_MAX = 2;
/** The tables of hosts and disks begin with so many rows, because the page has two further views of them. */
const LISTED_ROWS = 16;

const stateBadges = (server) =>
  h("span.badges", badge(serverLevel(server), server.state), serverOrders(server).map((order) => badge("info", order)));
const used = (server) => 1 - server.disk_free_bytes / server.disk_bytes;
const space = ({ disk_bytes, disk_free_bytes }) => (disk_bytes ? `${size(disk_bytes - disk_free_bytes)} of ${size(disk_bytes)} used` : "space unknown");
const labels = (server) => [server.kind, ...server.labels].filter(Boolean).join(", ");
const roundTrips = (server) => Object.entries(server.process?.round_trips_seconds ?? {}).sort((one, other) => other[1] - one[1]);

function expiry({ process }) {
  const end = Date.parse(process?.certificate_expires);
  return !end ? "–" : end - Date.parse(state.live.time) < EXPIRY_WARNING_MS ? badge("warning", date(end)) : date(end);
}

function rack([name, servers]) {
  const disk = (server) =>
    h("a.meter", { key: server.source, href: link(`/servers/${server.source}`), title: server.path },
      h("b", sentence(serverName(server.source))), stateBadges(server), fullness(used(server)),
      h("small", space(server)), server.parts_expected != null && h("small", count(server.parts_expected, "part")));
  const tile = (server) =>
    h("a.disk", {
      key: server.source, class: serverLevel(server), href: link(`/servers/${server.source}`),
      title: `${server.path} (${labels(server)}): ${server.state}, ${space(server)}`,
    }, server.server, fullness(used(server)));
  const row = (disks) => [h(".tiles", disks.map(tile)), disks.filter((server) => server.in_trouble).slice(0, BARS_MAX).map(disk)];
  const isRow = (disks) => disks.length > BARS_MAX && disks.every(isChunk);
  const host = ([host, disks]) => h(".card.host", h("h3", host), isRow(disks) ? row(disks) : disks.map(disk));
  return h("section.rack", { key: name },
    h("h2", name, h("small", count(servers.length, "server"))),
    limited("disks", [...Map.groupBy(servers, (server) => server.host)], 6, (first) => first.map(host)));
}

const COLUMNS = [
  { name: "Server", value: (server) => server.source, cell: (server) => serverLink(server.source, server.source) },
  { name: "State", value: (server) => server.state, cell: stateBadges },
  ...LOAD_COLUMNS,
  loadColumn("Disk time", "disk_mean_seconds", duration),
  { name: "Round trip", format: duration, value: (server) => roundTrips(server)[0]?.[1] },
  loadColumn("CPU", "cores", percent),
  loadColumn("Memory", "memory_bytes", size),
  { name: "Build", value: (server) => server.process?.build ?? "–" },
  { name: "Certificate ends", cell: expiry },
];

const HOST_COLUMNS = [
  { name: "Host", value: ([host]) => host },
  { name: "Number", format: String, value: ([, [first]]) => first.host_number ?? "–" },
  { name: "Rack", value: ([, servers]) => servers.find(isChunk)?.rack || "–" },
  { name: "Address", value: ([, [first]]) => first.address.replace(/:\d+$/, "") },
  { name: "Metadata", value: ([, servers]) => servers.filter((server) => !isChunk(server)).map((server) => server.state).join(", ") || "–" },
  { name: "Disks", format: number, value: ([, servers]) => servers.filter(isChunk).length },
  { name: "State", cell: ([, servers]) => hostBadge(servers.filter((server) => server.in_trouble).length, servers.length) },
];
const hostBadge = (troubled, all) => (troubled === 0 ? badge("healthy", "up") : troubled < all ? badge("warning", "degraded") : badge("error", "down"));

const DISK_COLUMNS = [
  { name: "Host", value: (disk) => disk.host },
  { name: "Disk", value: (disk) => `${disk.server}`, cell: (disk) => serverLink(disk.source, disk.server) },
  { name: "Path", value: (disk) => disk.path || "–" },
  { name: "Kind and labels", value: labels },
  { name: "Size", format: size, value: (disk) => disk.disk_bytes },
  { name: "Free", format: size, value: (disk) => disk.disk_free_bytes },
  { name: "State", value: (disk) => disk.state, cell: stateBadges },
];

function all() {
  const { health } = state.live;
  const matching = state.live.servers.filter((server) => contains(parameter("q"), serverWords(server)));
  const servers = matching.toSorted((one, other) => other.in_trouble - one.in_trouble);
  // In a large cluster, what is in trouble must be among the first.
  const columns = servers.length > 24 ? racks(servers).sort((one, other) => other[1][0].in_trouble - one[1][0].in_trouble) : racks(matching);
  return [
    h(".toolbar", filter("Number, host, rack or state"),
      h(".buttons", !health.rebalance && action("Rebalance", rebalance), action("Add a host", addHost))),
    health.rebalance && notice("info", `the ${health.rebalance}`, action("Stop rebalance", stopRebalance)),
    silenceNotice(servers),
    servers.length === 0 ? empty("No server matches. `mooseng token create host` adds a host.") : [
      limited("racks", columns, 8, (first) => h(".racks", first.map(rack))),
      card("Hosts", null, table("hosts", [...Map.groupBy(servers, (server) => server.host)], HOST_COLUMNS, ([host]) => host, LISTED_ROWS)),
      card("Disks", null, table("all-disks", servers.filter(isChunk), DISK_COLUMNS, (disk) => disk.source, LISTED_ROWS)),
      card("Load", "during the last 10 seconds", table("servers", servers, COLUMNS, (server) => server.source)),
    ],
  ];
}

function details(server) {
  const { process } = server;
  const trips = Object.fromEntries(roundTrips(server).map(([peer, seconds]) => [sentence(serverName(peer)), duration(seconds)]));
  return h(".columns",
    card("Process", anchor("/events", { q: server.source }, "Events"), facts({
      Host: server.rack ? `${server.host}, rack ${server.rack}` : server.host,
      Address: server.address,
      Started: process ? `${dateTime(Date.parse(process.started))}, as process ${process.pid}` : "does not report",
      Build: process?.build,
      "Certificate ends": process && expiry(server),
    })),
    card("Disk", null, facts({
      Path: server.path || null,
      Labels: labels(server) || null,
      Fault: server.fault,
      Opened: server.opened_percent != null ? percent(server.opened_percent / 100) : null,
      "Last scrub": server.scrub_ended && dateTime(Date.parse(server.scrub_ended)),
      Space: [space(server), fullness(used(server))],
      Free: server.disk_bytes ? size(server.disk_free_bytes) : null,
      Parts: server.parts_expected != null ? `${number(server.parts_expected)}, with ${size(server.part_bytes)}` : null,
      "Mean operation": duration(process?.load.disk_mean_seconds),
    })),
    card("Round trips", null, roundTrips(server).length ? facts(trips) : empty("It has not reported a call to another server.")));
}

function one(source) {
  const server = state.live.servers.find((server) => server.source === source);
  if (!server) return empty("There is no such server. `mooseng status -v` lists them.");
  const process = server.process_source ?? source;
  const maintenance = server.maintenance_ms_left;
  const topic = isChunk(server) ? "chunk servers" : "metadata";
  const reasons = state.live.health.reasons.filter((reason) => reason.topic === topic && reason.text.startsWith(`server ${server.server} `));
  return [
    h(".toolbar", h("h2.title", sentence(serverName(source))), stateBadges(server),
      h(".buttons", isChunk(server) && [
        maintenance == null ? action("Start maintenance", () => startMaintenance(server)) : action("End maintenance", () => endMaintenance(server)),
        server.drain ? action("Stop drain", () => cancelDrain(server)) : action("Drain", () => drain(server)),
        action("Retire", () => retire(server)),
      ], server.host_number != null && action("Replace host", () => replaceHost(server)))),
    reasons.map(({ level, text }) => notice(level.toLowerCase(), text)),
    server.drain && !reasons.some(({ text }) => text.endsWith(server.drain)) && notice("info", `it ${server.drain}`),
    maintenance != null && notice("info", `it is in maintenance for another ${duration(maintenance / 1000)}`),
    silenceNotice([server]),
    details(server),
    h(".columns", ["Throughput", "Operations per second", "Disk latency", "CPU", "Memory", "Network"].map((kind) => chart(kind, series(process)))),
    slowCalls(process),
  ];
}

export default (source) => (source ? one(source) : all());
