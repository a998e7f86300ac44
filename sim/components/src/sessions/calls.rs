//! Sessions make concurrent calls and cancel some, in rounds without faults, with short ones and with long ones.
//!
//! Changes take effect once, no cache is stale, and an unlinked file lasts exactly as long as it is open.
//! Without faults, no call waits for a timeout.

use super::cluster::{Cluster, LEASE, LIFETIME, ROOT, States, needed, session_config};
use super::support::{Draw, create, inode_of, mkdir, name, same};
use crate::{Checked, Trial, ensure};
use futures::future::{BoxFuture, FutureExt};
use mooseng_client::cache::{CacheConfig, CacheListener, Invalidation};
use mooseng_client::{ClientError, Hold, Session, SessionConfig};
use mooseng_core::env::{Env, sleep, timeout};
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::lease::CLAIMS_MAX;
use mooseng_core::limit;
use mooseng_core::namespace::{Access, Answer, AttrChange, Op, Query, Refusal};
use mooseng_core::random::Rng;
use mooseng_core::sync::Mutex;
use mooseng_sim_machine::lock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Less than the leader holds a poll or a change.
const PROMPT: Duration = Duration::from_millis(150);

/// A kernel's cache: the version of each inode.
#[derive(Clone)]
struct Kernel(Env, Arc<Mutex<BTreeMap<InodeId, u64>>>);

impl CacheListener for Kernel {
    fn before_change(&self, inodes: &[InodeId]) {
        lock(&self.1).retain(|inode, _| !inodes.contains(inode));
    }

    fn invalidate(&self, dropped: Invalidation) -> BoxFuture<'static, ()> {
        let Self(env, versions) = self.clone();
        Box::pin(async move {
            if matches!(dropped, Invalidation::Inodes(_)) {
                sleep(&env, Duration::from_millis(3)).await;
            }
            // Only the leader shrinks this limit, and then refuses claims on which the client relies.
            let drops_all = limit!(CLAIMS_MAX, 2) < CLAIMS_MAX && !matches!(dropped, Invalidation::Inodes(_));
            lock(&versions).retain(|inode, _| !drops_all && !dropped.covers(*inode));
        })
    }
}

struct Client {
    session: Mutex<Session>,
    kernel: Kernel,
    holds: Mutex<Vec<(SessionId, Hold)>>,
    states: States,
    /// The names of creates that failed with the promise that they never take effect.
    never_created: Mutex<Vec<usize>>,
}

#[derive(Debug)]
enum Call {
    Create(InodeId, usize),
    Change(Op),
    Read(InodeId, Query),
    Open(InodeId, bool),
    Close,
}

pub(super) fn play(trial: &mut Trial) -> Checked {
    let groups = *trial.rng.pick(&[1, 1, 2]);
    let mut cluster = Cluster::start(trial, groups)?;
    let clients = [Client::open(&mut cluster, 0)?, Client::open(&mut cluster, 1)?];
    let session = clients[0].session();
    let made = cluster.run(0, async move { needed(session.mutate(&mkdir(InodeId::ROOT, 0)).await) })?;
    let parents = [InodeId::ROOT, inode_of(&made.outcome).ok_or("mkdir is refused")?];
    for round in 0..3 {
        let fault_ms = *cluster.trial.rng.pick(&[0, 2_000, 2_000, 16_000]);
        let weights = cluster.trial.rng.mix([2, 2, 3, 4, 2, 4, 5]);
        let fault_steps = [(); 2].map(|()| cluster.trial.rng.index(50));
        for step in 0..50 {
            if fault_ms > 0 && fault_steps.contains(&step) {
                cluster.disturb(fault_ms);
                if cluster.calm_at > cluster.trial.sim.now() + LEASE && cluster.trial.rng.one_in(2) {
                    cluster.trial.sim.run_for(LEASE);
                }
            }
            let call = draw_call(&mut cluster, parents, &weights, round * 50 + step + 1);
            start(&mut cluster, &clients, call, fault_ms == 0);
            cluster.pause();
            clients.iter().try_for_each(|client| client.check())?;
        }
        recover(&mut cluster, &clients, fault_ms)?;
    }
    clients.iter().for_each(|client| lock(&client.holds).clear());
    recover(&mut cluster, &clients, 0)?;
    let session = clients[0].session();
    cluster.run(0, session.clone().close().map(needed))?;
    same("closed", (session.is_lost(), cluster.states.has_session(session.id())), (true, false))
}

fn draw_call(cluster: &mut Cluster<'_>, parents: [InodeId; 2], weights: &[u32], number: usize) -> Call {
    let rng = &mut cluster.trial.rng;
    let parent = *rng.pick(&parents);
    let mut files =
        (1..number).rev().filter_map(|number| Some((name(number), find(&cluster.states, parent, number)?)));
    let Some((name, inode)) = files.nth(rng.one_in(4).into()) else { return Call::Create(parent, number) };
    let any = *rng.pick(&[inode, inode, parent]);
    match rng.weighted(weights) {
        0 => Call::Create(parent, number),
        1 => Call::Change(Op::Unlink { parent, name, expected: None }),
        2 => Call::Change(Op::SetAttr {
            inode: any,
            change: AttrChange { gid: Some(1), ..AttrChange::default() },
        }),
        3 => Call::Read(any, Query::GetAttr { inode: any }),
        4 if rng.one_in(3) => Call::Read(parent, Query::ReadDir { directory: parent, cookie: 0, limit: 9 }),
        4 => Call::Read(inode, Query::Lookup { parent, name }),
        5 => Call::Open(inode, rng.one_in(3)),
        _ => Call::Close,
    }
}

fn find(states: &States, parent: InodeId, number: usize) -> Option<InodeId> {
    let lookup = Query::Lookup { parent, name: name(number) };
    states.find(|state| inode_of(&mooseng_meta_state::query::query(state, ROOT, &lookup)))
}

fn start(cluster: &mut Cluster<'_>, clients: &[Arc<Client>; 2], call: Call, is_calm: bool) {
    let Trial { sim, rng, log, .. } = &mut *cluster.trial;
    let (at, log) = (rng.index(2), log.clone());
    let cancel_after = rng.one_in(8).then(|| Duration::from_micros(rng.between(50, 600)));
    log.step(|| format!("client-{}: {call:?}, cancelled after {cancel_after:?}", at + 1));
    let (client, limit) = (clients[at].clone(), if is_calm { PROMPT } else { LIFETIME * 3 });
    sim.spawn(cluster.clients[at], "call", async move {
        log.report(
            match timeout(&client.kernel.0, cancel_after.unwrap_or(limit), client.call(&call)).await {
                Ok(Ok(checked)) => checked,
                Ok(Err(
                    ClientError::TimedOut { .. } | ClientError::NotReached { .. } | ClientError::SessionLost,
                )) if !is_calm => Ok(()),
                Err(_) if cancel_after.is_some() => Ok(()),
                failure => Err(format!("{call:?} ends in {failure:?}")),
            },
        );
    });
}

/// Waits until the faults have no more effect, and replaces the lost sessions.
fn recover(cluster: &mut Cluster<'_>, clients: &[Arc<Client>; 2], fault_ms: u64) -> Checked {
    while cluster.trial.sim.now() < cluster.calm_at + LEASE * 2 {
        cluster.trial.sim.run_for(PROMPT);
        clients.iter().try_for_each(|client| client.check())?;
    }
    for (at, client) in clients.iter().enumerate() {
        let session = client.session();
        cluster.wait_for(LEASE, |states| {
            same("is lost", session.is_lost(), !states.has_session(session.id()))
        })?;
        let Some(loss) = session.loss() else { continue };
        ensure!(
            Duration::from_millis(fault_ms) > LEASE && loss.at >= loss.granted_until,
            "a session ends early"
        );
        let successor = cluster.run(at, async move { needed(session.open_successor().await) })?;
        cluster.trial.sim.run_for(LEASE);
        for (holder, hold) in lock(&client.holds).iter_mut() {
            *holder = cluster.states.attr(hold.inode()).map_or(*holder, |_| successor.id());
        }
        *lock(&client.session) = successor;
    }
    cluster.wait_for(LIFETIME, |states| {
        let is_held = |inode| {
            clients.iter().any(|client| lock(&client.holds).iter().any(|(_, hold)| hold.inode() == inode))
        };
        same("calls in flight", clients.iter().map(|client| Arc::strong_count(client) - 1).sum(), 0usize)?;
        same(
            "closed orphan",
            states.find(|state| state.namespace.orphans_from(None).find(|inode| !is_held(*inode))),
            None,
        )
    })?;
    clients.iter().try_for_each(|client| client.check())
}

impl Client {
    fn open(cluster: &mut Cluster<'_>, at: usize) -> Checked<Arc<Self>> {
        let (rng, env) = (&mut cluster.trial.rng, cluster.trial.sim.env(cluster.clients[at]));
        let small = CacheConfig { bytes_max: 1_100 };
        let cache = (!rng.one_in(5)).then(|| if rng.one_in(4) { small } else { CacheConfig::default() });
        let (operation_timeout, window) = (rng.millis(&[500, 500, 20_000]), rng.between(1, 8));
        let config = SessionConfig { cache, operation_timeout, window, ..session_config() };
        let kernel = Kernel(env.clone(), Arc::default());
        let session = cluster.run(at, async move { needed(Session::open(&env, config).await) })?;
        session.cache().inspect(|cache| cache.set_listener(Arc::new(kernel.clone())));
        let (holds, never_created) = Default::default();
        Ok(Arc::new(Self {
            session: session.into(),
            kernel,
            holds,
            states: cluster.states.clone(),
            never_created,
        }))
    }

    fn session(&self) -> Session {
        lock(&self.session).clone()
    }

    async fn call(&self, call: &Call) -> Result<Checked, ClientError> {
        let session = self.session();
        let before = if let Call::Read(inode, _) | Call::Open(inode, _) = call {
            self.states.attr(*inode)
        } else {
            None
        };
        let (answered, hold) = match call {
            Call::Create(parent, number) => {
                let op = create(*parent, *number);
                let created = session.begin(&op).await?.create_open_as(ROOT, &op).await;
                let is_unsent = matches!(created, Err(ClientError::NotReached { .. }));
                lock(&self.never_created).extend(is_unsent.then_some(*number));
                created?
            }
            Call::Change(op) => (session.mutate(op).await?, None),
            Call::Read(_, query) => (session.list_as(ROOT, query).await?, None),
            Call::Open(inode, writes) => session.open_inode_as(ROOT, *inode, Access::READ, *writes).await?,
            Call::Close => {
                lock(&self.holds).pop().into_iter().for_each(|(_, hold)| session.release(hold));
                return Ok(Ok(()));
            }
        };
        lock(&self.holds).extend(hold.map(|hold| (session.id(), hold)));
        let is_linked =
            before.and_then(|attr| self.states.attr(attr.inode)).is_some_and(|attr| attr.links > 0);
        let is_right = match answered.outcome {
            Ok(Answer::Attr(attr)) => {
                let now = self.kernel.0.clock().now();
                let ttl =
                    session.cache().map(|cache| cache.attr_ttl(&attr, now)).filter(|ttl| !ttl.is_zero());
                lock(&self.kernel.1).extend(ttl.map(|_| (attr.inode, attr.version)));
                before.is_none_or(|before| before.version <= attr.version)
            }
            Ok(_) => true,
            Err(refusal) => matches!(refusal, Refusal::Stale | Refusal::NotFound) && !is_linked,
        };
        Ok(if is_right { self.check() } else { Err(format!("{call:?} on {before:?} gets {answered:?}")) })
    }

    fn check(&self) -> Checked {
        for (session, hold) in lock(&self.holds).iter() {
            let inode = hold.inode();
            ensure!(
                self.states.attr(inode).is_some() || !self.states.has_session(*session),
                "the open {inode:?} is gone"
            );
        }
        // Pages have no TTL, so the kernel must also learn that a lease has expired.
        for (inode, version) in lock(&self.kernel.1).iter() {
            same(
                ("version in the kernel", inode),
                Some(*version),
                self.states.attr(*inode).map(|attr| attr.version),
            )?;
        }
        let created =
            lock(&self.never_created).iter().find_map(|number| find(&self.states, InodeId::ROOT, *number));
        same("created by a call that was not sent", created, None)
    }
}
