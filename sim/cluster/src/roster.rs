//! The servers that the operator counts as part of the cluster. With hosts, they change during a run.

use mooseng_core::env::Address;
use mooseng_core::id::ServerId;
use mooseng_core::sync::Mutex;
use mooseng_sim_machine::lock;
use mooseng_sim_plan::NodeName;
use std::collections::BTreeMap;
use std::ops::RangeBounds;
use std::sync::Arc;

#[derive(Clone, Default)]
pub(super) struct Roster(Arc<Mutex<BTreeMap<NodeName, Server>>>);

#[derive(Clone)]
pub(super) struct Server {
    pub(super) node: NodeName,
    pub(super) id: ServerId,
    pub(super) address: Address,
}

impl Roster {
    pub(super) fn insert(&self, node: NodeName, id: ServerId, address: Address) {
        lock(&self.0).insert(node, Server { node, id, address });
    }

    pub(super) fn remove(&self, node: NodeName) {
        lock(&self.0).remove(&node);
    }

    /// The metadata servers on the nodes with these numbers.
    pub(super) fn metadata(&self, numbers: impl RangeBounds<u32>) -> Vec<Server> {
        self.matching(|node| matches!(node, NodeName::Server(number) if numbers.contains(&number)))
    }

    pub(super) fn addresses(&self, numbers: impl RangeBounds<u32>) -> Vec<Address> {
        self.metadata(numbers).into_iter().map(|server| server.address).collect()
    }

    pub(super) fn chunk_servers(&self) -> Vec<Server> {
        self.matching(|node| matches!(node, NodeName::Chunk(_)))
    }

    pub(super) fn chunk_server(&self, id: ServerId) -> Option<Server> {
        self.chunk_servers().into_iter().find(|server| server.id == id)
    }

    fn matching(&self, is_wanted: impl Fn(NodeName) -> bool) -> Vec<Server> {
        lock(&self.0).values().filter(|server| is_wanted(server.node)).cloned().collect()
    }
}
