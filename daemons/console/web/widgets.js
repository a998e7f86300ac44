// The parts from which pages are built.

import { h } from "./dom.js";
import { count, duration, number, sentence, speed } from "./format.js";
import { changed, go, link, parameter, state } from "./state.js";

const ROWS = 50;

export const card = (title, aside, ...body) => h("section.card", { key: title }, h(".head", h("h2", title), h(".aside", aside)), body);
export const icon = (path) => h("svg.icon", { viewBox: "0 0 24 24", "aria-hidden": "true" }, h("path", { d: path }));
export const anchor = (path, filters, ...text) => h("a", { href: link(path, filters) }, text);

export const entryName = ({ name, kind }, href) =>
  h(href ? "a.entry" : ".entry", { href }, icon(kind === "directory" ? "M3 5h6l2 3h10v11H3z" : "M6 3h8l4 4v14H6z"), h("span.name", name));

/** `level` is `healthy`, `info`, `warning` or `error`. Each has its own shape. */
export const badge = (level, text) => h(`span.badge.${level}`, text);

/** Sets the parts between backticks as code. */
export const prose = (text) => text.split("`").map((part, index) => (index % 2 ? h("code", part) : part));
export const empty = (text) => h("p.empty", prose(text));
export const notice = (level, text, ...actions) => h(`.notice.${level}`, h("p", prose(sentence(text))), h(".buttons", actions));

export const bar = (share, level) => h("span.bar", h("i", { class: level, style: `width:${Math.min(share || 0, 1) * 100}%` }));
export const fullness = (share) => bar(share, share > 0.95 && "warning");
export const facts = (pairs) => h("dl", Object.entries(pairs).map(([name, value]) => value != null && [h("dt", name), h("dd", value)]));

export const figure = (name, value, detail, href) =>
  h(href ? "a.figure" : ".figure", { href }, h("span.muted", name), h("b", value), h("small", detail));

/** Readers get no button. */
export const action = (text, onclick) => state.user.operator && h("button", { key: text, onclick }, text);

/** Shows an entry of `load` once it has a value. */
export function loaded({ value, error }, show) {
  if (value === undefined) return error ? notice("error", error) : h("p.empty", { "aria-busy": "true" }, "Loading…");
  return [error && notice("warning", `this is out of date: ${error}`), show(value)];
}

/** Shows the first of many items, and a link to more. */
export function limited(name, items, least, show) {
  const limit = +parameter(name) || least;
  const more = h("a.more", { href: changed({ [name]: limit * 4 }) }, `Show more of ${number(items.length)}`);
  return [show(items.slice(0, limit)), items.length > limit && more];
}

/**
 * Each column has a `name` and a `cell` function. With a `value` function, it can be sorted; with a `format` too, it
 * holds numbers. The URL holds the order. `id` keeps a row's buttons with their row when the order changes.
 */
export function table(name, rows, columns, id, shown = ROWS) {
  const order = `${name}-by`;
  const sorted = columns.find((column) => column.value && column.name === parameter(order));
  const compare = (one, other) => (sorted.format ? (other ?? -1) - (one ?? -1) : one.localeCompare(other, "en", { numeric: true }));
  const all = sorted ? rows.toSorted((one, other) => compare(sorted.value(one), sorted.value(other))) : rows;
  const kind = (column) => column.kind ?? (column.format && "number");
  const heading = (column) =>
    h("th", { class: kind(column), "aria-sort": column === sorted && (column.format ? "descending" : "ascending") },
      column.value ? h("a", { href: changed({ [order]: column === sorted ? null : column.name }) }, column.name) : column.name);
  const cell = (column, row) => h("td", { class: kind(column) }, column.cell ? column.cell(row) : (column.format ?? String)(column.value(row)));
  return limited(`${name}-rows`, all, shown, (first) =>
    h(".scroll", { tabindex: 0, role: "group", "aria-label": name },
      h("table",
        h("thead", h("tr", columns.map(heading))),
        h("tbody", first.map((row) => h("tr", { key: id?.(row) }, columns.map((column) => cell(column, row))))))));
}

export const actionColumn = (cell) => (state.user.operator ? [{ name: "Actions", kind: "number", cell }] : []);
export const loadColumn = (name, field, format) => ({ name, format, value: (row) => row.process?.load[field] });
export const LOAD_COLUMNS = [
  loadColumn("Ops/s", "operations_per_second", number),
  loadColumn("Read", "read_bytes_per_second", speed),
  loadColumn("Write", "written_bytes_per_second", speed),
  loadColumn("p99", "p99_seconds", duration),
];

export const options = (pairs, chosen) =>
  pairs.map(([value, text]) => h("option", { key: value, value, selected: `${value}` === chosen }, text));

/** A menu that sets a parameter of the URL. */
export function choice(label, name, pairs, reset) {
  const value = parameter(name) ?? `${pairs[0][0]}`;
  const all = pairs.some(([other]) => `${other}` === value) ? pairs : [...pairs, [value, value]];
  const onchange = ({ target }) => go(changed({ ...reset, [name]: target.value }));
  return h("select", { "aria-label": label, value, onchange }, options(all, value));
}

/** A text field that sets a parameter of the URL. */
export function filter(label, name = "q") {
  const oninput = ({ target }) => go(changed({ [name]: target.value }), { replace: true });
  return h("input", { type: "search", "aria-label": label, placeholder: label, value: parameter(name), oninput });
}

export const contains = (text, words) => words.join(" ").toLowerCase().includes((text ?? "").toLowerCase());

/** The drain and the maintenance of a server, unless its state already names them. */
export function serverOrders({ state, drain, maintenance_ms_left }) {
  const orders = [drain && (drain.startsWith("is drained") ? "drained" : "draining"), maintenance_ms_left != null && "maintenance"];
  return orders.filter((order) => order && order !== state);
}

export const serverStates = (server) => [server.state, ...serverOrders(server)].join(", ");
export const isChunk = (server) => server.source.startsWith("chunk/");
export const serverName = (source) => source.replace("chunk/", "chunk server ").replace("meta/", "metadata server ");
export const serverLink = (source, text) => anchor(`/servers/${source}`, {}, text ?? sentence(serverName(source)));
export const serverWords = (server) =>
  [serverName(server.source), server.source, server.host, `rack ${server.rack}`, serverStates(server), server.kind ?? "", ...server.labels];
export const clientName = ({ host, mount_point, program }) =>
  mount_point ? `${host}:${mount_point}` : [program || "unknown", host].filter(Boolean).join(" on ");

/** The console numbers events as they arrive, which is not quite the order of their times. */
export const newestFirst = (events) => events.toSorted((one, other) => Date.parse(other.time) - Date.parse(one.time) || other.id - one.id);

export function serverLevel({ state, in_trouble }) {
  if (in_trouble) return state === "lost" ? "error" : "warning";
  return ["alive", "leader", "voter"].includes(state) ? "healthy" : "info";
}

/** Says when silent chunk servers become lost, if there is one. The leader does not report its `lost-after`. */
export const silenceNotice = (servers) =>
  servers.some((server) => isChunk(server) && server.state === "silent") &&
  notice("info", "a silent chunk server counts as lost after 1 minute by default (`lost-after` of the metadata servers), but never during " +
    "maintenance. Other servers then rebuild its parts.");

/** Pairs of a title and its servers: first the metadata servers, and then each rack. */
export function racks(servers) {
  const groups = Map.groupBy(servers, (server) => (!isChunk(server) ? "Metadata" : server.rack ? `Rack ${server.rack}` : "No rack"));
  return [...groups].sort(([one], [other]) => one.localeCompare(other, "en", { numeric: true }));
}

/** Marks what only a leader knows, while there is none. */
export function fromLeader(...body) {
  const { leaderless, leaderless_since: since } = state.live.health;
  const seconds = Math.round((Date.parse(state.live.time) - Date.parse(since)) / 1000);
  const age = since ? `${seconds < 120 ? count(seconds, "second") : duration(seconds)} old` : "unknown";
  return [
    leaderless && notice("warning", `no metadata leader answers, so this is ${age}`, anchor("/", {}, "See why")),
    h(".stack", { class: leaderless && "stale" }, body),
  ];
}
