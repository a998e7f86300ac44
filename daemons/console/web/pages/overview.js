// The verdict of `mooseng status` with its remedies, the load, and all servers at a glance.

import { drain, retire, startMaintenance } from "../actions.js";
import { resource } from "../api.js";
import { h } from "../dom.js";
import { clock, count, date, day, duration, number, sentence, size, speed } from "../format.js";
import { chart, series } from "../history.js";
import { link, state } from "../state.js";
import {
  action, anchor, bar, card, clientName, empty, figure, fullness, isChunk, limited, loaded, newestFirst, notice, prose, racks,
  serverLevel, serverName, serverStates, silenceNotice,
} from "../widgets.js";

/** With more servers, each is a small square. */
const LABELLED_MAX = 48;

const button = (text, path, filters) => h("a.button", { href: link(path, filters) }, text);

function reason({ level, topic, text }) {
  const [hint, find] = /; `mooseng file find --([a-z-]+)` lists the files/.exec(text) ?? [""];
  const source = `${topic === "metadata" ? "meta" : "chunk"}/${/^server (\d+)/.exec(text)?.[1]}`;
  const server = state.live.servers.find((server) => server.source === source);
  const isDown = server && isChunk(server) && ["silent", "no answer"].includes(server.state);
  return notice(level.toLowerCase(), server ? text.replace(/server \d+/, serverName(source)) : text.replace(hint, ""),
    find && state.user.operator && button("Show files", "/files", { find }),
    text.includes("`mooseng snapshot ") && state.user.operator && button("Show snapshots", "/files", { show: "snapshots" }),
    topic === "metalogger" && button("Show metaloggers", "/metadata"),
    server && button("Show server", `/servers/${source}`),
    server?.state === "lost" && action("Retire", () => retire(server)),
    isDown && server.maintenance_ms_left == null && action("Start maintenance", () => startMaintenance(server)));
}

const slowDisk = (server) =>
  notice("warning",
    `${serverName(server.source)} has a slow disk: an operation takes ${duration(server.process.load.disk_mean_seconds)}, far longer than on the others`,
    button("Show server", `/servers/${server.source}`),
    isChunk(server) && !server.drain && action("Drain", () => drain(server)));

function verdict() {
  const { health, servers } = state.live;
  const notices = [...health.reasons.map(reason), ...servers.filter((server) => server.slow_disk).map(slowDisk)];
  const survival = health.data_tolerance ? `. ${sentence(health.data_tolerance)}` : "";
  if (!notices.length) return notice("healthy", `all ${servers.length} servers answer, and all data have their full redundancy${survival}`);
  return limited("reasons", notices, 5, (first) => h(".notices", first, silenceNotice(servers)));
}

function figures() {
  const { load, space, sessions } = state.live;
  const charts = link("/performance");
  return h(".figures",
    figure("Disk space used", [size(space?.used_bytes), h("small", ` of ${size(space?.total_bytes)}`)],
      fullness(space?.used_bytes / space?.total_bytes), link("/data")),
    figure("Read", speed(load.read_bytes_per_second), `${number(load.reads_per_second)} reads/s`, charts),
    figure("Write", speed(load.written_bytes_per_second), `${number(load.writes_per_second)} writes/s`, charts),
    figure("Operations", `${number(load.operations_per_second)}/s`, `from ${count(sessions.filter((one) => one.process).length, "mount")}`, link("/clients")),
    figure("Latency, p99", duration(load.p99_seconds), load.p50_seconds ? `median ${duration(load.p50_seconds)}` : "no operations", charts));
}

function serverMap() {
  const { servers } = state.live;
  const isDense = servers.length > LABELLED_MAX;
  const tile = (server) => {
    const title = `${sentence(serverName(server.source))}: ${serverStates(server)}`;
    if (isDense && !server.in_trouble) return h("i.dot", { class: serverLevel(server), title });
    return h("a.badge.tile", { key: server.source, class: serverLevel(server), title, href: link(`/servers/${server.source}`) },
      server.server, !["alive", "voter"].includes(server.state) && h("small", serverStates(server)));
  };
  const row = ([name, members]) => h(".rack-row", anchor("/servers", { q: name.replace("No rack", "") }, name), h(".tiles", members.map(tile)));
  const isUrgent = ([, members]) => isDense && members.some((server) => server.in_trouble);
  const rows = racks(servers).sort((one, other) => isUrgent(other) - isUrgent(one)).map(row);
  return card("Servers", anchor("/servers", {}, `All ${number(servers.length)}`), h(".body.tall", rows));
}

function busiest() {
  const mounts = state.live.sessions.filter((session) => session.process).slice(0, 4);
  const most = Math.max(...mounts.map(({ process }) => process.load.operations_per_second));
  const row = (session) => {
    const { source, load } = session.process;
    return h(".meter",
      anchor("/performance", { source }, clientName(session)),
      h("small", `${number(load.operations_per_second)} ops/s · ${speed(load.read_bytes_per_second + load.written_bytes_per_second)}`),
      bar(load.operations_per_second / most));
  };
  return card("Busiest clients", anchor("/clients", {}, "All clients"),
    mounts.length ? h(".body", mounts.map(row)) : empty("No mount reports. Start one with `mooseng mount DIRECTORY`."));
}

function recentEvents() {
  const isToday = (time) => date(Date.parse(time)) === date(Date.parse(state.live.time));
  const row = ({ level, time, source, kind, message }) =>
    h(`.event.${level}`, { title: `${level} from ${source}: ${message}` },
      h("small", (isToday(time) ? clock : day)(Date.parse(time))), h("span", kind === "console_action" && `${source} `, prose(message)));
  return card("Events", anchor("/events", {}, "All events"),
    loaded(resource("cluster/events", { limit: 50 }, 2), ({ items }) => h(".body", newestFirst(items).slice(0, 6).map(row))));
}

export default () => [
  verdict(),
  figures(),
  h(".columns", ["Throughput", "Operations per second", "Latency"].map((kind) => chart(kind, series("mount")))),
  h(".columns", serverMap(), busiest(), recentEvents()),
];
