// The Raft groups with their leaders, lag and load, the metaloggers, and the load of each slot.

import { moveLeader } from "../actions.js";
import { resource } from "../api.js";
import { drawing, key } from "../charts.js";
import { h } from "../dom.js";
import { number, size } from "../format.js";
import { chart, series } from "../history.js";
import { metaloggers } from "../metaloggers.js";
import { state } from "../state.js";
import { action, actionColumn, badge, card, empty, loaded, notice, serverLink, table } from "../widgets.js";

const LEVELS = { healthy: "healthy", degraded: "warning" };

const replica = ({ server, voter, lag_entries: lag }) => h("span.chip", `${server}: ${voter ? "" : "standby, "}${lag ? `${number(lag)} behind` : "current"}`);

const columns = () => [
  { name: "Group", cell: ({ group }) => h("b", group) },
  { name: "State", value: (group) => group.state, cell: (group) => badge(LEVELS[group.state] ?? "error", group.state + (group.leaving ? ", leaving" : "")) },
  { name: "Leader", cell: ({ leader }) => (leader ? serverLink(`meta/${leader}`, `Server ${leader}`) : "none") },
  { name: "Voters", cell: (group) => `${group.voters_available} of ${number(group.voters)}` },
  { name: "Lag by server", cell: (group) => group.replicas.map(replica) },
  { name: "Term", format: number, value: (group) => group.term },
  { name: "Slots", format: number, value: (group) => group.slots },
  ...(state.live.groups.length > 1 ? [{ name: "Inodes", format: number, value: (group) => group.inodes }] : []),
  { name: "Memory", format: size, value: (group) => group.memory_bytes },
  { name: "Log entries/s", format: number, value: (group) => group.entries_per_second },
  ...actionColumn((group) => group.leader && group.voters_available > 1 && action("Move leader", () => moveLeader(group))),
];

function slots({ requests_per_second: loads }) {
  const most = Math.max(...loads);
  const summary = most ? `The busiest is slot ${loads.indexOf(most)}, with ${number(most)} requests/s.` : "All are idle now.";
  return h(".body", drawing("slot-map", summary, loads), h("small", `Each inode is in one of 4,096 slots. ${summary}`));
}

export default function metadata() {
  const { groups, health } = state.live;
  const reasons = health.reasons.filter(({ topic }) => !["chunk servers", "data", "buckets", "regions"].includes(topic));
  return [
    reasons.length > 0 && h(".notices", reasons.slice(0, 5).map(({ level, text }) => notice(level.toLowerCase(), text))),
    card("Raft groups", null, groups.length ? table("groups", groups, columns(), ({ group }) => group) : empty("No metadata server answers.")),
    metaloggers(),
    h(".columns",
      card("Load by slot", key("accent", "requests"), loaded(resource("slots", {}, 3), slots)),
      h(".stack", chart("Operations per second", series("meta")), chart("Latency", series("meta")))),
  ];
}
