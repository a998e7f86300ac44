//! Sessions, leases, open files and locks, at the leader and at the client.
//!
//! The pure tables run beside models. Sessions and mounts run against a small real cluster.

mod cache;
mod calls;
mod cluster;
mod contacts;
mod delegations;
mod holds;
mod inline_budget;
mod leases;
mod lock_queues;
mod lost_locks;
mod mount_files;
mod mount_locks;
mod opens;
mod replies;
mod support;

use super::{Checked, Component, Trial};
use crate::machine::MachineConfig;
use crate::oracle::Promise;

pub(super) const ALL: &[Component] = &[
    calm(
        "session-replies",
        Promise(7),
        replies::play,
        &["replies-dropped-up-to-own-sequence", "fate-at-low-water-unknown"],
    ),
    calm("session-contacts", Promise(5), contacts::play, &[]),
    calm("inline-budget", Promise(3), inline_budget::play, &["inline-counts-all-voters"]),
    calm(
        "lock-queues",
        Promise(13),
        lock_queues::play,
        &["cancelled-wait-closes-cycle", "new-lock-turn-ends-at-once"],
    ),
    calm(
        "open-table",
        Promise(8),
        opens::play,
        &[
            "reopen-keeps-first-update-number",
            "moved-slot-keeps-holders",
            "attach-revives-released-file",
            "late-release-hides-newer-one",
            "late-open-revives-released-file",
        ],
    ),
    calm(
        "hold-table",
        Promise(8),
        holds::play,
        &["create-overtaken-by-attach-counts-as-open", "reopened-file-forgets-pending-release"],
    ),
    calm(
        "lease-table",
        Promise(5),
        leases::play,
        &["renamed-inode-not-recalled", "regranted-lease-keeps-old-epoch"],
    ),
    calm(
        "cache-table",
        Promise(5),
        cache::play,
        &[
            "hidden-trusted-xattr-cached-as-missing",
            "complete-directory-misses-rename-target",
            "end-of-change-does-not-invalidate",
            "parent-cached-without-lease",
            "truncated-recall-batch-numbered-as-whole",
        ],
    ),
    calm("delegation-table", Promise(5), delegations::play, &["claimed-delegation-gets-new-lease-time"]),
    calm(
        "session-calls",
        Promise(5),
        calls::play,
        &[
            "parked-duplicate-stays-tracked",
            "cancelled-open-not-released",
            "failed-release-counts-as-confirmed",
        ],
    ),
    calm("lock-calls", Promise(13), mount_locks::play, &["owner-forgotten-with-request-queued"]),
    calm("lost-session", Promise(13), lost_locks::play, &["lock-loss-during-read-unnoticed"]),
    calm(
        "file-calls",
        Promise(5),
        mount_files::play,
        &["own-change-skips-foreign-version", "seek-stops-at-partial-map"],
    ),
];

/// A scenario whose only faults are those of its driver, so that it can check how long calls take.
const fn calm(
    name: &'static str,
    promise: Promise,
    play: fn(&mut Trial) -> Checked,
    bugs: &'static [&'static str],
) -> Component {
    Component { name, promise, machine: |_| MachineConfig::calm(), play, bugs }
}
