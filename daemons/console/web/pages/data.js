// The redundancy of the data, repairs, the trash, snapshots, the last backup, and the forecast of space.

import { defineClass } from "../actions.js";
import { resource } from "../api.js";
import { drawing, key } from "../charts.js";
import { h } from "../dom.js";
import { count, date, dateTime, duration, inSeconds, number, parseSize, size, sum, toSeconds } from "../format.js";
import { link, parameter, state } from "../state.js";
import { action, actionColumn, anchor, badge, bar, card, choice, empty, facts, figure, filter, fromLeader, fullness, loaded, notice, prose, table } from "../widgets.js";

const DAY = 86400;
const CLASSES = ["copies=2", "copies=3", "ec=4+2", "ec=8+3"];
const LINES = [
  { name: "used", field: "used_bytes", color: "accent" },
  { name: "forecast", field: "forecast", color: "text", dashed: true },
  { name: "capacity", field: "total_bytes", color: "faint", dashed: true },
];

const filesLink = (filters) => state.user.operator && link("/files", filters);

function matrix({ kinds, counted }) {
  if (!counted) return empty("Unknown until every metadata group has counted its slices.");
  if (!kinds.length) return empty("No data are on chunk servers yet. Copy a file into a mount; `mooseng mount DIRECTORY` starts one.");
  const cell = (row, losses) => {
    const kind = row.find((kind) => kind.bearable_losses === losses);
    if (!kind) return losses <= row[0].wanted_losses && h("span.cell.muted", "0");
    const level = losses < 0 ? "error" : losses < kind.wanted_losses ? "warning" : "healthy";
    const href = filesLink({ find: kind.class, losses });
    return h(`${href ? "a" : "span"}.cell.badge.${level}`, { href, title: size(kind.bytes) }, number(kind.slices));
  };
  const all = Array.from({ length: Math.max(...kinds.map((kind) => kind.wanted_losses)) + 2 }, (_, index) => index - 1);
  const title = (losses) => ["Unreadable", "Can bear no loss", "Can bear 1 loss"][losses + 1] ?? `Can bear ${losses} losses`;
  return table("classes", [...Map.groupBy(kinds, (kind) => kind.class).values()], [
    { name: "Storage class", cell: (row) => h("b", row[0].class) },
    ...all.map((losses) => ({ name: title(losses), kind: "centre", cell: (row) => cell(row, losses) })),
    { name: "Size", format: size, value: (row) => sum(row, (kind) => kind.bytes) },
  ]);
}

function stages({ classes }) {
  const rows = classes?.flatMap((of) => of.stages.map((stage, index) => ({ ...stage, of: index ? null : of })));
  const sized = (name, bytes) => ({ name, kind: "number", cell: (row) => size(bytes(row)) });
  const terms = ({ age_from, key }) => [age_from === "read" && " since read", key && ` with key ${key}`];
  return card("Classes and stages", action("Define a class", () => defineClass()), !rows ? empty("Unknown while a group is silent.") : table("stages", rows, [
    { name: "Class", cell: ({ of }) => of && [h("b", of.name), h("small.muted", terms(of))] },
    { name: "Stage", kind: "wide", cell: (row) => row.stage ?? "no longer defined" },
    sized("Size", (row) => row.bytes),
    { name: "Compression", kind: "number", cell: (row) => (row.stored_bytes ? `${(row.bytes / row.stored_bytes).toFixed(1)}x` : "–") },
    sized("Due", (row) => row.due_bytes),
    sized("Misplaced", (row) => row.of?.misplaced_bytes),
    ...actionColumn(({ of }) => of?.age_from && action("Change", () => defineClass(of))),
  ]));
}

function buckets({ buckets: all }) {
  const total = (row, name) => row.servers.reduce((count, server) => count + server[name], 0);
  const server = (one) => badge(one.state === "serving" ? "healthy" : "warning", `${one.server} ${one.state}`);
  return all.length > 0 && card("Buckets", "their providers supply the redundancy", table("buckets", all, [
    { name: "Label", cell: (row) => [h("b", row.label || row.bucket), h("small.muted", ` ${row.url}`)] },
    { name: "Chunk servers", kind: "wide", cell: (row) => (row.servers.length ? row.servers.map(server) : badge("error", "none")) },
    { name: "Objects", format: number, value: (row) => row.objects },
    { name: "Size", format: size, value: (row) => row.bytes },
    { name: "Damaged", format: number, value: (row) => row.damaged },
    { name: "Requests", format: number, value: (row) => total(row, "requests") },
    { name: "Errors", format: number, value: (row) => total(row, "errors") },
  ]));
}

function pools() {
  const all = resource("cluster/capacity", {}, 60).value?.pools ?? [];
  return all.length > 1 && card("Pools", "the disks with each label", table("pools", all, [
    { name: "Label", value: (row) => row.label },
    { name: "Used", kind: "wide", cell: (row) => [`${size(row.used_bytes)} of ${size(row.total_bytes)}`, fullness(row.used_bytes / row.total_bytes)] },
    { name: "Full on", format: date, value: (row) => row.full_at && Date.parse(row.full_at) },
  ]));
}

function tolerance({ data, metadata }) {
  const rows = [{ name: "All data", ...data }, { name: "The metadata quorum", ...metadata }];
  const column = (name) => ({ name, kind: "number", cell: (row) => number(row[name.toLowerCase()]) });
  return card("Failure tolerance", "how many of one kind may still fail, whichever they are",
    table("tolerance", rows, [{ name: "Of", cell: (row) => h("b", row.name) }, ...["Servers", "Disks", "Hosts", "Racks"].map(column)]));
}

function repair({ counted, live, repairing, repaired, repair_ms_left, under_replicated, unavailable, lost }) {
  const complete = live - under_replicated - unavailable - lost;
  const waiting = complete < live ? badge("warning", "waits for servers") : badge("healthy", "nothing to repair");
  return card("Repair", counted && (repairing ? badge("warning", `${count(repairing, "slice")} to rebuild`) : waiting), facts({
    "Complete slices": counted ? [`${number(complete)} of ${number(live)}`, bar(complete / live)] : "–",
    "Rebuilt by this leader": counted ? count(repaired, "part") : "–",
    "Time left": repair_ms_left && duration(repair_ms_left / 1000),
  }));
}

const backup = ({ backup_time, backup_running }) =>
  card("Backup", backup_running && badge("info", "running"), backup_time
    ? facts({ "Last backup": dateTime(Date.parse(backup_time)), Age: duration(Math.max(Date.parse(state.live.time) - Date.parse(backup_time), 1000) / 1000) })
    : empty("There is no backup yet. `mooseng backup --help` shows how to take one."));

const trashAndSnapshots = ({ kept }) =>
  card("Trash and snapshots", state.user.operator && anchor("/files", { show: "snapshots" }, "All snapshots"), facts({
    Trash: kept ? `${size(kept.trash_bytes)} in ${count(kept.trash_files, "file")}` : "–",
    Snapshots: kept ? `${size(kept.snapshot_bytes)} in ${count(kept.snapshots, "snapshot")}` : "–",
    Schedules: number(kept?.schedules),
  }));

function encryption({ keys }) {
  if (!keys) return card("Encryption", "", empty("File data are not encrypted. `mooseng security key create default` encrypts all of them."));
  const others = [{ state: "not encrypted", used: keys.without_key }, { state: "erased", used: keys.erased }];
  return card("Encryption", "the data that need each version of a key", table("keys", [...keys.versions, ...others.filter((row) => row.used?.slices)], [
    { name: "Key", cell: (row) => h("b", row.key ?? "–") },
    { name: "Version", format: number, value: (row) => row.version },
    { name: "State", cell: (row) => row.state },
    { name: "Slices", format: number, value: (row) => row.used?.slices },
    { name: "Size", format: size, value: (row) => row.used?.bytes },
  ]));
}

function forecast({ history: spaces, growth_bytes_per_day: growth, full_at, planned_full_at }) {
  const history = inSeconds(spaces);
  const last = history.at(-1);
  if (!last) return empty("No chunk server has reported its space.");
  const age = last.time - history[0].time;
  if (growth == null) {
    return facts({
      Used: [`${size(last.used_bytes)} of ${size(last.total_bytes)}, with all else that is on these disks`, fullness(last.used_bytes / last.total_bytes)],
      Forecast: prose(`It needs a week of history. From ${date((history[0].time + 7 * DAY) * 1000)} on, it is here and in \`mooseng cluster capacity\`.`),
    });
  }
  const to = Math.min(full_at ? toSeconds(full_at) : last.time + age, last.time + 180 * DAY);
  const end = { time: to, total_bytes: last.total_bytes, forecast: Math.max(last.used_bytes + (growth * (to - last.time)) / DAY, 0) };
  const points = [...history, { time: last.time, forecast: last.used_bytes }, end];
  const when = (time) => h("b", time ? `full on ${date(Date.parse(time))}` : "not full within ten years");
  return [
    h(".body.toolbar",
      h("p", `${size(Math.abs(growth))} ${growth < 0 ? "less" : "more"} each day: `, when(full_at),
        (parameter("add") || parameter("class")) && [". With your plan: ", when(planned_full_at)]),
      h(".aside", LINES.map(({ color, name }) => key(color, name)))),
    drawing("line-chart", "Used space and its forecast", { from: history[0].time, to, step: 5400, points, lines: LINES, format: size, fixed: true }),
  ];
}

function space() {
  const plan = resource("cluster/capacity", {}, 60).value?.growth_bytes_per_day != null && [
    filter("Add disks, such as 2x16TiB", "add"),
    choice("Class of new data", "class", [["", "Classes as they are"], ...CLASSES.map((name) => [name, `New data as ${name}`])]),
  ];
  return card("Space", plan, loaded(resource("cluster/capacity", { add_bytes: parseSize(parameter("add")), class: parameter("class") }, 60), forecast));
}

export default function data() {
  const { slices, health } = state.live;
  const silent = slices.silent_groups.map((group) => `group ${group}`).join(", ");
  const counted = (name, value, level, detail, find) =>
    figure(name, value ? h(`span.mark.${level}`, number(value)) : number(value), detail, filesLink({ find }));
  return fromLeader(
    silent && notice("error", `no answer from ${silent}, so the totals are unknown`, anchor("/metadata", {}, "See why")),
    slices.class_warnings.map((text) => notice("warning", text)),
    slices.history_warnings.map((text) => notice("warning", text)),
    h(".figures",
      figure("Data", size(slices.bytes), slices.counted ? `in ${count(slices.live, "slice")}` : "not counted", filesLink()),
      figure("Reclaimable", size(slices.dead_bytes), "overwritten, not yet compacted"),
      counted("Under-replicated", slices.under_replicated, "warning", "slices that lack a part", "incomplete"),
      counted("At risk", slices.at_risk, "warning", "one failure from unreadable", "at-risk"),
      counted("Unreadable", slices.counted ? slices.unavailable + slices.lost : null, "error", "slices with too few parts", "unreadable")),
    card("Redundancy", "slices, by how many more servers they can lose", matrix(slices)),
    stages(slices),
    buckets(slices),
    tolerance(health.tolerance),
    encryption(slices),
    h(".columns", repair(slices), trashAndSnapshots(slices), backup(slices)),
    space(),
    pools());
}
