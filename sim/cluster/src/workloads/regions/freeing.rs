//! Freeing needs no space. Only the users' removals end these shortages: no fault heals, and no limit rises.

use super::region::Region;
use super::users::{READ_AND_WRITE, ROOT};
use super::voters::{cut_off, reconnect};
use super::{Judged, Regions, Volume, WAIT_STEP, check_writable, eventually};
use crate::ClusterRun;
use mooseng_client::mount::{FsError, Mount, NewFile, WriteMode};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Op, Refusal, XattrMode, XattrName};
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::Fault;
use mooseng_sim_plan::{Knobs, NodeRole};
use mooseng_sim_regions::model::pattern;
use mooseng_sim_regions::name;
use mooseng_volume::{Mode, Order, Settings};
use std::sync::Arc;
use std::time::Duration;

const FREES: &str = "frees";
/// Just too little for a chunk server to get new parts.
const FULL_DISK_FREE_BYTES: u64 = (64 << 20) - (64 << 10);
/// Gateways learn of full disks within this time, and users fill the memory.
const CUT: Duration = Duration::from_secs(6);
/// It is erasure-coded like the writes that wait, so its removal frees as many servers as those need.
pub(super) const FILE_BYTES: u64 = 140_000;
const DATA_FILES: u32 = 16;
const ATTRIBUTE_BYTES: u64 = 30_000;
/// So many attributes exceed the budget.
const ATTRIBUTES_MAX: u32 = 48;
const SCATTERED_EXTENTS: u64 = 48;
/// Files outside the volumes stay, so they must not fill the maps alone.
const LOCAL_EXTENTS: u64 = 8;
/// The observer knows the writes of users by their lengths, which differ from the multiples of this.
const SCATTERED_BYTES: u64 = 3_000;
/// A change waits for 30 s before it gets ENOSPC: with full maps for a compaction, on a full metadata disk for a purge.
const FREEING_TIMEOUT: Duration = Duration::from_secs(35);

#[derive(Clone, Copy)]
enum Action {
    Write,
    /// Writes while the trash of a full metadata disk gives way.
    WriteDuringPurge,
    SetAttribute,
    /// Writes many extents.
    Scatter,
    Remove,
}

async fn execute(mount: &Mount, parent: InodeId, text: &str, action: Action) -> Result<(), FsError> {
    let name = name(text);
    if let Action::Remove = action {
        return mount.change(ROOT, &Op::Unlink { parent, name, expected: None }).await.map(drop);
    }
    let (attr, handle) = mount.create(ROOT, NewFile::plain(parent, name), READ_AND_WRITE).await?;
    let result = if let Action::Write | Action::WriteDuringPurge = action {
        let written = mount.write(handle, 0, &pattern(FILE_BYTES), WriteMode::default()).await;
        written.and(mount.fsync(handle).await)
    } else if let Action::Scatter = action {
        let mut written = Ok(());
        let count = if parent.volume().is_some() { SCATTERED_EXTENTS } else { LOCAL_EXTENTS };
        for number in 0..count {
            written = written.and(
                mount
                    .write(handle, number << 12, &pattern(SCATTERED_BYTES), WriteMode::default())
                    .await
                    .map(drop),
            );
        }
        written.and(mount.fsync(handle).await)
    } else {
        let name = XattrName::new("user.a").expect("a valid name");
        // Attributes are not encrypted, so they must lack the marker.
        let value = pattern(ATTRIBUTE_BYTES).to_ascii_lowercase().into();
        mount
            .change(ROOT, &Op::SetXattr { inode: attr.inode, name, value, mode: XattrMode::Set })
            .await
            .map(drop)
    };
    result.and(mount.release(handle).await)
}

/// What uses up the scarcer of the metadata budget and the memory for file maps.
fn memory_action(run: &ClusterRun<'_>) -> Action {
    if run.plan.knobs.extent_bytes_max < Knobs::default().extent_bytes_max {
        Action::Scatter
    } else {
        Action::SetAttribute
    }
}

/// The files with which one region fills a directory.
#[derive(Clone, Copy)]
struct Ballast<'a> {
    parent: InodeId,
    maker: &'a Arc<Region>,
}

impl Ballast<'_> {
    /// Returns false if the call finds no space, or a removal no file. Any other failure is a finding.
    fn apply(
        self,
        run: &mut ClusterRun<'_>,
        region: &Arc<Region>,
        number: u32,
        action: Action,
    ) -> Judged<bool> {
        let text = format!("ballast-{}-{number}", self.maker.site);
        let parent = self.parent;
        let env = run.sim.env(region.client);
        let mut config = region.mount_config();
        if let Action::Scatter | Action::WriteDuringPurge = action {
            config.session.operation_timeout = FREEING_TIMEOUT;
            config.file.operation_timeout = FREEING_TIMEOUT;
        }
        region.finish(run, FREES, async move {
            let mount = Mount::open(&env, config).await?;
            let result = execute(&mount, parent, &text, action).await;
            let _ = mount.close().await;
            match (action, result) {
                (Action::Remove, Err(FsError::Refused(Refusal::NotFound)))
                | (
                    Action::Write | Action::WriteDuringPurge | Action::SetAttribute | Action::Scatter,
                    Err(FsError::Refused(Refusal::NoSpace) | FsError::NoSpace { .. }),
                ) => Ok(false),
                (_, result) => result.map(|()| true),
            }
        })
    }

    /// Waits for the space that a file needs.
    fn add(self, run: &mut ClusterRun<'_>, number: u32, action: Action) -> Judged {
        eventually(run, |run| match self.apply(run, self.maker, number, action)? {
            true => Ok(()),
            false => Err((FREES, format!("{} has no space in {:?}", self.maker.site, self.parent))),
        })
    }

    fn fill_memory(self, run: &mut ClusterRun<'_>, count_max: u32) -> Judged {
        let action = memory_action(run);
        for number in 0..count_max {
            if !self.apply(run, self.maker, number, action)? {
                break;
            }
            run.run_for(WAIT_STEP / 2);
        }
        Ok(())
    }

    fn remove(self, run: &mut ClusterRun<'_>, region: &Arc<Region>) -> Judged {
        let mut number = 0;
        while self.apply(run, region, number, Action::Remove)? {
            number += 1;
        }
        Ok(())
    }
}

pub(super) fn leave_free(run: &ClusterRun<'_>, regions: &[Arc<Region>], free_bytes: u64) {
    for node in regions.iter().flat_map(|region| region.nodes(&[NodeRole::Chunk])) {
        run.inject(&Fault::DiskFull { node, free_bytes, for_ms: None });
    }
}

impl Regions {
    /// The home, or without one another region than `region`.
    fn writer(&self, volume: Volume, region: &Region) -> &Arc<Region> {
        let is_home =
            |one: &&Arc<Region>| self.observer.status(one.site, volume.id).is_ok_and(|status| status.is_home);
        self.regions.iter().find(is_home).unwrap_or(self.next_after(region))
    }

    fn cut_for_a_while(&self, run: &ClusterRun<'_>, region: &Region) {
        let left = region.nodes(&[NodeRole::Gateway]);
        let for_ms = Some(CUT.as_millis() as u64);
        run.inject(&Fault::Partition { left, right: self.gateways_outside(region), for_ms });
    }

    pub(super) fn fill_disks(&self, run: &mut ClusterRun<'_>, region: &Arc<Region>) -> Judged {
        let mut rng = random::stream(run.plan.seed, "full disks", 0, 0);
        let volume = *rng.pick(&self.volumes);
        let writer = self.writer(volume, region);
        let other = self.next_after(writer);
        let variant = run.plan.seed % 5;
        if volume.mode != Mode::Convergent && variant == 0 {
            return self.drop_lock_on_full_disks(run, volume);
        }
        let ballast = Ballast { parent: volume.id.root(), maker: writer };
        if variant == 1 {
            return self.fill_metadata_disks(run, ballast, other);
        }
        (0..DATA_FILES).try_for_each(|number| ballast.add(run, number, Action::Write))?;
        self.wait_for_members(run)?;
        if volume.mode != Mode::Convergent && variant == 4 && run.plan.seed.is_multiple_of(3) {
            // Only the home is full. A forwarded write must end, or its region could not remove files.
            leave_free(run, std::slice::from_ref(writer), FULL_DISK_FREE_BYTES);
            run.run_for(CUT);
            ballast.apply(run, other, DATA_FILES, Action::Write)?;
            return self.free_disks(run, ballast, other);
        }
        if volume.mode == Mode::Home && variant < 4 {
            leave_free(run, std::slice::from_ref(other), FULL_DISK_FREE_BYTES);
            self.force_resync(run, volume, writer, other)?;
            run.run_for(CUT * rng.below(2) as u32);
            return self.free_disks(run, ballast, writer);
        }
        if volume.mode == Mode::Strong && variant < 4 {
            // No majority has space for this write.
            leave_free(run, &self.others(writer), FULL_DISK_FREE_BYTES);
            run.run_for(CUT);
            ballast.apply(run, writer, DATA_FILES, Action::Write)?;
            return self.free_disks(run, ballast, writer);
        }
        // The cut keeps writes on their way. A strong volume of two regions can have none that has ended.
        if volume.mode != Mode::Strong || self.regions.len() > 2 {
            self.cut_for_a_while(run, other);
        }
        check_writable(run, writer, volume)?;
        let mut remover = writer;
        if volume.mode == Mode::Convergent {
            check_writable(run, other, volume)?;
            remover = rng.pick(&self.regions);
        }
        let full = if rng.chance(500_000) { &self.regions } else { std::slice::from_ref(other) };
        leave_free(run, full, FULL_DISK_FREE_BYTES);
        run.run_for(CUT + Duration::from_millis(rng.below(2_000)));
        self.free_disks(run, ballast, remover)
    }

    fn free_disks(&self, run: &mut ClusterRun<'_>, ballast: Ballast<'_>, remover: &Arc<Region>) -> Judged {
        ballast.remove(run, remover)?;
        self.check_resumed(run, Action::Write)?;
        leave_free(run, &self.regions, 1 << 30);
        self.check_at_rest(run)
    }

    /// Leaves `full` a little less than its reserve, and then makes a write that it must merge before the removals.
    fn fill_metadata_disks(&self, run: &mut ClusterRun<'_>, ballast: Ballast<'_>, full: &Region) -> Judged {
        let leave_free = |run: &ClusterRun<'_>, free_bytes| {
            for node in full.nodes(&[NodeRole::Meta]) {
                run.inject(&Fault::DiskFull { node, free_bytes, for_ms: None });
            }
        };
        (0..ATTRIBUTES_MAX).try_for_each(|number| ballast.add(run, number, Action::SetAttribute))?;
        self.wait_for_members(run)?;
        leave_free(run, run.plan.knobs.segment_bytes + u64::from(ATTRIBUTES_MAX + 4) * ATTRIBUTE_BYTES);
        run.run_for(CUT / 3);
        let write = if run.plan.knobs.trash_seconds > 0 { Action::WriteDuringPurge } else { Action::Write };
        ballast.apply(run, ballast.maker, ATTRIBUTES_MAX, write)?;
        ballast.remove(run, ballast.maker)?;
        self.check_resumed(run, Action::Write)?;
        leave_free(run, 1 << 30);
        self.check_at_rest(run)
    }

    fn others(&self, region: &Region) -> Vec<Arc<Region>> {
        self.regions.iter().filter(|other| other.site != region.site).cloned().collect()
    }

    /// Makes the home drop a write that the follower lacks.
    fn force_resync(
        &self,
        run: &mut ClusterRun<'_>,
        volume: Volume,
        home: &Arc<Region>,
        follower: &Region,
    ) -> Judged {
        cut_off(run, follower);
        let settings = self.observer.status(home.site, volume.id)?.settings;
        let tiny = Settings { backlog_bytes_max: 1, ..settings.clone() };
        home.order(run, Order::Configure { volume: volume.id, settings: tiny })?;
        check_writable(run, home, volume)?;
        run.run_for(CUT / 3);
        home.order(run, Order::Configure { volume: volume.id, settings })?;
        reconnect(run, follower);
        self.wait_for_resync(run, follower, volume)
    }

    pub(super) fn fill_memory(&self, run: &mut ClusterRun<'_>, region: &Arc<Region>) -> Judged {
        let mut rng = random::stream(run.plan.seed, "full memory", 0, 0);
        let volume = *rng.pick(&self.volumes);
        let writer = self.writer(volume, region);
        let other = self.next_after(writer);
        let mut ballasts = vec![Ballast { parent: volume.id.root(), maker: writer }];
        match volume.mode {
            Mode::Convergent => {
                self.cut_for_a_while(run, other);
                ballasts.push(Ballast { maker: other, ..ballasts[0] });
            }
            // The volume fits once, but a resync has it twice.
            Mode::Home if run.plan.seed % 5 < 2 => {
                for number in 0..ATTRIBUTES_MAX * 3 / 8 {
                    if !ballasts[0].apply(run, writer, number, Action::SetAttribute)? {
                        break;
                    }
                    // Otherwise the history would take half of the memory.
                    if number % 3 == 2 {
                        self.wait_for_members(run)?;
                    }
                }
                self.force_resync(run, volume, writer, other)?;
                self.wait_for_members(run).map_err(|(_, what)| (FREES, what))?;
            }
            // The follower is full before its home.
            Mode::Home => {
                Ballast { parent: InodeId::ROOT, maker: other }.fill_memory(run, ATTRIBUTES_MAX / 4)?
            }
            Mode::Strong if rng.chance(500_000) => {
                for maker in &self.others(writer) {
                    Ballast { parent: InodeId::ROOT, maker }.fill_memory(run, ATTRIBUTES_MAX / 4)?;
                }
            }
            Mode::Strong => {}
        }
        ballasts.iter().try_for_each(|ballast| ballast.fill_memory(run, ATTRIBUTES_MAX))?;
        run.run_for(CUT * rng.below(2) as u32);
        for ballast in ballasts {
            ballast.remove(run, ballast.maker)?;
        }
        let action = memory_action(run);
        self.check_resumed(run, action)?;
        self.check_at_rest(run)
    }

    /// All members merge and delete their history, and each region has space outside its volumes.
    fn check_resumed(&self, run: &mut ClusterRun<'_>, action: Action) -> Judged {
        self.wait_for_members(run).map_err(|(_, what)| (FREES, what))?;
        let mut local = self.regions.iter().map(|maker| Ballast { parent: InodeId::ROOT, maker });
        local.try_for_each(|ballast| ballast.add(run, ATTRIBUTES_MAX, action))
    }
}
