//! The journal, snapshots and the chunk store, each on one disk that loses power, fills up and gets damaged.

mod fields;
mod host;
mod journal;
mod journal_image;
mod snapshot;

use super::Component;
use crate::oracle::Promise;

pub(super) const ALL: &[Component] = &[
    Component {
        name: "journal-files",
        promise: Promise(2),
        machine: host::machine,
        play: journal::play,
        bugs: &[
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
];
