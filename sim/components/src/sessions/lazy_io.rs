//! Two mounts with lazy I/O take turns at one small file, beside a list of their writes.

use super::cluster::{Cluster, LEASE, READ_WRITE, ROOT, SharedMount, needed};
use super::support::{Draw, name, same};
use crate::{Checked, StepLog, Trial, ensure};
use mooseng_client::mount::{HandleId, NewFile, WriteMode};
use mooseng_core::id::InodeId;
use mooseng_core::random::Rng;
use rand_chacha::ChaCha8Rng;
use std::ops::Range;
use std::time::Duration;

/// Each write has the number of its step in all its bytes.
const STEPS: u8 = 100;
const RECORD_BYTES: u64 = 5;
const RECORDS: u64 = 12;
/// Without a fault, a write is committed within this time.
const COMMIT_MAX: Duration = Duration::from_secs(3);

struct Write {
    mount: usize,
    bytes: Range<u64>,
    step: u8,
    /// The step after which it is certainly committed.
    synced: Option<u8>,
}

#[derive(Default)]
struct Model(Vec<Write>);

impl Model {
    fn sync(&mut self, mount: usize, step: u8) {
        for write in self.0.iter_mut().filter(|write| write.mount == mount) {
            write.synced.get_or_insert(step);
        }
    }

    fn certain(&self, reader: usize) -> impl Iterator<Item = &Write> {
        self.0.iter().filter(move |write| write.mount == reader || write.synced.is_some())
    }

    fn may_show(&self, reader: usize, offset: u64, value: u8) -> bool {
        let mut certain = self.certain(reader).filter(|write| write.bytes.contains(&offset));
        let Some(shown) = self.0.iter().find(|write| write.step == value && write.bytes.contains(&offset))
        else {
            return value == 0 && certain.next().is_none();
        };
        !certain.any(|later| {
            let replaced_after = if later.mount == shown.mount { Some(shown.step) } else { shown.synced };
            replaced_after.is_some_and(|step| step < later.step)
        })
    }

    fn check_size(&self, reader: usize, size: u64) -> Checked {
        let size_min = self.certain(reader).map(|write| write.bytes.end).max().unwrap_or(0);
        let is_written = size == 0 || self.0.iter().any(|write| write.bytes.end == size);
        ensure!(
            size >= size_min && is_written,
            "the size is {size}; it must be the end of a write, from {size_min} on"
        );
        Ok(())
    }
}

struct Driver {
    mounts: [SharedMount; 2],
    handles: [Option<(InodeId, HandleId)>; 2],
    model: Model,
    /// Otherwise each mount has every second record to itself.
    overlaps: bool,
    weights: Vec<u32>,
    rng: ChaCha8Rng,
    log: StepLog,
}

pub(super) fn play(trial: &mut Trial) -> Checked {
    let weights = trial.rng.mix([12, 2, 1, 8, 2, 1]);
    let overlaps = trial.rng.one_in(2);
    let rng = trial.rng.clone();
    let log = trial.log.clone();
    let mut cluster = Cluster::start(trial, 1)?;
    let mounts = cluster.mount_with(|config| config.file.is_lazy = true)?;
    let mut driver =
        Driver { mounts, handles: [None; 2], model: Model::default(), overlaps, weights, rng, log };
    for step in 1..=STEPS {
        // Leases outlast these faults, so no write may be lost.
        if cluster.trial.rng.one_in(20) && cluster.calm_at + LEASE < cluster.trial.sim.now() {
            cluster.disturb(500);
        }
        let at = cluster.trial.rng.index(2);
        driver = cluster.run(at, async move { driver.step(at, step).await.map(|()| driver) })?;
        cluster.pause();
    }
    let until_calm = cluster.calm_at.since(cluster.trial.sim.now());
    cluster.trial.sim.run_for(until_calm + LEASE + COMMIT_MAX);
    (0..2).for_each(|at| driver.model.sync(at, STEPS));
    let contents = cluster.run(0, async move { driver.read(0).await.map(|found| (driver, found)) });
    let (mut driver, first) = contents?;
    same("the other mount's contents", cluster.run(1, async move { driver.read(1).await })?, first)
}

impl Driver {
    async fn step(&mut self, at: usize, step: u8) -> Checked {
        let (_, handle) = self.open(at).await?;
        let plain = WriteMode::default();
        match self.rng.weighted(&self.weights) {
            0 => return self.write(at, step, plain).await,
            1 => self.write(at, step, WriteMode { sync: true, ..plain }).await?,
            2 => self.write(at, step, WriteMode { append: true, sync: true, ..plain }).await?,
            3 => return self.read(at).await.map(drop),
            4 => needed(self.mounts[at].fsync(handle).await)?,
            _ => {
                self.handles[at] = None;
                needed(self.mounts[at].release(handle).await)?;
            }
        }
        self.log.step(|| format!("client-{}: has synced", at + 1));
        self.model.sync(at, step);
        Ok(())
    }

    async fn open(&mut self, at: usize) -> Checked<(InodeId, HandleId)> {
        if let Some(open) = self.handles[at] {
            return Ok(open);
        }
        let file = NewFile::plain(InodeId::ROOT, name(0));
        let (attr, handle) = needed(self.mounts[at].create(ROOT, file, READ_WRITE).await)?;
        self.log.step(|| format!("client-{}: open", at + 1));
        Ok(*self.handles[at].insert((attr.inode, handle)))
    }

    async fn write(&mut self, at: usize, step: u8, mode: WriteMode) -> Checked {
        let (_, handle) = self.open(at).await?;
        let offset = if self.overlaps {
            self.rng.below(RECORDS * RECORD_BYTES)
        } else {
            (2 * self.rng.below(RECORDS / 2) + at as u64) * RECORD_BYTES
        };
        let offset =
            needed(self.mounts[at].write(handle, offset, &[step; RECORD_BYTES as usize], mode).await)?;
        self.log.step(|| format!("client-{}: has written {step} at {offset} with {mode:?}", at + 1));
        if mode.append {
            self.model.check_size(at, offset)?;
        }
        self.model.0.push(Write { mount: at, bytes: offset..offset + RECORD_BYTES, step, synced: None });
        Ok(())
    }

    async fn read(&mut self, at: usize) -> Checked<Vec<u8>> {
        let (inode, handle) = self.open(at).await?;
        self.model.check_size(at, needed(self.mounts[at].getattr(ROOT, inode).await)?.size)?;
        let found = needed(self.mounts[at].read(handle, 0, 4_096).await)?.to_vec();
        self.log.step(|| format!("client-{}: reads {found:?}", at + 1));
        self.model.check_size(at, found.len() as u64)?;
        for (offset, value) in (0..).zip(&found) {
            ensure!(self.model.may_show(at, offset, *value), "the byte at {offset} must not be {value}");
        }
        Ok(found)
    }
}
