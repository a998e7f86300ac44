//! The planted bugs, controls and probes that test the simulator itself. A test checks these lists against
//! the source. `swarm` must reach every probe that is not listed here.

/// A deliberate bug in the production code, disabled unless a run enables it.
#[derive(Clone, Copy, Debug)]
pub struct Bug {
    pub name: &'static str,
    /// The oracles that may catch it. If a bug violates several guarantees, the seed decides which oracle
    /// fires first.
    pub oracles: &'static [&'static str],
}

const fn bug(name: &'static str, oracles: &'static [&'static str]) -> Bug {
    Bug { name, oracles }
}

/// Finds a bug or control by name.
pub fn find(name: &str) -> Option<&'static Bug> {
    let others = BUGS_OF_SCENARIOS.iter().chain(BUGS_OF_PLANS).chain(BUGS_MISSED).map(|(_, bug)| bug);
    BUGS.iter().chain(CONTROLS).chain(others).find(|bug| bug.name == name)
}

/// Finds the name of any planted bug or control, including those that dedicated tests catch.
pub fn find_name(name: &str) -> Option<&'static str> {
    let elsewhere = || BUGS_ELSEWHERE.iter().map(|(bug, _)| *bug).find(|bug| *bug == name);
    find(name).map(|bug| bug.name).or_else(elsewhere)
}

/// The planted bugs that the `swarm` scenario must catch.
pub const BUGS: &[Bug] = &[
    bug("damaged-batch-taken-for-torn", PERSISTENCE_ORACLES),
    bug("unapplied-timestamps-ignored", &["timestamps"]),
    bug("removed-inode-keeps-an-xattr", &["state"]),
    bug("no-sweep-after-serving-a-snapshot", &["snapshots"]),
    bug("sweep-removes-newest-snapshot", &["snapshots"]),
    bug("refused-call-keeps-its-bytes", &["quota"]),
    bug("link-keeps-ctime", &["times"]),
    bug("truncate-keeps-mtime", &["times"]),
    bug("orphan-collected-under-a-lease", &["gone", "linearizable"]),
    bug("ambiguous-tail-votes-at-once", PERSISTENCE_ORACLES),
    bug("answer-to-wrong-call", CALLS_ORACLES),
    bug("answers-never-forgotten", RETRIES_ORACLES),
    bug("append-acked-before-persist", PROMISES_ORACLES),
    bug("append-without-term-check", CONSENSUS_ORACLES),
    bug("apply-reads-ambient-counter", NAMESPACE_ORACLES),
    bug("call-number-reused", CALLS_ORACLES),
    bug("commit-accepts-garbage-slice", EXTENTS_ORACLES),
    bug("collection-stops-halfway", &["data"]),
    bug("cut-range-reappears", EXTENTS_ORACLES),
    bug("copied-slice-not-counted", EXTENTS_ORACLES),
    bug("copy-ignores-holes", EXTENTS_ORACLES),
    bug("chown-keeps-setuid", NAMESPACE_ORACLES),
    bug("commit-of-old-term", CONSENSUS_ORACLES),
    bug("damaged-journal-ignored", PERSISTENCE_ORACLES),
    bug("ending-session-kept-alive", &["sessions"]),
    bug("enospc-leaves-half-an-inode", NAMESPACE_ORACLES),
    bug("expired-session-recreated", RETRIES_ORACLES),
    bug("growth-taken-on-a-full-disk", &["space"]),
    bug("unlink-refused-on-a-full-disk", &["space"]),
    bug("follower-answers-retries", &["leaders", "linearizable"]),
    bug("journal-ack-before-sync", PERSISTENCE_ORACLES),
    bug("journal-batch-position-ignored", PERSISTENCE_ORACLES),
    bug("journal-cuts-damage-silently", PERSISTENCE_ORACLES),
    bug("journal-missing-sync-dir", PERSISTENCE_ORACLES),
    bug("journal-stale-epoch-accepted", PERSISTENCE_ORACLES),
    bug("journal-sync-error-ignored", PERSISTENCE_ORACLES),
    bug("keepalive-by-deposed-leader", LEADER_LEASE_ORACLES),
    bug("needless-leader-transfer", &["steady"]),
    bug("lease-from-receive-time", LEADER_LEASE_ORACLES),
    bug("lease-kept-over-transfer", LEADER_LEASE_ORACLES),
    bug("lease-not-fenced-after-pause", LEADER_LEASE_ORACLES),
    bug("lease-on-wall-clock", LEADER_LEASE_ORACLES),
    bug("lease-granted-while-changing", &["linearizable"]),
    bug("own-lease-not-recalled", &["linearizable"]),
    bug("recall-not-waited-for", &["linearizable"]),
    bug("caching-disabled-with-leases", &["linearizable"]),
    bug("renewal-not-counted", &["linearizable"]),
    bug("replaced-inode-not-recalled", &["linearizable"]),
    bug("acknowledgement-covers-next-recall", CACHE_ORACLES),
    bug("confirmation-drops-new-leases", CACHE_ORACLES),
    bug("new-epoch-keeps-acknowledgements", CACHE_ORACLES),
    bug("cancelled-change-blocks-its-name", &["progress"]),
    bug("epochs-repeat-across-terms", CACHE_ORACLES),
    bug("later-change-cancels-promotion", MEMBERSHIP_ORACLES),
    bug("newcomer-offered-older-snapshot", MEMBERSHIP_ORACLES),
    bug("repeated-join-admitted-again", MEMBERSHIP_ORACLES),
    bug("checkpoint-hard-state-not-replayed", PERSISTENCE_ORACLES),
    bug("segment-freed-at-release-mark", PERSISTENCE_ORACLES),
    bug("rotation-proves-unsynced-marker", PERSISTENCE_ORACLES),
    bug("damaged-snapshot-halts-server", &["progress"]),
    bug("checkpoint-releases-later-entries", PERSISTENCE_ORACLES),
    bug("snapshot-rename-not-synced", PERSISTENCE_ORACLES),
    bug("restore-omits-slices-of-sessions", &["panic", "replicas", "state", "snapshots"]),
    bug("snapshot-labelled-with-current-term", PERSISTENCE_ORACLES),
    bug("image-skips-record-at-chunk-end", &["progress", "snapshots"]),
    bug("lost-connection-keeps-queued-bytes", &["panic"]),
    bug("closed-connection-keeps-its-slot", &["progress"]),
    bug("expired-call-reported-unsent", CALLS_ORACLES),
    bug("each-send-restarts-silence-timer", &["progress"]),
    bug("refused-keep-alives-stay-counted", &["panic"]),
    bug("one-call-beyond-the-quota", &["bounded"]),
    bug("refused-input-stays-counted", &["progress", "bounded"]),
    bug("link-count-lost-on-rename", NAMESPACE_ORACLES),
    bug("link-to-directory-allowed", NAMESPACE_ORACLES),
    bug("lost-call-reported-unsent", CALLS_ORACLES),
    bug("lock-granted-twice", &["locks"]),
    bug("lock-outlives-its-session", &["locks"]),
    bug("moved-directory-keeps-its-parent", NAMESPACE_ORACLES),
    bug("map-order-oldest-on-top", EXTENTS_ORACLES),
    bug("own-change-drops-nothing", &["linearizable"]),
    bug("recalled-lease-kept", &["linearizable"]),
    bug("pending-slices-never-collected", EXTENTS_ORACLES),
    bug("new-leader-collects-at-once", &["open-files"]),
    bug("created-file-not-opened", &["open-files"]),
    bug("lost-creation-held-for-ever", &["open-files"]),
    bug("xattr-replace-creates", &["linearizable", "durable", "replicas"]),
    bug("open-unlinked-file-collected", &["open-files"]),
    bug("orphan-kept-for-ever", &["open-files"]),
    bug("readdir-cookie-by-position", NAMESPACE_ORACLES),
    bug("rejoins-under-old-id", PERSISTENCE_ORACLES),
    bug("rename-replace-leaks-target", NAMESPACE_ORACLES),
    bug("rename-without-ancestor-check", NAMESPACE_ORACLES),
    bug("restarted-voter-votes-at-once", CONSENSUS_ORACLES),
    bug("retry-applied-twice", RETRIES_ORACLES),
    bug("rmdir-nonempty-allowed", NAMESPACE_ORACLES),
    bug("session-expired-by-follower-clock", &["sessions"]),
    bug("setattr-keeps-version", NAMESPACE_ORACLES),
    bug("slice-freed-while-referenced", EXTENTS_ORACLES),
    bug("slice-freed-with-a-page-live", EXTENTS_ORACLES),
    bug("live-bytes-not-reduced", &["live-bytes"]),
    bug("snapshot-drops-links", SNAPSHOT_CONTENTS_ORACLES),
    bug("snapshot-installed-before-durable", SNAPSHOT_DURABILITY_ORACLES),
    bug("snapshot-without-counters", SNAPSHOT_CONTENTS_ORACLES),
    bug("snapshot-without-sessions", SNAPSHOT_CONTENTS_ORACLES),
    bug("snapshot-without-sync-before-rename", SNAPSHOT_DURABILITY_ORACLES),
    bug("stale-read-from-deposed-leader", LEADER_LEASE_ORACLES),
    bug("truncate-keeps-tail", EXTENTS_ORACLES),
    bug("immutable-file-removed", NAMESPACE_ORACLES),
    bug("sticky-bit-ignored", NAMESPACE_ORACLES),
    bug("symlink-target-truncated", NAMESPACE_ORACLES),
    bug("vote-answered-before-persist", PROMISES_ORACLES),
    bug("vote-not-persisted", PROMISES_ORACLES),
];

/// Bugs that a scenario other than `swarm` must catch, because they need its faults, oracles or data path.
pub const BUGS_OF_SCENARIOS: &[(&str, Bug)] = &[
    ("beyond", bug("apply-reads-ambient-counter", &["invented"])),
    ("beyond", bug("lost-replica-not-reported", &["reported"])),
    ("flaps", bug("leader-never-resigns", &["failover"])),
    ("failover", bug("caching-never-disabled", &["failover"])),
    ("cluster", bug("commit-needs-no-spare-part", &["linearizable"])),
    ("races", bug("keep-alive-sent-too-late", &["renewed"])),
    ("races", bug("two-parts-share-a-rack", &["needless-repair"])),
    ("cluster", bug("rack-name-truncated", &["racks"])),
    ("cluster", bug("repair-ranks-only-within-a-batch", &["repair-order"])),
    ("cluster", bug("repair-batch-sorted-without-risk", &["repair-order"])),
    ("cluster", bug("close-does-not-wait", DATA_ORACLES)),
    ("cluster", bug("commit-before-parts-durable", DATA_ORACLES)),
    ("cluster", bug("compaction-covers-newer-write", &["linearizable", "contents"])),
    ("cluster", bug("truncate-skips-dirty-data", DATA_ORACLES)),
    ("cluster", bug("damage-heard-only-once", DATA_ORACLES)),
    ("cluster", bug("deficit-never-repaired", DATA_ORACLES)),
    ("cluster", bug("fsync-forgets-failed-flush", DATA_ORACLES)),
    ("cluster", bug("upload-gives-up-on-hard-mount", &["kept"])),
    ("repairs", bug("rebuild-numbers-leaves-per-window", REPAIR_ORACLES)),
    ("stripes", bug("short-source-taken-for-unreadable", REPAIR_ORACLES)),
    ("repairs", bug("repair-batch-skips-a-slice", REPAIR_ORACLES)),
    ("repairs", bug("deferred-repairs-of-earlier-batches-lost", REPAIR_ORACLES)),
    ("repairs", bug("inventory-cursor-taken-for-missing", REPAIR_ORACLES)),
    ("repairs", bug("inventory-compared-past-its-page", REPAIR_ORACLES)),
    ("repairs", bug("new-leader-declares-servers-lost", &["early-repair"])),
    ("cluster", bug("stray-forgotten-after-each-scan", REPAIR_ORACLES)),
    ("cluster", bug("spread-overlooks-empty-racks", REPAIR_ORACLES)),
    ("cluster", bug("parts-move-between-even-racks", REPAIR_ORACLES)),
    ("cluster", bug("spread-moves-part-of-any-rack", REPAIR_ORACLES)),
    ("repairs", bug("failed-target-is-no-last-resort", REPAIR_ORACLES)),
    ("stripes", bug("part-never-rebuilt-in-place", REPAIR_ORACLES)),
    ("stripes", bug("target-holds-another-damaged-part", REPAIR_ORACLES)),
    ("cluster", bug("missing-part-shifts-locations", DATA_ORACLES)),
    ("repairs", bug("new-rack-not-registered", REPAIR_ORACLES)),
    ("recovery", bug("client-counts-lease-from-reply", CACHE_ORACLES)),
    ("recovery", bug("old-leases-awaited-for-one-poll", CACHE_ORACLES)),
    ("recovery", bug("untracked-change-leased", CACHE_ORACLES)),
    ("recovery", bug("joint-configuration-never-left", MEMBERSHIP_ORACLES)),
    ("recovery", bug("promotion-keeps-older-replica", MEMBERSHIP_ORACLES)),
    ("recovery", bug("hint-to-new-server-ignored", MEMBERSHIP_ORACLES)),
    ("minority", bug("third-voter-removed-when-dead", MEMBERSHIP_ORACLES)),
    ("recovery", bug("concurrent-member-change-dropped", MEMBERSHIP_ORACLES)),
    ("recovery", bug("unproven-batches-only-synced", PERSISTENCE_ORACLES)),
    ("recovery", bug("second-restart-forgets-tail-issue", &["log-tail"])),
    ("recovery", bug("lost-replica-refuses-inquiries", PERSISTENCE_ORACLES)),
    ("recovery", bug("damage-stays-recorded-after-rejoin", &["log-tail"])),
    ("recovery", bug("restart-releases-later-entries", PERSISTENCE_ORACLES)),
    ("recovery", bug("failed-fetch-blocks-next-offer", &["progress"])),
    ("recovery", bug("failed-snapshot-blocks-later-ones", &["snapshots"])),
    ("recovery", bug("failed-snapshot-stays-on-disk", &["snapshots"])),
    ("cluster", bug("spill-misplaces-buffered-runs", DATA_ORACLES)),
    ("cluster", bug("length-never-shrinks", DATA_ORACLES)),
    ("cluster", bug("open-keeps-old-map", DATA_ORACLES)),
    ("cluster", bug("pack-split-loses-extent", &["data", "linearizable", "contents", "live-bytes"])),
    ("cluster", bug("packed-runs-share-their-bytes", DATA_ORACLES)),
    ("cluster", bug("parity-from-stale-part", DATA_ORACLES)),
    ("cluster", bug("part-elsewhere-by-first-part", DATA_ORACLES)),
    ("cluster", bug("stray-part-never-deleted", DATA_ORACLES)),
    ("cluster", bug("pending-parts-deleted", DATA_ORACLES)),
    ("cluster", bug("read-ahead-outlives-its-map", DATA_ORACLES)),
    ("cluster", bug("read-keeps-old-length", DATA_ORACLES)),
    ("cluster", bug("read-skips-checksum", DATA_ORACLES)),
    ("cluster", bug("leaf-checksum-ignores-location", DATA_ORACLES)),
    ("cluster", bug("sets-committed-out-of-order", DATA_ORACLES)),
    ("cluster", bug("set-larger-than-a-commit", &["kept", "linearizable"])),
    ("cluster", bug("chunk-ack-before-sync", DATA_ORACLES)),
    ("cluster", bug("chunk-compaction-frees-before-durable", DATA_ORACLES)),
    ("cluster", bug("chunk-index-forgets-large-part", DATA_ORACLES)),
    ("cluster", bug("chunk-large-part-named-before-sync", DATA_ORACLES)),
    ("cluster", bug("tombstone-hides-newer-part", &["incarnations"])),
    ("cluster", bug("late-deletion-hits-newer-part", &["incarnations"])),
    ("cluster", bug("moved-tombstone-deletes-newer-part", &["incarnations"])),
    ("races", bug("append-at-the-known-end", MOUNT_ORACLES)),
    ("races", bug("open-does-not-wait-for-write-back", MOUNT_ORACLES)),
    ("races", bug("punch-overtakes-writes", MOUNT_ORACLES)),
    ("races", bug("reader-does-not-recall", MOUNT_ORACLES)),
    ("races", bug("refused-change-keeps-its-place", MOUNT_ORACLES)),
    ("mounts", bug("copy-misses-unwritten-data", MOUNT_ORACLES)),
    ("mounts", bug("delegation-granted-to-rivals", MOUNT_ORACLES)),
    ("mounts", bug("read-skips-the-writer", MOUNT_ORACLES)),
    ("mounts", bug("shared-write-waits-in-memory", MOUNT_ORACLES)),
    ("races", bug("read-answered-before-flush", MOUNT_ORACLES)),
    ("races", bug("size-answered-before-flush", MOUNT_ORACLES)),
    ("races", bug("read-lease-outlives-its-recall", MOUNT_ORACLES)),
    ("mounts", bug("attributes-older-than-commit", MOUNT_ORACLES)),
    ("mounts", bug("deferred-close-outlives-its-lease", MOUNT_ORACLES)),
    ("mounts", bug("epoch-outlives-its-leases", MOUNT_ORACLES)),
    ("mounts", bug("create-retried-in-removed-directory", MOUNT_ORACLES)),
    ("mounts", bug("late-atime-overwrites-setattr", MOUNT_ORACLES)),
    ("mounts", bug("listing-drops-replaced-entry", MOUNT_ORACLES)),
    ("mounts", bug("listing-ends-at-removed-page", MOUNT_ORACLES)),
    ("mounts", bug("new-leader-ignores-old-leases", MOUNT_ORACLES)),
    ("mounts", bug("open-trusts-local-size", MOUNT_ORACLES)),
    ("mounts", bug("pages-outlive-their-version", MOUNT_ORACLES)),
    ("mounts", bug("fallocate-uses-stale-size", MOUNT_ORACLES)),
    ("mounts", bug("resize-overtakes-writes", MOUNT_ORACLES)),
    ("mounts", bug("seek-misses-buffered-writes", MOUNT_ORACLES)),
    ("mounts", bug("mtime-set-before-flush", MOUNT_ORACLES)),
    ("mounts", bug("write-ignores-flags", &["kept"])),
    ("mounts", bug("unwritten-time-not-shown", MOUNT_ORACLES)),
    ("mounts", bug("cache-outlives-its-leases", MOUNT_ORACLES)),
    ("mounts", bug("absent-name-shown-to-all", &["mounts"])),
    ("mounts", bug("xattr-names-of-a-user-cached-for-root", &["mounts"])),
    ("mounts", bug("last-writer-decides-set-id", &["mounts"])),
    ("mounts", bug("open-file-truncated-by-all", &["mounts"])),
    ("mounts", bug("reopen-skips-permissions", &["mounts"])),
];

/// Bugs that random runs catch too rarely, each with a plan in `scenarios/corpus/` that catches it.
pub const BUGS_OF_PLANS: &[(&str, Bug)] = &[
    ("caching-enabled-twice.toml", bug("enabling-caching-resets-leases", &["linearizable", "progress"])),
    ("commits-fill-the-quota.toml", bug("busy-callers-starve-others", &["progress"])),
    ("compaction-copies-a-damaged-part.toml", bug("chunk-compaction-checksums-corrupt-data", DATA_ORACLES)),
    ("rebuilds-fail-under-readers.toml", bug("part-moved-before-rebuild", DATA_ORACLES)),
    ("uploads-fill-their-buffer.toml", bug("refused-upload-keeps-its-bytes", &["panic"])),
    ("snapshots-fail-on-a-full-disk.toml", bug("snapshot-tried-again-at-once", &["spin"])),
    ("creation-crosses-an-attachment.toml", bug("uncertain-create-released-late", &["open-files"])),
    ("attributes-asked-for-before-a-commit.toml", bug("attributes-older-than-commit", MOUNT_ORACLES)),
    ("creation-in-a-directory-that-is-gone.toml", bug("create-retried-in-removed-directory", MOUNT_ORACLES)),
    ("server-that-is-gone-takes-its-time.toml", bug("attempt-leaves-others-no-time", &["progress"])),
];

/// Real bugs that nothing catches yet, each with what the simulator lacks.
pub const BUGS_MISSED: &[(&str, Bug)] = &[
    (
        "a group that stays idle after the loss: any later entry repairs the log",
        bug("lost-entries-stay-matched", &["progress"]),
    ),
    (
        "a time limit for file operations: the write stalls for 30 s, then succeeds",
        bug("upload-round-keeps-failed-servers", DATA_ORACLES),
    ),
    (
        "probably a scene: a reader follows a file through a change of leader",
        bug("read-lease-outlives-its-epoch", MOUNT_ORACLES),
    ),
];

// The oracles that may fire, by what a bug breaks.

/// A replica loses part of its journal.
const PERSISTENCE_ORACLES: &[&str] =
    &["promises", "replicas", "durable", "leaders", "linearizable", "progress"];
/// A replica forgets a vote or an acknowledgement.
const PROMISES_ORACLES: &[&str] = &["promises", "leaders", "replicas", "durable", "linearizable"];
/// A safety rule of Raft is broken.
const CONSENSUS_ORACLES: &[&str] = &["leaders", "replicas", "durable", "linearizable"];
/// A deposed leader goes on serving.
const LEADER_LEASE_ORACLES: &[&str] = &["leaders", "linearizable", "progress"];
/// A call gets the wrong reply.
const CALLS_ORACLES: &[&str] = &["durable", "linearizable", "exactly-once"];
/// The session table mishandles retries.
const RETRIES_ORACLES: &[&str] = &["exactly-once", "linearizable", "durable", "bounded"];
/// Names or attributes are wrong.
const NAMESPACE_ORACLES: &[&str] = &["tree", "linearizable", "replicas", "durable"];
/// Extents or slices are wrong.
const EXTENTS_ORACLES: &[&str] = &["data", "linearizable", "replicas", "durable"];
/// A snapshot omits state.
const SNAPSHOT_CONTENTS_ORACLES: &[&str] =
    &["replicas", "durable", "exactly-once", "linearizable", "progress"];
/// A snapshot is used before it is durable.
const SNAPSHOT_DURABILITY_ORACLES: &[&str] =
    &["promises", "replicas", "durable", "exactly-once", "linearizable", "progress"];
/// A client serves a stale reply from its cache.
const CACHE_ORACLES: &[&str] = &["linearizable", "gone"];
/// A membership change goes wrong or never finishes.
const MEMBERSHIP_ORACLES: &[&str] = &["members", "progress"];
/// Parts are not rebuilt, or end up on the wrong servers.
const REPAIR_ORACLES: &[&str] = &["parts", "racks", "needless-repair"];
/// File data or their stored parts are wrong.
const DATA_ORACLES: &[&str] = &["contents", "close-to-open", "fsynced", "parts"];
/// Like `DATA_ORACLES`, or a mount's reply is wrong.
const MOUNT_ORACLES: &[&str] = &["mounts", "contents", "close-to-open", "fsynced", "parts"];

/// Harmless planted changes. Reporting one is a false positive.
pub const CONTROLS: &[Bug] = &[
    bug("control-emptiness-by-listing", &[]),
    bug("control-short-listings", &[]),
    bug("control-short-maps", &[]),
    bug("control-small-chunks", &[]),
];

const BOUNDS: &str = "meta/src/apply/tests/bounds.rs";

const COPIES: &str = "meta/src/apply/tests/data/copy.rs";

const INLINE: &str = "meta/src/apply/tests/data/inline.rs";

const CHUNK_STORE: &str = "sim/src/exhaustive/store.rs";

const CACHE: &str = "client/src/cache/tests.rs";

/// Planted bugs that dedicated tests catch, each with the file of those tests.
pub const BUGS_ELSEWHERE: &[(&str, &str)] = &[
    ("deletion-without-limit", "scenarios/tests/all/stories.rs"),
    ("snapshot-ignores-state-size", "meta/src/group/driver/snapshots.rs"),
    ("snapshot-block-number-ignored", "sim/src/machine/tests/neighbours.rs"),
    ("replaced-voter-awaited", "scenarios/tests/all/group.rs"),
    ("torn-write-is-uncertain", "scenarios/tests/all/group.rs"),
    ("idle-group-never-rests", "scenarios/tests/all/group.rs"),
    ("dead-voter-stays", "scenarios/tests/all/group.rs"),
    ("uncertain-tail-resolved-twice", "meta/src/group/driver/uncertain_tail.rs"),
    ("checkpoint-commits-unwritten-entries", "meta/src/group/replica/tests/checkpoints.rs"),
    ("old-state-deleted-before-catch-up", "scenarios/tests/all/group.rs"),
    ("one-differing-hash-fences", "scenarios/tests/all/group.rs"),
    ("commit-before-parts-durable", "client/tests/all/plants.rs"),
    ("fsync-forgets-failed-flush", "client/tests/all/plants.rs"),
    ("copied-slice-not-counted", COPIES),
    ("copy-ignores-holes", COPIES),
    ("copy-misses-unwritten-data", "client/tests/all/plants.rs"),
    ("cut-range-reappears", BOUNDS),
    ("image-without-inline-data", "meta/src/image/tests.rs"),
    ("inline-budget-not-returned", INLINE),
    ("inline-ignores-class", "meta/src/files/inline_budget.rs"),
    ("inline-dropped-before-it-is-moved", INLINE),
    ("map-memory-without-limit", BOUNDS),
    ("upload-gives-up-on-hard-mount", "client/tests/all/plants.rs"),
    ("late-atime-overwrites-setattr", "meta/src/apply/tests/access_time.rs"),
    ("fence-not-checked", "meta/src/apply/tests/data.rs"),
    ("write-keeps-set-uid", "meta/src/apply/tests/data.rs"),
    ("cache-outlives-its-leases", CACHE),
    ("cached-listing-shown-to-all", CACHE),
    ("reply-racing-recall-cached", CACHE),
    ("unleased-attributes-cached", CACHE),
    ("claims-outlive-their-leases", CACHE),
    ("late-claims-granted", "meta/src/files/leases/tests.rs"),
    ("fence-not-logged", "meta/src/files/leases/tests.rs"),
    ("open-overlooks-claimed-leases", "meta/src/files/leases/tests.rs"),
    ("abandoned-change-skips-recall", "meta/src/files/leases/tests.rs"),
    ("chunk-server-number-taken-over", "client/tests/all/plants.rs"),
    ("attachment-for-another-leader", "meta/src/files/opens.rs"),
    ("open-ignores-earlier-delegations", "meta/src/files/leases/tests.rs"),
    ("cancelled-wait-keeps-lock", "client/tests/all/locks.rs"),
    ("close-keeps-fcntl-lock", "client/tests/all/locks.rs"),
    ("deadlock-not-seen", "meta/src/files/lock_waits/tests.rs"),
    ("part-that-is-back-stays-missing", "meta/src/inventory/tests.rs"),
    ("slice-deleted-under-a-reader", "meta/src/collect.rs"),
    ("emptiest-slices-left-alone", "meta/src/compaction/tests.rs"),
    ("batch-skips-checksum", "client/tests/all/reading.rs"),
    ("session-loss-drops-dirty-data", "client/tests/all/plants.rs"),
    ("applied-commit-repeated", "client/tests/all/plants.rs"),
    ("write-outlives-its-lock", "client/tests/all/plants.rs"),
    ("write-lease-outlives-its-time", "client/tests/all/plants.rs"),
    ("mapped-pages-not-written-back", "client/tests/all/plants.rs"),
    ("closed-file-not-fenced", "client/tests/all/plants.rs"),
    ("dropped-data-stay-counted", "client/tests/all/plants.rs"),
    ("silent-servers-count-as-readable", "meta/src/repair/tests.rs"),
    ("repair-ranks-only-within-a-batch", "meta/src/repair/tests.rs"),
    ("repair-pass-ignores-new-losses", "meta/src/repair/tests.rs"),
    ("repair-rate-ignored", "chunk/tests/all/repair.rs"),
    ("member-list-not-learned", "client/tests/all/plants.rs"),
    ("reopen-skips-permissions", "client/tests/all/plants.rs"),
    ("deferred-close-never-reported", "client/tests/all/plants.rs"),
    ("takeover-not-fenced", "client/tests/all/plants.rs"),
    ("lock-outlives-its-handle", "client/tests/all/locks.rs"),
    ("late-release-drops-new-lock", "client/tests/all/locks.rs"),
    ("failed-truncate-drops-tail", "client/src/file/state/tests.rs"),
    ("pages-outlive-their-lease", "client/tests/all/plants.rs"),
    ("append-at-the-known-end", "client/tests/all/plants.rs"),
    ("open-does-not-wait-for-write-back", "client/tests/all/plants.rs"),
    ("refused-change-keeps-its-place", "client/tests/all/plants.rs"),
    ("overwriting-outruns-compaction", "meta/src/files/back_pressure/tests.rs"),
    ("inquiry-asks-snapshot-voters", "meta/src/group/replica/tests/uncertain_tail.rs"),
    ("learner-claims-its-log", "meta/src/group/replica/tests/uncertain_tail.rs"),
    ("release-races-with-create", "client/src/holds.rs"),
    ("foreign-cluster-accepted", "net/src/rpc/hello.rs"),
    ("cancelled-probe-not-replaced", "net/src/rpc/tests/loss.rs"),
    ("new-connections-evict-each-other", "net/src/rpc/admission.rs"),
    ("reads-show-rest-of-failed-write", "client/src/file/state/tests.rs"),
    ("recalled-delegation-not-named", "client/src/file/state/tests.rs"),
    ("pages-outlive-their-version", "client/src/mount/pages.rs"),
    ("same-name-changes-reordered", "sim/src/model/agreement.rs"),
    ("epoch-confirmed-early", "sim/src/model/agreement.rs"),
    ("caching-disabled-twice", "sim/src/model/agreement.rs"),
    ("move-part-without-compare", "sim/src/model/agreement.rs"),
    ("chunk-ack-before-sync", CHUNK_STORE),
    ("chunk-compaction-checksums-corrupt-data", CHUNK_STORE),
    ("chunk-compaction-frees-before-durable", CHUNK_STORE),
    ("chunk-damage-reported-to-one-leader", "chunk/tests/all/announce.rs"),
    ("chunk-delete-acked-before-durable", CHUNK_STORE),
    ("chunk-delete-forgets-rebuilds", "chunk/tests/all/repair.rs"),
    ("chunk-index-forgets-large-part", CHUNK_STORE),
    ("chunk-large-part-named-before-sync", CHUNK_STORE),
    ("chunk-rebuild-trusts-sources", "chunk/tests/all/repair.rs"),
    ("chunk-server-registers-once", "chunk/tests/all/announce.rs"),
    ("chunk-takes-torn-part", CHUNK_STORE),
    ("parity-from-stale-part", "client/tests/all/plants.rs"),
    ("read-skips-checksum", "client/tests/all/plants.rs"),
    ("two-parts-on-one-server", "client/tests/all/plants.rs"),
];

/// The probes that the `cluster` scenario must reach.
pub const CLUSTER_PROBES: &[&str] = &[
    "a chunk server fails to delete parts",
    "a compaction failed",
    "a deletion names an earlier incarnation",
    "a tombstone moves after its part was stored again",
    "a worker has compacted a file",
    "back pressure delays a commit",
    "inventory scan deletes stray parts",
    "inventory scan finds garbage parts",
    "a part could not be rebuilt",
    "a part of a deleted slice was rebuilt",
    "chunk server registered",
    "part of a slice sent to another server",
    "read retried with a newer map",
    "scrubbing found a bad part",
    "several ranges are read in one call",
    "slice committed under-replicated",
    "source of a repair failed",
    "store batch served more than one",
    "store recovers a part that was deleted and stored again",
    "store rewrote its last batch",
    "store segment removed",
    "store segment rotated",
    "stored part quarantined",
    "write-back failed",
];

/// The probes that the `mounts` scenario must reach.
pub const MOUNT_PROBES: &[&str] = &[
    "a file is opened under its lease",
    "a commit starts before its fsync",
    "a read lease is granted beside a writer",
    "a shared file is read again after a change of leader",
    "a read of a shared file fetches a fresh map",
    "a write to a shared file is committed at once",
    "open waits for delegations of an earlier leader",
    "open waits for other sessions",
    "a listed entry was replaced",
    "all entries of a listing page were removed",
    "received attributes are older than the open file",
    "attributes come with a listing",
    "the parent of a directory is cached",
    "claimed leases granted",
    "leases of an earlier epoch claimed",
    "a change times out waiting for leases",
];

/// Probes that no scenario is required to reach, each with the reason.
pub const PROBES_ELSEWHERE: &[(&str, &str)] = &[
    ("claimed leases refused", "one seed in a hundred: the cache tests reach it"),
    ("rpc ping in place of a cancelled probe", "one seed in a thousand: the channel tests reach it"),
    ("leases given up for new ones", "needs far more cached inodes than a run has"),
    (
        "TimeoutNow ignored after granting a pre-vote",
        "within a tick, one seed in a thousand: the vote tests reach it",
    ),
    ("a reported access time is outdated", "needs a change after the read: the apply tests reach it"),
    ("a lock is held by another owner", "file locks: the client's tests reach it"),
    ("too many locks", "no workload takes so many: the apply tests reach it"),
    ("a lock is reserved for its first waiter", "file locks: the client's tests reach it"),
    ("two owners wait for each other's locks", "file locks: the client's tests reach it"),
    ("a wait for a lock was given up", "file locks: the client's tests reach it"),
    ("a lock was free for a waiter that did not take it", "file locks: the client's tests reach it"),
    ("a file is used whose locks were lost", "file locks: the client's tests reach it"),
    ("a lock is granted after its caller was cancelled", "file locks: the client's tests reach it"),
    ("a small write is stored on chunk servers first", "the budget is full: the client's tests reach it"),
    ("inline slices are stored on chunk servers", "the client's tests reach it"),
    ("the metadata service refuses an inline write", "the budget is full: the client's tests reach it"),
    ("an inline slice is gone before it is stored", "narrow race: the apply tests reach it"),
    ("cache full", "the cache tests reach it"),
    ("chunk server is unknown to the leader", "the chunk server tests reach it"),
    ("two chunk servers use the same id", "an operator's mistake: the server id tests reach it"),
    ("attachment meant for another leader", "needs reordered messages: the open-file tests reach it"),
    ("attachment overtaken by a release", "needs reordered messages: the open-file tests reach it"),
    ("open of an orphan that is being collected", "narrow race: the open-file tests reach it"),
    ("stale open update ignored", "needs reordered messages: the open-file tests reach it"),
    ("reported part is bad", "the chunk server tests reach it"),
    ("source of a repair was corrupt", "the chunk server tests reach it"),
    ("a slice has too few parts to be read", "exceeds the fault budget: `cluster-beyond` reaches it"),
    ("inventory scan finds parts missing", "cluster runs do not reach it reliably"),
    ("part not deleted because it was just rebuilt", "the chunk server tests reach it"),
    ("stored part missing from its segment", "the exhaustive chunk store test reaches it"),
    ("store found no space for a segment", "the storage tests reach it"),
    ("store found no space for a table", "the storage tests reach it"),
    ("store found no space inside a segment", "the storage tests reach it"),
    ("store part moved during lookup", "the storage tests reach it"),
    ("store segment unreadable", "the storage tests reach it"),
    ("store table damaged", "the storage tests reach it"),
    ("stored part damaged during compaction", "the storage tests reach it"),
    (
        "an inode has no space for an extended attribute",
        "no workload sets values that long: the apply tests reach it",
    ),
    ("a session has too many pending slices", "clients stay below the limit: the apply tests reach it"),
    ("a map needs several replies", "no workload writes so many extents: the apply tests reach it"),
    (
        "a commit is refused for lack of map memory",
        "only `races` has so little memory; the group tests reach it, too",
    ),
    (
        "a commit waits for memory of extents",
        "only `races` has so little memory; the group tests reach it, too",
    ),
    ("a slice is forgotten twice", "only one leader collects at a time: the apply tests reach it"),
    ("a part move fails its compare-and-swap", "not seen in cluster runs: the apply tests reach it"),
    ("a read decodes a part from other parts", "the client's tests reach it"),
    ("an append is moved to the end of the file", "no workload appends yet: the apply tests reach it"),
    (
        "a file changed after a lost session wrote to it",
        "needs a session loss during a write: the client's tests reach it",
    ),
    ("write-back for another client takes long", "more dirty data than a run has: one second of write-back"),
    ("another client changed the file after the delegation had ended", "the client's tests reach it"),
    (
        "a lease is returned before others that were recalled earlier",
        "one seed in two hundred: the cache tests reach it",
    ),
    ("leases expire while a client is disconnected", "needs a kernel mount: the cache tests reach it"),
    ("a commit took effect though its session was lost", "the client's tests reach it"),
    ("a write set is stored again", "the client's tests reach it"),
    ("write-back waits for free space", "the client's tests reach it"),
    (
        "journal segment of another length",
        "less than once in 4,000 seeds: the corpus plan misdirected-write-lengthens-a-segment reaches it",
    ),
];
