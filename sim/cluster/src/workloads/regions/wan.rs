//! Measures mounts with write-behind in three regions at 80 ms and 20 MiB/s, in simulated time.

use super::aims::Aim;
use super::users::{READ_AND_WRITE, ROOT};
use super::{CONVERGES, Judged, Region, Regions};
use crate::ClusterRun;
use mooseng_client::Session;
use mooseng_client::file::FileConfig;
use mooseng_client::mount::{FsError, Mount, MountConfig, NewFile, WriteMode};
use mooseng_client::write_behind::WriteBehind;
use mooseng_core::env::{Env, sleep};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{AttrChange, NewTime};
use mooseng_core::time::{Instant, WallTime};
use mooseng_sim_machine::Fault;
use mooseng_sim_machine::Simulated;
use mooseng_sim_oracle::queues::Surroundings;
use mooseng_sim_plan::NodeRole;
use mooseng_sim_regions::model::pattern;
use mooseng_sim_regions::name;
use mooseng_volume::{FederationCommand, FederationRequest};
use std::sync::Arc;
use std::time::Duration;

const ROUND_TRIP: Duration = Duration::from_millis(80);
const LINK_BYTES_PER_SECOND: u64 = 20 << 20;
const SMALL_FILES: u32 = 10;
const LARGE_FILE_MIB: u64 = 96;
const MIB: u64 = 1 << 20;

async fn mount(region: &Region, env: &Env) -> Result<Mount, FsError> {
    let mount =
        Mount::open(env, MountConfig { file: FileConfig::default(), ..region.mount_config() }).await?;
    region.record.watch_queues(&mount, WriteBehind::On, Surroundings::WITH_RIVALS);
    // The first polls bring the leases.
    sleep(env, Duration::from_millis(100)).await;
    Ok(mount)
}

/// Makes the calls of `tar`. Returns the round trips for each file.
async fn unpack(region: Arc<Region>, env: Env, parent: InodeId) -> Result<f64, FsError> {
    let mount = mount(&region, &env).await?;
    let changes = [
        AttrChange { mtime: Some(NewTime::At(WallTime(1))), ..AttrChange::default() },
        AttrChange { uid: Some(1), ..AttrChange::default() },
        AttrChange { mode: Some(0o640), ..AttrChange::default() },
    ];
    let began = env.true_time();
    for _ in 0..SMALL_FILES {
        let file = NewFile::plain(parent, name(&region.observer.next_number().to_string()));
        let (attr, handle) = mount.create(ROOT, file, READ_AND_WRITE).await?;
        for offset in [0, 10_000, 20_000] {
            mount.write(handle, offset, &pattern(10_000), WriteMode::default()).await?;
        }
        for change in changes {
            mount.setattr(ROOT, attr.inode, None, change).await?;
        }
        mount.release(handle).await?;
    }
    let took = env.true_time().since(began);
    mount.close().await?;
    Ok(took.div_duration_f64(ROUND_TRIP * SMALL_FILES))
}

async fn write_file(mount: &Mount, parent: InodeId, text: &str, length: u64) -> Result<(), FsError> {
    let (_, handle) = mount.create(ROOT, NewFile::plain(parent, name(text)), READ_AND_WRITE).await?;
    // LZ4 would shorten the pattern.
    let words = (0..length.min(MIB).div_ceil(8)).map(mooseng_core::random::mix);
    let bytes = Vec::from_iter(words.flat_map(u64::to_le_bytes));
    for offset in (0..length).step_by(MIB as usize) {
        mount.write(handle, offset, &bytes, WriteMode::default()).await?;
    }
    mount.fsync(handle).await?;
    mount.release(handle).await
}

/// Returns how many times longer it takes than its bytes need on the link.
async fn write_large_file(region: Arc<Region>, env: Env, parent: InodeId) -> Result<f64, FsError> {
    let mount = mount(&region, &env).await?;
    let began = env.true_time();
    write_file(&mount, parent, "forwarded", LARGE_FILE_MIB * MIB).await?;
    let took = env.true_time().since(began);
    mount.close().await?;
    Ok(slowness_of_large_file(took))
}

fn slowness_of_large_file(took: Duration) -> f64 {
    took.as_secs_f64() * LINK_BYTES_PER_SECOND as f64 / (LARGE_FILE_MIB * MIB) as f64
}

/// Returns when the small file was written.
async fn edit_behind_large_file(region: Arc<Region>, env: Env, parent: InodeId) -> Result<Instant, FsError> {
    let mount = mount(&region, &env).await?;
    write_file(&mount, parent, "ahead", LARGE_FILE_MIB * MIB).await?;
    write_file(&mount, parent, "edit", 1_000).await?;
    let written = env.true_time();
    mount.close().await?;
    Ok(written)
}

/// Returns when the small file has arrived.
async fn await_edit(region: Arc<Region>, env: Env, parent: InodeId) -> Result<Instant, FsError> {
    let mount = region.mount(&env).await?;
    while !mount.lookup(ROOT, parent, name("edit")).await.is_ok_and(|attr| attr.size > 0) {
        sleep(&env, Duration::from_millis(10)).await;
    }
    let arrived = env.true_time();
    mount.close().await?;
    Ok(arrived)
}

impl Regions {
    pub(super) fn measure_wan(&mut self, run: &mut ClusterRun<'_>) -> Judged<Vec<Aim>> {
        self.federate(run, false)?;
        self.wait_for_members(run)?;
        self.set_distances(run, ROUND_TRIP.as_micros() as u64 / 2);
        // An older connection would take the longer way for a queue, until its next period.
        for region in &self.regions {
            for right in self.gateways_outside(region) {
                for left in region.nodes(&[NodeRole::Gateway]) {
                    run.inject(&Fault::Reset { left, right: right.clone() });
                }
            }
        }
        run.run_for(Duration::from_secs(2));
        self.limit_rates(run, &self.regions, LINK_BYTES_PER_SECOND)?;
        let [shared, mirror, strong] = [0, 1, 2].map(|index| self.volumes[index].id.root());
        let [home, second, third] = [0, 1, 2].map(|index| &self.regions[index]);
        let mut aims = Vec::new();
        for (region, volume, what, round_trips_max) in [
            (home, strong, "`strong`, at the home", 2.5),
            (second, strong, "`strong`, elsewhere", 5.0),
            (second, mirror, "`home`, elsewhere", 5.0),
        ] {
            let task = unpack(region.clone(), run.sim.env(region.client), volume);
            let round_trips = region.finish(run, CONVERGES, task)?;
            aims.push(Aim::new(
                &format!("round trips to unpack a file in {what}"),
                round_trips,
                round_trips_max,
            ));
        }
        let task = write_large_file(second.clone(), run.sim.env(second.client), mirror);
        let slowness = second.finish(run, CONVERGES, task)?;
        aims.push(Aim::new("times the link's time for a large file outside the home", slowness, 1.3));
        self.wait_for_members(run)?;

        let task = edit_behind_large_file(home.clone(), run.sim.env(home.client), shared);
        let written = home.finish(run, CONVERGES, task)?;
        let arrived =
            third.finish(run, CONVERGES, await_edit(third.clone(), run.sim.env(third.client), shared))?;
        let slowness = slowness_of_large_file(arrived.since(written));
        aims.push(Aim::new("times the link's time until a large file has passed two links", slowness, 2.5));
        Ok(aims)
    }

    /// Limits what these regions send.
    pub(super) fn limit_rates(&self, run: &mut ClusterRun<'_>, regions: &[Arc<Region>], rate: u64) -> Judged {
        for region in regions {
            let members = self.observer.status(region.site, self.volumes[0].id)?;
            for peer in members.members.values().filter(|peer| peer.region != members.region) {
                let command =
                    FederationCommand::SetRate { region: peer.region, bytes_per_second_max: Some(rate) };
                let env = run.sim.env(region.client);
                let config = region.session.clone();
                region.finish(run, CONVERGES, async move {
                    let session = Session::open(&env, config).await?;
                    session.federate(&FederationRequest::Command(command)).await?;
                    session.close().await
                })?;
            }
        }
        // The gateways learn it with their next report.
        run.run_for(Duration::from_secs(2));
        Ok(())
    }
}
