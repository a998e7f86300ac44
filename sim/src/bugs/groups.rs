//! The planted bugs of several Raft groups.

use super::{Bug, bug};

/// The bugs of servers that the scenarios `groups` and `operators` catch.
pub(super) const BUGS: &[(&str, Bug)] = &[
    ("groups", bug("chunk-servers-only-in-the-root-group", &["parts"])),
    ("groups", bug("messages-stay-on-their-server", &["progress", "intents"])),
    ("groups", bug("part-of-another-group-deleted", &["parts", "fsynced", "contents", "mounts"])),
    ("groups", bug("session-ends-only-in-the-root-group", &["sessions"])),
    ("layout", bug("group-created-twice", &["promises"])),
    ("layout", bug("voters-change-only-in-the-root-group", &["layout", "members", "progress"])),
    ("operators", bug("eviction-returns-before-all-groups", &["operators"])),
    ("operators", bug("keys-only-in-the-root-group", &["drains", "parts", "racks", "rebalance"])),
    ("operators", bug("maintenance-only-in-the-root-group", &["operators"])),
    ("operators", bug("order-returns-before-all-groups", &["operators"])),
    ("operators", bug("rebalance-only-in-the-root-group", &["operators"])),
    ("operators", bug("retirement-checks-only-the-root-group", &["drains"])),
    ("operators", bug("walk-skips-files-of-other-groups", &["operators"])),
    ("slots", bug("interrupted-move-never-ends", &["progress", "slots", "moves-end"])),
    ("slots", bug("leases-survive-slot-move", &["linearizable", "mounts", "stale-cache"])),
    ("slots", bug("locks-do-not-move", &["slots"])),
    ("slots", bug("pause-never-ends", &["progress", "moves-end"])),
];

const MODEL: &str = "meta/src/transaction/tests.rs";
const SLOT_MOVES: &str = "meta/src/slot_move/tests.rs";
const MOVE_STORIES: &str = "scenarios/tests/all/slot_moves.rs";
const STORIES: &str = "scenarios/tests/all/group_stories.rs";
const CHUNK_SERVERS: &str = "meta/src/server/groups/chunk_servers/tests.rs";

/// The bugs that dedicated tests catch, each with the test's file.
pub const BUGS_ELSEWHERE: &[(&str, &str)] = &[
    ("late-server-taken-for-lost", CHUNK_SERVERS),
    ("late-unseal-ends-a-new-seal", CHUNK_SERVERS),
    ("server-lost-before-its-maintenance-is-logged", CHUNK_SERVERS),
    ("sealed-server-takes-parts", CHUNK_SERVERS),
    ("restart-while-another-group-lags", "meta/src/upgrade/tests.rs"),
    ("balancer-undoes-a-move", "scenarios/tests/all/layout.rs"),
    ("leaders-oscillate", "meta/src/leader_balance.rs"),
    ("outdated-template-followed", "meta/src/group/members/template.rs"),
    ("aborted-before-log-is-applied", MODEL),
    ("commit-in-later-term", MODEL),
    ("commit-record-deleted-early", MODEL),
    ("create-in-removed-directory", MODEL),
    ("deposed-coordinator-reports-outcome", MODEL),
    ("deposed-participant-trusts-abort", MODEL),
    ("effect-sets-time-back", MODEL),
    ("link-limit-ignores-intents", MODEL),
    ("listing-ignores-intents", MODEL),
    ("local-move-ignores-pins", MODEL),
    ("path-not-pinned", MODEL),
    ("pending-reported-as-aborted", MODEL),
    ("pin-does-not-compare-parent", MODEL),
    ("prepares-starve-a-change", STORIES),
    ("prepares-starve-a-read", STORIES),
    ("prepares-starve-an-older-one", STORIES),
    ("read-evaluated-after-outcome-query", MODEL),
    ("read-ignores-intent", MODEL),
    ("read-trusts-aborted-without-intent", MODEL),
    ("resolve-ignores-intent-id", MODEL),
    ("snapshot-without-intents", MODEL),
    ("source-path-not-pinned", MODEL),
    ("walk-passes-locked-directory", MODEL),
    ("younger-transaction-waits", MODEL),
    ("attach-by-old-slot-map", MOVE_STORIES),
    ("balancer-ignores-its-switch", MOVE_STORIES),
    ("client-ignores-gaining-group", MOVE_STORIES),
    ("former-delegation-counts-as-unbroken", MOVE_STORIES),
    ("former-owner-keeps-opens", MOVE_STORIES),
    ("new-owner-collects-too-early", MOVE_STORIES),
    ("redirect-hides-cached-reply", MOVE_STORIES),
    ("request-outlives-its-epoch", MOVE_STORIES),
    ("retry-goes-to-new-owner", MOVE_STORIES),
    ("slot-moves-under-old-leases", MOVE_STORIES),
    ("abort-undoes-release", SLOT_MOVES),
    ("acquire-accepts-other-epoch", SLOT_MOVES),
    ("ended-session-arrives-with-its-locks", SLOT_MOVES),
    ("late-forget-ends-next-move", SLOT_MOVES),
    ("release-does-not-compare-hash", SLOT_MOVES),
    ("slot-moves-without-shared-slices", SLOT_MOVES),
    ("slot-owned-before-it-arrives", SLOT_MOVES),
    ("stage-accepts-old-epoch", SLOT_MOVES),
    ("session-registered-by-old-map", "meta/src/transaction/tests/rules.rs"),
];
