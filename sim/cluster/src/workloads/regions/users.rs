//! The mounts of a region. Under faults any call may fail; the observer judges those that succeed.

use super::member::Shown;
use super::observer::Seen;
use super::{ONE_TREE, Region, SAFE, Volume, WAIT_STEP};
use bytes::Bytes;
use mooseng_client::mount::{AccessMode, FsError, HandleId, Mount, NewFile, Reserve, WriteMode};
use mooseng_client::write_behind::WriteBehind;
use mooseng_core::env::{Env, sleep};
use mooseng_core::history::View;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{
    Answer, AttrChange, Caller, FileLock, HeldRange, LockKind, LockOwner, LockRange, Name, Op, Refusal,
    RenameMode, XattrMode, XattrName,
};
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_sim_machine::{Simulated, lock};
use mooseng_sim_oracle::queues::Surroundings;
use mooseng_sim_plan::tiers::staged_class;
use mooseng_sim_regions::model::{Tree, is_directory, pattern};
use mooseng_sim_regions::{any_entry, any_place, name};
use mooseng_volume::{Mode, Place};
use rand_chacha::ChaCha8Rng;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

pub(super) const ROOT: &Caller = &Caller::ROOT;
pub(super) const READ_AND_WRITE: AccessMode =
    AccessMode { read: true, write: true, execute: false, append: false, keeps_atime: false };
const NAMES: u64 = 3;
/// A write of this length is erasure-coded, and does not travel with its change.
const STRIPED_BYTES: u64 = 140_000;
pub(super) const WHOLE_FILE: FileLock = FileLock {
    owner: LockOwner { kind: LockKind::Flock, number: 1 },
    held: HeldRange { range: LockRange::ALL, exclusive: true, pid: 1 },
};

pub(super) fn mkdir(parent: InodeId, name: Name) -> Op {
    Op::Mkdir { parent, name, mode: 0o755, umasked: 0, uid: 0, gid: 0 }
}

fn draw_op(rng: &mut ChaCha8Rng, tree: &Tree, target: Place) -> Op {
    let Place { directory: parent, name } = target;
    let Some((source, inode)) = any_entry(rng, tree) else { return mkdir(parent, name) };
    let set = |change| Op::SetAttr { inode, change };
    match rng.below(11) {
        0 | 1 => mkdir(parent, name),
        2 | 3 if is_directory(inode) => Op::Rmdir { parent: source.directory, name: source.name },
        2 | 3 => Op::Unlink { parent: source.directory, name: source.name, expected: None },
        4 => Op::Link { inode, parent, name },
        5 => set(AttrChange { mode: Some(0o700 + rng.below(0o100) as u16), ..AttrChange::default() }),
        6 => set(AttrChange { size: Some(rng.below(3_000)), ..AttrChange::default() }),
        7 => Op::SetXattr {
            inode,
            name: XattrName::new("user.a").expect("a valid name"),
            value: pattern(rng.below(20)).into(),
            mode: XattrMode::Set,
        },
        _ => Op::Rename {
            source_parent: source.directory,
            source_name: source.name,
            target_parent: parent,
            target_name: name,
            mode: *rng.pick(&[RenameMode::Replace, RenameMode::Replace, RenameMode::Exchange]),
            expected: None,
        },
    }
}

struct User<'a> {
    region: &'a Region,
    env: &'a Env,
    number: usize,
    volume: Volume,
    mount: Mount,
    rng: ChaCha8Rng,
    /// The data of a failed write could join those of the next one, and the model would not recognise them.
    has_unsynced_data: bool,
}

impl<'a> User<'a> {
    async fn new(region: &'a Region, env: &'a Env, volume: Volume) -> Result<Self, FsError> {
        let mount = region.mount(env).await?;
        let number = region.observer.next_number() as usize;
        let rng = env.rng("volume user", number as u64);
        region.record.audits.caches().watch(number, env, mount.cache());
        if region.plan.knobs.write_behind {
            region.record.watch_queues(&mount, WriteBehind::On, Surroundings::WITH_RIVALS);
        }
        Ok(Self { region, env, number, volume, mount, rng, has_unsynced_data: false })
    }

    async fn close(self) {
        self.region.record.audits.caches().forget(self.number);
        // Otherwise its session expires.
        let _ = self.mount.close().await;
        // A real mount's process ends here, and so do its attempts to store what `fsync` has refused.
        if self.has_unsynced_data {
            self.mount.abandon().await;
        }
    }

    fn shown(&self) -> Option<Arc<Shown>> {
        self.region.observer.shown(self.region.site, self.volume.id)
    }

    /// Has the leader applied all that the observer has seen?
    fn is_served(&self) -> bool {
        let Ok(state) = self.region.observer.state(self.region.site, self.volume.id) else { return false };
        lock(&self.region.record.served).get(&state.layout.group()) >= Some(&state.applied())
    }

    fn still_shows(&self, before: &Arc<Shown>) -> bool {
        self.shown().is_some_and(|after| Arc::ptr_eq(before, &after))
    }

    fn trace(&self, text: impl FnOnce() -> String) {
        self.region.observer.trace(self.region.site, || format!("mount {} {}", self.number + 1, text()));
    }

    fn report(&self, seen: Seen) {
        self.region.observer.on_seen(self.volume, seen);
    }

    /// Storage classes are regional. Every second region has erasure coding, if its chunk servers suffice.
    async fn set_class(&self) -> Result<(), FsError> {
        let is_striped = self.region.site.0 % 2 == 1 && self.region.plan.topology.chunk_servers >= 3;
        let plain = if is_striped { "ec=2+1" } else { "copies=2" }.parse().expect("a valid class");
        let class = if self.region.plan.workloads.stages { staged_class() } else { plain };
        let op = Op::SetClass { inode: self.volume.id.root(), class };
        self.mount.change(ROOT, &op).await.map(drop)
    }

    async fn change(&mut self) -> Result<(), FsError> {
        let shown = self.shown().unwrap_or_default();
        let place = any_place(&mut self.rng, self.volume.id.root(), &shown.tree, NAMES);
        if self.region.plan.knobs.write_behind && self.rng.chance(100_000) {
            return self.fill_directory(place).await;
        }
        if self.rng.chance(30_000) {
            return self.write_unnamed(place).await;
        }
        if self.volume.mode == Mode::Convergent && self.rng.chance(30_000) {
            return self.write_after_large_file(place).await;
        }
        if self.rng.chance(400_000) {
            let existing =
                if self.rng.chance(600_000) { any_entry(&mut self.rng, &shown.tree) } else { None };
            let length_min = if self.rng.chance(60_000) { STRIPED_BYTES } else { 0 };
            return self.write(existing.map_or(place, |(place, _)| place), length_min).await;
        }
        let op = draw_op(&mut self.rng, &shown.tree, place);
        self.trace(|| format!("calls {op:?}"));
        if let Answer::Attr(attr) = self.mount.change(ROOT, &op).await? {
            self.report(Seen::Inode(attr.inode));
        }
        Ok(())
    }

    async fn write(&mut self, place: Place, length_min: u64) -> Result<(), FsError> {
        self.trace(|| format!("writes to {place:?}"));
        let (attr, handle) =
            self.mount.create(ROOT, NewFile::plain(place.directory, place.name), READ_AND_WRITE).await?;
        self.report(Seen::Inode(attr.inode));
        let written = if self.rng.chance(250_000) {
            self.write_locked(attr.inode, handle, length_min).await
        } else {
            self.write_open(attr.inode, handle, length_min).await
        };
        written.and(self.mount.release(handle).await)
    }

    /// The second write waits behind the data of the first.
    async fn write_after_large_file(&mut self, place: Place) -> Result<(), FsError> {
        let large = name(&format!("large-{}", self.region.observer.next_number()));
        self.write(Place { directory: place.directory, name: large }, STRIPED_BYTES).await?;
        self.write(place, 0).await
    }

    /// Makes a directory, and changes it at once, before a rival can end its delegation.
    async fn fill_directory(&mut self, place: Place) -> Result<(), FsError> {
        self.trace(|| format!("fills {place:?}"));
        let parent = self.mount.change_inode(ROOT, &mkdir(place.directory, place.name)).await?.inode;
        for text in ["old", "new"] {
            // The mount must know that the name is free.
            let _ = self.mount.lookup(ROOT, parent, name(text)).await;
            let (attr, handle) =
                self.mount.create(ROOT, NewFile::plain(parent, name(text)), READ_AND_WRITE).await?;
            let length = self.region.observer.next_number();
            let written = self.write_synced(attr.inode, handle, 0..length, WriteMode::default()).await;
            written.and(self.mount.release(handle).await)?;
        }
        let op = Op::Rename {
            source_parent: parent,
            source_name: name("new"),
            target_parent: parent,
            target_name: name("old"),
            mode: RenameMode::Replace,
            expected: None,
        };
        self.mount.change(ROOT, &op).await.map(drop)
    }

    /// Writes a file with O_TMPFILE, and may then give it a name.
    async fn write_unnamed(&mut self, place: Place) -> Result<(), FsError> {
        self.trace(|| format!("writes an unnamed file for {place:?}"));
        let Place { directory: parent, name } = place;
        let op = Op::CreateUnnamed { parent, mode: 0o644, umasked: 0, uid: 0, gid: 0 };
        let (attr, handle) = self.mount.create_unnamed(ROOT, &op, READ_AND_WRITE).await?;
        let mut result = self.write_open(attr.inode, handle, 0).await;
        if result.is_ok() && self.rng.chance(700_000) {
            result = self.mount.change(ROOT, &Op::Link { inode: attr.inode, parent, name }).await.map(drop);
        }
        result.and(self.mount.release(handle).await)
    }

    /// With a home, a holder may lose its lock to another region. Its later writes must then fail.
    async fn write_locked(
        &mut self,
        file: InodeId,
        handle: HandleId,
        length_min: u64,
    ) -> Result<(), FsError> {
        let region = self.region;
        let request = region.observer.next_number();
        self.mount.lock(handle, WHOLE_FILE, false).await?;
        region.observer.on_locked(file, request);
        let granted = region.observer.next_number();
        sleep(self.env, Duration::from_millis(*self.rng.pick(&[0, 20, 300]))).await;
        let is_lost = region.observer.is_locked_after(file, granted);
        self.write_open(file, handle, length_min).await?;
        if is_lost && self.volume.mode != Mode::Convergent && !region.observer.was_orphan(file) {
            region.fail(SAFE, &format!("a mount writes {file:?} under a lock that another one has taken"));
        }
        Ok(())
    }

    async fn write_open(&mut self, file: InodeId, handle: HandleId, length_min: u64) -> Result<(), FsError> {
        let length = length_min + self.region.observer.next_number();
        let mode = WriteMode { append: self.rng.chance(200_000), ..WriteMode::default() };
        let offset = self.rng.below(2_000);
        self.write_synced(file, handle, offset..offset + length, mode).await?;
        if self.rng.chance(100_000) {
            self.mount.reserve(ROOT, handle, self.rng.below(2_000), 500, Reserve::Punch).await?;
        }
        Ok(())
    }

    async fn write_synced(
        &mut self,
        file: InodeId,
        handle: HandleId,
        range: Range<u64>,
        mode: WriteMode,
    ) -> Result<(), FsError> {
        let length = range.end - range.start;
        self.has_unsynced_data = true;
        self.mount.write(handle, range.start, &pattern(length), mode).await?;
        if self.region.plan.knobs.write_behind && self.rng.chance(300_000) {
            // Other regions may write meanwhile, and the home may move before they have the changes.
            sleep(self.env, Duration::from_millis(self.rng.below(30))).await;
            let change =
                AttrChange { mode: Some(0o700 + self.rng.below(0o100) as u16), ..AttrChange::default() };
            self.mount.setattr(ROOT, file, Some(handle), change).await?;
        }
        self.mount.fsync(handle).await?;
        self.has_unsynced_data = false;
        self.report(Seen::SyncedWrite { file, length });
        Ok(())
    }

    /// Looks up a name through the mount's cache, and may read the file. A merge must have recalled what it alters.
    async fn look(&mut self) {
        let Some(before) = self.shown() else { return };
        let is_served = self.is_served();
        let place = any_place(&mut self.rng, self.volume.id.root(), &before.tree, NAMES);
        let found = match self.mount.lookup(ROOT, place.directory, place.name.clone()).await {
            Ok(attr) => Some(attr.inode),
            Err(FsError::Refused(Refusal::NotFound)) => None,
            Err(_) => return,
        };
        let expected = before.tree.get(&place).copied();
        if found != expected && is_served && self.still_shows(&before) {
            self.region
                .fail(ONE_TREE, &format!("a mount finds {found:?} at {place:?} instead of {expected:?}"));
        }
        let Some(inode) = found else { return };
        self.report(Seen::Inode(inode));
        if !is_directory(inode) && self.rng.chance(150_000) && is_served && self.still_shows(&before) {
            let _ = self.compare(&[inode], || self.still_shows(&before)).await;
        }
    }

    async fn look_into_trash(&self) {
        let volume = self.volume.id;
        let Ok(page) = self.mount.list_view(ROOT, View::Trash, volume.root(), 0, 100).await else { return };
        for (entry, _) in page.entries.iter().filter(|(entry, _)| !is_directory(entry.inode)) {
            self.region.observer.report(self.region.observer.check_removal_is_safe(volume, entry.inode));
        }
    }

    /// Reads files. Each must have the bytes of the model, for as long as the member `is_unchanged`.
    async fn compare(&self, files: &[InodeId], is_unchanged: impl Fn() -> bool) -> Result<(), String> {
        let contents = self.region.observer.contents(self.region.site, self.volume.id, files)?;
        for (file, expected) in files.iter().zip(contents) {
            let found =
                self.read(*file, expected.len() + 1).await.map_err(|error| format!("{file:?}: {error}"))?;
            if found != expected && is_unchanged() {
                let equal = found.iter().zip(&expected).take_while(|(left, right)| left == right).count();
                self.region.fail(
                    ONE_TREE,
                    &format!("{file:?} differs from the model at byte {equal} of {}", expected.len()),
                );
            }
        }
        Ok(())
    }

    async fn read(&self, file: InodeId, length: usize) -> Result<Bytes, FsError> {
        let handle = self
            .mount
            .open_file(ROOT, file, AccessMode { read: true, ..AccessMode::default() })
            .await?
            .handle;
        let bytes = self.mount.read(handle, 0, length).await;
        self.mount.release(handle).await.and(bytes)
    }
}

pub(super) async fn keep_changing(region: Arc<Region>, env: Env, volume: Volume, end: Instant) {
    while env.true_time() < end {
        if let Ok(mut user) = User::new(&region, &env, volume).await {
            let _ = user.set_class().await;
            while env.true_time() < end && !user.has_unsynced_data {
                let result = user.change().await;
                user.trace(|| format!("gets {result:?}"));
                let pause_ms_max = *user.rng.pick(&[5, 200, 200 * u64::from(region.plan.topology.regions)]);
                sleep(&env, Duration::from_millis(user.rng.between(1, pause_ms_max))).await;
            }
            user.close().await;
        }
        sleep(&env, WAIT_STEP).await;
    }
}

pub(super) async fn keep_looking(region: Arc<Region>, env: Env, volume: Volume, end: Instant) {
    let Ok(mut user) = User::new(&region, &env, volume).await else { return };
    while env.true_time() < end {
        if volume.mode == Mode::Strong && region.plan.knobs.trash_seconds > 0 && user.rng.chance(300_000) {
            user.look_into_trash().await;
        }
        user.look().await;
        sleep(&env, Duration::from_millis(user.rng.between(1, 50))).await;
    }
    user.close().await;
}

/// Writes a large file, under a new name. An exchange may have made an earlier one a directory.
pub(super) async fn write_once(region: Arc<Region>, env: Env, volume: Volume) -> Result<(), FsError> {
    let mut user = User::new(&region, &env, volume).await?;
    let place =
        Place { directory: volume.id.root(), name: name(&format!("{}-{}", region.site, user.number)) };
    let mut result = user.set_class().await.and(user.write(place, STRIPED_BYTES).await);
    if result.is_ok() && region.plan.knobs.write_behind {
        // Also in a `strong` volume, where only the synced writes then need a majority.
        user.mount.set_write_behind(WriteBehind::Forced);
        let place = Place { directory: volume.id.root(), name: name(&format!("mount-{}", user.number)) };
        result = user.fill_directory(place).await;
    }
    user.close().await;
    result
}

/// Writes a large file and then a small one, under new names.
pub(super) async fn write_pair(region: Arc<Region>, env: Env, volume: Volume) -> Result<(), FsError> {
    let mut user = User::new(&region, &env, volume).await?;
    let place = Place { directory: volume.id.root(), name: name(&format!("small-{}", user.number)) };
    let result = user.write_after_large_file(place).await;
    user.close().await;
    result
}

/// Compares every byte of a member at rest with the model.
pub(super) async fn read_all(region: Arc<Region>, env: Env, volume: Volume) -> Result<(), String> {
    let user = User::new(&region, &env, volume).await.map_err(|error| error.to_string())?;
    let files = user.shown().ok_or("the member is not active")?.files();
    let result = user.compare(&files, || true).await;
    user.close().await;
    result
}
