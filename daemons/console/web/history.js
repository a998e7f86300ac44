// The charts of a source over the chosen time range.

import { get, load } from "./api.js";
import { drawing, key } from "./charts.js";
import { duration, inSeconds, number, percent, size, speed, toTime } from "./format.js";
import { range } from "./state.js";
import { card } from "./widgets.js";

const POINTS = 100;
/** A live chart fetches only its newest points this many times in a row. */
const APPENDS_MAX = 10;

const line = (name, field, color) => ({ name, field, color });
const CHARTS = {
  Throughput: [speed, line("read", "read_bytes_per_second", "read"), line("write", "written_bytes_per_second", "write")],
  "Operations per second": [number, line("all", "operations_per_second", "accent"), line("read", "reads_per_second", "read"), line("write", "writes_per_second", "write")],
  Latency: [duration, line("p50", "p50_seconds", "faint"), line("p90", "p90_seconds", "text"), line("p99", "p99_seconds", "accent")],
  "Disk latency": [duration, line("mean", "disk_mean_seconds", "faint"), line("p99", "disk_p99_seconds", "accent")],
  CPU: [percent, line("of one core", "cores", "accent")],
  Memory: [size, line("resident", "memory_bytes", "accent")],
  Network: [speed, line("received", "received_bytes_per_second", "accent"), line("sent", "sent_bytes_per_second", "faint")],
};

/** Loads records of the time range, and follows a live one. */
export function inRange(path, filters, seconds) {
  const { from, to, last, name } = range();
  const fetchValue = () => get(path, { ...filters, since: toTime(from), until: last ? null : toTime(to) }).then(({ items }) => items);
  return load(JSON.stringify([path, filters, name]), last ? Math.max(seconds, last / 1000) : Infinity, fetchValue);
}

async function getSeries(filters, from, to) {
  const { points, step_seconds, bands_seconds, operations } = await get("series", { ...filters, since: toTime(from), until: toTime(to) });
  return { points: inSeconds(points), step: step_seconds, bands: bands_seconds, operations };
}

export function series(source, operation) {
  const { from, to, last, name } = range();
  const step = Math.max(Math.ceil((to - from) / POINTS), 2);
  return load(`series ${source} ${operation} ${name}`, last ? Math.min(step / 3, 30) : Infinity, async (old) => {
    if (!old?.operations.length || !old.points.length || old.appends >= APPENDS_MAX) {
      return { ...(await getSeries({ source, operation, step_seconds: step }, from, to)), appends: 0 };
    }
    const start = Math.max(old.points.at(-1).time, from);
    const { points } = await getSeries({ source, operation, step_seconds: old.step }, start);
    const kept = old.points.filter(({ time }) => time >= from - old.step && time < (points[0]?.time ?? Infinity));
    return { ...old, points: [...kept, ...points], appends: old.appends + 1 };
  });
}

function model({ value, error }) {
  const empty = error ?? (!value ? "Loading…" : value.points.length ? "No operations in this time" : "No reports in this time");
  return { ...range(), step: 1, points: [], ...value, empty, events: inSeconds(inRange("cluster/events", { limit: 255 }, 3).value ?? []) };
}

export function chart(kind, loaded, title = kind) {
  const [format, ...lines] = CHARTS[kind];
  const newest = lines.map(({ name, field }) => `${name} ${format(loaded.value?.points.at(-1)?.[field])}`).join(", ");
  const legend = lines.map(({ color, name }) => key(color, name));
  return card(title, legend, drawing("line-chart", `${title}: ${newest}`, { ...model(loaded), format, lines }));
}

export const latencyMap = (loaded) =>
  card("Latency distribution", key("accent", "operations"), drawing("latency-map", "Operations by time and latency", model(loaded)));
