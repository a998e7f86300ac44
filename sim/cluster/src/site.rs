//! What distinguishes the clusters of a run: the names of their nodes, their ID and their CA.

use crate::servers::CLUSTER;
use mooseng_core::env::Address;
use mooseng_core::id::ClusterId;
use mooseng_core::identity::{Credential, MasterKey, Principal};
use mooseng_sim_machine::{Control, NodeId};
use mooseng_sim_plan::{NodeName, NodeRole};
use std::fmt;

/// The number of a region in a plan, from 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Site(pub(crate) u32);

impl Site {
    pub(crate) const FIRST: Self = Self(1);

    /// The number of its CA in the simulator.
    pub(crate) fn index(self) -> u8 {
        (self.0 - 1) as u8
    }

    pub(crate) fn cluster(self) -> ClusterId {
        let mut cluster = CLUSTER;
        cluster.0 += u64::from(self.index());
        cluster
    }

    /// Hosts draw another one.
    pub(crate) fn master_key(self) -> MasterKey {
        MasterKey([self.index() + 1; 32])
    }

    pub(crate) fn node(self, role: NodeRole, number: u32) -> NodeName {
        NodeName::in_region(self.0, role, number)
    }

    pub(crate) fn address(self, role: NodeRole, number: u32, port: u16) -> Address {
        Address::new(format!("{}:{port}", self.node(role, number)))
    }

    pub(crate) fn issue(self, control: &Control, principal: Principal) -> Credential {
        control.issue_in(self.index(), principal)
    }

    pub(crate) fn certify(self, control: &Control, node: NodeId, principal: Principal) {
        control.install_credential(node, Some(&self.issue(control, principal)));
    }
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "r{}", self.0)
    }
}
