//! One node that is started and stopped many times, and the faults of its disk. Knows no file format.
//!
//! Drivers run outside the node and advance the machine turn by turn, so they see every state of their component.

use super::fields::is_zero;
use crate::{Checked, StepLog, Trial, ensure, swarm};
use bytes::Bytes;
use futures::channel::oneshot;
use futures::future::{Either, select};
use mooseng_core::env::Env;
use mooseng_core::random::{Rng, mix};
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_sim_machine::{
    Fault, FileEdit, FileView, MachineConfig, MachineEvent, NanosRange, NodeId, OperationKind, Sim, SimEvent,
    Timing, Trigger, lock,
};
use mooseng_sim_plan::NodeName;
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// All work ends within this time, including the journal's retry on a full disk.
pub(super) const IDLE: Duration = Duration::from_secs(10);
/// The error that ends a driver's incarnation when the node stops. It is no failure.
const STOPPED: &str = "the node has stopped";
pub(super) const SECTOR_BYTES: usize = 512;

pub(super) type Files = BTreeMap<String, FileView>;

pub(super) fn machine(rng: &mut ChaCha8Rng) -> MachineConfig {
    let mut config = MachineConfig::calm();
    let disk = &mut config.disk;
    for latency in [&mut disk.read_ns, &mut disk.write_ns, &mut disk.sync_ns, &mut disk.name_ns] {
        *latency = NanosRange::new(1_000, *rng.pick(&[5_000, 100_000, 2_000_000]));
    }
    disk.writeback_ppm = *rng.pick(&[0, 300_000]);
    config.buggify_point_ppm = *rng.pick(&[0, 500_000]);
    config.buggify_fire_ppm = *rng.pick(&[20_000, 200_000]);
    config
}

pub(super) struct Host<'a> {
    pub(super) sim: &'a mut Sim,
    pub(super) rng: &'a mut ChaCha8Rng,
    pub(super) log: &'a StepLog,
    pub(super) node: NodeId,
    pub(super) is_full: bool,
    /// This is the last incarnation, which gets no faults.
    pub(super) is_last: bool,
    directory: &'static str,
    /// The files that damage has removed. A component may keep them open.
    lost_files: Vec<String>,
    /// The target of a sync that failed in this incarnation.
    failed_sync: Arc<Mutex<Option<String>>>,
}

impl<'a> Host<'a> {
    pub(super) fn new(trial: &'a mut Trial, name: NodeName, directory: &'static str) -> Self {
        let node = trial.add_node(name);
        let failed_sync = Arc::<Mutex<Option<String>>>::default();
        let failed = failed_sync.clone();
        trial.sim.on_event(Box::new(move |timed, _| {
            if let SimEvent::Machine(MachineEvent::Struck { kind: "sync-fails", what }) = &timed.event {
                lock(&failed).get_or_insert_default().push_str(what);
            }
        }));
        let Trial { sim, rng, log, .. } = trial;
        Self {
            sim,
            rng,
            log,
            node,
            is_full: false,
            is_last: false,
            directory,
            lost_files: Vec::new(),
            failed_sync,
        }
    }

    /// Runs `drive` once per incarnation, until it returns or a fault stops the node.
    pub(super) fn incarnations(
        &mut self,
        count: u32,
        mut drive: impl FnMut(&mut Self) -> Checked,
    ) -> Checked {
        let faults = swarm(self.rng, [2, 2, 2, 2]);
        if self.one_in(3) {
            let wait_us = *self.rng.pick(&[100, 5_000]);
            self.apply(|node| Fault::Preempt { node, wait_us, for_ms: None });
        }
        for left in (0..count).rev() {
            if left == 0 {
                self.sim.heal();
                (self.is_last, self.is_full) = (true, false);
            } else {
                self.arm(&faults);
            }
            self.sim.boot_idle(self.node);
            drive(self).or_else(|why| if why == STOPPED { Ok(()) } else { Err(why) })?;
            self.stop()?;
        }
        Ok(())
    }

    fn arm(&mut self, weights: &[u32]) {
        use OperationKind::{Names, Sync, SyncDir, Write};
        let node = self.sim.name(self.node).to_string();
        let (fault, kinds): (_, &[_]) = match self.rng.weighted(weights) {
            0 => return,
            1 => {
                (Fault::Crash { node: node.clone(), restart_ms: None }, &[Write, Sync, Sync, SyncDir, Names])
            }
            2 => (Fault::Kill { node: node.clone(), restart_ms: None }, &[Write, Sync, SyncDir, Names]),
            _ => (Fault::SyncFails { node: node.clone(), prefix: self.directory.into() }, &[Write, Sync]),
        };
        let (kind, count) = (*self.rng.pick(kinds), 1 + self.up_to(&[2, 10, 30, 80]) as u32);
        let timing = *self.rng.pick(&[Timing::Before, Timing::During, Timing::After]);
        let trigger = Trigger { node, kind, count, timing, prefix: String::new(), faults: vec![fault] };
        self.sim.arm(trigger).expect("the node was added");
    }

    /// Kills the process, and sometimes cuts the power.
    pub(super) fn stop(&mut self) -> Checked {
        self.apply(|node| Fault::Kill { node, restart_ms: None });
        self.slow_disk(1);
        self.sim.run_for(IDLE);
        let (failed, halted) = (lock(&self.failed_sync).take(), self.sim.halted(self.node));
        ensure!(halted.is_none() || failed.is_some(), "the server halted needlessly: {halted:?}");
        // After a failed sync of a directory, a real file system takes no writes until it is mounted again.
        if failed.is_some_and(|target| target.contains("directory")) || self.one_in(3) {
            self.apply(|node| Fault::Crash { node, restart_ms: None });
        }
        Ok(())
    }

    pub(super) fn apply(&self, fault: impl FnOnce(String) -> Fault) {
        self.sim.apply(&fault(self.sim.name(self.node).to_string())).expect("the node was added");
    }

    /// Slows down the disk operations that begin from now on.
    pub(super) fn slow_disk(&self, factor: u32) {
        self.apply(|node| Fault::DiskSlow { node, factor, for_ms: None });
    }

    pub(super) fn set_full(&mut self, is_full: bool) {
        self.is_full = is_full && !self.is_last;
        let free_bytes = if self.is_full { self.up_to(&[0, 0, 16 << 10, 60 << 10]) as u64 } else { 1 << 40 };
        self.apply(|node| Fault::DiskFull { node, free_bytes, for_ms: None });
    }

    pub(super) fn env(&self) -> Env {
        self.sim.env(self.node)
    }

    pub(super) fn files(&self) -> Files {
        self.sim.files(self.node, self.directory)
    }

    pub(super) fn count(&self, kind: OperationKind) -> u64 {
        self.sim.counts(self.node).of(kind)
    }

    /// Runs one poll or event. Returns false if nothing happens before `until`.
    pub(super) fn turn(&mut self, until: Instant) -> Checked<bool> {
        let has_run = self.sim.step(until);
        ensure!(self.sim.is_up(self.node), "{STOPPED}");
        Ok(has_run)
    }

    /// Starts a task on the node. Dropping the receiver cancels it.
    pub(super) fn spawn<T: Send + 'static>(
        &mut self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (mut sender, receiver) = oneshot::channel();
        self.sim.spawn(self.node, "request", async move {
            let Either::Left((output, _)) = select(Box::pin(task), sender.cancellation()).await else {
                return;
            };
            let _ = sender.send(output);
        });
        receiver
    }

    /// Returns the output of a task, or `None` if the task is stuck.
    pub(super) fn wait<T>(&mut self, task: &mut oneshot::Receiver<T>) -> Checked<Option<T>> {
        let until = self.sim.now() + IDLE;
        while self.turn(until)? {
            if let Ok(Some(output)) = task.try_recv() {
                return Ok(Some(output));
            }
        }
        Ok(None)
    }

    pub(super) fn run<T: Send + 'static>(
        &mut self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Checked<T> {
        let mut task = self.spawn(task);
        Ok(self.wait(&mut task)?.ok_or("a request never ends")?)
    }

    /// Only a failed sync justifies an error, and ends the incarnation.
    pub(super) fn succeeded<T>(&self, result: Result<T, impl ToString>) -> Checked<T> {
        match (result, &*lock(&self.failed_sync)) {
            (Err(_), Some(_)) => Err(STOPPED.into()),
            (result, _) => result.map_err(|error| format!("needless error: {}", error.to_string())),
        }
    }

    /// Checks a component that has no work left.
    pub(super) fn check_idle(&self) -> Checked {
        let (failed, removed) = (lock(&self.failed_sync).clone(), self.sim.removed_open_files(self.node));
        ensure!(failed.is_none(), "the failed sync of {failed:?} was ignored");
        ensure!(
            removed.iter().all(|path| self.lost_files.contains(path)),
            "removed files are still open: {removed:?}"
        );
        Ok(())
    }

    pub(super) fn one_in(&mut self, count: u64) -> bool {
        self.rng.below(count) == 0
    }

    /// A number from 0 to one of these limits.
    pub(super) fn up_to(&mut self, limits: &[usize]) -> usize {
        let limit = *self.rng.pick(limits);
        self.rng.between(0, limit as u64) as usize
    }

    /// Random bytes, none of which looks unwritten or unreadable.
    pub(super) fn bytes(&mut self, length: usize) -> Bytes {
        let start = self.rng.word() >> 1;
        let word = |at| (mix(start + at) & 0x7f7f_7f7f_7f7f_7f7f | 0x0101_0101_0101_0101).to_le_bytes();
        let words: Vec<_> = (0..length.div_ceil(8) as u64).map(word).collect();
        Bytes::from(words.into_flattened()).slice(..length)
    }

    /// Damages a file that is not empty. Prefers its first and last written sectors. Returns the affected bytes.
    pub(super) fn damage(&mut self, path: &str, file: &FileView, kind: Damage, from: usize) -> Range<usize> {
        let sectors: Vec<&[u8]> = file.bytes.chunks(SECTOR_BYTES).collect();
        let last = sectors.iter().rposition(|sector| !is_zero(sector)).unwrap_or(0);
        let choices =
            [last.saturating_sub(self.up_to(&[3])), self.up_to(&[last]), self.up_to(&[1, last + 9])];
        let number = (*self.rng.pick(&choices)).max(from / SECTOR_BYTES).min(sectors.len() - 1);
        let (offset, length) = (number * SECTOR_BYTES, sectors[number].len());
        let (at, sector) = (offset + self.up_to(&[100, length]) % length, offset..offset + length);
        let (edit, range) = match kind {
            Damage::Flip => {
                let bytes = vec![file.bytes[at] ^ (1 << self.rng.below(8))];
                (FileEdit::Write { offset: at, bytes }, at..at + 1)
            }
            Damage::Unreadable => (FileEdit::Unreadable(offset), sector),
            Damage::Zero => (FileEdit::Write { offset, bytes: vec![0; length] }, sector),
            Damage::Misplace => {
                let files: Vec<FileView> = self.files().into_values().collect();
                let (other, start) = match self.one_in(2) && offset > 0 {
                    true => (self.rng.pick(&files), offset),
                    false => (file, self.up_to(&[last]) * SECTOR_BYTES),
                };
                (FileEdit::Write { offset, bytes: other.salvage(start + length).split_off(start) }, sector)
            }
            Damage::Truncate => (FileEdit::Resize(at), at..usize::MAX),
            Damage::Remove => (FileEdit::Remove, 0..usize::MAX),
        };
        self.log.step(|| format!("damage {kind:?}: {path} at {range:?}"));
        self.sim.edit_file(self.node, path, &edit);
        self.lost_files.extend((kind == Damage::Remove).then(|| path.to_owned()));
        range
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Damage {
    Flip,
    Unreadable,
    Zero,
    /// A sector gets the contents of another one.
    Misplace,
    Truncate,
    Remove,
}

impl Damage {
    pub(super) fn draw(rng: &mut ChaCha8Rng) -> Self {
        let all = [Self::Flip, Self::Unreadable, Self::Zero, Self::Misplace, Self::Truncate, Self::Remove];
        all[rng.weighted(&[4, 5, 3, 2, 1, 1])]
    }
}
