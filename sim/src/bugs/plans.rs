//! The planted bugs that plans of the corpus catch.

use super::{Bug, CACHE_ORACLES, DATA_ORACLES, MOUNT_ORACLES, bug};

/// Bugs that random runs catch too rarely, each with a plan in `scenarios/corpus/` that catches it.
pub const BUGS_OF_PLANS: &[(&str, Bug)] = &[
    ("caching-enabled-twice.toml", bug("enabling-caching-resets-leases", &["linearizable", "progress"])),
    ("evicted-client-is-cut-off-with-its-cache.toml", bug("eviction-ignores-leases", CACHE_ORACLES)),
    ("names-cross-groups.toml", bug("inode-of-remote-name-not-recalled", CACHE_ORACLES)),
    ("names-cross-groups.toml", bug("lease-granted-under-intent", CACHE_ORACLES)),
    ("names-cross-groups.toml", bug("prepare-ignores-leases", CACHE_ORACLES)),
    ("names-cross-groups.toml", bug("prepare-overtakes-change-of-name", CACHE_ORACLES)),
    ("names-cross-groups.toml", bug("new-session-taken-for-ended", &["sessions"])),
    (
        "session-closes-with-leases-of-another-group.toml",
        bug("closed-session-keeps-its-leases", &["failover"]),
    ),
    ("connection-to-the-new-leader-is-stale.toml", bug("stale-connection-taken-for-silence", &["failover"])),
    ("groups-overload-the-root-group.toml", bug("overloaded-root-group-not-asked-again", &["operators"])),
    (
        "restart-beside-a-slice-at-risk-in-another-group.toml",
        bug("restart-ignores-slices-of-other-groups", &["permits"]),
    ),
    ("retirement-before-damage-is-known.toml", bug("retirement-trusts-the-registry", DATA_ORACLES)),
    ("fsck-beside-renames-across-groups.toml", bug("fsck-joins-images-of-different-times", &["fsck"])),
    ("groups-share-an-uncertain-tail.toml", bug("first-group-resolves-shared-tail", &["log-tail"])),
    ("commits-fill-the-leader.toml", bug("busy-callers-starve-others", &["progress"])),
    ("busy-sessions-fill-the-group.toml", bug("refused-session-starves", &["progress"])),
    ("compaction-copies-a-damaged-part.toml", bug("chunk-compaction-checksums-corrupt-data", DATA_ORACLES)),
    ("rebuilds-fail-under-readers.toml", bug("part-moved-before-rebuild", DATA_ORACLES)),
    ("uploads-fill-their-buffer.toml", bug("refused-upload-keeps-its-bytes", &["panic"])),
    ("snapshots-fail-on-a-full-disk.toml", bug("snapshot-tried-again-at-once", &["spin"])),
    ("creation-crosses-an-attachment.toml", bug("uncertain-create-released-late", &["open-files"])),
    ("attributes-asked-for-before-a-commit.toml", bug("attributes-older-than-commit", MOUNT_ORACLES)),
    ("creation-in-a-directory-that-is-gone.toml", bug("create-retried-in-removed-directory", MOUNT_ORACLES)),
    ("lock-waiter-dies-before-its-turn.toml", bug("unused-lock-turn-never-ends", &["progress"])),
    ("sync-of-a-spare-segment-fails.toml", bug("length-of-spare-segment-trusted", &["promises"])),
    ("servers-of-an-unused-group-are-replaced.toml", bug("link-keeps-replaced-servers", &["progress"])),
    (
        "write-to-a-directory-that-is-being-removed.toml",
        bug("grant-sees-a-removed-directory", &["linearizable"]),
    ),
    ("renames-wait-for-an-arriving-slot.toml", bug("waiting-changes-block-a-move", &["progress"])),
    ("new-owner-waits-for-an-idle-session.toml", bug("awaited-session-checks-in-late", &["open-files"])),
    ("close-of-a-session-times-out.toml", bug("failed-close-keeps-the-session", &["progress"])),
    ("lease-ends-during-a-poll.toml", bug("end-of-lease-taken-for-silence", &["progress"])),
    ("orphan-read-while-it-is-collected.toml", bug("collecting-orphan-leased", CACHE_ORACLES)),
    ("server-that-is-gone-takes-its-time.toml", bug("attempt-leaves-others-no-time", &["progress"])),
];
