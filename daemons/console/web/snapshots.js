// Snapshots and schedules. The parameters `old` and `new` name two snapshots of a directory to compare.

import { confirm, input, menu, showCommand } from "./actions.js";
import { resource } from "./api.js";
import { h } from "./dom.js";
import { clock, count, date, dateTime, number, quoted, size } from "./format.js";
import { changed, go, parameter, toast } from "./state.js";
import { action, actionColumn, anchor, badge, card, choice, empty, entryName, figure, loaded, notice, prose, table } from "./widgets.js";

const REFRESH_SECONDS = 10;
const CHANGES = { "+": "added", "-": "removed", M: "modified" };
const NOT_COMPARING = { old: null, new: null };

const create = (path) =>
  confirm({
    title: "Create a snapshot",
    effect: `It keeps ${path} as it is now, with the changes that mounts have committed. It takes space only as files change.`,
    fields: input("name", "Name", { required: true, pattern: "[^\\/]+" }),
    verb: "Create",
    command: ({ name }) => `snapshot create ${quoted(path)} ${quoted(name || "NAME")}`,
    call: ({ name }) => ["snapshot/create", { path, name }],
    then: () => toast("The snapshot is created"),
  });

const remove = ({ number, path, name }) =>
  confirm({
    title: `Remove the snapshot ${name}`,
    effect: `This deletes the old files of ${path} that only this snapshot has, and cannot be undone. Live files and clones stay as they are.`,
    verb: "Remove",
    command: () => `snapshot rm ${quoted(path)} ${quoted(name)}`,
    call: () => ["snapshot/rm", { path, name: `${name}@${number}` }],
    then: () => {
      toast("The snapshot is removed");
      go(changed(NOT_COMPARING), { replace: true });
    },
  });

const setSchedule = (path, schedule) =>
  confirm({
    title: "Set the schedule",
    effect: `With 1d=7, ${path} gets a snapshot each day, and keeps the last seven. A schedule removes only the snapshots that it has made. ` +
      "If you leave the field empty, it ends, and they stay.",
    warnings: ({ keep }) => [schedule && keep && keep !== schedule.keep && "scheduled snapshots that the new schedule does not keep are removed for good."],
    fields: input("keep", "Periods and counts, such as 1h=24,1d=7,30d=12", { placeholder: "no schedule", value: schedule?.keep }),
    verb: "Set schedule",
    command: ({ keep }) => `snapshot schedule ${quoted(path)} ${keep ? `--keep ${quoted(keep)}` : "--off"}`,
    call: ({ keep }) => ["snapshot/schedule", keep ? { path, keep } : { path, off: true }],
    then: () => toast("The schedule is set"),
  });

const restore = ({ path, name }) =>
  showCommand({
    title: `Restore from ${name}`,
    effect: `For single files, copy them from .mooseng/snapshots/${name} in their directory. A clone or a rollback brings back all of ${path}.`,
    warnings: ({ way }) => [way === "rollback" && "a rollback is not atomic, so stop the programs that use the directory first."],
    fields: menu("way", "Method", [["clone", "Clone it into a new directory"], ["rollback", "Roll the directory back"]]),
    command: (mounted, { way }) => way === "rollback"
      ? `snapshot rollback ${mounted(path)} ${quoted(name)}`
      : `file clone ${mounted(path)} --snapshot ${quoted(name)} ${mounted(path === "/" ? `/${name}` : `${path}-${name}`)}`,
  });

const DIRECTORY = { name: "Directory", kind: "wide", value: (row) => row.path, cell: ({ path }) => anchor("/files", { path }, path) };
const COLUMNS = [
  { name: "Name", kind: "wide", value: (row) => row.name, cell: (row) => [h("span.name", row.name), row.scheduled && [" ", badge("info", "scheduled")]] },
  { name: "Taken", format: (ms) => `${date(ms)} ${clock(ms)}`, value: (row) => Date.parse(row.time) },
  { name: "Holds", format: size, value: (row) => row.bytes },
];

const list = (snapshots, ...first) => [
  table("snapshots", snapshots.toReversed(), [
    ...first,
    ...COLUMNS,
    ...actionColumn((row) => [action("Restore", () => restore(row)), " ", action("Remove", () => remove(row))]),
  ], (row) => row.number),
  h("small.body.notes", "Overwritten and removed data count for the newest snapshot that needs them."),
];

const missed = ({ missed, path, due, failure }) =>
  missed
    ? notice("warning", `a snapshot of ${path} has been due since ${dateTime(Date.parse(due))}${failure ? `: ${failure}` : ""}`)
    : Boolean(failure) && notice("warning", `the schedule of ${path}: ${failure}`);

function changes(path, snapshots) {
  const names = snapshots.map(({ name }) => [name, name]).toReversed();
  const found = resource("snapshot/diff", { path, old: parameter("old"), new: parameter("new") });
  const aside = [
    found.value?.complete && `${count(found.value.items.length, "path")},`,
    " from", choice("Old snapshot", "old", names), "to", choice("New snapshot", "new", names),
    h("a.button", { href: changed(NOT_COMPARING) }, "Close"),
  ];
  return card("Changes", aside, loaded(found, ({ items: changes, complete }) => [
    !complete && notice("info", `these are the first ${number(changes.length)}; \`mooseng snapshot diff\` lists all`),
    !changes.length ? complete && empty("Both snapshots have the same files.") : table("changes", changes, [
      { name: "Path", kind: "wide", value: (row) => row.path, cell: ({ path, kind }) => entryName({ name: path, kind }) },
      { name: "Change", value: (row) => row.change, cell: (row) => h("span.chip", CHANGES[row.change]) },
      { name: "Changed data", format: size, value: (row) => row.ranges.reduce((bytes, { length_bytes }) => bytes + length_bytes, null) },
    ]),
  ]));
}

const listingOf = (path) => resource("snapshot/ls", { path }, REFRESH_SECONDS);

export function snapshotsFigure(path) {
  const { value } = listingOf(path);
  return figure("Snapshots", number(value?.snapshots.length), value && (value.schedules.length ? "on a schedule" : "no schedule"), "#snapshots");
}

export function snapshots(path) {
  const listing = listingOf(path);
  // The directory may have moved since.
  const snapshots = listing.value?.snapshots.map((snapshot) => ({ ...snapshot, path })) ?? [];
  const schedule = listing.value?.schedules[0];
  const isComparing = Boolean(parameter("old") && parameter("new"));
  const aside = listing.value && [
    schedule ? h("span", prose(`keeps \`${schedule.keep}\`${schedule.missed ? "" : `, next on ${dateTime(Date.parse(schedule.due))}`}`)) : "no schedule",
    h(".buttons",
      snapshots.length > 1 && !isComparing && h("a.button", { href: changed({ old: snapshots.at(-2).name, new: snapshots.at(-1).name }) }, "Compare"),
      action("Set schedule", () => setSchedule(path, schedule)),
      action("Create snapshot", () => create(path))),
  ];
  return [
    isComparing && changes(path, snapshots),
    card("Snapshots", aside, loaded(listing, () => [
      schedule && missed(schedule),
      snapshots.length ? list(snapshots) : h("p.empty", "It has none of its own. ", anchor("/files", { show: "snapshots" }, "See those of all directories"), "."),
    ])),
  ];
}

export const allSnapshots = () => loaded(listingOf(), ({ snapshots, schedules }) => [
  schedules.length > 0 && card("Schedules", null, schedules.map(missed), table("schedules", schedules, [
    DIRECTORY,
    { name: "Keeps", cell: (row) => h("code", row.keep) },
    { name: "Next snapshot", format: dateTime, value: (row) => Date.parse(row.due) },
    ...actionColumn((row) => action("Set schedule", () => setSchedule(row.path, row))),
  ], (row) => row.path)),
  card("All snapshots", count(snapshots.length, "snapshot"),
    snapshots.length ? list(snapshots, DIRECTORY) : empty("There is none yet. Open a directory, or run `mooseng snapshot create PATH NAME`.")),
]);
