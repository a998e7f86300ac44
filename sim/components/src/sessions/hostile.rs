//! A client that only reads breaks the protocol, to hold up an honest one or to fill the leader's memory.
//!
//! The honest client waits for a bounded time, and keeps its session.

use super::cluster::{Cluster, LEASE, LIFETIME, ROOT, address, needed, session_config};
use super::support::{Draw, create, inode_of, mkdir, name, same};
use crate::{Checked, Trial, ensure};
use mooseng_client::cache::CacheConfig;
use mooseng_client::{Session, SessionConfig};
use mooseng_core::env::{Env, sleep, timeout};
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::namespace::{Access, Op};
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_meta_service::leases::RECALL_MAX;
use mooseng_meta_service::sessions::awaited::ATTACH_GRACE;
use mooseng_net::convert::{put_group, write_caller};
use mooseng_net::proto::metadata::{self as wire, MetadataClient, hold_request::What};
use mooseng_net::rpc::{CallError, Channel, ChannelConfig};
use mooseng_sim_machine::Fault;
use mooseng_sim_plan::NodeName;
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(500);
/// Covers an election, housekeeping and the pause before a retry.
const MARGIN: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Attack {
    /// It polls, but acknowledges no recall.
    IgnoreRecalls,
    /// It asks for a new epoch with every poll, and adopts none.
    IgnoreEpochs,
    /// It takes the lease in one new session after another.
    PassOnLease,
    /// It polls and renews its session, but reports no open files to a new leader.
    NeverAttach,
    InventInodes,
}

struct Attacker {
    env: Env,
    client: MetadataClient,
    group: GroupId,
    file: InodeId,
    session: u64,
    epoch: u64,
    /// The source of nonces and update numbers.
    counter: u64,
}

pub(super) fn play(trial: &mut Trial) -> Checked {
    use Attack::{IgnoreEpochs, IgnoreRecalls, InventInodes, NeverAttach, PassOnLease};
    let attack = *trial.rng.pick(&[IgnoreRecalls, IgnoreEpochs, PassOnLease, NeverAttach, InventInodes]);
    let groups = *trial.rng.pick(&[1, 1, 2]);
    trial.log.step(|| format!("{attack:?} with {groups} groups"));
    let mut cluster = Cluster::start(trial, groups)?;
    let env = cluster.trial.sim.env(cluster.clients[0]);
    let config = SessionConfig { cache: Some(CacheConfig::default()), ..session_config() };
    let honest = cluster.run(0, async move { needed(Session::open(&env, config).await) })?;
    let parent = cluster.run(0, change(honest.clone(), mkdir(InodeId::ROOT, 0)))?.ok_or("no directory")?;
    let file = cluster.run(0, change(honest.clone(), create(parent, 0)))?.ok_or("no file")?;
    let env = cluster.trial.sim.env(cluster.clients[1]);
    let client = MetadataClient::new(Channel::new(&env, address(1), ChannelConfig::default()));
    let map = honest.slot_map();
    let group = map.slots.owner_of(file);
    let mut attacker = Attacker { env, client, group, file, session: 0, epoch: 0, counter: 0 };
    let mut attacker = cluster.run(1, async move {
        ensure!(needed(attacker.take_lease().await)?, "the attacker gets no lease");
        Ok(attacker)
    })?;
    if attack == InventInodes {
        cluster.run(1, async move { attacker.invent(map.slots.gains_hash(group)).await })?;
        return same("open files", cluster.entries("open files")?, 1);
    }
    cluster.trial.sim.spawn(cluster.clients[1], "attack", attacker.run(attack));
    if attack == NeverAttach {
        cluster.inject(&Fault::Kill { node: NodeName::Server(1).to_string(), restart_ms: Some(1) });
    }
    let env = cluster.trial.sim.env(cluster.clients[0]);
    let removal = remove(honest.clone(), parent, cluster.trial.rng.one_in(2).then_some(file));
    cluster.run(0, async move {
        timeout(&env, RECALL_MAX + LEASE + MARGIN, removal)
            .await
            .map_err(|_| format!("{attack:?} stops a writer"))?
    })?;
    if attack == NeverAttach {
        let limit = LIFETIME + ATTACH_GRACE + 2 * LEASE + MARGIN;
        cluster.wait_for(limit, |states| same("an orphan exists", states.attr(file).is_some(), false))?;
    }
    same("the honest session exists", cluster.states.has_session(honest.id()), true)
}

async fn change(session: Session, op: Op) -> Checked<Option<InodeId>> {
    let answer = needed(needed(session.mutate(&op).await)?.outcome)?;
    Ok(inode_of(&Ok(answer)))
}

/// Removes the attacked file, perhaps after opening it for writing.
async fn remove(session: Session, parent: InodeId, opened: Option<InodeId>) -> Checked {
    if let Some(file) = opened {
        let (_, hold) = needed(session.open_inode_as(ROOT, file, Access::WRITE, true).await)?;
        session.release(hold.ok_or("the open is refused")?);
    }
    change(session, Op::Unlink { parent, name: name(0), expected: None }).await.map(drop)
}

impl Attacker {
    async fn run(mut self, attack: Attack) {
        loop {
            // An error does not deter it.
            let _ = self.step(attack).await;
            sleep(&self.env, PAUSE).await;
        }
    }

    async fn step(&mut self, attack: Attack) -> Result<(), CallError> {
        if attack == Attack::PassOnLease {
            return self.take_lease().await.map(drop);
        }
        let request = wire::KeepAliveRequest { session: self.session, ..Default::default() };
        self.client.keep_alive(&request, self.deadline()).await?;
        self.poll(if attack == Attack::IgnoreEpochs { 0 } else { self.epoch }).await
    }

    fn deadline(&self) -> Instant {
        self.env.clock().now() + PAUSE
    }

    /// Opens the file in a new session. Returns whether that has brought a lease.
    async fn take_lease(&mut self) -> Result<bool, CallError> {
        self.counter += 1;
        let nonce = u128::from(self.counter).to_le_bytes().to_vec().into();
        let request = wire::OpenSessionRequest { nonce, caches: true, ..Default::default() };
        self.session = self.client.open_session(&request, self.deadline()).await?.session;
        self.poll(0).await?;
        let open = wire::HoldOpen { inode: self.file.raw(), ..Default::default() };
        Ok(!self.hold(What::Open(open)).await?.leased.is_empty())
    }

    async fn poll(&mut self, epoch: u64) -> Result<(), CallError> {
        let group = put_group(self.group);
        let request = wire::RecallsRequest { session: self.session, group, epoch, ..Default::default() };
        self.epoch = self.client.recalls(&request, self.deadline()).await?.epoch;
        Ok(())
    }

    async fn invent(&mut self, gains_hash: u64) -> Checked {
        let inodes = (1..100).map(|distance| self.file.raw() + distance).collect();
        let attach = wire::HoldAttach { inodes, gains_hash, unsolicited: true, ..Default::default() };
        needed(self.hold(What::Attach(attach)).await).map(drop)
    }

    async fn hold(&mut self, what: What) -> Result<wire::HoldReply, CallError> {
        self.counter += 1;
        let request = wire::HoldRequest {
            session: self.session,
            number: self.counter,
            what: Some(what),
            caller: write_caller(ROOT),
            group: put_group(self.group),
            ..Default::default()
        };
        self.client.hold(&request, self.deadline()).await
    }
}
