//! Drives a chunk store with concurrent requests for a few parts, and damages its files.
//!
//! [`StoreModel`] checks every reply and every change of the inventory. A restart must find exactly what the files
//! contain ([`StoreImage`]). The stricter checks of an idle store are in [`super::store_audit`].

use super::host::{Host, IDLE, SECTOR_BYTES};
use super::store_faults::{damage, remove_table};
use super::store_image::{DIRECTORY, LEAF_BYTES, StoreImage};
use super::store_model::{PartQuery, StoreCall, StoreModel, StoreReply, StoreResult, brief};
use crate::{Checked, Trial, ensure, swarm};
use bytes::Bytes;
use futures::channel::oneshot;
use mooseng_core::checksum::leaves;
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::env::{Body, DiskError};
use mooseng_core::id::{PartId, SliceId, Slot};
use mooseng_core::random::Rng;
use mooseng_sim_machine::{Fault, SimExtent};
use mooseng_sim_plan::NodeName;
use mooseng_storage::{StorageError, Store, StoreConfig, StoreError};
use std::collections::{BTreeMap, BTreeSet};

/// A limit of batches and of the queue that no run reaches.
pub(super) const UNLIMITED_BYTES: usize = 1 << 20;

/// The choices that hold for a whole run.
pub(super) struct StoreMix {
    parts: u64,
    large_ppm: u32,
    weights: [u32; 13],
    pub(super) damages: bool,
    cancels: bool,
    /// Like a copy-on-write file system, the disk may lack space inside a segment.
    pub(super) is_sparse: bool,
}

pub(super) fn play(trial: &mut Trial) -> Checked {
    let mut host = Host::new(trial, NodeName::Chunk(1), DIRECTORY);
    let small_bytes_max = *host.rng.pick(&[600, 1_500, 3_000, 9_000]);
    let mut config = draw_config(&mut host, small_bytes_max);
    for exists in [false, true] {
        let config = config.clone();
        let format = |env| async move { Store::format(&env, DIRECTORY, &config).await };
        let formatted = host.sim.run_process(host.node, IDLE, format).ok_or("formatting never ends")?;
        ensure!(formatted.is_err() == exists, "formatting returned {formatted:?}");
        host.stop()?;
    }
    let mix = StoreMix {
        parts: *host.rng.pick(&[2, 6, 12, 24, 40]),
        large_ppm: *host.rng.pick(&[0, 100_000, 500_000]),
        weights: swarm(host.rng, [24, 10, 6, 10, 5, 2, 3, 5, 2, 1, 4, 6, 1]),
        damages: host.one_in(2),
        cancels: host.one_in(3),
        is_sparse: host.one_in(5),
    };
    if host.one_in(2) {
        let task = host.rng.pick(&["request", "request", "store writer", "store allocator"]).to_string();
        host.apply(|node| Fault::SlowTask { node, task, wait_ms: 20, for_ms: None });
    }
    let mut model = StoreModel::default();
    host.incarnations(12, |host| {
        // The settings change only after a segment has filled, so that the store mixes segment sizes.
        if host.one_in(6) && host.files().keys().any(|path| path.ends_with(".table")) {
            config = draw_config(host, small_bytes_max);
        }
        while mix.damages && host.one_in(3) {
            damage(host, &mut model, false);
        }
        if !mix.damages && host.one_in(6) {
            remove_table(host);
        }
        let Some(store) = open(host, &config, &mut model)? else { return Ok(()) };
        let state = DriverState { was_full: host.is_full, ..DriverState::default() };
        StoreDriver { host, model: &mut model, mix: &mix, store, config: config.clone(), state }.run()
    })
}

fn draw_config(host: &mut Host<'_>, small_bytes_max: u32) -> StoreConfig {
    let segment_bytes_min = if small_bytes_max > 3_000 { 16 << 10 } else { 8 << 10 };
    let is_spinning = host.one_in(2);
    StoreConfig {
        segment_bytes: segment_bytes_min + *host.rng.pick(&[0, 0, 0, 4 << 10, 12 << 10]),
        sector_bytes: *host.rng.pick(&[512, 512, 512, 1_024, 1_024, 4_096]),
        small_bytes_max,
        batch_bytes_max: *host.rng.pick(&[1, 2_000, UNLIMITED_BYTES, UNLIMITED_BYTES]),
        queue_bytes_max: *host.rng.pick(&[150, 4_000, UNLIMITED_BYTES, UNLIMITED_BYTES, UNLIMITED_BYTES]),
        needed_percent_max: *host.rng.pick(&[0, 10, 30, 50, 90, 90]),
        directory_parts_max: *host.rng.pick(&[1, 3, 1_000]),
        free_bytes_min: *host.rng.pick(&[0, 16 << 10]),
        files_open_max: *host.rng.pick(&[1, 3, 100]),
        writes_zeros: !is_spinning,
        punch_above_bytes: is_spinning.then(|| *host.rng.pick(&[0, 0, 1_000])),
        caches_tables: is_spinning,
    }
}

/// Opens the store and checks the recovery. `None` if it rightly fails.
fn open(host: &mut Host<'_>, config: &StoreConfig, model: &mut StoreModel) -> Checked<Option<Store>> {
    host.log.step(|| format!("open with {config:?}"));
    let (image, env, config) = (StoreImage::read(host), host.env(), config.clone());
    model.has_punched |= config.punch_above_bytes.is_some();
    let expected = image.recover(&config);
    let (store, opened) = match host.run(async move { Store::open(&env, DIRECTORY, config).await })? {
        Err(_) if !expected.is_readable && !model.damaged_files.is_empty() => return Ok(None),
        // Rewriting the last batch can need space. A new segment can wait.
        Err(StorageError::Disk(DiskError::NoSpace { path })) if host.is_full && !path.ends_with("spare") => {
            host.set_full(false);
            return Ok(None);
        }
        opened => host.succeeded(opened)?,
    };
    let parts = store.inventory(None, usize::MAX).0;
    let found: BTreeMap<_, _> = parts.iter().map(|info| (info.part, info.incarnation)).collect();
    ensure!(found == expected.parts, "the store found {found:?}, not {:?}", expected.parts);
    let reported: BTreeSet<_> = opened.damage.iter().map(|damage| damage.file.clone()).collect();
    ensure!(
        reported == expected.damaged_files,
        "{:?} are damaged, not {:?}",
        expected.damaged_files,
        opened.damage
    );
    for path in reported.iter().filter(|path| !model.damaged_files.contains_key(*path)) {
        ensure!(path.ends_with(".segment") && image.files.contains_key(path), "a crash has destroyed {path}");
    }
    let active = image.segments.values().nth(opened.segments as usize - 1);
    let table = active.map(|segment| segment.path.replace(".segment", ".table"));
    // On a full disk, there may be no active segment.
    let has_table = table.is_some_and(|table| image.files.contains_key(&table));
    ensure!(!has_table || host.is_full, "the active segment has a table");
    model.check_tombstones(&image)?;
    model.observe(parts, true)?;
    model.learn_hidden(&image);
    model.calls.clear();
    Ok(Some(store))
}

struct RunningCall {
    number: u64,
    /// The index of the inventory at its start.
    since: usize,
    /// No other call or damage has overlapped it.
    is_alone: bool,
    result: oneshot::Receiver<StoreResult>,
}

#[derive(Default)]
pub(super) struct DriverState {
    running: Vec<RunningCall>,
    calls: u64,
    last_result: Option<StoreResult>,
    /// The disk has been full in this incarnation.
    pub(super) was_full: bool,
    /// A cancelled upload may have left its file until the next start.
    pub(super) has_cancelled: bool,
    /// The highest number of a quarantined part so far.
    pub(super) quarantine_number: u64,
}

/// The driver of one incarnation.
pub(super) struct StoreDriver<'a, 'b> {
    pub(super) host: &'a mut Host<'b>,
    pub(super) model: &'a mut StoreModel,
    pub(super) mix: &'a StoreMix,
    pub(super) store: Store,
    pub(super) config: StoreConfig,
    pub(super) state: DriverState,
}

impl StoreDriver<'_, '_> {
    fn run(mut self) -> Checked {
        let pace = *self.host.rng.pick(&[4, 20, 100]);
        for _ in 0..self.host.up_to(&[3, 20, 70]) {
            match self.host.rng.weighted(&self.mix.weights) {
                kind @ 0..=3 => {
                    let part = self.draw_part();
                    let call = self.draw_call(kind, part);
                    self.start(call);
                }
                4 if self.mix.damages => {
                    damage(self.host, self.model, true);
                    self.state.running.iter_mut().for_each(|call| call.is_alone = false);
                }
                5 => self.toggle_full()?,
                6 => self.audit_write()?,
                7 => while self.audit_compaction()? && self.host.one_in(2) {},
                8 => self.audit()?,
                9 => self.audit_refusals()?,
                10 => self.overtake()?,
                11 => self.churn()?,
                12 => self.overtake_read()?,
                _ => {}
            }
            self.turns(&[0, pace, pace])?;
            if self.mix.cancels && self.host.one_in(6) {
                self.cancel();
            }
        }
        if self.host.is_last {
            return self.audit_reclaim();
        }
        // The node stops in the middle of a write.
        let (kind, part) = (self.host.up_to(&[2]), self.draw_part());
        let call = self.draw_call(kind, part);
        self.start(call);
        self.turns(&[15, 60])
    }

    /// Cancels the newest call. A server never cancels a compaction.
    fn cancel(&mut self) {
        let is_request =
            |call: &mut RunningCall| !matches!(self.model.calls[&call.number], StoreCall::Compact);
        if let Some(call) = self.state.running.pop_if(is_request) {
            self.host.log.step(|| format!("cancel call {}", call.number));
            self.state.has_cancelled = true;
        }
    }

    pub(super) fn draw_part(&mut self) -> PartId {
        let number = self.host.up_to(&[self.mix.parts as usize / 3, self.mix.parts as usize]) as u64;
        let slice = Slot::new(1).and_then(|slot| SliceId::new(0, slot, 1 + number / 2)).expect("a valid ID");
        PartId { slice, index: (number % 2 * 11) as u8 }
    }

    /// Draws a put for 0, a deletion for 1, a compaction for 2, and a query otherwise.
    pub(super) fn draw_call(&mut self, kind: usize, part: PartId) -> StoreCall {
        match kind {
            0 => StoreCall::Put(part, self.draw_data(part)),
            1 => {
                let parts = (0..=self.host.up_to(&[0, 4])).map(|at| {
                    let part = if at == 0 { part } else { self.draw_part() };
                    let current = self.model.get(part).map_or(0, |info| info.incarnation);
                    (part, *self.host.rng.pick(&[0, 0, current, current, current, 1, u64::MAX]))
                });
                StoreCall::Delete(parts.collect())
            }
            2 => StoreCall::Compact,
            _ => {
                let stored = self.model.get(part).map_or(0, |info| info.length);
                let offset = (self.host.up_to(&[0, 3]) * LEAF_BYTES) as u32;
                let length = *self.host.rng.pick(&[0, 1, 4_096, 4_097, stored, stored, stored, u32::MAX]);
                let queries = [
                    PartQuery::Read { offset, length },
                    // On the simulated disk, even an empty read behind the part can hit a bad sector.
                    PartQuery::ReadBytes { offset: if self.mix.damages { 0 } else { offset }, length },
                    PartQuery::ReadWhole,
                    PartQuery::Verify,
                    PartQuery::FindIntact { length },
                ];
                StoreCall::Query(part, *self.host.rng.pick(&queries))
            }
        }
    }

    /// Repeats a put, or draws other data. The model distinguishes concurrent puts by their lengths.
    fn draw_data(&mut self, part: PartId) -> Bytes {
        let (host, small) = (&mut *self.host, self.config.small_bytes_max as usize);
        let stored = self.model.get(part).map(|info| &self.model.contents[&(part, info.incarnation)]);
        let length = match (stored, host.rng.below(8)) {
            (Some(data), 0..6) => data.len(),
            _ if host.rng.chance(self.mix.large_ppm) => *host.rng.pick(&[small + 1, 12_288, 12_289, 17_000]),
            (_, 0) => *host.rng.pick(&[0, small, small.min(LEAF_BYTES)]),
            // With its headers, the batch ends next to the end of a sector.
            (_, 1) => small.min(host.up_to(&[5]) * SECTOR_BYTES + 403 + host.up_to(&[2])),
            _ => host.up_to(&[100, small, small]),
        };
        // A cancelled put gives up its reservation, so only the same data may follow it.
        let repeats = self.mix.cancels || host.one_in(2);
        let offered = self.model.offers(part).find(|data| repeats || data.len() == length);
        let stored = stored.filter(|data| data.len() == length && !host.one_in(4));
        offered.or(stored).cloned().unwrap_or_else(|| host.bytes(length))
    }

    pub(super) fn start(&mut self, call: StoreCall) {
        self.state.calls += 1;
        let (number, since) = (self.state.calls, self.model.history.len() - 1);
        self.host.log.step(|| format!("call {number}: {}", brief(&call)));
        let result = self.host.spawn(perform(self.store.clone(), call.clone()));
        self.state.running.iter_mut().for_each(|other| other.is_alone = false);
        self.state.running.push(RunningCall { number, since, is_alone: self.model.calls.is_empty(), result });
        self.model.calls.insert(number, call);
    }

    /// Runs one turn and checks its effects. Returns false if the store is idle.
    pub(super) fn turn(&mut self) -> Checked<bool> {
        let polls = self.host.sim.polls(self.host.node);
        if !self.host.turn(self.host.sim.now() + IDLE)? {
            ensure!(self.state.running.is_empty(), "call {} never ends", self.state.running[0].number);
            self.model.calls.clear();
            return self.host.check_idle().map(|()| false);
        }
        if self.host.sim.polls(self.host.node) == polls {
            return Ok(true);
        }
        let parts = self.store.inventory(None, usize::MAX).0;
        if parts != self.model.parts() {
            self.audit_inventory(&parts)?;
            self.model.observe(parts, false)?;
        }
        let mut running = self.state.running.iter_mut().enumerate();
        if let Some((at, result)) = running.find_map(|(at, call)| Some((at, call.result.try_recv().ok()??))) {
            let call = self.state.running.remove(at);
            self.check_result(&call, &result)?;
            self.state.last_result = Some(result);
        }
        Ok(true)
    }

    fn check_result(&mut self, running: &RunningCall, result: &StoreResult) -> Checked {
        let RunningCall { number, since, is_alone, .. } = *running;
        self.host.log.step(|| format!("call {number} returns {}", brief(result)));
        let (call, is_tight) = (&self.model.calls[&number], self.config.queue_bytes_max < UNLIMITED_BYTES);
        let is_allowed = match (call, result) {
            (StoreCall::Query(..), _) => false,
            (_, Err(StoreError::NoSpace)) => self.state.was_full,
            (StoreCall::Put(..), Err(StoreError::Busy(_))) => !is_alone,
            (StoreCall::Delete(parts), Err(StoreError::Busy(_))) => {
                !is_alone || (is_tight && parts.len() > 1)
            }
            (StoreCall::Compact, Err(StoreError::Busy(_))) => is_tight || !self.model.harmed.is_empty(),
            _ => false,
        };
        ensure!(
            is_allowed || self.model.allows(call, since, result),
            "call {number}, {}, returns {}",
            brief(call),
            brief(result)
        );
        // A failed deletion or compaction may have queued some of its records.
        if result.is_ok() || matches!(call, StoreCall::Put(..) | StoreCall::Query(..)) {
            self.model.calls.remove(&number);
        }
        Ok(())
    }

    /// Runs a random number of turns, up to one of these limits.
    pub(super) fn turns(&mut self, limits: &[usize]) -> Checked {
        for _ in 0..self.host.up_to(limits) {
            if !self.turn()? {
                break;
            }
        }
        Ok(())
    }

    /// Runs one call to its end. Others may go on.
    pub(super) fn complete(&mut self, call: StoreCall) -> Checked {
        self.start(call);
        while self.state.running.last().is_some_and(|call| call.number == self.state.calls) {
            self.turn()?;
        }
        Ok(())
    }

    /// Runs until the store is idle. Returns the result of the call that ended last.
    pub(super) fn drain(&mut self) -> Checked<Option<StoreResult>> {
        for _ in 0..100_000 {
            if !self.turn()? {
                return Ok(self.state.last_result.take());
            }
        }
        Err("the store never becomes idle".into())
    }

    /// Runs one call on an idle store.
    pub(super) fn call(&mut self, call: StoreCall) -> Checked<StoreResult> {
        self.start(call);
        Ok(self.drain()?.ok_or("a call has no result")?)
    }
}

async fn perform(store: Store, call: StoreCall) -> StoreResult {
    let data = |(data, sums)| StoreReply::Data(sums, data);
    Ok(match call {
        StoreCall::Put(part, data) => {
            StoreReply::Sealed(Some(store.put(part, ContentId::TRUSTED, leaves(part, 0, &data), data).await?))
        }
        StoreCall::Delete(parts) => StoreReply::Deleted(store.delete(&parts).await?),
        StoreCall::Compact => StoreReply::Compacted(store.compact().await?),
        StoreCall::Query(part, query) => match query {
            PartQuery::Read { offset, length } => {
                let range = store.read(part, offset, length).await?;
                let bytes = match range.data {
                    Body::Empty => Bytes::new(),
                    Body::Bytes(bytes) | Body::Checksummed(bytes) => bytes,
                    Body::Extent(extent) => {
                        extent.downcast::<SimExtent>().bytes().map_err(|_| StoreError::Damaged)?
                    }
                };
                StoreReply::Data(range.sums, bytes)
            }
            PartQuery::ReadBytes { offset, length } => {
                let range = store.read_bytes(part, offset, length).await?;
                StoreReply::Data(range.sums, range.data)
            }
            PartQuery::ReadWhole => data(store.read_whole(part).await?),
            PartQuery::Verify => StoreReply::Health(store.verify(part).await?),
            PartQuery::FindIntact { length } => {
                StoreReply::Sealed(store.find_intact(part, ContentId::TRUSTED, length).await?)
            }
        },
    })
}
