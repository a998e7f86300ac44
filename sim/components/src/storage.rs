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

use crate::Component;
use mooseng_sim_oracle::Promise;

pub(super) const ALL: &[Component] = &[
    Component { name: "journal-files", promise: Promise(2), machine: host::machine, play: journal::play },
    Component { name: "snapshot-files", promise: Promise(2), machine: host::machine, play: snapshot::play },
    Component { name: "store-files", promise: Promise(3), machine: host::machine, play: store::play },
];
