//! Writes, replaces, removes and damages snapshots. A snapshot is complete or absent, a finished one is durable, and
//! a reader returns the right bytes or reports damage.

use super::fields::number;
use super::host::{Damage, Host};
use crate::{Checked, Trial, ensure, swarm};
use bytes::Bytes;
use mooseng_core::checksum::crc32c_of;
use mooseng_core::env::{DiskError, Env};
use mooseng_core::id::GroupId;
use mooseng_core::random::Rng;
use mooseng_sim_machine::FileEdit;
use mooseng_sim_plan::NodeName;
use mooseng_storage::{Manifest, SnapshotReader, SnapshotWriter, StorageError, snapshot};

const DIRECTORY: &str = "data/group";
const INDEXES: [u64; 3] = [0, 9, 10];
const BLOCK_BYTES: usize = 64 << 10;
/// A full block with its length and checksum.
const STORED_BLOCK_BYTES: usize = 8 + BLOCK_BYTES;
const META_BYTES_MAX: usize = 64 << 10;

type Contents = (Manifest, Bytes);

/// The model of one index.
struct SnapshotModel {
    index: u64,
    current: Option<Contents>,
    /// What a restart may find.
    possible: Vec<Option<Contents>>,
}

pub(super) fn play(trial: &mut Trial) -> Checked {
    let mut host = Host::new(trial, NodeName::Server(1), DIRECTORY);
    let mut models = INDEXES.map(|index| SnapshotModel { index, current: None, possible: vec![None] });
    let weights = swarm(host.rng, [5, 1, 3, 1]);
    host.incarnations(5, |host| {
        let env = host.env();
        let opened = host.run(async move { snapshot::open_directory(&env, DIRECTORY).await })?;
        host.succeeded(opened)?;
        ensure!(
            host.files().keys().all(|path| number(path, ".snapshot").is_some()),
            "a partial file remains"
        );
        for model in &mut models {
            let found = host.run(read(host.env(), model.index))?;
            model.current = host.succeeded(found)?;
            ensure!(model.possible.contains(&model.current), "snapshot {} is lost or wrong", model.index);
        }
        for _ in 0..host.up_to(&[8]) {
            let model = &mut models[host.up_to(&[0, INDEXES.len() - 1])];
            match host.rng.weighted(&weights) {
                0 => model.write(host)?,
                1 => model.remove(host)?,
                2 => model.damage(host)?,
                _ => host.set_full(!host.is_full),
            }
            let env = host.env();
            let listed = host.run(async move { snapshot::list(&env, DIRECTORY).await })?;
            let stored = models.iter().filter(|model| model.current.is_some()).map(|model| model.index);
            ensure!(listed == Ok(stored.collect()), "the list is {listed:?}");
            host.check_idle()?;
        }
        Ok(())
    })
}

async fn read(env: Env, index: u64) -> Result<Option<Contents>, StorageError> {
    let (mut reader, manifest) = match SnapshotReader::open(&env, DIRECTORY, index).await {
        Err(StorageError::Absent { .. }) => return Ok(None),
        opened => opened?,
    };
    let mut pieces: Vec<Bytes> = Vec::new();
    loop {
        // A second call after an error must not succeed.
        let next = match reader.next().await {
            Err(StorageError::Damaged { .. }) => reader.next().await,
            next => next,
        };
        let Some(piece) = next? else { return Ok(Some((manifest, pieces.concat().into()))) };
        pieces.push(piece);
    }
}

/// A length or an offset, often next to the end of a block.
fn draw_length(host: &mut Host<'_>) -> usize {
    (host.up_to(&[0, 1, 3]) * BLOCK_BYTES + host.up_to(&[2, 2, 3_000, BLOCK_BYTES])).saturating_sub(1)
}

impl SnapshotModel {
    fn draw(&self, host: &mut Host<'_>) -> Contents {
        let meta_bytes =
            if host.one_in(10) { META_BYTES_MAX + 1 - host.up_to(&[2]) } else { host.up_to(&[1, 600]) };
        let (length, group, term) = (draw_length(host), GroupId(host.rng.below(9)), host.rng.word());
        let (meta, image) = (host.bytes(meta_bytes), host.bytes(length));
        let fields = [group.0, self.index, term, meta_bytes as u64].map(u64::to_le_bytes).concat();
        let root = blake3::Hasher::new().update(&fields).update(&meta).update(&image).finalize().into();
        (Manifest { group, index: self.index, term, bytes: length as u64, root, meta }, image)
    }

    fn write(&mut self, host: &mut Host<'_>) -> Checked {
        let (contents, finishes, env) = (self.draw(host), !host.one_in(5), host.env());
        let (Manifest { group, index, term, meta, .. }, mut rest) = contents.clone();
        host.log.step(|| format!("write {} bytes at index {index}, finish: {finishes}", rest.len()));
        let mut pieces: Vec<_> =
            (0..host.up_to(&[4])).map(|_| rest.split_to(draw_length(host).min(rest.len()))).collect();
        pieces.push(rest);
        self.possible.extend(finishes.then(|| Some(contents.clone())));
        let written = host.run(async move {
            let mut writer = SnapshotWriter::create(&env, DIRECTORY, group, index, term, meta).await?;
            for piece in pieces {
                writer.write(piece).await?;
            }
            if finishes { writer.finish().await.map(Some) } else { Ok(None) }
        })?;
        let finished = match written {
            Err(StorageError::TooLarge { .. }) if contents.0.meta.len() > META_BYTES_MAX => None,
            Err(StorageError::Disk(DiskError::NoSpace { .. })) if host.is_full => None,
            written => host.succeeded(written)?,
        };
        if let Some(manifest) = finished {
            ensure!(manifest == contents.0, "the manifest is wrong");
            ensure!(Manifest::decode(&manifest.encode()) == Some(manifest), "encoding changes the manifest");
            self.current = Some(contents);
            self.possible = vec![self.current.clone()];
        } else if host.one_in(2) {
            let env = host.env();
            host.run(async move { snapshot::discard(&env, DIRECTORY, index).await })?;
            ensure!(!host.files().contains_key(&(path(index) + ".partial")), "a discarded file remains");
        }
        self.read_range(host, false)
    }

    fn remove(&mut self, host: &mut Host<'_>) -> Checked {
        let (env, index) = (host.env(), self.index);
        host.log.step(|| format!("remove index {index}"));
        self.current = None;
        self.possible.push(None);
        let removed = host.run(async move { snapshot::remove(&env, DIRECTORY, index).await })?;
        host.succeeded(removed)
    }

    fn read_range(&self, host: &mut Host<'_>, is_damaged: bool) -> Checked {
        let Some((_, image)) = &self.current else { return Ok(()) };
        let (env, index) = (host.env(), self.index);
        let (offset, length) = (draw_length(host).min(image.len() + 1), draw_length(host));
        let read = host.run(async move {
            SnapshotReader::open(&env, DIRECTORY, index).await?.0.read_at(offset as u64, length).await
        })?;
        if !(is_damaged && matches!(read, Err(StorageError::Damaged { .. }))) {
            let expected = image.slice(offset.min(image.len())..image.len().min(offset + length));
            ensure!(host.succeeded(read)? == expected, "{length} bytes at {offset} are wrong");
        }
        Ok(())
    }

    /// Damages the file, reads it, and restores it.
    fn damage(&self, host: &mut Host<'_>) -> Checked {
        let (path, files, kind) = (path(self.index), host.files(), Damage::draw(host.rng));
        let ([Some((manifest, image))], Some(file)) = (&self.possible[..], files.get(&path)) else {
            return Ok(());
        };
        let replace = |host: &Host<'_>, bytes: Vec<u8>| {
            host.sim.edit_file(host.node, &path, &FileEdit::Resize(bytes.len()));
            host.sim.edit_file(host.node, &path, &FileEdit::Write { offset: 0, bytes });
        };
        let (mut bytes, start, mut only_root_differs) = (file.bytes.clone(), 48 + manifest.meta.len(), false);
        match kind {
            Damage::Remove => bytes.clone_from(&host.rng.pick(&Vec::from_iter(files.values())).bytes),
            Damage::Misplace if image.len() >= 2 * BLOCK_BYTES => {
                bytes[start..start + 2 * STORED_BLOCK_BYTES].rotate_left(STORED_BLOCK_BYTES);
            }
            // The first block comes from another snapshot.
            Damage::Misplace if !image.is_empty() => {
                let data = host.bytes(image.len().min(BLOCK_BYTES));
                let checksum = crc32c_of(&[&[0; 8], &bytes[start..start + 4], &data]).to_le_bytes();
                bytes[start + 4..][..4 + data.len()].copy_from_slice(&[&checksum[..], &data].concat());
                only_root_differs = true;
            }
            _ => _ = host.damage(&path, file, kind, 0),
        }
        // A complete partial file of this index is a valid snapshot.
        let is_valid = files.get(&format!("{path}.partial")).is_some_and(|partial| partial.bytes == bytes);
        if bytes != file.bytes && !is_valid {
            replace(host, bytes);
        }
        let is_damaged = host.files()[&path].read(0..file.bytes.len()) != Some(&file.bytes);
        let checked = host.run(read(host.env(), self.index)).and_then(|read| {
            let is_reported = matches!(read, Err(StorageError::Damaged { .. }));
            ensure!(is_reported == is_damaged, "after {kind:?}, reading returns {:?}", read.map(drop));
            if only_root_differs { Ok(()) } else { self.read_range(host, is_damaged) }
        });
        host.sim.end_read_errors(host.node);
        replace(host, file.bytes.clone());
        checked
    }
}

fn path(index: u64) -> String {
    format!("{DIRECTORY}/{index:020}.snapshot")
}
