//! The journal, snapshots and the chunk store, each on one disk that loses power, fills up and gets damaged.

mod fields;
mod host;
mod journal;
mod journal_image;
mod snapshot;
mod store;
mod store_audit;
mod store_faults;
mod store_image;
mod store_model;

use super::Component;
use crate::oracle::Promise;

pub(super) const ALL: &[Component] = &[
    Component {
        name: "journal-files",
        promise: Promise(2),
        machine: host::machine,
        play: journal::play,
        bugs: &[
            "recycled-segment-rename-not-synced",
            "known-ambiguity-hides-new-damage",
            "batch-pins-only-its-first-record",
            "journal-appends-over-torn-batch",
            "resolved-tail-issue-written-again",
            "idle-marker-written-past-full-segment",
            "walk-crosses-segment-over-lost-batch",
        ],
    },
    Component {
        name: "snapshot-files",
        promise: Promise(2),
        machine: host::machine,
        play: snapshot::play,
        bugs: &["unreadable-snapshot-sector-not-damage"],
    },
    Component {
        name: "store-files",
        promise: Promise(3),
        machine: host::machine,
        play: store::play,
        bugs: &[
            "refused-write-stays-in-queue-budget",
            "restart-forgets-old-copies",
            "listed-large-parts-not-synced",
            "moved-part-taken-for-conflict",
            "replaced-part-found-intact",
            "replaced-part-taken-for-conflict",
        ],
    },
];
