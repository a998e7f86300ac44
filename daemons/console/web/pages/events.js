// State changes, and what users have done in the console. The newest page follows new events. A second tab has the
// audit log.

import { resource } from "../api.js";
import { auditLog } from "../audit.js";
import { h } from "../dom.js";
import { dateTime, toTime } from "../format.js";
import { changed, link, parameter, state } from "../state.js";
import { badge, card, choice, empty, filter, loaded, newestFirst, prose, table } from "../widgets.js";

const LIMIT = 50;
const KINDS = [["", "All events"], ["trouble", "Warnings and errors"], ["audit", "Actions in the console"]];
const COLUMNS = [
  { name: "Time", cell: (event) => h("span.muted", dateTime(Date.parse(event.time))) },
  { name: "Level", cell: ({ level }) => badge(level, level) },
  { name: "Source", cell: ({ source }) => h("a", { href: changed({ q: source }) }, source) },
  { name: "Message", kind: "wide", cell: ({ message }) => prose(message) },
];

function list({ items: events }) {
  if (!events.length) return empty("No event matches. `mooseng cluster events --follow` shows new ones in a terminal.");
  return [
    h(".log", table("events", newestFirst(events), COLUMNS, (event) => event.id)),
    events.length === LIMIT && h("a.more", { href: changed({ before: events[0].id }) }, "Older events"),
  ];
}

function clusterEvents() {
  const [show, text, before, from, to] = ["show", "q", "before", "from", "to"].map(parameter);
  const filters = { text, before, since: toTime(from), until: toTime(to), trouble: show === "trouble", limit: LIMIT };
  const found = resource("cluster/events", { ...filters, kind: show === "audit" ? "console_action" : null }, before ? Infinity : 1);
  const next = Number(found.value?.items.at(-1)?.id ?? 0) + 1;
  return [
    h(".toolbar", filter("Source or message"), choice("Kind", "show", KINDS, { before: null }),
      h(".buttons", h("a.button", { href: changed({ before: before ? null : next }) }, before ? "Follow" : "Pause"))),
    card(from ? "In the chosen time" : "Newest first", !before && !from && badge("healthy", "following"), loaded(found, list)),
  ];
}

export default function events(tab) {
  const isAudit = tab === "audit";
  if (!state.user.operator) return isAudit ? empty("The audit log has file names, so it needs the sign-in of an operator or an auditor.") : clusterEvents();
  const item = (text, path, isCurrent) => h("a", { href: link(path), "aria-current": isCurrent && "page" }, text);
  return [h(".tabs", item("Cluster", "/events", !isAudit), item("Audit log", "/events/audit", isAudit)), isAudit ? auditLog() : clusterEvents()];
}
