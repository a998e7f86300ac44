// Sessions by their load, exports, and tokens.

import { addUser, evict, grant, revokeExport, revokeToken } from "../actions.js";
import { resource } from "../api.js";
import { h } from "../dom.js";
import { dateTime, number } from "../format.js";
import { sessionHoldings } from "../holders.js";
import { link, parameter, state } from "../state.js";
import { LOAD_COLUMNS, action, actionColumn, anchor, badge, card, choice, clientName, contains, empty, filter, fromLeader, loaded, table } from "../widgets.js";

const KINDS = [["", "Mounts and commands"], ["workers", "Compaction workers"]];

function sessions() {
  const isWorker = (row) => (row.principal ?? "").startsWith("chunk/");
  const chosen = state.live.sessions.filter((row) => isWorker(row) === (parameter("show") === "workers"));
  const rows = chosen.filter((row) => contains(parameter("q"), [clientName(row), row.principal, row.address, row.session]));
  if (!rows.length) return empty("There is no such session. `mooseng mount DIRECTORY` opens one.");
  const client = (row) => [
    h("div", row.process ? anchor("/performance", { source: row.process.source }, clientName(row)) : clientName(row)),
    h("small", [`session ${row.session}`, row.principal, row.address, row.build].filter(Boolean).join(" · ")),
  ];
  return table("sessions", rows, [
    { name: "Client", kind: "wide", value: clientName, cell: client },
    ...LOAD_COLUMNS,
    { name: "Open files", format: number, value: (row) => row.open_files },
    { name: "Locks", format: number, value: (row) => row.locks },
    { name: "Delegated", format: number, value: (row) => row.delegations },
    ...actionColumn((row) => [
      h("a.button", { href: link("/clients", { session: row.session }) }, "Files"), " ",
      row.evicting ? badge("info", "evicting") : action("Evict", () => evict(row)),
    ]),
  ], (row) => row.session);
}

function exportTable({ exports: rows }) {
  if (!rows.length) return empty("An export lets one client mount one directory. `mooseng export create NAME PATH` creates one.");
  return table("exports", rows, [
    { name: "Name", value: (row) => row.name },
    { name: "Directory", kind: "wide", cell: ({ path, removed }) => (removed ? [path, " ", badge("warning", "removed")] : anchor("/files", { path }, path)) },
    { name: "Options", cell: (row) => row.options },
    { name: "Sessions", kind: "number", cell: (row) => anchor("/clients", { q: row.principal }, row.sessions) },
    ...actionColumn((row) => action("Revoke", () => revokeExport(row))),
  ], (row) => row.principal);
}

function tokenTable({ tokens: rows }) {
  if (!rows.length) return empty("No token waits to be used. `mooseng token create reader/NAME` creates one.");
  return table("tokens", rows, [
    { name: "Admits", kind: "wide", value: (row) => row.admits },
    { name: "Uses left", format: number, value: (row) => row.uses_left },
    { name: "Expires", format: dateTime, value: (row) => Date.parse(row.expires) },
    ...actionColumn((row) => action("Revoke", () => revokeToken(row))),
  ], (row) => row.id);
}

export default () => fromLeader(
  state.user.operator && parameter("session") && sessionHoldings(parameter("session")),
  card("Sessions", ["the busiest first", choice("Kind", "show", KINDS), filter("Host, principal or address")], sessions()),
  state.user.operator && !state.live.health.leaderless && [
    card("Exports", action("Grant access", () => grant("/")), loaded(resource("export/ls"), exportTable)),
    card("Tokens", action("Add a user", addUser), loaded(resource("token/ls"), tokenTable)),
  ]);
