// The metaloggers with their lag and gaps, and the restore points.

import { resource } from "./api.js";
import { h } from "./dom.js";
import { dateTime, duration, number, size, timeInWords } from "./format.js";
import { changed, parameter, state } from "./state.js";
import { anchor, badge, card, empty, facts, fromLeader, limited, loaded, table } from "./widgets.js";

const TROUBLES = {
  metalogger_silent: "silent", metalogger_behind: "behind", metalogger_feed_behind: "events are late", metalogger_gap: "new gap",
  metalogger_replay_stopped: "replay stopped", metalogger_disk_full: "disk full", metalogger_failing: "failing", hook_behind: "a hook is behind",
};

const time = (text) => (text ? dateTime(Date.parse(text)) : "–");
const lagColumn = (name, field) => ({ name, format: duration, value: (row) => (row[field] == null ? null : row[field] / 1000) });

const states = ({ state, warnings }) =>
  h("span.badges", warnings.length ? [...new Set(warnings)].map((kind) => badge("warning", TROUBLES[kind])) : badge(state === "running" ? "healthy" : "info", state));

const COLUMNS = [
  { name: "Name", cell: ({ name }) => h("b", name) },
  { name: "State", cell: states },
  { name: "Feed", cell: ({ address, gaps }) => address ?? (gaps == null ? "–" : "none") },
  lagColumn("Archive lag", "lag_ms"),
  lagColumn("Event lag", "feed_lag_ms"),
  { name: "Gaps", format: number, value: (row) => row.gaps },
  { name: "Last gap", cell: (row) => time(row.last_gap_time) },
  { name: "Archive since", cell: (row) => time(row.archive_start_time) },
  { name: "Archive", format: size, value: (row) => row.archive_bytes },
  { name: "Events", format: size, value: (row) => row.event_bytes },
];

function points({ times, period_ms, held_bytes, overdue }) {
  const aside = overdue ? badge("warning", "overdue") : period_ms > 0 && `every ${timeInWords(Math.ceil(period_ms / 1000))}, unless the cluster is idle`;
  if (!times.length) return card("Restore points", aside, empty(period_ms ? "There is none yet." : "They are off. `mooseng config reset points.keep` turns them on."));
  // The page shows local times, and `--at` takes UTC. So the command has the exact time of the chosen point.
  const chosen = times.includes(parameter("point")) ? parameter("point") : times.at(-1);
  const chip = (text) => h("a.chip", { href: changed({ point: text }), "aria-current": text === chosen && "true" }, time(text));
  const chips = (first) => h(".tiles", first.map(chip));
  return card("Restore points", aside, facts({
    Newest: `${duration(Math.max(Math.round((Date.parse(state.live.time) - Date.parse(times.at(-1))) / 1000), 1))} old`,
    "Held data": `${size(held_bytes)}, with those of backups`,
    Times: limited("points", times.toReversed(), 30, chips),
    "To restore": h("code", `mooseng cluster restore DIRECTORY --at ${chosen}`),
  }));
}

export function metaloggers() {
  const held = state.live.slices.points;
  const { leaderless, leaderless_since } = state.live.health;
  return loaded(resource("metaloggers", {}, 1), ({ metaloggers: all }) => {
    const list = all.length
      ? table("metaloggers", all, COLUMNS, ({ name }) => name)
      : empty("None archives the logs, so only a backup survives the loss of all metadata servers. See `mooseng server metalogger --help`.");
    const cards = [
      card("Metaloggers", all.length > 0 && state.user.operator && anchor("/events/audit", {}, "Audit log and cursors"), list),
      (all.length > 0 || held.count > 0) && points(held),
    ];
    return all.length || held.count ? fromLeader(cards) : (!leaderless || leaderless_since != null) && cards;
  });
}
