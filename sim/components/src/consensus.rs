//! Scenarios of consensus: the small rules of a group, its pure replicas, and the servers that run them.

mod replicas;
mod rules;
mod servers;

use crate::{Component, one_in, same};
use mooseng_core::env::Address;
use mooseng_core::id::{ReplicaId, ServerId};
use mooseng_meta_raft::Members;
use mooseng_sim_machine::MachineConfig;
use mooseng_sim_oracle::Promise;

pub(super) const ALL: &[Component] = &[
    Component {
        name: "raft-replicas",
        promise: Promise(2),
        machine: |_| MachineConfig::calm(),
        play: replicas::play,
    },
    Component {
        name: "raft-rules",
        promise: Promise(2),
        machine: |_| MachineConfig::calm(),
        play: rules::play,
    },
    Component { name: "raft-servers", promise: Promise(2), machine: servers::machine, play: servers::play },
];

/// Each voter is on the server with its number.
fn founders(numbers: impl IntoIterator<Item = u64>) -> Vec<(ReplicaId, ServerId, Address)> {
    numbers.into_iter().map(|number| (ReplicaId(number), ServerId(number), address(number))).collect()
}

fn address(server: u64) -> Address {
    mooseng_sim_cluster::servers::address(server as u32)
}

/// Does a majority of the voters agree, and one of the outgoing voters too?
fn has_quorum(members: &Members, agrees: impl Fn(u64) -> bool) -> bool {
    let conf = members.conf_state();
    let is_majority =
        |voters: &[u64]| 2 * voters.iter().filter(|voter| agrees(**voter)).count() > voters.len();
    is_majority(&conf.voters) && (conf.voters_outgoing.is_empty() || is_majority(&conf.voters_outgoing))
}
