//! A mount that changes a few files, one atomic step at a time, and the model of those files after each step.

use super::PROMISE;
use crate::monitor::Monitor;
use bytes::Bytes;
use mooseng_client::mount::{AccessMode, FsError, HandleId, Mount, MountConfig, NewFile, WriteMode};
use mooseng_core::env::{Env, sleep};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, AttrChange, Caller, Name, Op, Refusal, RenameMode};
use mooseng_core::random::Rng;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_meta_state::SlotSet;
use mooseng_sim_machine::lock;
use mooseng_sim_model::contents::marked;
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const NAMES: u64 = 6;
/// The file with this number is erasure-coded.
const CODED: u64 = 0;
/// The first mount keeps this file open, and never writes it before the restore.
const OPEN: u64 = NAMES;
/// With several groups, the files are spread over this many further directories.
const DIRECTORIES: u64 = 3;
const ROOT: &Caller = &Caller::ROOT;
const READ_AND_WRITE: AccessMode =
    AccessMode { read: true, write: true, execute: false, append: false, keeps_atime: false };

/// The contents of each file, by its number.
pub(super) type Tree = BTreeMap<u64, Bytes>;

/// The files after a step, which took effect between these times.
struct Version {
    tree: Tree,
    began: Instant,
    ended: Instant,
}

pub(super) struct Files {
    env: Env,
    monitor: Arc<Monitor>,
    mount: Mount,
    open: HandleId,
    directories: Vec<InodeId>,
    /// Locked during a step.
    rng: futures::lock::Mutex<ChaCha8Rng>,
    versions: Mutex<Vec<Version>>,
    /// The inode of each file that a step has changed and none has removed since.
    inodes: Mutex<BTreeMap<u64, InodeId>>,
}

fn name(file: u64) -> Name {
    Name::new(format!("f{file}")).expect("a valid name")
}

async fn ensure_directory(mount: &Mount, name: Name) -> Result<InodeId, FsError> {
    let op = Op::Mkdir { parent: InodeId::ROOT, name: name.clone(), mode: 0o755, umasked: 0, uid: 0, gid: 0 };
    // It exists after a restore.
    let _ = mount.change(ROOT, &op).await;
    Ok(mount.lookup(ROOT, InodeId::ROOT, name).await?.inode)
}

fn parent(directories: &[InodeId], file: u64) -> InodeId {
    directories[file as usize % directories.len()]
}

async fn open(mount: &Mount, directories: &[InodeId], file: u64) -> Result<(InodeId, HandleId), FsError> {
    let (attr, handle) =
        mount.create(ROOT, NewFile::plain(parent(directories, file), name(file)), READ_AND_WRITE).await?;
    Ok((attr.inode, handle))
}

fn draw_relink(rng: &mut impl Rng, directories: &[InodeId], files: &[InodeId]) -> Op {
    let parent = *rng.pick(directories);
    let target_parent = *rng.pick(directories);
    let target_name = name(300 + rng.below(2));
    let name = name(300 + rng.below(2));
    match rng.below(8) {
        0 => Op::Mkdir { parent, name, mode: 0o755, umasked: 0, uid: 0, gid: 0 },
        1 => Op::Create { parent, name, mode: 0o644, umasked: 0, uid: 0, gid: 0 },
        2 => Op::Rmdir { parent, name },
        3 => Op::Unlink { parent, name, expected: None },
        4 if !files.is_empty() => Op::Link { inode: *rng.pick(files), parent, name },
        _ => Op::Rename {
            source_parent: parent,
            source_name: name,
            target_parent,
            target_name,
            mode: RenameMode::Replace,
            expected: None,
        },
    }
}

impl Files {
    pub(super) async fn mount(
        env: Env,
        monitor: Arc<Monitor>,
        config: MountConfig,
        number: u64,
        has_groups: bool,
    ) -> Result<Self, String> {
        let mount = Mount::open(&env, config).await.map_err(|error| format!("mount: {error}"))?;
        let mut directories = vec![InodeId::ROOT];
        for number in (0..DIRECTORIES).filter(|_| has_groups) {
            let made = ensure_directory(&mount, name(100 + number)).await;
            directories.push(made.map_err(|error| format!("mkdir: {error}"))?);
        }
        let (_, open) = open(&mount, &directories, OPEN).await.map_err(|error| format!("open: {error}"))?;
        let first =
            Version { tree: [(OPEN, Bytes::new())].into(), began: Instant::ZERO, ended: Instant::ZERO };
        Ok(Self {
            rng: env.rng("files", number).into(),
            env,
            monitor,
            mount,
            open,
            directories,
            versions: vec![first].into(),
            inodes: Mutex::default(),
        })
    }

    pub(super) fn tree(&self) -> Tree {
        lock(&self.versions).last().map(|version| version.tree.clone()).unwrap_or_default()
    }

    /// The trees that may have been current at some instant between two times.
    pub(super) fn trees_between(&self, from: Instant, to: Instant) -> Vec<Tree> {
        let versions = lock(&self.versions);
        let first = versions.iter().rposition(|version| version.ended < from).unwrap_or(0);
        versions[first..]
            .iter()
            .filter(|version| version.began <= to)
            .map(|version| version.tree.clone())
            .collect()
    }

    /// Changes files until the faults heal.
    pub(super) async fn keep_changing(self: Arc<Self>) {
        while !self.monitor.is_healed() {
            if let Err(what) = self.change_some(1).await {
                return self.monitor.record.fail("restored", PROMISE, what);
            }
            sleep(&self.env, Duration::from_millis(40)).await;
        }
    }

    pub(super) async fn keep_renaming(self: Arc<Self>) {
        if let Err(error) = self.rename_until_healed().await {
            self.monitor.record.fail("restored", PROMISE, format!("a rename fails: {error}"));
        }
    }

    /// Keeps moving a directory. In images of different times, it has two names or none.
    async fn rename_until_healed(&self) -> Result<(), FsError> {
        let moved = || name(200);
        ensure_directory(&self.mount, moved()).await?;
        for turn in (0..).take_while(|_| !self.monitor.is_healed()) {
            let [source_parent, target_parent] = [turn, turn + 1].map(|turn| parent(&self.directories, turn));
            let op = Op::Rename {
                source_parent,
                source_name: moved(),
                target_parent,
                target_name: moved(),
                mode: RenameMode::Replace,
                expected: None,
            };
            self.mount.change(ROOT, &op).await?;
            sleep(&self.env, Duration::from_millis(10)).await;
        }
        Ok(())
    }

    /// Keeps changing names across directories, outside the model, until the faults heal or the mount is fenced.
    pub(super) async fn keep_relinking(self: Arc<Self>, pause: Duration) {
        let mut rng = self.env.rng("links", 0);
        let mut directories = self.directories.clone();
        let mut files = Vec::new();
        while !self.monitor.is_healed() {
            let op = draw_relink(&mut rng, &directories, &files);
            match (self.mount.change(ROOT, &op).await, op) {
                (Ok(Answer::Attr(attr)), Op::Mkdir { .. }) if directories.len() < 8 => {
                    directories.push(attr.inode)
                }
                (Ok(Answer::Attr(attr)), Op::Create { .. }) => files.push(attr.inode),
                (Ok(_) | Err(FsError::Refused(_)), _) => {}
                (Err(_), _) => return,
            }
            sleep(&self.env, pause).await;
        }
    }

    /// The files whose directory is in these slots, and also their inode if they exist. The two slots may differ.
    pub(super) fn files_within(&self, slots: &SlotSet) -> Vec<u64> {
        let inodes = lock(&self.inodes);
        (0..=OPEN)
            .filter(|file| slots.contains(&parent(&self.directories, *file).slot()))
            .filter(|file| inodes.get(file).is_none_or(|inode| slots.contains(&inode.slot())))
            .collect()
    }

    pub(super) async fn change_some(&self, count: u32) -> Result<(), String> {
        for _ in 0..count {
            let mut rng = self.rng.lock().await;
            let (mut tree, began) = (self.tree(), self.monitor.record.now());
            self.step(&mut tree, &mut rng).await.map_err(|error| format!("a change fails: {error}"))?;
            lock(&self.versions).push(Version { tree, began, ended: self.monitor.record.now() });
            self.monitor.record.count_checked();
        }
        Ok(())
    }

    async fn step(&self, tree: &mut Tree, rng: &mut ChaCha8Rng) -> Result<(), FsError> {
        let (file, mount) = (rng.below(NAMES), &self.mount);
        if tree.contains_key(&file) && rng.chance(120_000) {
            tree.remove(&file);
            lock(&self.inodes).remove(&file);
            return mount
                .change(
                    ROOT,
                    &Op::Unlink { parent: parent(&self.directories, file), name: name(file), expected: None },
                )
                .await
                .map(drop);
        }
        let (inode, handle) = open(mount, &self.directories, file).await?;
        lock(&self.inodes).insert(file, inode);
        let mut bytes = tree.get(&file).map(|bytes| bytes.to_vec());
        match &mut bytes {
            None if file == CODED => {
                let class = "ec=2+1".parse().expect("a valid class");
                mount.change(ROOT, &Op::SetClass { inode, class }).await?;
            }
            None => {}
            Some(bytes) if rng.chance(120_000) => {
                bytes.truncate(rng.below(bytes.len() as u64 + 1) as usize);
                let change = AttrChange { size: Some(bytes.len() as u64), ..AttrChange::default() };
                mount.change(ROOT, &Op::SetAttr { inode, change }).await?;
            }
            Some(bytes) if rng.chance(250_000) => {
                if let Some((source, data)) = tree.get_key_value(&((file + 1) % NAMES)) {
                    let copied = self.copy(*source, handle, data.len()).await?;
                    bytes.splice(..copied.min(bytes.len()), data[..copied].iter().copied());
                }
            }
            Some(bytes) => {
                let is_striped =
                    file <= CODED + 1 && rng.chance(if file == CODED { 300_000 } else { 100_000 });
                let length = if is_striped { 140_000 } else { rng.between(1, 20_000) as usize };
                let offset = if rng.chance(300_000) { 0 } else { rng.below(30_000) as usize };
                let data = marked(rng.word(), length.div_ceil(8));
                mount.write(handle, offset as u64, &data, WriteMode::default()).await?;
                mount.fsync(handle).await?;
                bytes.resize(bytes.len().max(offset + data.len()), 0);
                bytes[offset..offset + data.len()].copy_from_slice(&data);
            }
        }
        tree.insert(file, bytes.unwrap_or_default().into());
        mount.release(handle).await
    }

    /// Copies by reference, so that one slot borrows the slices of another. Returns the number of bytes.
    async fn copy(&self, source: u64, target: HandleId, length: usize) -> Result<usize, FsError> {
        let (_, source) = open(&self.mount, &self.directories, source).await?;
        let copied = self.mount.copy_range(ROOT, (source, 0), (target, 0), length as u64).await;
        self.mount.release(source).await?;
        match copied {
            Err(FsError::Refused(_)) => Ok(0),
            copied => Ok(copied? as usize),
        }
    }

    /// Reads all files, and makes them the model.
    async fn adopt(&self) -> Result<Tree, String> {
        let mut tree = Tree::new();
        for file in 0..=OPEN {
            let bytes = self.read(file).await.map_err(|error| format!("f{file} cannot be read: {error}"))?;
            tree.extend(bytes.map(|bytes| (file, bytes)));
        }
        *lock(&self.versions) =
            vec![Version { tree: tree.clone(), began: Instant::ZERO, ended: Instant::ZERO }];
        Ok(tree)
    }

    /// Each of the `current` files must be as in the last of these trees, and any other as in one of them.
    pub(super) async fn adopt_mixture(&self, history: &[Tree], current: &[u64]) -> Result<(), String> {
        let found = self.adopt().await?;
        for file in 0..=OPEN {
            let count = if current.contains(&file) { 1 } else { history.len() };
            if !history.iter().rev().take(count).any(|tree| tree.get(&file) == found.get(&file)) {
                return Err(format!("f{file} differs from the last {count} versions of the model"));
            }
        }
        Ok(())
    }

    /// The files must equal one of these trees.
    pub(super) async fn adopt_one_of(&self, candidates: &[Tree]) -> Result<(), String> {
        let tree = self.adopt().await?;
        if !candidates.contains(&tree) {
            let sizes = |tree: &Tree| {
                tree.iter().map(|(file, bytes)| (*file, bytes.len())).collect::<BTreeMap<_, _>>()
            };
            let expected: Vec<_> = candidates.iter().map(sizes).collect();
            return Err(format!(
                "the files differ from the model; sizes: {:?}, expected {expected:?}",
                sizes(&tree)
            ));
        }
        Ok(())
    }

    async fn read(&self, file: u64) -> Result<Option<Bytes>, FsError> {
        let attr = match self.mount.lookup(ROOT, parent(&self.directories, file), name(file)).await {
            Err(FsError::Refused(Refusal::NotFound)) => return Ok(None),
            found => found?,
        };
        let mode = AccessMode { read: true, ..AccessMode::default() };
        let handle = self.mount.open_file(ROOT, attr.inode, mode).await?.handle;
        let bytes = self.mount.read(handle, 0, 1 << 20).await?;
        self.mount.release(handle).await.map(|()| Some(bytes))
    }

    /// After a restore, this mount must fail to write its open file and to create another.
    pub(super) async fn check_fenced(&self) -> Result<(), String> {
        let written = self.mount.write(self.open, 0, b"stale", WriteMode::default()).await;
        if written.is_ok() && self.mount.fsync(self.open).await.is_ok() {
            return Err("a mount from before the restore has written a file".into());
        }
        match open(&self.mount, &self.directories, OPEN + 1).await {
            Err(error) if error.to_string().contains("mount again") => Ok(()),
            other => Err(format!("a mount from before the restore creates a file: {other:?}")),
        }
    }
}
