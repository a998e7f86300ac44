//! Admission control for connections and calls. The cluster's servers (control) and clients have separate
//! capacities, so heartbeats get through under any client load.
//!
//! At the connection limit, a new connection evicts the one that has been idle longest. This clears out
//! connections of dead peers and lets many callers take turns, each for a minimum time. A principal with far
//! more connections than the caller loses one first. Does no I/O; the
//! caller supplies the time.

use super::config::{Capacity, ServerConfig};
use super::in_flight::Limits;
use super::revoked::Revoked;
use super::route::MemberList;
use futures::channel::oneshot;
use mooseng_core::capability::PrincipalId;
use mooseng_core::identity::Claims;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe, share};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Current usage of a limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Load {
    pub what: &'static str,
    pub value: u64,
    pub limit: u64,
}

/// A server's slot pools for clients and for other servers. Clones share them.
#[derive(Clone)]
pub struct Admission {
    pub(super) clients: Arc<SlotPool>,
    pub(super) control: Arc<SlotPool>,
    anonymous: Arc<SlotPool>,
    pub revoked: Revoked,
    /// The only servers to which this one relays the connections of clients.
    pub relay_targets: MemberList,
}

impl Admission {
    pub fn new(config: &ServerConfig) -> Self {
        Self {
            clients: SlotPool::new(config.clients),
            control: SlotPool::new(config.control),
            anonymous: SlotPool::new(Capacity::ANONYMOUS),
            revoked: Revoked::default(),
            relay_targets: MemberList::default(),
        }
    }

    pub(super) fn of(&self, caller: Option<&Claims>) -> &Arc<SlotPool> {
        match caller {
            Some(caller) if caller.principal.role().is_server() => &self.control,
            Some(_) => &self.clients,
            None => &self.anonymous,
        }
    }

    /// The calls and bytes that count against the capacity of clients, and against that of servers.
    pub fn in_flight(&self) -> [(usize, usize); 2] {
        [&self.clients, &self.control].map(|pool| pool.limits.in_flight())
    }

    pub fn loads(&self) -> Vec<Load> {
        let load = |what, value: usize, limit: usize| Load { what, value: value as u64, limit: limit as u64 };
        let of = |pool: &SlotPool, calls, connections| {
            let calls = load(calls, pool.limits.calls(), pool.capacity.calls_max);
            [calls, load(connections, pool.inner.lock().slots.len(), pool.capacity.connections_max)]
        };
        let clients = of(&self.clients, "client calls", "client connections");
        [clients, of(&self.control, "server calls", "server connections")].concat()
    }
}

pub(super) struct SlotPool {
    pub(super) capacity: Capacity,
    pub(super) limits: Arc<Limits>,
    inner: Mutex<AdmissionState>,
}

#[derive(Default)]
struct AdmissionState {
    next: u64,
    slots: BTreeMap<u64, SlotState>,
    /// The hosts whose last connection was refused, and since when.
    refused: BTreeMap<String, Instant>,
}

/// Min age of a connection before it can be evicted. Without it, mostly idle callers that outnumber the slots
/// would evict each other before any makes progress.
const EVICTION_AGE_MIN: Duration = Duration::from_millis(200);
/// A host that was refused for this long evicts the oldest connection even if that is busy. All calls may be waiting
/// for a lease that only this host can return.
const STARVED_AFTER: Duration = Duration::from_millis(500);
const REFUSED_HOSTS_MAX: usize = 4_096;

impl AdmissionState {
    /// The newest connection of the principal with the most, if that has eight times as many as `holder` would.
    fn newest_of_greedy(&self, holder: Option<PrincipalId>) -> Option<u64> {
        let mut counts = BTreeMap::new();
        for (number, slot) in &self.slots {
            let (count, newest) = counts.entry(slot.holder).or_insert((0, 0));
            *count += 1;
            *newest = *number;
        }
        let own = counts.get(&holder).map_or(0, |(count, _)| *count);
        let (most, newest) = counts.into_values().max()?;
        (most >= share::FACTOR * (own + 1)).then_some(newest)
    }
}

struct SlotState {
    holder: Option<PrincipalId>,
    admitted_at: Instant,
    /// When the connection became idle; `None` while it has calls in flight, other than high-priority ones.
    idle_since: Option<Instant>,
    /// Dropping this closes the connection.
    keep: oneshot::Sender<()>,
}

/// A connection's slot in a pool. Freed on drop.
pub(super) struct ConnectionSlot {
    pool: Arc<SlotPool>,
    number: u64,
    /// Resolves when the connection must close.
    pub(super) evicted: oneshot::Receiver<()>,
}

impl SlotPool {
    fn new(capacity: Capacity) -> Arc<Self> {
        let limits = Limits::new(capacity);
        Arc::new(Self { capacity, limits, inner: Mutex::default() })
    }

    /// Takes a free slot, evicting an idle connection if needed. `None` if neither is possible.
    pub(super) fn admit(
        self: &Arc<Self>,
        host: &str,
        holder: Option<PrincipalId>,
        now: Instant,
    ) -> Option<ConnectionSlot> {
        let mut inner = self.inner.lock();
        if inner.slots.len() >= self.capacity.connections_max {
            let is_starved = inner.refused.get(host).is_some_and(|since| now.since(*since) >= STARVED_AFTER);
            let idle = inner.slots.iter().filter(|(_, one)| now.since(one.admitted_at) >= EVICTION_AGE_MIN);
            let idle = idle.filter_map(|(number, one)| Some((one.idle_since?, *number)));
            let oldest = inner
                .slots
                .first_key_value()
                .filter(|(_, one)| is_starved && now.since(one.admitted_at) >= STARVED_AFTER);
            let longest = inner
                .newest_of_greedy(holder)
                .or(idle.min().map(|(_, number)| number))
                .or(oldest.map(|(number, _)| *number));
            if longest.is_none() {
                probe!("rpc connection refused: too many");
                if inner.refused.len() >= REFUSED_HOSTS_MAX {
                    inner.refused.pop_first();
                }
                inner.refused.entry(host.to_owned()).or_insert(now);
            }
            let longest = longest?;
            probe!("rpc connection evicted for a new one");
            // This drops `keep`, which signals the connection to close.
            let is_open = inner.slots.remove(&longest).is_some_and(|evicted| !evicted.keep.is_canceled());
            assert!(is_open, "a closed connection has returned its slot");
        }
        inner.refused.remove(host);
        let number = inner.next;
        inner.next += 1;
        let (keep, evicted) = oneshot::channel();
        inner.slots.insert(number, SlotState { holder, admitted_at: now, idle_since: Some(now), keep });
        Some(ConnectionSlot { pool: self.clone(), number, evicted })
    }
}

impl ConnectionSlot {
    /// Records when the connection became idle; `None`: it is busy.
    pub(super) fn idle(&self, since: Option<Instant>) {
        if let Some(state) = self.pool.inner.lock().slots.get_mut(&self.number) {
            state.idle_since = since;
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        plant!("closed-connection-keeps-its-slot", self.pool.inner.lock().slots.remove(&self.number), None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admission(connections_max: usize) -> Admission {
        let few = |capacity: Capacity| Capacity { connections_max, ..capacity };
        let usual = ServerConfig::default();
        Admission::new(&ServerConfig { clients: few(usual.clients), control: few(usual.control), ..usual })
    }

    fn at(seconds: u64) -> Instant {
        Instant::from_nanos(seconds * 1_000_000_000)
    }

    #[test]
    fn servers_are_admitted_when_the_client_pool_is_full() {
        let admission = admission(2);
        let clients = [
            admission.clients.admit("host", None, at(1)).unwrap(),
            admission.clients.admit("host", None, at(1)).unwrap(),
        ];
        clients.iter().for_each(|client| client.idle(None));
        assert!(admission.clients.admit("host", None, at(2)).is_none());
        assert!(admission.control.admit("host", None, at(2)).is_some());
        let connections = admission.loads().into_iter().find(|load| load.what == "client connections");
        assert_eq!(connections, Some(Load { what: "client connections", value: 2, limit: 2 }));
    }

    #[test]
    fn a_principal_with_most_connections_gives_one_up_even_if_it_is_busy() {
        let admission = admission(16);
        let admit = |holder| admission.clients.admit("host", Some(PrincipalId(holder)), at(1));
        let mut greedy = Vec::from_iter((0..16).filter_map(|_| admit(1)));
        greedy.iter().for_each(|slot| slot.idle(None));
        assert!(admit(1).is_none() && admit(2).is_some());
        assert!(greedy[15].evicted.try_recv().is_err());
    }

    /// Does a connection that arrives this much later evict the first one?
    fn evicts(later: Duration) -> bool {
        let admission = admission(1);
        let _slot = admission.clients.admit("host", None, at(1)).unwrap();
        admission.clients.admit("host", None, at(1) + later).is_some()
    }

    #[test]
    fn a_new_connection_is_not_evicted() {
        assert!(!evicts(EVICTION_AGE_MIN / 2) && evicts(EVICTION_AGE_MIN));
    }

    #[test]
    fn the_longest_idle_connection_is_evicted_and_busy_ones_are_not() {
        let admission = admission(3);
        let pool = &admission.clients;
        let mut slots: Vec<ConnectionSlot> =
            (1..=3).map(|second| pool.admit("host", None, at(second)).unwrap()).collect();
        slots[0].idle(None);
        slots[1].idle(Some(at(9)));
        let newcomer = pool.admit("host", None, at(10)).unwrap();
        let mut is_evicted = |slot: usize| slots[slot].evicted.try_recv().is_err();
        assert_eq!([is_evicted(0), is_evicted(1), is_evicted(2)], [false, false, true]);
        drop(slots.pop());
        newcomer.idle(None);
        slots[1].idle(None);
        assert!(pool.admit("host", None, at(12)).is_none(), "all connections are busy");

        assert_eq!(slots.iter_mut().map(|slot| slot.evicted.try_recv()).collect::<Vec<_>>(), [Ok(None); 2]);
        assert!(pool.admit("other", None, at(13)).is_none() && pool.admit("host", None, at(13)).is_some());
    }
}
