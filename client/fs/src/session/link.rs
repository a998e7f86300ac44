//! A session's links to the groups that it uses. A link is created by the first request to its group.

use super::holding::AttachReason;
use super::{SessionInner, SessionShared, caching, keep_alive, malformed};
use crate::error::ClientError;
use crate::waiters::Waiters;
use futures::channel::{mpsc, oneshot};
use futures::future::join_all;
use mooseng_core::env::Address;
use mooseng_core::id::{GroupId, Slot};
use mooseng_core::plant;
use mooseng_core::random::Rng;
use mooseng_core::slot_table::Ownership;
use mooseng_core::time::Instant;
use mooseng_net::convert::Malformed;
use mooseng_net::proto::metadata::MetadataClient;
use mooseng_net::rpc::backoff::{RetryBudget, RetryConfig};
use mooseng_net::rpc::route::{MemberList, Miss, Route};
use mooseng_net::slot_map::SlotMap;
use rand_chacha::ChaCha8Rng;
use std::time::Duration;

/// A session with more links than this stops polling the groups that it has not used for a while. They can then quiesce.
const POLLED_MAX: usize = 16;
const IDLE_AFTER: Duration = Duration::from_secs(60);

/// Where a call goes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Target {
    Group(GroupId),
    /// The slot's owner, which may change between attempts.
    Slot(Slot),
}

pub(super) struct GroupLink {
    pub(super) route: Route,
    /// Waiters to wake when the route switches to another server.
    pub(super) rerouted: Waiters,
    pub(super) budget: RetryBudget,
    /// The leader needs the list of open files.
    pub(super) attach_wanted: Option<AttachReason>,
    /// A task is reporting opens and closes to the leader.
    pub(super) syncing_holds: bool,
    /// The finished compaction job that the worker has not reported to this group yet, or 0.
    pub(super) finished_job: u64,
    /// When the last call began, or another group said that this one waits for the session.
    pub(super) used_at: Instant,
    /// It has said so since the last check-in.
    is_awaited: bool,
    /// Ends the pause before the next check-in.
    check_in: Option<mpsc::Sender<()>>,
}

impl GroupLink {
    pub(super) fn new(route: Route, retries: RetryConfig) -> Self {
        let budget = RetryBudget::new(retries);
        Self {
            route,
            rerouted: Waiters::default(),
            budget,
            attach_wanted: None,
            syncing_holds: false,
            finished_job: 0,
            used_at: Instant::ZERO,
            is_awaited: false,
            check_in: None,
        }
    }
}

/// A route that starts at one of `servers`, and also tries `fallback` if they keep failing. The root group's route is
/// no substitute: while it is idle, it does not notice that its own servers have been replaced.
fn new_route(servers: &[Address], fallback: &[Address], start: u64) -> Route {
    let mut route = Route::new([servers, fallback].concat(), start % servers.len() as u64);
    let members = MemberList::default();
    members.set(&Vec::from_iter(servers.iter().map(Address::as_str)));
    route.learn(&members);
    route
}

impl SessionShared {
    pub(super) fn owner_at(&self, target: Target) -> Ownership {
        match target {
            Target::Group(group) => Ownership { group, ..Ownership::SOLE },
            Target::Slot(slot) => self.slots.map().slots.line(slot),
        }
    }

    /// Creates the links to groups that wait for this session's list of open files.
    pub(super) fn link_to(&self, groups: &[u64]) {
        for group in groups {
            let now = self.env.clock().now();
            self.with_link(GroupId(*group), |link, _| (link.used_at, link.is_awaited) = (now, true));
        }
    }

    /// Checks in with the groups that wait for this session now. They delete no orphan until then.
    pub(super) fn check_in_where_awaited(&self) {
        let links = &mut self.lock().links;
        for check_in in links.values_mut().filter(|link| link.is_awaited).flat_map(|link| &mut link.check_in)
        {
            // If the channel is full, a check-in is due already.
            let _ = plant!("awaited-session-checks-in-late", check_in.try_send(()), Ok(()));
        }
    }

    /// Should a session without a cache ask the group whether it wants the list of open files?
    pub(super) fn take_check_in(&self, group: GroupId) -> bool {
        let is_awaited = self.with_link(group, |link, _| std::mem::take(&mut link.is_awaited));
        let inner = self.lock();
        is_awaited || inner.links.len() <= POLLED_MAX && inner.attends(group)
    }

    /// When a link was last used, if it should end.
    pub(super) fn idle_since(&self, group: GroupId) -> Option<Instant> {
        let (is_early, now) =
            (group != GroupId::ROOT && self.env.buggify("idle link ends early"), self.env.clock().now());
        let inner = self.lock();
        let link = inner.links.get(&group).filter(|_| group != GroupId::ROOT)?;
        let is_due = is_early || inner.links.len() > POLLED_MAX && now >= link.used_at + IDLE_AFTER;
        (is_due && !self.has_sender(group) && !self.holds().in_use().any(self.slots.owned_by(group)))
            .then_some(link.used_at)
    }

    /// Removes a link, unless it has been used since, or has yet to report something.
    pub(super) fn unlink(&self, group: GroupId, used_at: Instant) -> bool {
        let links = &mut self.lock().links;
        let is_idle = |link: &GroupLink| {
            link.used_at == used_at && !link.syncing_holds && !self.has_update(group, link)
        };
        links.get(&group).is_some_and(is_idle) && links.remove(&group).is_some()
    }

    /// Removes the link to a closed group, unless a change still needs it.
    pub(super) fn unlink_if_left(&self, group: GroupId) -> bool {
        self.has_left(group) && self.lock().links.remove(&group).is_some()
    }

    pub(super) fn groups_in_use(&self) -> Vec<GroupId> {
        self.lock().links.keys().copied().collect()
    }

    pub(super) fn with_link<R>(
        &self,
        group: GroupId,
        work: impl FnOnce(&mut GroupLink, &mut ChaCha8Rng) -> R,
    ) -> R {
        let SessionInner { links, rng, .. } = &mut *self.lock();
        let link = links.entry(group).or_insert_with(|| self.new_link(group, rng.word()));
        work(link, rng)
    }

    /// Also starts the task through which a new leader of the group reaches this session.
    fn new_link(&self, group: GroupId, start: u64) -> GroupLink {
        let check_in = if self.cache_owner.is_some() {
            self.env.spawn("session recalls", caching::wait_for_recalls(self.this.clone(), group));
            None
        } else {
            let (check_in, due) = mpsc::channel(0);
            self.env.spawn("session checks in", keep_alive::check_in(self.this.clone(), group, due));
            Some(check_in)
        };
        let map = self.slots.map();
        let servers = map.servers.get(&group).filter(|servers| !servers.is_empty());
        let fallback: &[Address] = plant!("link-keeps-replaced-servers", &self.config.servers, &[]);
        let mut route = new_route(servers.unwrap_or(&self.config.servers), fallback, start);
        // The map keeps its version when servers are replaced.
        route.learn(&self.config.members);
        GroupLink { check_in, ..GroupLink::new(route, self.config.retries) }
    }

    /// Changes the slot map, and reports open files to their new owners.
    pub(super) fn learn(
        &self,
        change: impl FnOnce(&mut SlotMap) -> Result<(), Malformed>,
    ) -> Result<(), ClientError> {
        // An expiry drops the inodes of its group, which no longer include a moved slot afterwards.
        let (caches, now) = (
            self.groups_in_use().into_iter().filter_map(|group| self.cache_of(group)),
            self.env.clock().now(),
        );
        let expired = join_all(caches.map(|cache| cache.check_expiry(now)));
        self.env.spawn("session forgets", async { drop(expired.await) });
        let version = self.slots.map().version;
        let gained = self.slots.update(change).map_err(malformed)?;
        let map = self.slots.map();
        // A redirection has no addresses, and those of an old map may be older than the routes.
        for (group, link) in self.lock().links.iter_mut().filter(|_| map.version > version) {
            let members = MemberList::default();
            members
                .set(&map.servers.get(group).into_iter().flatten().map(Address::as_str).collect::<Vec<_>>());
            link.route.learn(&members);
        }
        self.attach_open_files(|group| gained.contains(group));
        Ok(())
    }

    /// Like [`Self::connect`], unless the session is lost.
    pub(super) fn client(&self, group: GroupId) -> Result<(Address, MetadataClient), ClientError> {
        if self.lock().lost.is_some() {
            return Err(ClientError::SessionLost);
        }
        Ok(self.connect(group))
    }

    /// The group's server to try next, and a client for it.
    pub(super) fn connect(&self, group: GroupId) -> (Address, MetadataClient) {
        let server = self.with_link(group, |link, _| link.route.current().clone());
        let channel = self.channel(&mut self.lock(), &server);
        (server, MetadataClient::new(channel))
    }

    /// A server that names the leader can also relay calls to it.
    pub(super) fn offer_relay(&self, server: &Address, miss: &Miss) {
        if let Miss::NotLeader(Some(leader)) = miss {
            let channel = self.channel(&mut self.lock(), leader);
            channel.offer_relay(server);
        }
    }

    pub(super) fn reroute(
        &self,
        group: GroupId,
        missed: impl FnOnce(&mut GroupLink, &mut ChaCha8Rng) -> Duration,
    ) -> Duration {
        // All servers that this link knows may have been replaced. Those of the root group know the new ones.
        let others = (group != GroupId::ROOT)
            .then(|| self.with_link(GroupId::ROOT, |root, _| root.route.members().to_vec()));
        self.with_link(group, |link, rng| {
            let before = link.route.current().clone();
            if let Some(others) = others {
                plant!("link-keeps-replaced-servers", link.route.fall_back_on(&others), ());
            }
            let wait = missed(link, rng);
            if *link.route.current() != before {
                link.rerouted.wake();
            }
            wait
        })
    }

    /// Resolves when the group's route switches to another server or the session is lost.
    pub(super) fn rerouted(&self, group: GroupId) -> oneshot::Receiver<()> {
        self.with_link(group, |link, _| link.rerouted.add())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::random::stream;

    #[test]
    fn a_link_tries_the_configured_servers_if_the_root_route_is_outdated_too() {
        let replaced = [Address::new("a:1")];
        let mut route = new_route(&replaced, &["b:1", "a:1"].map(Address::new), 1);
        assert_eq!(route.current().as_str(), "a:1");
        assert_eq!(route.members(), &replaced[..]);
        let mut rng = stream(0, "", 0, 0);
        for _ in 0..20 {
            route.fall_back_on(&replaced);
            route.miss(&replaced[0], Miss::Silent, &mut rng);
        }
        assert_eq!(route.current().as_str(), "b:1");
    }
}
