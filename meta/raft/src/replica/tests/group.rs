//! Test harness: a group of replicas whose journals separate written from durable records, on a network that
//! can be partitioned. The test drives every step.

use super::super::*;
use crate::fixtures::{members, newcomer};
use crate::records::{self, GroupCheckpoint};
use crate::recovery::{Recovery, recover};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(super) const GROUP: GroupId = GroupId(1);

#[derive(Default)]
pub(super) struct Node {
    pub(super) replica: Option<Replica>,
    pub(super) durable: Vec<(u64, Bytes)>,
    written: VecDeque<Vec<Bytes>>,
    /// While set, written records do not become durable.
    pub(super) stalled: bool,
    /// The state machine: a list of all applied entries.
    pub(super) state: Vec<String>,
    pub(super) notices: Vec<Notice>,
    pub(super) reads: Vec<(u64, u64)>,
    /// Snapshots on its disk: index to (term, state, members).
    snapshots: BTreeMap<u64, (u64, Vec<String>, Members)>,
    arriving: Option<(u64, Vec<String>)>,
}

#[derive(Default)]
pub(super) struct Group {
    pub(super) now: Instant,
    pub(super) nodes: BTreeMap<u64, Node>,
    wire: VecDeque<(u64, OutgoingMessage)>,
    pub(super) blocked_links: BTreeSet<(u64, u64)>,
    /// Messages with this sender and type are dropped.
    pub(super) lost: Option<(u64, MessageType)>,
    pub(super) config: GroupConfig,
    position: u64,
    /// All delivered messages, for tests to inspect.
    pub(super) delivered: Vec<(u64, OutgoingMessage)>,
}

impl Group {
    pub(super) fn new(voters: u64) -> Self {
        let mut group = Self { now: Instant::ZERO + Duration::from_secs(1), ..Self::default() };
        let members = members(&Vec::from_iter(1..=voters));
        for id in 1..=voters {
            group.format(id, 1, 1, members.clone());
            group.start(id, false);
        }
        group
    }

    /// A new group in which replica 1 leads.
    pub(super) fn with_a_leader(voters: u64) -> Self {
        let mut t = Self::new(voters);
        t.lead(1);
        t
    }

    /// A group in which 1 leads, and 3 is isolated and has missed the entry "a".
    pub(super) fn with_a_lagging_replica() -> Self {
        let mut t = Self::with_a_leader(3);
        t.isolate(3);
        t.put(1, "a");
        t
    }

    /// Creates a node whose disk holds only the initial checkpoint.
    pub(super) fn format(&mut self, id: u64, index: u64, term: u64, members: Members) {
        let checkpoint = GroupCheckpoint::first(GROUP, ReplicaId(id), (index, term), members);
        self.position += 1;
        let durable = vec![(self.position, records::encode_checkpoint(&checkpoint))];
        self.nodes.insert(id, Node { durable, ..Node::default() });
    }

    pub(super) fn start(&mut self, id: u64, uncertain: bool) {
        let node = self.nodes.get_mut(&id).expect("a node that was formatted");
        let Recovery::Replica(recovered) = recover(GROUP, node.durable.clone()) else {
            panic!("{id} cannot be recovered")
        };
        let base = recovered.log.base();
        node.state = node.snapshots.get(&base).map(|(_, state, _)| state.clone()).unwrap_or_default();
        node.replica = Some(Replica::new(GROUP, *recovered, uncertain, self.config.clone(), self.now));
    }

    /// Crashes a node, dropping its unsynced records and the messages in flight from it.
    pub(super) fn crash(&mut self, id: u64) {
        let node = self.node(id);
        node.replica = None;
        node.written.clear();
        node.arriving = None;
        node.notices.clear();
        self.wire.retain(|(source, _)| *source != id);
    }

    pub(super) fn restart(&mut self, id: u64) {
        self.crash(id);
        self.start(id, false);
    }

    /// Restarts a node with an uncertain tail, after dropping its last `records` records.
    pub(super) fn restart_uncertain(&mut self, id: u64, records: usize) {
        self.crash(id);
        let kept = self.node(id).durable.len() - records;
        self.node(id).durable.truncate(kept);
        self.start(id, true);
    }

    pub(super) fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).expect("a node of the group")
    }

    pub(super) fn replica(&mut self, id: u64) -> &mut Replica {
        self.node(id).replica.as_mut().expect("the node is running")
    }

    /// Passes a message to a replica, without running the group.
    pub(super) fn step(&mut self, message: Message) -> Result<Stepped, RejectReason> {
        let now = self.now;
        self.replica(message.to).step(message, 0, 0, now)
    }

    pub(super) fn isolate(&mut self, id: u64) {
        for other in self.nodes.keys().copied().filter(|other| *other != id) {
            self.blocked_links.extend([(id, other), (other, id)]);
        }
    }

    pub(super) fn heal(&mut self) {
        self.blocked_links.clear();
    }

    /// Executes outputs, completes writes on unstalled disks and delivers messages until the group is idle.
    pub(super) fn run_until_idle(&mut self) {
        for _ in 0..10_000 {
            let ids: Vec<u64> = self.nodes.keys().copied().collect();
            let mut quiet = true;
            for id in &ids {
                quiet &= !self.pump(*id);
            }
            while let Some((source, envelope)) = self.wire.pop_front() {
                quiet = false;
                self.deliver(source, envelope);
            }
            if quiet {
                return;
            }
        }
        panic!("the group never becomes idle");
    }

    fn pump(&mut self, id: u64) -> bool {
        let now = self.now;
        let mut busy = false;
        if self.node(id).replica.is_none() {
            return false;
        }
        while let Some(output) = self.replica(id).take(now) {
            busy = true;
            self.execute(id, output);
        }
        if self.node(id).stalled {
            return busy;
        }
        while let Some(records) = self.node(id).written.pop_front() {
            busy = true;
            self.position += 1;
            let position = self.position;
            self.node(id).durable.extend(records.into_iter().map(|bytes| (position, bytes)));
            let sent = self.replica(id).persisted(position, now);
            self.wire.extend(sent.into_iter().map(|envelope| (id, envelope)));
            while let Some(output) = self.replica(id).take(now) {
                self.execute(id, output);
            }
        }
        busy
    }

    fn execute(&mut self, id: u64, output: Output) {
        let node = self.nodes.get_mut(&id).expect("a node of the group");
        if !output.records.is_empty() {
            node.written.push_back(output.records);
        }
        if let Some(index) = output.installed {
            let (announced, state) = node.arriving.take().expect("a snapshot was announced");
            assert_eq!(announced, index);
            node.state = state;
        }
        let text = |entry: CommittedEntry| String::from_utf8_lossy(&entry.data).into_owned();
        node.state.extend(output.committed.into_iter().map(text).filter(|text| !text.is_empty()));
        node.reads.extend(output.reads);
        node.notices.extend(output.notices);
        self.wire.extend(output.send.into_iter().map(|envelope| (id, envelope)));
    }

    fn deliver(&mut self, source: u64, envelope: OutgoingMessage) {
        let target = envelope.target.0;
        let runs = self.nodes.get(&target).is_some_and(|node| node.replica.is_some());
        let lost = self.lost == Some((source, envelope.message.get_msg_type()));
        if !runs || lost || self.blocked_links.contains(&(source, target)) {
            return;
        }
        self.delivered.push((source, envelope.clone()));
        let (now, sent, echo) = (self.now, envelope.sent, envelope.echo);
        if let Ok(Stepped::Fetch(fetch)) = self.replica(target).step(envelope.message, sent, echo, now) {
            self.fetch(target, &fetch);
        }
    }

    fn fetch(&mut self, target: u64, fetch: &SnapshotFetch) {
        let now = self.now;
        let source = self.nodes.get(&fetch.source.0);
        let Some((term, state, members)) = source.and_then(|node| node.snapshots.get(&fetch.index)).cloned()
        else {
            return self.replica(target).snapshot_failed(fetch.index);
        };
        self.node(target).snapshots.insert(fetch.index, (term, state.clone(), members.clone()));
        self.node(target).arriving = Some((fetch.index, state));
        self.replica(target).snapshot_ready(fetch.index, members, now);
    }

    /// Completes a fetch with a fabricated, empty snapshot.
    pub(super) fn inject_snapshot(&mut self, target: u64, fetch: &SnapshotFetch, members: Members) {
        let now = self.now;
        self.node(target).snapshots.insert(fetch.index, (fetch.term, Vec::new(), members.clone()));
        if self.replica(target).snapshot_ready(fetch.index, members, now) {
            self.node(target).arriving = Some((fetch.index, Vec::new()));
            self.pump(target);
        }
    }

    /// Snapshots a node's applied state and compacts its log.
    pub(super) fn snapshot(&mut self, id: u64, trailing: u64) {
        let (index, term, members) = self.replica(id).snapshot_point().expect("something is applied");
        let state = self.node(id).state.clone();
        self.node(id).snapshots.insert(index, (term, state, members.clone()));
        let conf_state = members.conf_state();
        let offer = Offer { index, term, conf_state, manifest: Bytes::new() };
        let Some(record) = self.replica(id).snapshot_taken(offer, &members) else { return };
        self.position += 1;
        let position = self.position;
        self.node(id).durable.push((position, record));
        self.replica(id).compacted(index, position, trailing);
        let release = self.replica(id).releasable();
        self.node(id).durable.retain(|(position, _)| *position >= release);
    }

    /// Times out all snapshot offers of a leader.
    pub(super) fn give_up_snapshots(&mut self, id: u64) {
        let now = self.now;
        for receiver in self.replica(id).snapshot_receivers() {
            self.replica(id).snapshot_unfetched(receiver, now);
        }
    }

    /// Advances time, running the group until idle after each tick.
    pub(super) fn ticks(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.now = self.now + self.config.tick;
            let now = self.now;
            for node in self.nodes.values_mut() {
                if let Some(replica) = &mut node.replica {
                    replica.tick(now);
                }
            }
            self.run_until_idle();
            let ids: Vec<u64> = self.nodes.keys().copied().collect();
            for id in ids {
                if self.node(id).replica.as_ref().is_some_and(Replica::snapshot_wanted) {
                    self.snapshot(id, 0);
                }
            }
        }
    }

    /// Ticks until there is a leader, and returns it.
    pub(super) fn elect(&mut self) -> u64 {
        for _ in 0..200 {
            self.ticks(1);
            if let Some(leader) = self.leader() {
                return leader;
            }
        }
        panic!("no leader was elected");
    }

    /// The leader with the highest term.
    pub(super) fn leader(&self) -> Option<u64> {
        let leads = |(id, node): (&u64, &Node)| Some((node.replica.as_ref()?.leads()?, *id));
        self.nodes.iter().filter_map(leads).max().map(|(_, id)| id)
    }

    /// Makes replica `id` the leader.
    pub(super) fn lead(&mut self, id: u64) {
        let leader = self.elect();
        if leader != id {
            let now = self.now;
            self.replica(leader).transfer(ReplicaId(id), now).expect("the transfer starts");
            self.run_until_idle();
        }
        assert_eq!(self.leader(), Some(id), "{id} leads");
    }

    pub(super) fn propose(&mut self, id: u64, text: &str) {
        let now = self.now;
        let entry = (Bytes::new(), Bytes::copy_from_slice(text.as_bytes()));
        self.replica(id).propose(vec![entry], now).expect("the leader accepts the proposal");
    }

    pub(super) fn put(&mut self, id: u64, text: &str) {
        self.propose(id, text);
        self.run_until_idle();
    }

    pub(super) fn change(&mut self, id: u64, change: &MemberChange) {
        let now = self.now;
        self.replica(id).propose_change(change, now).expect("the leader accepts the change");
        self.run_until_idle();
    }

    pub(super) fn state(&self, id: u64) -> String {
        self.nodes[&id].state.join(" ")
    }

    /// Sends every recovering replica's inquiries to the peers it can reach.
    pub(super) fn inquire(&mut self) {
        let ids: Vec<u64> = self.nodes.keys().copied().collect();
        for id in ids {
            if self.node(id).replica.is_none() {
                continue;
            }
            for asked in self.replica(id).inquiries() {
                let reachable = !self.blocked_links.contains(&(id, asked.0));
                let Some(other) = self.nodes.get_mut(&asked.0).filter(|_| reachable) else { continue };
                let Some(answer) = other.replica.as_ref().map(Replica::answer) else { continue };
                let now = self.now;
                self.replica(asked.0).reset_progress(ReplicaId(id), now);
                self.replica(id).answered(asked, &answer, now);
            }
        }
        self.run_until_idle();
    }

    /// A group in which 1 leads, 3 is lost, and its replacement, learner 4, has caught up.
    pub(super) fn with_a_learner() -> Self {
        let mut t = Self::with_a_leader(3);
        t.put(1, "a");
        t.crash(3);
        let admit = t.replica(1).members().admit(newcomer(4, 3)).unwrap();
        t.snapshot(1, 0);
        t.change(1, &admit);
        t.format(4, 0, 0, Members::default());
        t.start(4, false);
        t.ticks(6);
        t
    }
}
