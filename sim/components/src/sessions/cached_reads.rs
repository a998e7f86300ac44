//! One mount writes files. Another reads them with prefetch and a disk cache, whose disk fails in every way.
//!
//! Each read returns the bytes that were written last. On a sound disk, warm files are not fetched after a restart, and
//! the cache keeps its size. In half of the runs, the files are compressed.

use super::cluster::{CLUSTER, Cluster, READ_WRITE, ROOT, SharedMount, needed, session_config};
use super::support::{Draw, name, same};
use crate::{Checked, Trial, ensure};
use mooseng_client::disk_cache::{DiskCache, DiskCacheStats};
use mooseng_client::file::CacheAction;
use mooseng_client::mount::{AccessMode, Mount, MountConfig, NewFile, WriteMode};
use mooseng_core::class::{ClassDefinition, Since};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Op;
use mooseng_core::random::Rng;
use mooseng_net::hosts::LeaderRoute;
use mooseng_net::rpc::ChannelConfig;
use mooseng_sim_machine::{Fault, FileEdit, FileView};
use mooseng_sim_plan::NodeName;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const FILES: usize = 4;
const FILE_BYTES: usize = 100_000;
/// Sizes of a cache for all files, and for less than two.
const LARGE: u64 = 4 << 20;
const SMALL: u64 = 150_000;
const WRITER: usize = 0;
const READER: usize = 1;

struct Driver<'a> {
    cluster: Cluster<'a>,
    mounts: [SharedMount; 2],
    contents: BTreeMap<InodeId, Vec<u8>>,
}

pub(super) fn play(trial: &mut Trial) -> Checked {
    let mut cluster = Cluster::start(trial, 1)?;
    let mounts = cluster.mount_with(|config| config.file.inline_bytes_max = 0)?;
    let mut driver = Driver { cluster, mounts, contents: BTreeMap::new() };
    if let Some(codec) = *driver.cluster.trial.rng.pick(&[None, None, Some("lz4"), Some("zstd")]) {
        driver.compress_with(codec)?;
    }
    for number in 0..FILES {
        driver.write(number, 0, FILE_BYTES)?;
    }
    let files = driver.read_listed()?;
    ensure!(driver.mounts[READER].stats().small_file_hits > 0, "no small file is prefetched");
    driver.check_sound_disk(&files)?;
    for _ in 0..40 {
        driver.step(&files)?;
        driver.cluster.pause();
    }
    driver.control(&files, CacheAction::Warm)?;
    driver.cluster.inject(&Fault::DiskStall { node: reader(), for_ms: 3_600_000 });
    driver.read_listed().map(drop)
}

fn reader() -> String {
    NodeName::Client(READER as u32 + 1).to_string()
}

impl Driver<'_> {
    /// Sets a class that is newer than the mounts' tables.
    fn compress_with(&mut self, codec: &str) -> Checked {
        let definition = ClassDefinition::parse(codec, &[format!("copies=1 {codec}")], Since::Write, None)?;
        let env = self.cluster.trial.sim.env(self.cluster.clients[WRITER]);
        let mut route = LeaderRoute::new(
            &env,
            self.cluster.addresses.clone(),
            ChannelConfig::default(),
            Duration::from_secs(10),
        );
        let mount = self.mounts[WRITER].clone();
        self.cluster.run(WRITER, async move {
            let class = needed(mooseng_net::classes::define(&mut route, &definition, true).await)?;
            needed(mount.change(ROOT, &Op::SetClass { inode: InodeId::ROOT, class }).await).map(drop)
        })
    }

    fn check_sound_disk(&mut self, files: &[InodeId]) -> Checked {
        let kill = Fault::Kill { node: reader(), restart_ms: Some(1) };
        self.remount(&kill, LARGE)?;
        same("warm bytes", self.control(files, CacheAction::Warm)?, (FILES * FILE_BYTES) as u64)?;
        self.remount(&kill, LARGE)?;
        self.read_listed()?;
        let stats: DiskCacheStats = self.mounts[READER].stats().disk_cache.ok_or("no cache")?;
        ensure!(stats.hit_bytes > 0 && stats.miss_bytes == 0, "after a restart: {stats:?}");
        self.remount(&kill, SMALL)?;
        self.control(files, CacheAction::Warm)?;
        let bytes: u64 = self.entries().values().map(|entry| entry.bytes.len() as u64).sum();
        ensure!((1..=SMALL).contains(&bytes), "the cache takes {bytes} bytes");
        self.control(files, CacheAction::Drop)?;
        same("entries after a drop", self.entries().len(), 0)?;
        self.remount(&kill, LARGE)?;
        self.control(files, CacheAction::Warm).map(drop)
    }

    fn step(&mut self, files: &[InodeId]) -> Checked {
        let rng = &mut self.cluster.trial.rng;
        let number = rng.index(FILES);
        let offset = rng.index(FILE_BYTES);
        let length = 1 + rng.index(FILE_BYTES - offset);
        let bytes_max = *rng.pick(&[LARGE, LARGE, SMALL]);
        let action = *rng.pick(&[CacheAction::Warm, CacheAction::Warm, CacheAction::Drop]);
        let stride = *rng.pick(&[3_000, 13_000, FILE_BYTES - 3_000, FILE_BYTES / 2 + 1_500]);
        match rng.below(20) {
            0 => self.remount(&Fault::Crash { node: reader(), restart_ms: Some(1) }, bytes_max)?,
            1 => self.impair(),
            2 => _ = self.read_listed()?,
            3..=4 => _ = self.control(&[files[number]], action)?,
            5..=6 => self.write(number, offset, length)?,
            7..=11 => self.damage(),
            12..=15 => self.read(files[number], vec![0], FILE_BYTES)?,
            _ => self.read(
                files[number],
                (0..10).map(|at| (offset + at * stride) % FILE_BYTES).collect(),
                3_000,
            )?,
        }
        Ok(())
    }

    fn entries(&self) -> BTreeMap<String, FileView> {
        self.cluster.trial.sim.control().files(self.cluster.clients[READER], "ranges")
    }

    fn damage(&mut self) {
        let mut entries = Vec::from_iter(self.entries());
        entries.retain(|(_, entry)| !entry.bytes.is_empty());
        if entries.is_empty() {
            return;
        }
        let rng = &mut self.cluster.trial.rng;
        let (path, entry) = rng.pick(&entries);
        let offset = rng.index(entry.bytes.len());
        let edit = match rng.below(6) {
            0 => FileEdit::Remove,
            1 => FileEdit::Resize(offset),
            2 => FileEdit::Unreadable(offset),
            3 => FileEdit::Write { offset: 0, bytes: rng.pick(&entries).1.bytes.clone() },
            _ => FileEdit::Write { offset, bytes: vec![!entry.bytes[offset]] },
        };
        self.cluster.trial.log.step(|| format!("{path} is damaged"));
        self.cluster.trial.sim.control().edit_file(self.cluster.clients[READER], path, &edit);
    }

    fn impair(&mut self) {
        let node = reader();
        let fault = match self.cluster.trial.rng.below(4) {
            0 => Fault::DiskFull { node, free_bytes: 0, for_ms: Some(300) },
            1 => Fault::DiskStall { node, for_ms: 1_500 },
            2 => Fault::MisdirectedRead { node, prefix: String::new() },
            _ => Fault::MisdirectedWrite { node, prefix: String::new() },
        };
        self.cluster.inject(&fault);
    }

    fn remount(&mut self, fault: &Fault, bytes_max: u64) -> Checked {
        // Otherwise the writer would wait for the old session's leases.
        let old = self.mounts[READER].clone();
        self.cluster.run(READER, async move { Ok(old.close().await.is_ok()) })?;
        self.cluster.inject(fault);
        self.cluster.trial.sim.run_for(Duration::from_millis(100));
        let env = self.cluster.trial.sim.env(self.cluster.clients[READER]);
        self.mounts[READER] = self.cluster.run(READER, async move {
            let mut config = MountConfig::new(session_config());
            config.file.disk_cache = Some(DiskCache::open(&env, env.clone(), CLUSTER, bytes_max).await);
            needed(Mount::open(&env, config).await).map(Arc::new)
        })?;
        self.cluster.trial.sim.run_for(Duration::from_millis(100));
        Ok(())
    }

    fn write(&mut self, number: usize, offset: usize, length: usize) -> Checked {
        self.cluster.trial.log.step(|| format!("file {number} gets {length} bytes at {offset}"));
        let words = std::iter::repeat_with(|| self.cluster.trial.rng.word());
        let compressible = words.flat_map(|word| [word; 2]);
        let bytes = Vec::from_iter(compressible.flat_map(u64::to_le_bytes).take(length));
        let written = bytes.clone();
        let mount = self.mounts[WRITER].clone();
        let inode = self.cluster.run(WRITER, async move {
            let (attr, handle) =
                needed(mount.create(ROOT, NewFile::plain(InodeId::ROOT, name(number)), READ_WRITE).await)?;
            needed(mount.write(handle, offset as u64, &written, WriteMode::default()).await)?;
            needed(mount.release(handle).await)?;
            Ok(attr.inode)
        })?;
        let contents = self.contents.entry(inode).or_insert_with(|| vec![0; FILE_BYTES]);
        contents[offset..offset + length].copy_from_slice(&bytes);
        Ok(())
    }

    fn read(&mut self, inode: InodeId, offsets: Vec<usize>, length: usize) -> Checked {
        self.cluster.trial.log.step(|| format!("{inode:?} is read: {length} bytes at {offsets:?}"));
        let contents = self.contents[&inode].clone();
        let mount = self.mounts[READER].clone();
        self.cluster.run(READER, async move {
            let mode = AccessMode { read: true, ..AccessMode::default() };
            let handle = needed(mount.open_file(ROOT, inode, mode).await)?.handle;
            for offset in offsets {
                let bytes = needed(mount.read(handle, offset as u64, length).await)?;
                let end = (offset + length).min(FILE_BYTES);
                ensure!(bytes == contents[offset..end], "{inode:?} has wrong bytes in {offset}..{end}");
            }
            needed(mount.release(handle).await)
        })
    }

    /// Reads all files in the order of their listing, and returns them.
    fn read_listed(&mut self) -> Checked<Vec<InodeId>> {
        let mount = self.mounts[READER].clone();
        let mut files = self.cluster.run(READER, async move {
            let handle = needed(mount.opendir(ROOT, InodeId::ROOT, true).await)?;
            let mut files = Vec::new();
            let mut offset = 0;
            loop {
                let entries = needed(mount.readdir(handle, offset, 100).await)?;
                let Some(last) = entries.last() else { break };
                offset = last.offset;
                files.extend(entries.iter().map(|entry| entry.inode));
            }
            needed(mount.releasedir(handle))?;
            Ok(files)
        })?;
        files.retain(|inode| self.contents.contains_key(inode));
        same("listed files", files.len(), FILES)?;
        for inode in &files {
            self.read(*inode, vec![0], FILE_BYTES)?;
            self.cluster.trial.sim.run_for(Duration::from_millis(20));
        }
        Ok(files)
    }

    /// Returns the cached bytes.
    fn control(&mut self, files: &[InodeId], action: CacheAction) -> Checked<u64> {
        self.cluster.trial.log.step(|| format!("{action:?} of {files:?}"));
        let files = files.to_vec();
        let mount = self.mounts[READER].clone();
        self.cluster.run(READER, async move {
            let mut cached_bytes = 0;
            for inode in files {
                let mut next = Some(0);
                while let Some(offset) = next {
                    let step = needed(mount.cache_step(ROOT, inode, action, offset).await)?;
                    cached_bytes += step.cached_bytes;
                    next = step.next;
                }
            }
            Ok(cached_bytes)
        })
    }
}
