//! The simulated network. Every ordered pair of hosts has a link, and connections carry frames over the two
//! links between their endpoints, like TCP. A cut link drops packets silently, so an endpoint that never
//! sends never notices.

mod connect;
mod connection;
mod link;
mod packet;
mod stream;

use super::config::NetworkConfig;
use super::node::NodeId;
use super::slab::{Slab, SlabKey};
use connection::TcpConnection;
pub(crate) use link::Link;
use mooseng_core::identity::records::Keyring;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::Waker;

/// First port assigned to outgoing connections and to listeners on port 0.
const EPHEMERAL_PORT_FIRST: u16 = 32_768;

/// A listening socket.
pub(crate) struct Listening {
    epoch: u32,
    /// Distinguishes this listener from earlier ones on the same port.
    serial: u64,
    keyring: Arc<Keyring>,
    /// Connections that came in and wait to be accepted.
    waiting: VecDeque<SlabKey>,
    waker: Option<Waker>,
}

pub(crate) struct Network {
    seed: u64,
    /// By source, then by target.
    links: Vec<Vec<Link>>,
    connections: Slab<TcpConnection>,
    listeners: BTreeMap<(NodeId, u16), Listening>,
    /// Counts listeners.
    serial: u64,
    port: u16,
}

impl Network {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            seed,
            links: Vec::new(),
            connections: Slab::default(),
            listeners: BTreeMap::new(),
            serial: 0,
            port: EPHEMERAL_PORT_FIRST,
        }
    }

    /// Adds links to and from a new host, which is the last of `names`.
    pub(crate) fn add_host(&mut self, names: &[Arc<str>], config: &NetworkConfig) {
        let newest = names.len() - 1;
        let seed = self.seed;
        for (source, links) in self.links.iter_mut().enumerate() {
            links.push(Link::new(seed, &names[source], &names[newest], config));
        }
        let links = names.iter().map(|target| Link::new(seed, &names[newest], target, config));
        self.links.push(links.collect());
    }

    pub(crate) fn link(&self, source: NodeId, target: NodeId) -> &Link {
        &self.links[source.0 as usize][target.0 as usize]
    }

    pub(crate) fn link_mut(&mut self, source: NodeId, target: NodeId) -> &mut Link {
        &mut self.links[source.0 as usize][target.0 as usize]
    }

    pub(crate) fn links_to(&self, target: NodeId) -> impl Iterator<Item = &Link> {
        self.links.iter().map(move |links| &links[target.0 as usize])
    }

    pub(crate) fn links_mut(&mut self) -> impl Iterator<Item = &mut Link> {
        self.links.iter_mut().flatten()
    }

    pub(crate) fn open_connections(&self) -> usize {
        self.connections.len()
    }

    fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    /// An ephemeral port that has no listener on this host.
    fn free_port(&mut self, node: NodeId) -> Option<u16> {
        for _ in 0..=u16::MAX {
            let port = self.port;
            self.port = self.port.checked_add(1).unwrap_or(EPHEMERAL_PORT_FIRST);
            if !self.listeners.contains_key(&(node, port)) {
                return Some(port);
            }
        }
        None
    }
}
