// Who has a file open, locked or delegated, and who waits.

import { resource } from "./api.js";
import { h } from "./dom.js";
import { anchor, badge, card, empty, loaded, notice, table } from "./widgets.js";

const REFRESH_SECONDS = 3;

const COLUMNS = [
  { name: "Session", cell: ({ session, region }) => (region == null ? anchor("/clients", { session }, `session ${session}`) : `session ${session}`) },
  { name: "Client", value: (row) => row.client ?? "unknown" },
  { name: "State", value: (row) => row.state, cell: ({ kind, state }) => (kind.endsWith("_wait") ? badge("warning", state) : state) },
  { name: "File", kind: "wide", cell: ({ path, inode, removed }) => (path ? anchor("/files", { path }, path) : `inode ${inode}${removed ? " (removed)" : ""}`) },
];

const list = (route, parameters, none) => loaded(resource(route, parameters, REFRESH_SECONDS), ({ holdings, warnings }) => [
  warnings.map((warning) => h(".body", notice("warning", warning))),
  holdings.length ? table("holdings", holdings, COLUMNS) : empty(none),
]);

export const fileHolders = (path) =>
  card("Holders", "and who waits", list("file/holders", { path }, "No client has it open, locked or cached."));

export const sessionHoldings = (session) =>
  card(`Files of session ${session}`, anchor("/clients", {}, "All sessions"),
    list("cluster/session/show", { session }, "It has nothing open, locked or delegated."));
