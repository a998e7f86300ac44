//! The simulated network. Connections carry frames like TCP. Each host has one outgoing and one incoming
//! [`HostLink`], with a rate and a queue. Every ordered pair of nodes has a [`Link`], with a latency and faults. A cut
//! link drops packets silently, so an endpoint that never sends never notices.

mod connect;
mod connection;
mod host_link;
mod link;
mod packet;
mod stream;
mod transmit;

use super::config::NetworkConfig;
use super::node::NodeId;
use super::slab::{Slab, SlabKey};
use connection::TcpConnection;
use host_link::HostLink;
pub(crate) use link::Link;
use mooseng_core::identity::records::Keyring;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::Waker;
use transmit::Piece;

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
    /// The outgoing and the incoming link of each host. Those of [`NetworkConfig::links`] come first.
    host_links: Vec<[HostLink; 2]>,
    /// The position of each node's host in `host_links`.
    hosts: Vec<usize>,
    /// The pieces that wait for a turn or a retransmission.
    pieces: Slab<Piece>,
    /// The last node that has closed a connection amid a transfer, and its peer.
    pub(crate) broken_transfer: Option<(NodeId, NodeId)>,
    connections: Slab<TcpConnection>,
    listeners: BTreeMap<(NodeId, u16), Listening>,
    /// Counts listeners.
    serial: u64,
    port: u16,
}

impl Network {
    pub(crate) fn new(seed: u64, config: &NetworkConfig) -> Self {
        let limited = config.links.iter().map(|link| both_ways(link.bytes_per_second, link.queue_ns));
        Self {
            seed,
            links: Vec::new(),
            host_links: limited.collect(),
            hosts: Vec::new(),
            pieces: Slab::default(),
            broken_transfer: None,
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
        let listed =
            config.links.iter().position(|link| link.nodes.iter().any(|node| **node == *names[newest]));
        self.hosts.push(listed.unwrap_or(self.host_links.len()));
        if listed.is_none() {
            self.host_links.push(both_ways(config.bytes_per_second, config.queue_ns));
        }
    }

    /// Gives the links that the configuration lists their own rates, or else that of all others.
    pub(crate) fn limit_links(&mut self, config: &NetworkConfig, is_limited: bool) {
        for (own, links) in config.links.iter().zip(&mut self.host_links) {
            let bytes_per_second = if is_limited { own.bytes_per_second } else { config.bytes_per_second };
            links.iter_mut().for_each(|link| link.set_rate(bytes_per_second, own.queue_ns));
        }
    }

    /// For how long the outgoing and the incoming link of a node's host have been sending.
    pub(crate) fn busy_ns(&self, node: NodeId, now: u64) -> [u64; 2] {
        self.host_links[self.hosts[node.0 as usize]].each_ref().map(|link| link.busy_ns(now))
    }

    fn is_same_host(&self, source: NodeId, target: NodeId) -> bool {
        self.hosts[source.0 as usize] == self.hosts[target.0 as usize]
    }

    /// The source's outgoing link, and the target's incoming link.
    fn path(&self, source: NodeId, target: NodeId) -> [&HostLink; 2] {
        [
            &self.host_links[self.hosts[source.0 as usize]][0],
            &self.host_links[self.hosts[target.0 as usize]][1],
        ]
    }

    /// One of the two links of [`Self::path`].
    fn host_link(&mut self, source: NodeId, target: NodeId, position: usize) -> &mut HostLink {
        let node = [source, target][position];
        &mut self.host_links[self.hosts[node.0 as usize]][position]
    }

    /// How long a packet waits in the queues between two nodes.
    fn delay_ns(&self, source: NodeId, target: NodeId, now: u64) -> u64 {
        let [outgoing, incoming] = self.path(source, target).map(|link| link.delay_ns(now));
        if self.is_same_host(source, target) { 0 } else { outgoing.max(incoming) }
    }

    /// The size of a piece at the least rate between two nodes.
    fn piece_bytes(&self, source: NodeId, target: NodeId) -> u64 {
        let [outgoing, incoming] = self.path(source, target).map(|link| link.rate.piece_bytes);
        let slowed = self.link(source, target).slow_rate.map_or(u64::MAX, |rate| rate.piece_bytes);
        if self.is_same_host(source, target) { slowed } else { outgoing.min(incoming).min(slowed) }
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

fn both_ways(bytes_per_second: u64, queue_ns: u64) -> [HostLink; 2] {
    std::array::from_fn(|_| HostLink::new(bytes_per_second, queue_ns))
}
