//! Episodes that begin with a cluster at rest, so that their outcomes are known exactly.

use super::faults::rot;
use super::{CALL_MAX, Cluster, VICTIM, name};
use crate::consensus::{address, one_in, same};
use crate::{Checked, ensure};
use bytes::Bytes;
use mooseng_core::env::{Address, Env};
use mooseng_core::id::{GroupId, InodeId, SessionId};
use mooseng_core::namespace::{Caller, Name, Op};
use mooseng_core::random::Rng;
use mooseng_meta_raft::driver::snapshots::write_image;
use mooseng_meta_raft::handle::Denied;
use mooseng_meta_raft::stream;
use mooseng_meta_server::{FirstVoter, MetaServerError, Sources, Survivor};
use mooseng_meta_state::backup::regroup::regroup;
use mooseng_meta_state::command::CommandKind;
use mooseng_meta_state::{State, StateConfig};
use mooseng_net::rpc::Code;
use mooseng_sim_machine::{Fault, NodeId, lock};
use mooseng_storage::SnapshotReader;

const ROOT: GroupId = GroupId::ROOT;

/// Replaces a snapshot with an intact one of another state.
async fn falsify(env: Env, index: u64, state: State) -> Option<()> {
    let (group, directory) = (state.layout.group(), format!("group-{}", state.layout.group().0));
    let (_, manifest) = SnapshotReader::open(&env, &directory, index).await.ok()?;
    let meta = stream::encode_meta(state.hash(), &stream::decode_meta(&manifest.meta).ok()?.1);
    let id = (group, index, manifest.term);
    write_image(&env, &directory, id, meta, state, stream::CHUNK_BYTES).await.ok().map(drop)
}

impl Cluster<'_> {
    fn stop(&mut self, server: u32) {
        self.inject(Fault::Kill { node: name(server), restart_ms: None });
    }

    /// The victim restarts with a wrong state. It must lose its replica, but only when a majority has another state.
    pub(super) fn diverge(&mut self) -> Checked {
        self.within(4_000, Self::check_idle)?;
        let group = GroupId(self.config.groups.len() as u64);
        let (handle, env) = (self.handle(VICTIM, group)?, self.trial.sim.env(NodeId(VICTIM)));
        let (old, state) =
            self.call(VICTIM, async move { handle.copy().await.ok() })?.ok_or("a copy is refused")?;
        let wrong = State::of_group(StateConfig { links_max: 77, ..*state.config() }, group, group.0 as u16);
        self.call(VICTIM, falsify(env, old.snapshot, wrong))?.ok_or("its snapshot is unreadable")?;
        lock(&self.watcher).has_diverged = true;
        // A peer that installed the wrong state would be a second failure.
        self.config.driver.log_trailing_entries = 1_000;
        self.install(VICTIM);
        self.inject(Fault::Kill { node: name(VICTIM), restart_ms: Some(1) });
        if one_in(&mut self.trial.rng, 2) {
            self.tie(group)?;
        }
        lock(&self.watcher).harmed.insert((VICTIM, group));
        self.heal();
        self.within(6_000, |cluster| cluster.check_service(group))?;
        self.within(10_000, |cluster| cluster.check_agreement(group))?;
        lock(&self.watcher).has_diverged = false;
        Ok(())
    }

    /// Without a majority for either state, the replicas neither serve nor save theirs.
    fn tie(&mut self, group: GroupId) -> Checked {
        (2..=1 + self.servers / 2).for_each(|server| self.stop(server));
        self.within(6_000, |cluster| {
            cluster.load(cluster.leader(group), group, 1);
            let mut servers = cluster.running().into_iter();
            servers.try_for_each(|server| same("disputed", cluster.view(server, group)?.is_disputed, true))
        })?;
        self.wait(100)?;
        let (snapshot, ms) = (self.view(VICTIM, group)?.snapshot, self.trial.rng.between(1, 2_500));
        let successor = *self.trial.rng.pick(&[VICTIM, self.servers]);
        self.transfer(group, successor);
        self.wait(ms)?;
        for server in self.running() {
            let (handle, command) = (self.handle(server, group)?, self.next_command());
            let serves = async move { handle.copy().await.is_ok() || handle.propose(command).await.is_ok() };
            ensure!(!self.call(server, serves)?, "server {server} serves a disputed state");
        }
        same("snapshot of a disputed state", self.view(VICTIM, group)?.snapshot, snapshot)
    }

    /// The victim gets a new address. It must keep its replica meanwhile, or an inquiry would not find it.
    pub(super) fn move_victim(&mut self) {
        self.config.address = Address::new(format!("{}:1", name(VICTIM)));
        self.config.advertise = Some(self.config.address.clone());
        self.install(VICTIM);
        self.stop(VICTIM);
    }

    /// A server repairs its snapshot whenever a peer finds it damaged.
    pub(super) fn damage_snapshots(&mut self) -> Checked {
        lock(&self.watcher).harmed.insert((VICTIM, ROOT));
        for _ in 0..5 {
            self.inject(rot("group-1", None, true));
            self.within(1_000, |cluster| cluster.fetch_snapshot(VICTIM, ROOT))?;
        }
        Ok(())
    }

    /// The state may grow only while the leader and a majority have disk space. Growth fails only without a majority.
    pub(super) fn fill_disks(&mut self) -> Checked {
        self.within(4_000, Self::check_idle)?;
        let full: Vec<u32> = (1..=self.servers).filter(|_| one_in(&mut self.trial.rng, 2)).collect();
        lock(&self.watcher).may_halt.extend(&full);
        self.check_growth(&full)?;
        self.keep_full(&full, 1_200)?;
        let has_majority = 2 * full.len() < self.servers as usize;
        ensure!(
            !has_majority || !full.contains(&self.leader(ROOT)),
            "the leader keeps leading on a full disk"
        );
        self.check_growth(&full)?;
        self.heal();
        self.check_growth(&[])
    }

    /// Fills the disks, and also any space that their servers free within `ms`.
    fn keep_full(&mut self, full: &[u32], ms: u64) -> Checked {
        let free_bytes = self.config.journal.segment_bytes;
        for _ in 0..ms {
            for server in self.running().into_iter().filter(|server| full.contains(server)) {
                let env = self.trial.sim.env(NodeId(server));
                let space = self.call(server, async move { env.disk().space().await });
                if matches!(space, Ok(Ok(space)) if space.free > free_bytes) {
                    self.inject(Fault::DiskFull { node: name(server), free_bytes, for_ms: None });
                }
            }
            self.wait(1)?;
        }
        Ok(())
    }

    fn check_growth(&mut self, full: &[u32]) -> Checked {
        self.keep_full(full, 600)?;
        let (leader, root) = (self.leader(ROOT), InodeId::ROOT);
        let spacious =
            (1..=self.servers).filter(|server| *server != leader && !full.contains(server)).count();
        same("successors with disk space", self.view(leader, ROOT)?.successors.len(), spacious)?;
        let name = Name::new(Bytes::from_static(b"a")).expect("a valid name");
        let op = Op::Link { inode: root, parent: root, name };
        let (session, slot, caller, handle) =
            (SessionId(1), root.slot(), Caller::ROOT, self.handle(leader, ROOT)?);
        let command =
            CommandKind::Mutate { session, sequence: 1, low_water: 1, slot, op, caller, plan: None };
        let result = self.call(leader, async move { handle.propose(command).await })?;
        let is_short = 2 * full.len() > self.servers as usize;
        if full.contains(&leader) {
            same("growth waits for a successor", matches!(result, Err(Denied::Overloaded)), !is_short)?;
        }
        same("growth refused", matches!(result, Err(Denied::Refused(Code::NoSpace, _))), is_short)
    }

    /// An idle group replaces its leader within one election timeout, without a request to wake it.
    pub(super) fn fail_over(&mut self) -> Checked {
        self.within(4_000, Self::check_idle)?;
        let group = self.any_group();
        let old = self.leader(group);
        self.inject(Fault::Crash { node: name(old), restart_ms: None });
        self.wait(900)?;
        ensure!(self.leader(group) != old, "{group} has no new leader after 900 ms");
        self.within(500, |cluster| cluster.check_service(group))?;
        self.within(2_000, |cluster| cluster.check_agreement(group))
    }

    /// One server starts a new group. The others must give up the old one, and join.
    pub(super) fn replace_group(&mut self) -> Checked {
        let (survivor, journal) = (self.servers, self.config.journal.clone());
        (1..=self.servers).for_each(|server| self.stop(server));
        let recovered = self.trial.sim.run_process(NodeId(survivor), CALL_MAX, |env| async move {
            let own = Survivor::read(&env, &journal).await?;
            let voter = FirstVoter { identity: own.identity, address: address(survivor.into()) };
            let mut sources = Sources::default();
            sources.add("own", &own.info(), own.states)?;
            let new = regroup(sources.copies, None, env.clock().wall()).map_err(MetaServerError)?;
            voter.replace_groups(&env, new.states).await
        });
        recovered.ok_or("the recovery hangs")?.map_err(|error| error.0)?;
        self.install(survivor);
        lock(&self.watcher).on_new_group();
        self.trial.sim.start(NodeId(survivor));
        self.wait(300)?;
        // They discard their replicas and halt. They join at their next start.
        lock(&self.watcher).may_halt.extend(1..survivor);
        (1..survivor).for_each(|server| self.trial.sim.start(NodeId(server)));
        self.within(5_000, |cluster| {
            ensure!(
                !(1..survivor).any(|server| cluster.trial.sim.is_up(NodeId(server))),
                "a replaced server runs"
            );
            Ok(())
        })
    }
}
