// The trash of a directory. The parameter `removed` leads into a removed directory below it.

import { confirm, input, showCommand } from "./actions.js";
import { resource } from "./api.js";
import { h } from "./dom.js";
import { TIME_PATTERN, child, dateTime, exactTime, parseTime, quoted, size, timeInWords } from "./format.js";
import { changed, parameter, toast } from "./state.js";
import { action, actionColumn, card, empty, entryName, figure, loaded, table } from "./widgets.js";

const setRetention = ({ name: path, retention_seconds }) =>
  confirm({
    title: "Set the retention",
    effect: `${path} and its new subdirectories keep removed files for this long. Existing subdirectories keep their own retention; ` +
      "the command changes them too if you add -r.",
    warnings: ({ time }) => [parseTime(time) === 0 && "files that are removed from now on cannot be restored from the trash."],
    fields: input("time", "Retention, such as 12h or 7d; 0 turns the trash off", { required: true, pattern: TIME_PATTERN, value: exactTime(retention_seconds) }),
    verb: "Set retention",
    command: ({ time }) => `trash set ${quoted(path)} ${quoted(time || "TIME")}`,
    call: ({ time }) => ["trash/set", { path, retention: time }],
    then: () => toast("The retention is set"),
  });

const purge = (path) =>
  confirm({
    title: "Purge the trash",
    effect: `This deletes the trash of all users in ${path} and in every directory below it, and cannot be undone. Snapshots keep their files.`,
    verb: "Purge",
    command: () => `trash purge ${quoted(path)}`,
    call: () => ["trash/purge", { path }],
    then: () => toast("The trash is purged"),
  });

const restore = (path, kind) =>
  showCommand({
    title: "Restore from the trash",
    effect: `This copies ${path} back${kind === "directory" ? ", with the newest file of each name below it" : ""}. It replaces nothing. ` +
      "Users need no credential to restore their own files.",
    command: (mounted) => `trash restore ${mounted(path)}`,
  });

export const trashFigure = (seconds) =>
  figure("Trash", seconds ? timeInWords(seconds) : "off", seconds ? "until files expire" : "removals are final", "#trash");

export function trash(entry) {
  const names = (parameter("removed") ?? "").split("/").filter(Boolean);
  const inside = (names) => changed({ removed: names.join("/"), "trash-cookie": null });
  const listing = resource("trash/ls", { path: entry.name, removed: `/${names.join("/")}`, page: parameter("trash-cookie") ?? "0" });
  const next = listing.value?.next;
  const crumb = (name, index) => [h("span.muted", " / "), h("a", { href: inside(names.slice(0, index + 1)) }, name)];
  const columns = [
    { name: "Name", kind: "wide", value: (row) => row.name, cell: (row) => entryName(row, row.kind === "directory" && inside([...names, row.name])) },
    { name: "Owner", value: (row) => `${row.uid}:${row.gid}` },
    { name: "Size", format: size, value: (row) => (row.kind === "directory" ? null : row.bytes) },
    { name: "Removed", format: dateTime, value: (row) => Date.parse(row.removed) },
    ...actionColumn(({ name, kind }) => action("Restore", () => restore(child(entry.name, [...names, name].join("/")), kind))),
  ];
  const aside = [
    entry.retention_seconds ? `keeps removed files for ${timeInWords(entry.retention_seconds)}` : "turned off",
    next && h("a.button", { href: changed({ "trash-cookie": next }) }, "Next"),
    // Both act on the live directory.
    !names.length && h(".buttons", action("Set retention", () => setRetention(entry)), action("Purge", () => purge(entry.name))),
  ];
  return card("Trash", aside,
    names.length > 0 && h("p.body.name", h("a", { href: inside([]) }, "Trash"), names.map(crumb)),
    loaded(listing, ({ entries }) => entries.length
      ? table("trash", entries.toReversed(), columns, (row) => row.name)
      : empty("It is empty. Each directory has its own trash, which a mount shows in `.mooseng/trash`.")));
}
