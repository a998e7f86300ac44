//! Chooses the server to call: follows leader hints, otherwise tries the servers round-robin, and backs off
//! while all fail. Pure: takes failures and an rng, returns an address and a delay.

use super::backoff::RetryBudget;
use super::status::{CallError, Code};
use mooseng_core::env::Address;
use mooseng_core::plant;
use mooseng_core::random::Rng;
use mooseng_core::sync::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// Initial and max delay after a whole round of servers has failed.
const WAIT_FIRST: Duration = Duration::from_millis(10);
const WAIT_MAX: Duration = Duration::from_millis(100);
/// The delay before a retry when the retry budget is exhausted.
const WAIT_BEYOND_BUDGET: Duration = Duration::from_millis(400);

/// Max servers that a caller keeps.
const SERVERS_MAX: usize = 64;
/// After this many rounds over the known members have failed, a caller also tries its other servers.
const MEMBER_ROUNDS: usize = 10;

/// The addresses of the metadata servers, as a leader last reported them. Clones share the list, so it outlives a
/// session, and a daemon can save it.
#[derive(Clone, Debug, Default)]
pub struct MemberList(Arc<Mutex<Vec<Address>>>);

impl MemberList {
    pub fn get(&self) -> Vec<Address> {
        self.0.lock().clone()
    }

    /// Ignores an empty list.
    pub fn set(&self, members: &[impl AsRef<str>]) {
        let members = members.iter().map(AsRef::as_ref).filter(|address| !address.is_empty());
        let members: Vec<Address> = members.take(SERVERS_MAX / 2).map(Address::new).collect();
        if !members.is_empty() {
            *self.0.lock() = members;
        }
    }
}

/// A failed attempt, classified for choosing the next server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Miss {
    /// The server is not the leader. It may have sent the leader's address.
    NotLeader(Option<Address>),
    /// The server did not reply, or was unavailable.
    Silent,
    /// See [`CallError::is_stale_connection`]. Only sessions distinguish this from silence.
    StaleConnection,
    /// The server is the leader, but is overloaded or out of disk space.
    Overloaded,
}

impl Miss {
    /// Classifies an error; `None` if every server would return the same error.
    pub fn of(error: &CallError) -> Option<Self> {
        Some(match error {
            CallError::Overloaded => Self::Overloaded,
            CallError::Unreachable(_) | CallError::Lost(_) | CallError::Deadline => Self::Silent,
            CallError::Status(status) => match status.code {
                Code::NotLeader => Self::NotLeader(status.leader.clone()),
                Code::Overloaded | Code::NoSpace => Self::Overloaded,
                Code::Unavailable | Code::Deadline | Code::Uncertain => Self::Silent,
                _ => return None,
            },
        })
    }
}

/// A caller's list of servers and its current guess of the leader.
#[derive(Debug)]
pub struct Route {
    /// The known members, then the other servers.
    servers: Vec<Address>,
    configured: Vec<Address>,
    /// How many of `servers` are known members. Until a leader reports them, all count as members.
    members: usize,
    current: usize,
    /// Failures since the last success.
    misses: u32,
    /// Servers tried since the last success. Concurrent requests fail together, and count once.
    tried: usize,
    has_succeeded: bool,
}

impl Route {
    pub fn new(servers: Vec<Address>, start: u64) -> Self {
        assert!(!servers.is_empty(), "a caller needs a server to talk to");
        let current = (start % servers.len() as u64) as usize;
        Self {
            members: servers.len(),
            configured: servers.clone(),
            servers,
            current,
            misses: 0,
            tried: 0,
            has_succeeded: false,
        }
    }

    /// Prefers these servers from now on, because a removed one would delay each failover. The configured servers
    /// remain as a fallback.
    pub fn learn(&mut self, list: &MemberList) {
        let (mut servers, current) = (list.get(), self.current().clone());
        if servers.is_empty() {
            return;
        }
        // Behind a port forward, the address that works may be none of the reported ones.
        if self.has_succeeded && self.tried == 0 && !servers.contains(&current) {
            servers.push(current.clone());
        }
        self.members = servers.len();
        for other in self.configured.iter().chain([&current]) {
            if !servers.contains(other) {
                servers.push(other.clone());
            }
        }
        self.current = servers.iter().position(|server| *server == current).unwrap_or(0);
        self.servers = servers;
    }

    /// Makes these servers members, if all others have failed twice.
    pub fn fall_back_on(&mut self, others: &[Address]) {
        if self.tried >= 2 * self.members {
            let added = others.iter().filter(|other| !self.members().contains(other));
            let list = MemberList::default();
            list.set(&Vec::from_iter(added.chain(self.members()).map(Address::as_str)));
            self.learn(&list);
        }
    }

    fn advance(&mut self) {
        self.tried = self.tried.saturating_add(1);
        let is_outdated = self.tried > MEMBER_ROUNDS * self.members;
        let end = if is_outdated { self.servers.len() } else { self.members };
        self.current = if self.current + 1 < end { self.current + 1 } else { 0 };
    }

    pub fn current(&self) -> &Address {
        &self.servers[self.current]
    }

    /// The servers that may become the leader.
    pub fn members(&self) -> &[Address] {
        &self.servers[..self.members]
    }

    /// Records a successful call.
    pub fn hit(&mut self) {
        (self.misses, self.tried, self.has_succeeded) = (0, 0, true);
    }

    /// Like [`Route::miss`], but charges the retry to `budget`. An immediate redirect to the leader is free,
    /// because no server did any work.
    pub fn pause(
        &mut self,
        asked: &Address,
        miss: Miss,
        budget: &mut RetryBudget,
        rng: &mut impl Rng,
    ) -> Duration {
        let redirected = matches!(miss, Miss::NotLeader(Some(_)));
        let wait = self.miss(asked, miss, rng);
        if redirected && wait.is_zero() {
            return wait;
        }
        if budget.try_spend() { wait } else { wait.max(self.long_wait(rng)) }
    }

    /// Records a failed call to `asked`, picks the next server (see [`Route::current`]), and returns the
    /// delay before the retry.
    pub fn miss(&mut self, asked: &Address, miss: Miss, rng: &mut impl Rng) -> Duration {
        self.misses = self.misses.saturating_add(1);
        // Several requests fail at once when a leader dies; only the first of them moves on.
        let asked_current = self.current() == asked;
        match miss {
            Miss::NotLeader(Some(leader)) if leader != *asked => {
                if asked_current || self.misses > 1 {
                    self.follow(leader);
                }
                // Two servers may redirect to each other, so back off after two misses.
                if self.misses <= 2 { Duration::ZERO } else { self.wait(rng) }
            }
            // During a search, this may be the new leader, and the next server the dead one. Without an earlier miss,
            // it is the old leader that has stopped.
            Miss::StaleConnection
                if asked_current
                    && self.misses > 1
                    && plant!("stale-connection-taken-for-silence", true, false) =>
            {
                Duration::ZERO
            }
            Miss::NotLeader(_) | Miss::Silent | Miss::StaleConnection => {
                if asked_current {
                    self.advance();
                }
                let round = self.members as u32;
                if self.misses < round { Duration::ZERO } else { self.wait(rng) }
            }
            Miss::Overloaded => self.wait(rng),
        }
    }

    /// A hint may name a server that joined after the caller was configured.
    fn follow(&mut self, leader: Address) {
        match self.servers.iter().position(|server| *server == leader) {
            Some(index) => self.current = index,
            None if plant!("hint-to-new-server-ignored", self.servers.len() < SERVERS_MAX, false) => {
                self.servers.insert(self.members, leader);
                (self.current, self.members) = (self.members, self.members + 1);
            }
            None => self.advance(),
        }
    }

    /// The delay doubles with each round, up to a limit. It is jittered, so that callers that lost the same
    /// leader do not retry together.
    fn wait(&self, rng: &mut impl Rng) -> Duration {
        let rounds = (self.misses / self.members as u32).min(16);
        jitter((WAIT_FIRST * (1 << rounds.min(10))).min(WAIT_MAX), rng)
    }

    /// The delay before a retry when the retry budget is exhausted.
    pub fn long_wait(&self, rng: &mut impl Rng) -> Duration {
        jitter(WAIT_BEYOND_BUDGET, rng)
    }
}

fn jitter(longest: Duration, rng: &mut impl Rng) -> Duration {
    let nanos = longest.as_nanos() as u64;
    Duration::from_nanos(rng.between(nanos / 2, nanos))
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::random::stream;

    fn servers() -> Vec<Address> {
        ["a:1", "b:1", "c:1"].map(Address::new).to_vec()
    }

    #[test]
    fn a_hint_is_followed_at_once() {
        let mut route = Route::new(servers(), 0);
        let hint = Miss::NotLeader(Some(Address::new("c:1")));
        let wait = route.miss(&Address::new("a:1"), hint, &mut stream(0, "", 0, 0));
        assert_eq!((route.current().as_str(), wait), ("c:1", Duration::ZERO));
    }

    #[test]
    fn silent_servers_are_tried_round_robin_then_with_backoff() {
        let mut route = Route::new(servers(), 2);
        let mut rng = stream(0, "", 0, 0);
        let mut waits = Vec::new();
        for expected in ["c:1", "a:1", "b:1", "c:1", "a:1", "b:1"] {
            let asked = route.current().clone();
            assert_eq!(asked.as_str(), expected);
            waits.push(route.miss(&asked, Miss::Silent, &mut rng));
        }
        assert_eq!(waits[..2], [Duration::ZERO; 2]);
        assert!(waits[2..].iter().all(|wait| *wait >= WAIT_FIRST && *wait <= WAIT_MAX));
        route.hit();
        let asked = route.current().clone();
        assert_eq!(route.miss(&asked, Miss::Silent, &mut rng), Duration::ZERO);
    }

    #[test]
    fn a_late_failure_of_the_old_leader_keeps_the_route_to_the_new_one() {
        let mut route = Route::new(servers(), 0);
        let old = Address::new("a:1");
        let mut rng = stream(0, "", 0, 0);
        route.miss(&old, Miss::NotLeader(Some(Address::new("b:1"))), &mut rng);
        route.hit();
        route.miss(&old, Miss::Silent, &mut rng);
        assert_eq!(route.current().as_str(), "b:1");
    }

    #[test]
    fn reported_members_come_first_and_configured_servers_remain_as_a_fallback() {
        let (mut route, list, mut rng) =
            (Route::new(servers(), 0), MemberList::default(), stream(0, "", 0, 0));
        list.set(&["c:1", "", "d:1"]);
        route.learn(&list);
        let mut next = || {
            let asked = route.current().clone();
            route.miss(&asked, Miss::Silent, &mut rng);
            asked.as_str()[..1].to_owned()
        };
        assert_eq!((0..7).map(|_| next()).collect::<String>(), "acdcdcd");
        assert!((0..30).map(|_| next()).collect::<String>().contains("cdabcdab"));
    }

    #[test]
    fn a_redirect_loop_backs_off() {
        let mut route = Route::new(servers(), 0);
        let mut rng = stream(0, "", 0, 0);
        let mut waited = Duration::ZERO;
        for _ in 0..20 {
            let asked = route.current().clone();
            let other = if asked.as_str() == "a:1" { "b:1" } else { "a:1" };
            waited += route.miss(&asked, Miss::NotLeader(Some(Address::new(other))), &mut rng);
        }
        assert!(waited >= Duration::from_millis(100));
    }
}
