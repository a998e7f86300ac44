//! Two mounts take turns at calls on the handles of two small, fragmented files, beside an array of bytes for each.

use super::cluster::{Cluster, LEASE, READ_WRITE, ROOT, SharedMount, States, needed};
use super::support::{Draw, name, same};
use crate::{Checked, StepLog, Trial, ensure};
use mooseng_client::mount::{AccessMode, FsError, HandleId, NewFile, Reserve, Seek, WriteMode};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, AttrChange, Query, Refusal};
use mooseng_core::random::Rng;
use mooseng_meta_state::query::query;
use rand_chacha::ChaCha8Rng;

#[derive(Default)]
struct ModelFile {
    inode: Option<InodeId>,
    bytes: Vec<u8>,
    /// For each mount: has the file changed behind its kernel since the last open?
    has_stale_pages: [bool; 2],
}

impl ModelFile {
    fn write(&mut self, offset: u64, bytes: &[u8]) {
        for (at, byte) in (offset as usize..).zip(bytes) {
            self.bytes.resize(self.bytes.len().max(at + 1), 0);
            self.bytes[at] = *byte;
        }
    }

    fn read(&self, offset: u64, length: u64) -> Vec<u8> {
        self.bytes.iter().copied().skip(offset as usize).take(length as usize).collect()
    }
}

#[derive(Clone, Copy, Debug)]
struct Handle {
    id: HandleId,
    inode: InodeId,
    file: usize,
    mode: AccessMode,
}

#[derive(Clone, Copy, Debug)]
enum Call {
    Read,
    Write(WriteMode),
    Reserve(Reserve),
    CopyFrom(Handle, u64),
    Seek(Seek),
    Truncate,
    Release,
}

struct Driver {
    mounts: [SharedMount; 2],
    files: [ModelFile; 2],
    handles: [Vec<Handle>; 2],
    states: States,
    weights: Vec<u32>,
    rng: ChaCha8Rng,
    log: StepLog,
}

pub(super) fn play(trial: &mut Trial) -> Checked {
    let (weights, rng, log) = (trial.rng.mix([6, 10, 3, 3, 5, 1, 3]), trial.rng.clone(), trial.log.clone());
    let (mut cluster, (files, handles)) = (Cluster::start(trial, 1)?, Default::default());
    let mut driver = Driver {
        mounts: cluster.mount()?,
        files,
        handles,
        states: cluster.states.clone(),
        weights,
        rng,
        log,
    };
    let mut at = 0;
    for _ in 0..120 {
        // Leases outlast these faults, so no write may be lost.
        if cluster.trial.rng.one_in(20) && cluster.calm_at + LEASE < cluster.trial.sim.now() {
            cluster.disturb(500);
        }
        at ^= usize::from(cluster.trial.rng.one_in(4));
        driver = cluster.run(at, async move { driver.step(at).await.map(|()| driver) })?;
        cluster.pause();
    }
    Ok(())
}

impl Driver {
    async fn step(&mut self, at: usize) -> Checked {
        let (rng, handles) = (&mut self.rng, &self.handles[at]);
        if rng.one_in(1 + 3 * handles.len().pow(2) as u64) {
            return self.open(at).await;
        }
        let (handle, offset, length) = (*rng.pick(handles), rng.below(24), rng.between(1, 10));
        let call = match rng.weighted(&self.weights) {
            0 => Call::Read,
            1 => {
                Call::Write(WriteMode { append: rng.one_in(8), sync: rng.one_in(2), ..WriteMode::default() })
            }
            2 => Call::Reserve(*rng.pick(&[Reserve::Grow, Reserve::Keep, Reserve::Punch, Reserve::Zero])),
            3 => Call::CopyFrom(*rng.pick(handles), rng.below(24)),
            4 => Call::Seek(*rng.pick(&[Seek::Data, Seek::Hole])),
            5 => Call::Truncate,
            _ => Call::Release,
        };
        let is_allowed = match call {
            // The kernel refuses these.
            Call::CopyFrom(source, from) if source.file == handle.file && from.abs_diff(offset) < length => {
                return Ok(());
            }
            Call::CopyFrom(source, _) => source.mode.read && handle.mode.write,
            Call::Write(_) | Call::Reserve(_) => handle.mode.write,
            _ => true,
        };
        self.log.step(|| format!("client-{}: {call:?} at {offset}+{length} of {handle:?}", at + 1));
        let before = self.files[handle.file].bytes.clone();
        let result = self.call(at, handle, call, (offset, length)).await;
        if !is_allowed {
            return same(call, result, Err(FsError::BadHandle));
        }
        let file = &mut self.files[handle.file];
        file.has_stale_pages[1 - at] |= file.bytes != before;
        file.has_stale_pages[at] |= file.bytes != before && matches!(call, Call::CopyFrom(..));
        if handle.mode.write && matches!(call, Call::Release | Call::Write(WriteMode { sync: true, .. })) {
            same(
                "committed size",
                self.states.attr(handle.inode).map(|attr| attr.size),
                Some(file.bytes.len() as u64),
            )?;
        }
        needed(result)?
    }

    async fn open(&mut self, at: usize) -> Checked {
        let (read, write) = *self.rng.pick(&[(true, true), (true, true), (true, false), (false, true)]);
        let (mount, file, mode) =
            (&self.mounts[at], self.rng.index(2), AccessMode { read, write, ..READ_WRITE });
        let (model, exclusive) = (&mut self.files[file], self.rng.one_in(2));
        self.log.step(|| format!("client-{}: open file {file} with {mode:?}", at + 1));
        let (inode, id) = if let Some(inode) = model.inode.filter(|_| !self.rng.one_in(4)) {
            let opened = needed(mount.open_file(ROOT, inode, mode).await)?;
            ensure!(!opened.keep_cache || !model.has_stale_pages[at], "the kernel keeps stale pages");
            (inode, opened.handle)
        } else {
            let created = mount
                .create(ROOT, NewFile { exclusive, ..NewFile::plain(InodeId::ROOT, name(file)) }, mode)
                .await;
            if exclusive && model.inode.is_some() {
                return same("exclusive create", created, Err(Refusal::Exists.into()));
            }
            needed(created).map(|(attr, id)| (attr.inode, id))?
        };
        (model.inode, model.has_stale_pages[at]) = (Some(inode), false);
        self.handles[at].push(Handle { id, inode, file, mode });
        let attr = needed(mount.getattr(ROOT, inode).await)?;
        ensure!(
            attr.blocks > 0 || model.bytes.iter().all(|byte| *byte == 0),
            "a file with data has no blocks"
        );
        same("size", attr.size, model.bytes.len() as u64)
    }

    async fn call(
        &mut self,
        at: usize,
        handle: Handle,
        call: Call,
        (offset, length): (u64, u64),
    ) -> Result<Checked, FsError> {
        let (mount, Handle { id, inode, .. }, file) =
            (&self.mounts[at], handle, &mut self.files[handle.file]);
        let size = file.bytes.len() as u64;
        match call {
            Call::Read => {
                return Ok(same(
                    call,
                    mount.read(id, offset / 4, 40).await?.to_vec(),
                    file.read(offset / 4, 40),
                ));
            }
            Call::Write(mode) => {
                let bytes = vec![self.rng.between(1, 255) as u8; length.div_ceil(2) as usize];
                let written_at = mount.write(id, offset, &bytes, mode).await?;
                file.write(written_at, &bytes);
                return Ok(same(call, written_at, if mode.append { size } else { offset }));
            }
            Call::Reserve(mode) => {
                mount.reserve(ROOT, id, offset, length, mode).await?;
                let zeroed = match mode {
                    Reserve::Keep => 0..0,
                    Reserve::Grow => size..offset + length,
                    Reserve::Punch => offset..size.min(offset + length),
                    Reserve::Zero => offset..offset + length,
                };
                zeroed.for_each(|byte| file.write(byte, &[0]));
            }
            Call::CopyFrom(source, from) => {
                let copied = mount.copy_range(ROOT, (source.id, from), (id, offset), length).await?;
                let bytes = self.files[source.file].read(from, copied.clamp(1, length));
                self.files[handle.file].write(offset, &bytes);
                return Ok(same(call, copied, bytes.len() as u64));
            }
            Call::Seek(whence) => {
                let found = mount.seek(id, offset, whence).await?;
                // Zeros may be stored as data.
                let is_data = |offset| {
                    let map = self
                        .states
                        .find(|state| query(state, ROOT, &Query::Map { inode, offset, length: 1 }).ok());
                    file.bytes[offset as usize] != 0
                        || matches!(map, Some(Answer::Map { extents, .. }) if !extents.is_empty())
                };
                let expected = (offset..size).find(|byte| is_data(*byte) == (whence == Seek::Data));
                return Ok(same(
                    call,
                    found,
                    expected.or((whence == Seek::Hole && offset < size).then_some(size)),
                ));
            }
            Call::Truncate => {
                let change = AttrChange { size: Some(offset), ..AttrChange::default() };
                mount.setattr(ROOT, inode, self.rng.one_in(2).then_some(id), change).await?;
                file.bytes.resize(offset as usize, 0);
            }
            Call::Release => {
                mount.release(id).await?;
                self.handles[at].retain(|other| other.id != id);
            }
        }
        Ok(Ok(()))
    }
}
