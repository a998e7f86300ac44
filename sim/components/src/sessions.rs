//! Sessions, leases, open files and locks, at the leader and at the client.
//!
//! The pure tables run beside models. Sessions and mounts run against a small real cluster.

mod after_errors;
mod aged_mount;
mod cache;
mod cached_reads;
mod calls;
mod cluster;
mod contacts;
mod delegations;
mod group_outage;
mod holds;
mod host_disks;
mod hostile;
mod inline_budget;
mod lazy_io;
mod leases;
mod lock_queues;
mod lost_locks;
mod mount_files;
mod mount_locks;
mod opens;
mod replies;
mod slow_calls;
mod support;
mod tenants;

use crate::{Checked, Component, Trial};
use mooseng_sim_machine::MachineConfig;
use mooseng_sim_oracle::Promise;

pub(super) const ALL: &[Component] = &[
    calm("session-replies", Promise(7), replies::play),
    calm("session-contacts", Promise(5), contacts::play),
    calm("inline-budget", Promise(3), inline_budget::play),
    calm("lock-queues", Promise(13), lock_queues::play),
    calm("open-table", Promise(8), opens::play),
    calm("hold-table", Promise(8), holds::play),
    calm("lease-table", Promise(5), leases::play),
    calm("cache-table", Promise(5), cache::play),
    calm("delegation-table", Promise(5), delegations::play),
    calm("slow-calls", Promise(10), slow_calls::play),
    calm("session-calls", Promise(5), calls::play),
    calm("lock-calls", Promise(13), mount_locks::play),
    calm("lost-session", Promise(13), lost_locks::play),
    calm("after-errors", Promise(2), after_errors::play),
    calm("file-calls", Promise(5), mount_files::play),
    calm("lazy-io", Promise(5), lazy_io::play),
    calm("aged-mount", Promise(10), aged_mount::play),
    calm("cached-reads", Promise(4), cached_reads::play),
    calm("group-outage", Promise(6), group_outage::play),
    calm("host-disks", Promise(10), host_disks::play),
    calm("hostile-client", Promise(10), hostile::play),
    calm("tenants", Promise(10), tenants::play),
];

/// A scenario whose only faults are those of its driver, so that it can check how long calls take.
const fn calm(name: &'static str, promise: Promise, play: fn(&mut Trial) -> Checked) -> Component {
    Component { name, promise, machine: |_| MachineConfig::calm(), play }
}
