//! A fault stays where it is. One mount works beside a volume, and holds a lock in it, while its region is cut off,
//! loses the lock and resyncs.
//!
//! Each fault lasts until the calls outside the volume have ended. So a call that waits for the volume hangs, and the
//! oracle needs no limit on latency.

use super::freeing::{FILE_BYTES, leave_free};
use super::region::Region;
use super::users::{READ_AND_WRITE, ROOT, WHOLE_FILE, mkdir};
use super::voters::{POLL_INTERVAL, cut_off, reconnect};
use super::{CONVERGES, Judged, Regions, SAFE, Volume, WAIT_MAX, WAIT_STEP, eventually, path_of};
use crate::ClusterRun;
use mooseng_client::mount::{FsError, HandleId, Mount, NewFile, WriteMode};
use mooseng_client::write_behind::WriteBehind;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Op;
use mooseng_core::probe;
use mooseng_sim_oracle::queues::Surroundings;
use mooseng_sim_regions::model::pattern;
use mooseng_sim_regions::name;
use mooseng_volume::{Mode, Phase, VolumeCommand};
use std::sync::Arc;

const CONTAINED: &str = "contained";
const LOCK_FILE: &str = "lock";
const GUARDED_FILE: &str = "guarded";

#[derive(Clone)]
struct Bystander {
    region: Arc<Region>,
    volume: Volume,
    mount: Arc<Mount>,
}

/// The files that the mount has open before the cut.
#[derive(Clone, Copy)]
struct OpenFiles {
    /// Outside the volume. It has a lock, too.
    local: HandleId,
    lock: HandleId,
    guarded: HandleId,
}

impl Bystander {
    fn start(run: &mut ClusterRun<'_>, region: &Arc<Region>, volume: Volume) -> Judged<Self> {
        let env = run.sim.env(region.client);
        let own = region.clone();
        let mount = region.finish(run, CONVERGES, async move { own.mount(&env).await })?;
        if region.plan.knobs.write_behind {
            region.record.watch_queues(&mount, WriteBehind::On, Surroundings::WITH_RIVALS);
        }
        Ok(Self { region: region.clone(), volume, mount: Arc::new(mount) })
    }

    /// Runs calls that must succeed.
    fn call<T, F>(
        &self,
        run: &mut ClusterRun<'_>,
        oracle: &'static str,
        calls: impl FnOnce(Self) -> F,
    ) -> Judged<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, FsError>> + Send + 'static,
    {
        self.region.finish(run, oracle, calls(self.clone()))
    }

    async fn open(&self, directory: InodeId, text: &str) -> Result<HandleId, FsError> {
        Ok(self.mount.create(ROOT, NewFile::plain(directory, name(text)), READ_AND_WRITE).await?.1)
    }

    async fn open_locked(&self, directory: InodeId) -> Result<HandleId, FsError> {
        let handle = self.open(directory, LOCK_FILE).await?;
        self.mount.lock(handle, WHOLE_FILE, true).await?;
        Ok(handle)
    }

    async fn open_files(self) -> Result<OpenFiles, FsError> {
        let guarded = self.open(self.volume.id.root(), GUARDED_FILE).await?;
        let lock = self.open_locked(self.volume.id.root()).await?;
        Ok(OpenFiles { local: self.open_locked(InodeId::ROOT).await?, lock, guarded })
    }

    async fn write(&self, handle: HandleId) -> Result<(), FsError> {
        self.mount
            .write(handle, 0, &pattern(self.region.observer.next_number()), WriteMode::default())
            .await?;
        self.mount.fsync(handle).await
    }

    /// What `ls -l`, `df`, `mkdir`, `rmdir` and a logging program do in the volume's parent.
    async fn work_outside(self, files: OpenFiles) -> Result<(), FsError> {
        let mount = &self.mount;
        let parent = InodeId::ROOT;
        let listing = mount.opendir(ROOT, parent, true).await?;
        let mut offset = 0;
        while let Some((last, _)) = mount.readdir_with_attributes(listing, offset, 100).await?.last() {
            offset = last.offset;
        }
        mount.releasedir(listing)?;
        mount.lookup(ROOT, parent, name(&path_of(self.volume.mode)[1..])).await?;
        mount.space(parent).await?;
        mount.change(ROOT, &mkdir(parent, name("beside"))).await?;
        mount.change(ROOT, &Op::Rmdir { parent, name: name("beside") }).await?;
        self.write(files.local).await
    }

    /// The old handles may report the loss of the lock once more. New ones must work.
    async fn start_over(self, files: OpenFiles) -> Result<(), FsError> {
        let _ = self.mount.release(files.guarded).await;
        let _ = self.mount.release(files.lock).await;
        self.mount.release(files.local).await?;
        let files = self.clone().open_files().await?;
        self.write(files.guarded).await
    }

    async fn close(self) -> Result<(), FsError> {
        // Otherwise its session expires.
        let _ = self.mount.close().await;
        Ok(())
    }
}

impl Regions {
    pub(super) fn check_containment(&self, run: &mut ClusterRun<'_>, any: &Arc<Region>) -> Judged {
        let volume = *self.volumes.last().expect("there are volumes");
        let elects = volume.mode == Mode::Strong && self.regions.len() >= 3;
        let region = if elects { eventually(run, |_| self.latest_home(volume))? } else { any };
        let bystander = Bystander::start(run, region, volume)?;
        let files = bystander.call(run, CONVERGES, Bystander::open_files)?;
        self.wait_for_merges(run)?;

        cut_off(run, region);
        // In a home, this leaves a change that no other region has. Without one, the lock is lost without a resync.
        if !elects || run.plan.seed.is_multiple_of(2) {
            let mount = bystander.mount.clone();
            self.spawn(run, region, async move {
                let _ = mount.change(ROOT, &mkdir(volume.id.root(), name("unsent"))).await;
            });
        }
        run.run_for(WAIT_STEP);
        bystander.call(run, CONTAINED, |own| own.work_outside(files))?;
        if elects {
            self.take_lock(run, &bystander, files)?;
        }
        reconnect(run, region);
        self.wait_for_tasks(run)?;
        self.wait_for_merges(run)?;

        bystander.call(run, CONTAINED, |own| own.work_outside(files))?;
        bystander.call(run, CONVERGES, |own| own.start_over(files))?;
        bystander.call(run, CONVERGES, Bystander::close)
    }

    /// A mount loses its lock while the data of a closed file wait for space. They must never be committed.
    pub(super) fn drop_lock_on_full_disks(&self, run: &mut ClusterRun<'_>, volume: Volume) -> Judged {
        let home = eventually(run, |_| self.latest_home(volume))?;
        let holder = Bystander::start(run, home, volume)?;
        let files = holder.call(run, CONVERGES, Bystander::open_files)?;
        run.run_for(10 * WAIT_STEP);
        // The mount does not know this yet, so it accepts the write.
        leave_free(run, std::slice::from_ref(home), 0);
        let is_waiting = holder.call(run, CONVERGES, |own| async move {
            let _ = own.mount.write(files.guarded, 0, &pattern(FILE_BYTES), WriteMode::default()).await;
            let synced = own.mount.fsync(files.guarded).await;
            let _ = own.mount.release(files.guarded).await;
            Ok(synced.is_err())
        })?;
        let region = self.observer.status(home.site, volume.id)?.region;
        home.propose(run, volume.id, VolumeCommand::DropLocks(region))?;
        leave_free(run, std::slice::from_ref(home), 1 << 30);
        let size = holder.call(run, CONVERGES, |own| async move {
            own.mount.flush_all(std::future::pending()).await;
            Ok(own.mount.lookup(ROOT, volume.id.root(), name(GUARDED_FILE)).await?.size)
        })?;
        if is_waiting && size > 0 {
            return Err((
                SAFE,
                "a mount commits a closed file after it has lost the guarding lock".to_owned(),
            ));
        }
        holder.call(run, CONVERGES, Bystander::close)?;
        self.check_at_rest(run)
    }

    /// The other regions elect a home, and one of them takes the lock. The deposed home then returns.
    fn take_lock(&self, run: &mut ClusterRun<'_>, bystander: &Bystander, files: OpenFiles) -> Judged {
        let Bystander { region, volume, .. } = bystander;
        let rival = Bystander::start(run, self.next_after(region), *volume)?;
        rival.call(run, CONVERGES, |own| async move { own.open_locked(own.volume.id.root()).await })?;
        let own = bystander.clone();
        self.spawn(run, region, async move {
            if own.write(files.guarded).await.is_ok() {
                own.region.fail(SAFE, "a mount writes a file whose guarding lock another region has taken");
            }
        });
        rival.call(run, CONVERGES, Bystander::close)?;

        reconnect(run, region);
        let latest = run.sim.now() + WAIT_MAX;
        while self.observer.check_merged(volume.id).is_err() && run.sim.now() < latest && !run.has_failed() {
            if self.observer.status(region.site, volume.id)?.progress.phase != Phase::Active {
                probe!("a mount works beside a volume that resyncs");
                cut_off(run, region);
                return bystander.call(run, CONTAINED, |own| own.work_outside(files));
            }
            run.run_for(POLL_INTERVAL);
        }
        Ok(())
    }
}
