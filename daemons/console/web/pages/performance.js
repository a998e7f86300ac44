// Latencies above the use of resources, for a role or one process, and its slow calls as waterfalls.

import { get, load } from "../api.js";
import { key } from "../charts.js";
import { h } from "../dom.js";
import { dateTime, duration, number, percent, sentence, sum } from "../format.js";
import { chart, inRange, latencyMap, series } from "../history.js";
import { changed, parameter, state } from "../state.js";
import { anchor, badge, bar, card, choice, clientName, empty, loaded, serverLink, serverName, table } from "../widgets.js";

const STAGE_COLORS = new Map([["disk", "accent"], ["commit", "text"], ["queue", "pale"], ["no reply", "warning-mark"]]);

/** Looks up each inode only once, because that searches directories. */
function pathsOf(traces) {
  if (!state.user.operator) return {};
  const lookUp = async (known = {}) => {
    const inodes = traces.map((trace) => trace.inode).filter((inode) => inode && !(inode in known));
    if (!inodes.length) return known;
    return { ...known, ...Object.fromEntries(inodes.map((inode) => [inode, null])), ...(await get("files/paths", { inodes })) };
  };
  return load("paths", 5, lookUp).value ?? {};
}

function slowCall(trace, path) {
  const span = ({ stage, offset_ns, duration_ns }) => {
    const [left, width] = [offset_ns, duration_ns].map((nanos) => (100 * nanos) / trace.duration_ns);
    return h("i", { style: `left:${left}%;width:${width}%;background:var(--${STAGE_COLORS.get(stage) ?? "faint"})` });
  };
  const step = (stage) =>
    h(".step",
      h("span.number", duration(stage.duration_ns / 1e9)),
      h("span", stage.stage),
      h("span", /^(meta|chunk)\/\d+$/.test(stage.peer) ? serverLink(stage.peer) : stage.peer || "This process", " ", h("small", stage.method)),
      h("span.track", span(stage)));
  return h("details", { key: `${trace.id} ${trace.source} ${trace.operation}` },
    h("summary.step",
      h("b.number", duration(trace.duration_ns / 1e9)),
      h("span", trace.operation, " ", trace.hanging && badge("warning", "unfinished")),
      h("span", path && h("span.name", path), h("small", trace.explanation)),
      h("span.track", trace.stages.map(span))),
    trace.stages.map(step),
    h("p.body", h("small", `Began ${dateTime(Date.parse(trace.started))} on ${trace.host} · trace ${trace.id}`,
      trace.inode && [" · ", path ? anchor("/files", { path }, path) : `inode ${trace.inode}`])));
}

export function slowCalls(source, operation) {
  const legend = [[...STAGE_COLORS].map(([stage, color]) => key(color, stage)), key("faint", "network and other")];
  return card("Slowest calls", legend, loaded(inRange("debug/trace", { source, operation, limit: 10 }, 5), (traces) => {
    const paths = pathsOf(traces);
    return traces.length ? traces.map((trace) => slowCall(trace, paths[trace.inode])) : empty("No call took over 10 ms in this time.");
  }));
}

function operationTable({ operations }) {
  if (!operations.length) return empty("No operations in this time. `mooseng bench run DIRECTORY` puts load on a mount.");
  const total = sum(operations, (row) => row.seconds) || 1;
  return table("operations", operations.toSorted((one, other) => other.seconds - one.seconds), [
    { name: "Operation", cell: ({ operation }) => h("a", { href: changed({ operation }) }, operation) },
    { name: "Share of the time", kind: "wide", cell: (row) => h(".share", bar(row.seconds / total), percent(row.seconds / total)) },
    { name: "Calls", format: number, value: (row) => row.count },
    { name: "p50", format: duration, value: (row) => row.p50_seconds },
    { name: "p99", format: duration, value: (row) => row.p99_seconds },
  ]);
}

function sources() {
  const mounts = state.live.sessions.filter((session) => session.process).slice(0, 50);
  return [
    ["mount", "All mounts"], ["meta", "All metadata servers"], ["chunk", "All chunk servers"],
    ...mounts.map((session) => [session.process.source, `Mount ${clientName(session)}`]).sort(),
    ...state.live.servers.map(({ source }) => [source, sentence(serverName(source))]),
  ];
}

export default function performance() {
  const source = parameter("source") ?? "mount";
  const operation = parameter("operation");
  const own = series(source, operation);
  const names = (own.value?.operations ?? []).map(({ operation }) => [operation, operation]);
  const disks = source.startsWith("mount") ? chart("Disk latency", series("chunk"), "Disk latency of all chunk servers") : chart("Disk latency", own);
  return [
    h(".toolbar", choice("Source", "source", sources(), { operation: null }), choice("Operation", "operation", [["", "All operations"], ...names]),
      h("small", "Drag in a chart to zoom.")),
    h(".columns", chart("Latency", own), latencyMap(own)),
    h(".columns", chart("Operations per second", own), chart("Throughput", own), disks, ["CPU", "Memory", "Network"].map((kind) => chart(kind, own))),
    slowCalls(source, operation),
    card("Operations", null, loaded(own, operationTable)),
  ];
}
