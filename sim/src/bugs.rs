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

/// Finds a bug or control by name.
pub fn find(name: &str) -> Option<&'static Bug> {
    let others = BUGS_OF_SCENARIOS.iter().chain(BUGS_OF_PLANS).map(|(_, bug)| bug);
    BUGS.iter().chain(CONTROLS).chain(others).find(|bug| bug.name == name)
}

/// The planted bugs that the `swarm` scenario must catch.
pub const BUGS: &[Bug] = &[
    Bug {
        name: "ambiguous-tail-votes-at-once",
        oracles: &["promises", "replicas", "durable", "leaders", "linearizable", "progress"],
    },
    Bug { name: "answer-to-wrong-call", oracles: &["durable", "linearizable", "exactly-once"] },
    Bug { name: "answers-never-forgotten", oracles: &["exactly-once", "linearizable", "durable", "bounded"] },
    Bug {
        name: "append-acked-before-persist",
        oracles: &["promises", "leaders", "replicas", "durable", "linearizable"],
    },
    Bug { name: "append-without-term-check", oracles: &["leaders", "replicas", "durable", "linearizable"] },
    Bug { name: "apply-reads-ambient-counter", oracles: &["tree", "linearizable", "replicas", "durable"] },
    Bug { name: "call-number-reused", oracles: &["durable", "linearizable", "exactly-once"] },
    Bug { name: "commit-accepts-garbage-slice", oracles: &["data", "linearizable", "replicas", "durable"] },
    Bug { name: "collection-stops-halfway", oracles: &["data"] },
    Bug { name: "cut-range-reappears", oracles: &["data", "linearizable", "replicas", "durable"] },
    Bug { name: "copied-slice-not-counted", oracles: &["data", "linearizable", "replicas", "durable"] },
    Bug { name: "copy-ignores-holes", oracles: &["data", "linearizable", "replicas", "durable"] },
    Bug { name: "chown-keeps-setuid", oracles: &["tree", "linearizable", "replicas", "durable"] },
    Bug { name: "commit-of-old-term", oracles: &["leaders", "replicas", "durable", "linearizable"] },
    Bug {
        name: "damaged-journal-ignored",
        oracles: &["promises", "replicas", "durable", "leaders", "linearizable", "progress"],
    },
    Bug { name: "ending-session-kept-alive", oracles: &["sessions"] },
    Bug { name: "enospc-leaves-half-an-inode", oracles: &["tree", "linearizable", "replicas", "durable"] },
    Bug {
        name: "expired-session-recreated",
        oracles: &["exactly-once", "linearizable", "durable", "bounded"],
    },
    Bug { name: "growth-taken-on-a-full-disk", oracles: &["space"] },
    Bug { name: "unlink-refused-on-a-full-disk", oracles: &["space"] },
    Bug { name: "follower-answers-retries", oracles: &["leaders", "linearizable"] },
    Bug {
        name: "journal-ack-before-sync",
        oracles: &["promises", "replicas", "durable", "leaders", "linearizable", "progress"],
    },
    Bug {
        name: "journal-cuts-damage-silently",
        oracles: &["promises", "replicas", "durable", "leaders", "linearizable", "progress"],
    },
    Bug {
        name: "journal-missing-sync-dir",
        oracles: &["promises", "replicas", "durable", "leaders", "linearizable", "progress"],
    },
    Bug {
        name: "journal-stale-epoch-accepted",
        oracles: &["promises", "replicas", "durable", "leaders", "linearizable", "progress"],
    },
    Bug {
        name: "journal-sync-error-ignored",
        oracles: &["promises", "replicas", "durable", "leaders", "linearizable", "progress"],
    },
    Bug { name: "keepalive-by-deposed-leader", oracles: &["leaders", "linearizable", "progress"] },
    Bug { name: "needless-leader-transfer", oracles: &["steady"] },
    Bug { name: "lease-from-receive-time", oracles: &["leaders", "linearizable", "progress"] },
    Bug { name: "lease-kept-over-transfer", oracles: &["leaders", "linearizable", "progress"] },
    Bug { name: "lease-not-fenced-after-pause", oracles: &["leaders", "linearizable", "progress"] },
    Bug { name: "lease-on-wall-clock", oracles: &["leaders", "linearizable", "progress"] },
    Bug { name: "lease-granted-while-changing", oracles: &["linearizable"] },
    Bug { name: "own-lease-not-recalled", oracles: &["linearizable"] },
    Bug { name: "recall-not-waited-for", oracles: &["linearizable"] },
    Bug { name: "caching-disabled-with-leases", oracles: &["linearizable"] },
    Bug { name: "renewal-not-counted", oracles: &["linearizable"] },
    Bug { name: "replaced-inode-not-recalled", oracles: &["linearizable"] },
    Bug { name: "link-count-lost-on-rename", oracles: &["tree", "linearizable", "replicas", "durable"] },
    Bug { name: "link-to-directory-allowed", oracles: &["tree", "linearizable", "replicas", "durable"] },
    Bug { name: "lost-call-reported-unsent", oracles: &["durable", "linearizable", "exactly-once"] },
    Bug { name: "lock-granted-twice", oracles: &["locks"] },
    Bug { name: "lock-outlives-its-session", oracles: &["locks"] },
    Bug {
        name: "moved-directory-keeps-its-parent",
        oracles: &["tree", "linearizable", "replicas", "durable"],
    },
    Bug { name: "map-order-oldest-on-top", oracles: &["data", "linearizable", "replicas", "durable"] },
    Bug { name: "own-change-drops-nothing", oracles: &["linearizable"] },
    Bug { name: "recalled-lease-kept", oracles: &["linearizable"] },
    Bug { name: "pending-slices-never-collected", oracles: &["data", "linearizable", "replicas", "durable"] },
    Bug { name: "new-leader-collects-at-once", oracles: &["open-files"] },
    Bug { name: "created-file-not-opened", oracles: &["open-files"] },
    Bug { name: "lost-creation-held-for-ever", oracles: &["open-files"] },
    Bug { name: "xattr-replace-creates", oracles: &["linearizable", "durable", "replicas"] },
    Bug { name: "open-unlinked-file-collected", oracles: &["open-files"] },
    Bug { name: "orphan-kept-for-ever", oracles: &["open-files"] },
    Bug { name: "readdir-cookie-by-position", oracles: &["tree", "linearizable", "replicas", "durable"] },
    Bug {
        name: "rejoins-under-old-id",
        oracles: &["promises", "replicas", "durable", "leaders", "linearizable", "progress"],
    },
    Bug { name: "rename-replace-leaks-target", oracles: &["tree", "linearizable", "replicas", "durable"] },
    Bug { name: "rename-without-ancestor-check", oracles: &["tree", "linearizable", "replicas", "durable"] },
    Bug {
        name: "restarted-voter-votes-at-once",
        oracles: &["leaders", "replicas", "durable", "linearizable"],
    },
    Bug { name: "retry-applied-twice", oracles: &["exactly-once", "linearizable", "durable", "bounded"] },
    Bug { name: "rmdir-nonempty-allowed", oracles: &["tree", "linearizable", "replicas", "durable"] },
    Bug { name: "session-expired-by-follower-clock", oracles: &["sessions"] },
    Bug { name: "setattr-keeps-version", oracles: &["tree", "linearizable", "replicas", "durable"] },
    Bug { name: "slice-freed-while-referenced", oracles: &["data", "linearizable", "replicas", "durable"] },
    Bug { name: "slice-freed-with-a-page-live", oracles: &["data", "linearizable", "replicas", "durable"] },
    Bug { name: "live-bytes-not-reduced", oracles: &["live-bytes"] },
    Bug {
        name: "snapshot-drops-links",
        oracles: &["replicas", "durable", "exactly-once", "linearizable", "progress"],
    },
    Bug {
        name: "snapshot-installed-before-durable",
        oracles: &["promises", "replicas", "durable", "exactly-once", "linearizable", "progress"],
    },
    Bug {
        name: "snapshot-without-counters",
        oracles: &["replicas", "durable", "exactly-once", "linearizable", "progress"],
    },
    Bug {
        name: "snapshot-without-sessions",
        oracles: &["replicas", "durable", "exactly-once", "linearizable", "progress"],
    },
    Bug {
        name: "snapshot-without-sync-before-rename",
        oracles: &["promises", "replicas", "durable", "exactly-once", "linearizable", "progress"],
    },
    Bug { name: "stale-read-from-deposed-leader", oracles: &["leaders", "linearizable", "progress"] },
    Bug { name: "truncate-keeps-tail", oracles: &["data", "linearizable", "replicas", "durable"] },
    Bug { name: "sticky-bit-ignored", oracles: &["tree", "linearizable", "replicas", "durable"] },
    Bug { name: "symlink-target-truncated", oracles: &["tree", "linearizable", "replicas", "durable"] },
    Bug {
        name: "vote-answered-before-persist",
        oracles: &["promises", "leaders", "replicas", "durable", "linearizable"],
    },
    Bug {
        name: "vote-not-persisted",
        oracles: &["promises", "leaders", "replicas", "durable", "linearizable"],
    },
];

/// Bugs that a scenario other than `swarm` must catch, because they need its faults, oracles or data path.
pub const BUGS_OF_SCENARIOS: &[(&str, Bug)] = &[
    ("beyond", Bug { name: "apply-reads-ambient-counter", oracles: &["invented"] }),
    ("beyond", Bug { name: "lost-replica-not-reported", oracles: &["reported"] }),
    ("flaps", Bug { name: "leader-never-resigns", oracles: &["failover"] }),
    ("failover", Bug { name: "caching-never-disabled", oracles: &["failover"] }),
    ("cluster", Bug { name: "close-does-not-wait", oracles: DATA_ORACLES }),
    ("cluster", Bug { name: "commit-before-parts-durable", oracles: DATA_ORACLES }),
    ("cluster", Bug { name: "compaction-covers-newer-write", oracles: &["linearizable", "contents"] }),
    ("cluster", Bug { name: "truncate-skips-dirty-data", oracles: DATA_ORACLES }),
    ("cluster", Bug { name: "damage-heard-only-once", oracles: DATA_ORACLES }),
    ("cluster", Bug { name: "deficit-never-repaired", oracles: DATA_ORACLES }),
    ("cluster", Bug { name: "fsync-forgets-failed-flush", oracles: DATA_ORACLES }),
    ("cluster", Bug { name: "upload-gives-up-on-hard-mount", oracles: &["kept"] }),
    ("cluster", Bug { name: "length-never-shrinks", oracles: DATA_ORACLES }),
    ("cluster", Bug { name: "open-keeps-old-map", oracles: DATA_ORACLES }),
    (
        "cluster",
        Bug { name: "pack-split-loses-extent", oracles: &["data", "linearizable", "contents", "live-bytes"] },
    ),
    ("cluster", Bug { name: "packed-runs-share-their-bytes", oracles: DATA_ORACLES }),
    ("cluster", Bug { name: "parity-from-stale-part", oracles: DATA_ORACLES }),
    ("cluster", Bug { name: "part-elsewhere-by-first-part", oracles: DATA_ORACLES }),
    ("cluster", Bug { name: "stray-part-never-deleted", oracles: DATA_ORACLES }),
    ("cluster", Bug { name: "pending-parts-deleted", oracles: DATA_ORACLES }),
    ("cluster", Bug { name: "read-ahead-outlives-its-map", oracles: DATA_ORACLES }),
    ("cluster", Bug { name: "read-keeps-old-length", oracles: DATA_ORACLES }),
    ("cluster", Bug { name: "read-skips-checksum", oracles: DATA_ORACLES }),
    ("cluster", Bug { name: "sets-committed-out-of-order", oracles: DATA_ORACLES }),
    ("cluster", Bug { name: "set-larger-than-a-commit", oracles: &["linearizable"] }),
    ("cluster", Bug { name: "chunk-ack-before-sync", oracles: DATA_ORACLES }),
    ("cluster", Bug { name: "chunk-compaction-frees-before-durable", oracles: DATA_ORACLES }),
    ("cluster", Bug { name: "chunk-index-forgets-large-part", oracles: DATA_ORACLES }),
    ("cluster", Bug { name: "chunk-large-part-named-before-sync", oracles: DATA_ORACLES }),
    ("races", Bug { name: "append-at-the-known-end", oracles: MOUNT_ORACLES }),
    ("races", Bug { name: "open-does-not-wait-for-write-back", oracles: MOUNT_ORACLES }),
    ("races", Bug { name: "punch-overtakes-writes", oracles: MOUNT_ORACLES }),
    ("races", Bug { name: "reader-does-not-recall", oracles: MOUNT_ORACLES }),
    ("races", Bug { name: "refused-change-keeps-its-place", oracles: MOUNT_ORACLES }),
    ("mounts", Bug { name: "copy-misses-unwritten-data", oracles: MOUNT_ORACLES }),
    ("mounts", Bug { name: "delegation-granted-to-rivals", oracles: MOUNT_ORACLES }),
    ("mounts", Bug { name: "read-skips-the-writer", oracles: MOUNT_ORACLES }),
    ("mounts", Bug { name: "shared-write-waits-in-memory", oracles: MOUNT_ORACLES }),
    ("races", Bug { name: "read-answered-before-flush", oracles: MOUNT_ORACLES }),
    ("races", Bug { name: "size-answered-before-flush", oracles: MOUNT_ORACLES }),
    ("races", Bug { name: "read-lease-outlives-its-recall", oracles: MOUNT_ORACLES }),
    ("mounts", Bug { name: "attributes-older-than-commit", oracles: MOUNT_ORACLES }),
    ("mounts", Bug { name: "deferred-close-outlives-its-lease", oracles: MOUNT_ORACLES }),
    ("mounts", Bug { name: "epoch-outlives-its-leases", oracles: MOUNT_ORACLES }),
    ("mounts", Bug { name: "create-retried-in-removed-directory", oracles: MOUNT_ORACLES }),
    ("mounts", Bug { name: "late-atime-overwrites-setattr", oracles: MOUNT_ORACLES }),
    ("mounts", Bug { name: "listing-drops-replaced-entry", oracles: MOUNT_ORACLES }),
    ("mounts", Bug { name: "listing-ends-at-removed-page", oracles: MOUNT_ORACLES }),
    ("mounts", Bug { name: "new-leader-ignores-old-leases", oracles: MOUNT_ORACLES }),
    ("mounts", Bug { name: "open-trusts-local-size", oracles: MOUNT_ORACLES }),
    ("mounts", Bug { name: "pages-outlive-their-version", oracles: MOUNT_ORACLES }),
    ("mounts", Bug { name: "fallocate-uses-stale-size", oracles: MOUNT_ORACLES }),
    ("mounts", Bug { name: "resize-overtakes-writes", oracles: MOUNT_ORACLES }),
    ("mounts", Bug { name: "seek-misses-buffered-writes", oracles: MOUNT_ORACLES }),
    ("mounts", Bug { name: "mtime-set-before-flush", oracles: MOUNT_ORACLES }),
    ("mounts", Bug { name: "unwritten-time-not-shown", oracles: MOUNT_ORACLES }),
    ("mounts", Bug { name: "cache-outlives-its-leases", oracles: MOUNT_ORACLES }),
];

/// Bugs that random runs catch too rarely, each with a plan in `scenarios/corpus/` that catches it.
pub const BUGS_OF_PLANS: &[(&str, Bug)] = &[
    (
        "caching-enabled-twice.toml",
        Bug { name: "enabling-caching-resets-leases", oracles: &["linearizable", "progress"] },
    ),
    (
        "compaction-copies-a-damaged-part.toml",
        Bug { name: "chunk-compaction-checksums-corrupt-data", oracles: DATA_ORACLES },
    ),
    ("rebuilds-fail-under-readers.toml", Bug { name: "part-moved-before-rebuild", oracles: DATA_ORACLES }),
    ("snapshots-fail-on-a-full-disk.toml", Bug { name: "snapshot-tried-again-at-once", oracles: &["spin"] }),
    (
        "creation-crosses-an-attachment.toml",
        Bug { name: "uncertain-create-released-late", oracles: &["open-files"] },
    ),
    (
        "attributes-asked-for-before-a-commit.toml",
        Bug { name: "attributes-older-than-commit", oracles: MOUNT_ORACLES },
    ),
    (
        "creation-in-a-directory-that-is-gone.toml",
        Bug { name: "create-retried-in-removed-directory", oracles: MOUNT_ORACLES },
    ),
    (
        "server-that-is-gone-takes-its-time.toml",
        Bug { name: "attempt-leaves-others-no-time", oracles: &["progress"] },
    ),
];

/// The oracles that check file data and its stored parts.
const DATA_ORACLES: &[&str] = &["contents", "close-to-open", "fsynced", "parts"];

/// The data oracles, plus the one that checks each mount's replies.
const MOUNT_ORACLES: &[&str] = &["mounts", "contents", "close-to-open", "fsynced", "parts"];

/// Harmless planted changes. Reporting one is a false positive.
pub const CONTROLS: &[Bug] = &[
    Bug { name: "control-emptiness-by-listing", oracles: &[] },
    Bug { name: "control-short-listings", oracles: &[] },
    Bug { name: "control-short-maps", oracles: &[] },
    Bug { name: "control-small-chunks", oracles: &[] },
];

const BOUNDS: &str = "meta/src/apply/tests/bounds.rs";

const COPIES: &str = "meta/src/apply/tests/data/copy.rs";

const INLINE: &str = "meta/src/apply/tests/data/inline.rs";

const CHUNK_STORE: &str = "sim/src/exhaustive/store.rs";

const CACHE: &str = "client/src/cache/tests.rs";

/// Planted bugs that dedicated tests catch, each with the file of those tests.
pub const BUGS_ELSEWHERE: &[(&str, &str)] = &[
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
    ("overwriting-outruns-compaction", "meta/src/back_pressure/tests.rs"),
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
