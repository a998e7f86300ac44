//! The disasters that strike one region once the volumes are at rest.

use super::region::{Region, node};
use super::{
    CONVERGES, FULL_MEMBER, Judged, NO_LOST_WRITE, Regions, SAFE, SMALL_BACKLOG_BYTES, Volume, WAIT_MAX,
    eventually, part_of, path_of, users,
};
use crate::ClusterRun;
use bytes::Bytes;
use mooseng_core::env::Env;
use mooseng_core::id::ServerId;
use mooseng_core::random::{self, Rng};
use mooseng_meta_server::backup::{self, BackupError, BackupTarget, LeaderClient};
use mooseng_meta_server::{self as server, FirstVoter, Sources};
use mooseng_meta_state::backup::regroup::regroup;
use mooseng_net::rpc::Channels;
use mooseng_sim_machine::Fault;
use mooseng_sim_plan::NodeRole;
use mooseng_storage::Identity;
use mooseng_volume::{Mode, Order, Phase, TableEdit};
use std::sync::Arc;
use std::time::Duration;

const CALL_MAX: Duration = Duration::from_millis(1_500);

pub(super) struct BackupFile(Vec<u8>);

impl BackupTarget for BackupFile {
    async fn append(&mut self, bytes: Bytes) -> Result<(), BackupError> {
        self.0.extend_from_slice(&bytes);
        Ok(())
    }

    async fn sync(&mut self) -> Result<(), BackupError> {
        Ok(())
    }

    async fn publish(&mut self) -> Result<(), BackupError> {
        Ok(())
    }
}

/// For how long the mounts work during a disaster.
fn writing(run: &ClusterRun<'_>) -> Duration {
    run.plan.faults_end / 2
}

fn leader_client(run: &ClusterRun<'_>, region: &Region) -> LeaderClient {
    let env = run.sim.env(region.client);
    let channels = Channels::new(env.clone(), region.session.channel);
    LeaderClient::new(&env, channels, region.session.servers.clone(), CALL_MAX)
}

pub(super) fn take_backup(run: &mut ClusterRun<'_>, region: &Region) -> Judged<BackupFile> {
    let mut client = leader_client(run, region);
    region.finish(run, CONVERGES, async move {
        let mut file = BackupFile(Vec::new());
        let taken = backup::take(&mut client, &mut file, true).await;
        taken.map(|_| file)
    })
}

async fn write_groups(env: Env, voter: FirstVoter, file: BackupFile) -> Result<(), String> {
    let (info, states) = backup::file::read(&file.0[..]).map_err(|error| error.to_string())?;
    let mut sources = Sources::default();
    sources.add("backup", &info, states).expect("there is one cluster");
    let new = regroup(sources.copies, None, env.clock().wall())?;
    assert_eq!(new.dropped_snapshots, [], "a backup has all its snapshots");
    server::restore(&env, &voter, new.states).await.map_err(|error| error.to_string())?;
    Ok(())
}

pub(super) fn restore(run: &mut ClusterRun<'_>, region: &Region, file: BackupFile) -> Judged {
    region.record.fork_history();
    let servers = region.nodes(&[NodeRole::Meta]);
    let first = node(run, &servers[0]);
    for node in servers {
        run.inject(&Fault::Empty { node, restart_ms: None });
    }
    let identity = Identity { cluster: region.site.cluster(), server: ServerId(1) };
    let voter = FirstVoter { identity, address: region.session.servers[0].clone() };
    let written = run.sim.run_process(first, WAIT_MAX, |env| write_groups(env, voter, file));
    written.expect("the restore finishes").map_err(|what| (CONVERGES, what))?;
    region.start(run, &NodeRole::ALL);
    eventually(run, |run| {
        let mut client = leader_client(run, region);
        region.finish(run, CONVERGES, async move { backup::confirm(&mut client, false).await })
    })
}

impl Regions {
    /// The region writes large and small files faster than its links carry them. Its restore ends the limit.
    fn outrun_links(&self, run: &mut ClusterRun<'_>, region: &Arc<Region>, span: Duration) -> Judged {
        // A large write of a user then takes about 4 s.
        const SLOW_BYTES_PER_SECOND: u64 = 30_000;
        // Each link lets the first payload pass at once, and a member can get that from another one.
        const LARGE_FILES: u32 = 3;
        let [volume @ Volume { mode: Mode::Convergent, .. }] = self.volumes[..] else { return Ok(()) };
        if self.may_be_full(region, volume) {
            return Ok(());
        }
        self.limit_rates(run, std::slice::from_ref(region), SLOW_BYTES_PER_SECOND)?;
        for _ in 0..LARGE_FILES {
            eventually(run, |run| {
                let task = users::write_pair(region.clone(), run.sim.env(region.client), volume);
                region.finish(run, CONVERGES, task)
            })?;
        }
        run.run_for(span);
        Ok(())
    }

    pub(super) fn next_after(&self, region: &Region) -> &Arc<Region> {
        &self.regions[region.site.0 as usize % self.regions.len()]
    }

    pub(super) fn may_be_full(&self, region: &Region, volume: Volume) -> bool {
        let status = self.observer.status(region.site, volume.id);
        volume.mode == Mode::Convergent
            && status.is_ok_and(|status| status.settings.backlog_bytes_max == SMALL_BACKLOG_BYTES)
    }

    /// No operator takes part in the repair.
    pub(super) fn lose_chunks(&self, run: &mut ClusterRun<'_>, region: &Arc<Region>) -> Judged {
        // No other region has its old versions.
        self.end_past(run, region)?;
        for node in region.nodes(&[NodeRole::Chunk]) {
            run.inject(&Fault::Empty { node, restart_ms: Some(0) });
        }
        for volume in &self.volumes {
            eventually(run, |run| {
                run.run_for(CALL_MAX);
                let task = users::read_all(region.clone(), run.sim.env(region.client), *volume);
                region.finish(run, NO_LOST_WRITE, task)
            })?;
        }
        self.observer.check_states()
    }

    /// A planned removal loses no write.
    pub(super) fn leave_and_return(&self, run: &mut ClusterRun<'_>, region: &Arc<Region>) -> Judged {
        let mut rng = random::stream(run.plan.seed, "departure", 0, 0);
        let volume = rng.pick(&self.volumes).id;
        let status = self.observer.status(region.site, volume)?;
        let other = self.next_after(region);
        let federation = other.operate(run, |operator| async move { operator.federation().await })?;
        let entry = federation.table.expect("the region has joined").volumes[&volume].clone();
        let end = run.sim.now() + writing(run);
        self.start_users(run, end);
        run.run_for(part_of(&mut rng, writing(run) / 3));
        if status.is_home {
            other.order(run, Order::Promote { volume, is_forced: false })?;
        }
        self.free_for_removal(run, region, volume)?;
        self.observer.remove_voter(volume);
        region.operate(run, move |operator| async move { operator.remove_volume(volume).await })?;
        self.observer.check_states()?;
        let path = path_of(status.mode);
        other.order(run, Order::Sync(volume))?;
        other.order(run, Order::Configure { volume, settings: status.settings })?;
        other.order(run, Order::Edit(TableEdit::PutVolume(entry)))?;
        region.operate(run, move |operator| async move { operator.join_volume(path, FULL_MEMBER).await })?;
        self.check_at_rest(run)
    }

    /// The region is lost amid writes, and the others go on. It returns from an older backup.
    pub(super) fn lose_region(&self, run: &mut ClusterRun<'_>, lost: &Arc<Region>) -> Judged {
        let mut rng = random::stream(run.plan.seed, "lost region", 0, 0);
        let end = run.sim.now() + writing(run);
        self.start_users(run, end);
        run.run_for(part_of(&mut rng, writing(run) / 6));
        let file = eventually(run, |run| take_backup(run, lost))?;
        run.run_for(part_of(&mut rng, writing(run) / 2));
        if rng.chance(600_000) {
            self.outrun_links(run, lost, part_of(&mut rng, Duration::from_secs(1)))?;
        }
        // The cut leaves changes that only this region has.
        let cut_ms = *rng.pick(&[1, 300, 900]);
        let left = lost.nodes(&[NodeRole::Gateway]);
        run.inject(&Fault::Partition { left, right: self.gateways_outside(lost), for_ms: Some(cut_ms + 1) });
        run.run_for(Duration::from_millis(cut_ms));
        lost.power_off(run);
        let survivor = self.next_after(lost);
        for volume in self.volumes.iter().filter(|volume| volume.mode != Mode::Strong) {
            let was_home = volume.mode == Mode::Home && self.observer.status(lost.site, volume.id)?.is_home;
            self.observer.excuse_unsent(lost.site, volume.id);
            if was_home {
                survivor.order(run, Order::Promote { volume: volume.id, is_forced: true })?;
            }
        }
        // A full backlog waits for the lost region.
        for volume in self.volumes.iter().filter(|volume| !self.may_be_full(survivor, **volume)) {
            super::check_writable(run, survivor, *volume)?;
        }
        restore(run, lost, file)?;
        // A restored member must refuse their changes, because it has forgotten the numbers that it used.
        let end = run.sim.now() + writing(run);
        self.start_users(run, end);
        run.run_for(writing(run) / 3);
        for volume in &self.volumes {
            eventually(run, |_| match self.observer.status(lost.site, volume.id)?.progress.phase {
                Phase::Restored => Ok(()),
                phase => Err((SAFE, format!("a restored member of {:?} is {phase:?}", volume.id))),
            })?;
            lost.order(run, Order::Resync { volume: volume.id, source: None })?;
        }
        self.check_at_rest(run)
    }
}
