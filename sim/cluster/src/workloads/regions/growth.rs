//! A region is lost while the others show the growth of its files, and have yet to fetch the data. G11 allows that only
//! under write-behind, and only for that growth.

use super::disaster::{BackupFile, restore};
use super::member::Shown;
use super::region::Region;
use super::{CONVERGES, Judged, NO_LOST_WRITE, Regions, Volume, eventually, users};
use crate::ClusterRun;
use mooseng_client::Session;
use mooseng_client::mount::FsError;
use mooseng_core::env::Env;
use mooseng_core::id::{InodeId, RegionId};
use mooseng_core::namespace::{AttrChange, FileExtent, Op};
use mooseng_core::probe;
use mooseng_meta_state::State;
use mooseng_volume::Mode;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A large write of a user takes about 4 s.
const SLOW_BYTES_PER_SECOND: u64 = 30_000;
/// Each link lets the first payload pass at once, and a member can get that from another one.
const LARGE_FILES: u32 = 3;
/// The others give up the batches of a lost region within this time.
const LAST_MERGE_MAX: Duration = Duration::from_secs(3);

fn is_lost(state: &State, extent: &FileExtent) -> bool {
    state
        .resolve_slice(extent.slice)
        .is_none_or(|info| !info.is_inline() && info.parts.iter().all(Option::is_none))
}

async fn require_failed_read(region: Arc<Region>, env: Env, volume: Volume) -> Result<(), String> {
    match users::read_all(region, env, volume).await {
        Ok(()) => Err("a read of lost bytes succeeds".to_owned()),
        Err(_) => Ok(()),
    }
}

async fn truncate(region: Arc<Region>, env: Env, inode: InodeId, size: u64) -> Result<(), FsError> {
    let session = Session::open(&env, region.session.clone()).await?;
    let change = AttrChange { size: Some(size), ..AttrChange::default() };
    session.mutate(&Op::SetAttr { inode, change }).await?.outcome?;
    Ok(session.close().await?)
}

impl Regions {
    /// The region writes large and small files faster than its links carry them. Its restore ends the limit.
    pub(super) fn outrun_links(
        &self,
        run: &mut ClusterRun<'_>,
        region: &Arc<Region>,
        span: Duration,
    ) -> Judged {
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

    /// Restores the lost region, which has this number. The operator then truncates each file at its first lost byte.
    pub(super) fn restore_without_growth(
        &self,
        run: &mut ClusterRun<'_>,
        lost: &Region,
        number: RegionId,
        backup: BackupFile,
    ) -> Judged {
        let volume = self.volumes[0];
        let survivors = Vec::from_iter(self.regions.iter().filter(|region| region.site != lost.site));
        self.wait_for_tasks(run)?;
        run.run_for(LAST_MERGE_MAX);
        restore(run, lost, backup)?;
        eventually(run, |_| self.check_fetches_ended(&survivors))?;

        let mut sizes = BTreeMap::new();
        for region in &survivors {
            let damaged = self.first_lost_bytes(region, number)?;
            if !damaged.is_empty() {
                probe!("a lost region takes along the growth of a file that others show");
                let task = require_failed_read(Arc::clone(region), run.sim.env(region.client), volume);
                region.finish(run, NO_LOST_WRITE, task)?;
            }
            for (file, offset) in damaged {
                let size = sizes.entry(file).or_insert(offset);
                *size = offset.min(*size);
            }
        }
        let region = survivors[0];
        for (file, size) in sizes {
            // A full backlog takes no other truncation.
            let size = if self.may_be_full(region, volume) { 0 } else { size };
            let task = truncate(region.clone(), run.sim.env(region.client), file, size);
            region.finish(run, CONVERGES, task)?;
        }
        eventually(run, |_| self.check_fetches_ended(&survivors))
    }

    /// The members have the same changes, and have fetched each deferred byte or given it up.
    fn check_fetches_ended(&self, regions: &[&Arc<Region>]) -> Judged {
        let volume = self.volumes[0].id;
        let first = self.observer.status(regions[0].site, volume)?.progress.vector;
        for region in regions {
            let state = self.observer.state(region.site, volume)?;
            if self.observer.status(region.site, volume)?.progress.vector != first
                || state.is_unfilled(volume)
                || state.has_queued_steps(volume)
            {
                return Err((CONVERGES, format!("{} still waits for the lost region", region.site)));
            }
        }
        Ok(())
    }

    /// Fails if a file has lost a byte that the lost region has not written as growth under write-behind.
    fn first_lost_bytes(&self, region: &Region, lost: RegionId) -> Judged<BTreeMap<InodeId, u64>> {
        let volume = self.volumes[0].id;
        let state = self.observer.state(region.site, volume)?;
        let mut offsets = BTreeMap::new();
        for file in Shown::of(&state, volume).files() {
            for extent in state.extents_in(file, 0, u64::MAX).filter(|extent| is_lost(&state, extent)) {
                let growth =
                    self.observer.growth_in(&state, file, lost).map_err(|what| (NO_LOST_WRITE, what))?;
                let is_growth = growth
                    .get(extent.offset as usize..extent.end() as usize)
                    .is_some_and(|bytes| !bytes.contains(&false));
                if !is_growth || !region.plan.knobs.write_behind {
                    return Err((NO_LOST_WRITE, format!("{} has lost {extent:?} of {file:?}", region.site)));
                }
                offsets.entry(file).or_insert(extent.offset);
            }
        }
        Ok(offsets)
    }
}
