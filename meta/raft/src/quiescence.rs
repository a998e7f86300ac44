//! Lets idle groups stop their ticks and heartbeats. Servers exchange one heartbeat for all groups instead.
//!
//! That heartbeat lists the [`Presence`] of each replica. An idle leader shows the end of its log. A follower that has
//! applied that much shows the same, and stops. The leader stops once its followers do. Each heartbeat has the whole
//! list, so a lost one or a restart needs no special case.
//!
//! Safety does not depend on this. A quiescent replica only delays elections, and a quiescent leader has no lease.

use mooseng_core::id::{GroupId, ServerId};
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Presence {
    pub term: u64,
    pub leads: bool,
    /// The end of the log, if the replica has applied it and has no other work.
    pub idle_at: Option<u64>,
}

/// A replica that another one depends on: a follower's leader, or one of a leader's followers.
#[derive(Clone, Copy, Debug)]
pub struct Partner {
    pub server: ServerId,
    /// False for a follower that has not acknowledged the whole log, or whose last message reported a full disk.
    pub has_log: bool,
    /// When its last Raft message arrived, unless that is long ago.
    pub heard: Option<Instant>,
}

struct PeerServer {
    heard: Instant,
    /// When its heartbeats were found missing.
    down_since: Option<Instant>,
    replicas: BTreeMap<GroupId, Presence>,
}

/// The replicas of this server and of its peers. Pure: the time is an argument.
#[derive(Default)]
pub struct PresenceTable {
    own: BTreeMap<GroupId, Presence>,
    quiescent: BTreeSet<GroupId>,
    peers: BTreeMap<ServerId, PeerServer>,
}

/// The table that a server shares with its groups.
pub type SharedPresence = Arc<Mutex<PresenceTable>>;

impl PresenceTable {
    /// Records the state of a local replica. Returns whether it may quiesce.
    pub fn update(&mut self, group: GroupId, own: Presence, partners: &[Partner]) -> bool {
        let expected = Presence { leads: !own.leads, ..own };
        let agrees = |partner: &&Partner| {
            let peer = self.peers.get(&partner.server).filter(|peer| peer.down_since.is_none());
            partner.has_log && peer.is_some_and(|peer| peer.replicas.get(&group) == Some(&expected))
        };
        let is_down = |partner: &Partner| match self.peers.get(&partner.server) {
            Some(peer) => partner.heard < peer.down_since,
            None => partner.heard.is_none(),
        };
        let has_quorum = 2 * (1 + partners.iter().filter(agrees).count()) > 1 + partners.len();
        let is_complete = partners.iter().all(|partner| agrees(&partner) || is_down(partner));
        let may_quiesce = own.idle_at.is_some() && has_quorum && is_complete;
        self.remove(group);
        if may_quiesce {
            self.quiescent.insert(group);
        }
        if may_quiesce || own.leads {
            self.own.insert(group, own);
        }
        may_quiesce
    }

    pub fn remove(&mut self, group: GroupId) {
        self.own.remove(&group);
        self.quiescent.remove(&group);
    }

    /// Records a peer's heartbeat. Returns the quiescent groups that must decide again.
    pub fn receive(
        &mut self,
        server: ServerId,
        replicas: BTreeMap<GroupId, Presence>,
        now: Instant,
    ) -> Vec<GroupId> {
        let woken = match self.peers.get(&server).filter(|peer| peer.down_since.is_none()) {
            Some(peer) if peer.replicas == replicas => Vec::new(),
            Some(peer) => self
                .quiescent
                .extract_if(.., |group| peer.replicas.get(group) != replicas.get(group))
                .collect(),
            None => std::mem::take(&mut self.quiescent).into_iter().collect(),
        };
        self.peers.insert(server, PeerServer { heard: now, down_since: None, replicas });
        woken
    }

    /// Finds the peers whose heartbeats are missing. Returns the quiescent groups that must decide again.
    pub fn expire(&mut self, timeout: Duration, now: Instant) -> Vec<GroupId> {
        let mut woken = Vec::new();
        for peer in self.peers.values_mut() {
            if peer.down_since.is_none() && now >= peer.heard + timeout {
                peer.down_since = Some(now);
                let concerned = self.quiescent.extract_if(.., |group| peer.replicas.contains_key(group));
                woken.extend(concerned);
            }
        }
        woken
    }

    /// The time of a server's last heartbeat, if that showed a partner of this replica.
    pub fn last_seen(&self, server: ServerId, group: GroupId, own: Presence) -> Option<Instant> {
        let peer = self.peers.get(&server)?;
        peer.replicas.get(&group).filter(|other| other.term == own.term && other.leads != own.leads)?;
        Some(peer.heard)
    }

    pub fn own(&self) -> &BTreeMap<GroupId, Presence> {
        &self.own
    }

    pub fn leads(&self, group: GroupId) -> bool {
        self.own.get(&group).is_some_and(|own| own.leads)
    }

    pub fn is_quiescent(&self, group: GroupId) -> bool {
        self.quiescent.contains(&group)
    }

    /// The numbers of the groups whose leaders are idle, on any running server.
    pub fn idle_groups(&self) -> Vec<u64> {
        let others =
            self.peers.values().filter(|peer| peer.down_since.is_none()).flat_map(|peer| &peer.replicas);
        let idle = others.chain(&self.own).filter(|(_, one)| one.leads && one.idle_at.is_some());
        idle.map(|(group, _)| group.0).collect()
    }

    /// The running peer that leads a group in the latest term.
    pub fn leading_peer(&self, group: GroupId) -> Option<ServerId> {
        let running = self.peers.iter().filter(|(_, peer)| peer.down_since.is_none());
        let leaders = running.filter_map(|(server, peer)| {
            Some((peer.replicas.get(&group).filter(|one| one.leads)?.term, *server))
        });
        leaders.max().map(|(_, server)| server)
    }
}
