//! The programs on the mounts. Like the kernel, they look up each name before they change it.

use super::reads::{NAMES, SAVED, contents};
use super::setup::{OWNER, mkdir};
use super::{OPERATOR, RIVAL, Scene, WRITERS};
use crate::record::RunRecord;
use futures::future::{join, join_all};
use mooseng_client::mount::{AccessMode, FsError, HandleId, Mount, NewFile, WriteMode};
use mooseng_client::write_behind::WriteBehind;
use mooseng_core::env::{Env, sleep};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{
    AclKind, AttrChange, Caller, FileKind, Limit, Name, NewTime, Op, Refusal, RenameMode, Target, XattrMode,
    XattrName,
};
use mooseng_core::random::Rng;
use mooseng_core::sync::Mutex;
use mooseng_sim_machine::{Simulated, lock};
use mooseng_sim_model::acl;
use mooseng_sim_model::testing::name;
use mooseng_sim_oracle::queues::{DELEGATIONS, LOSSES, PREFIX, Surroundings, UNHARMED};
use mooseng_sim_plan::NodeName;
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const TREES: [&str; 3] = ["x", "y", "z"];
const LINKS: &str = "links";
const LINK_THREADS: usize = 12;
const RACE_STEPS: usize = 3;
/// They take much longer if the leader has to refuse some of them before their directories can return.
const LINKS_MAX: Duration = Duration::from_secs(1);

type Done = Result<(), FsError>;

pub(super) struct User {
    env: Env,
    scene: Arc<Scene>,
    machine: usize,
    pub(super) mount: Mount,
    /// The mount's number for the oracles.
    pub(super) number: usize,
    pub(super) caller: Caller,
    /// The files that it has created, and that no thread writes now. No other user writes to them.
    created: Mutex<BTreeSet<InodeId>>,
}

/// One thread changes the writer's home, and another reads there.
pub(super) async fn write(env: Env, scene: Arc<Scene>, writer: usize) {
    let env = match &scene.layout.squashed {
        Some(principal) if writer == 1 => env.acting_as(principal.clone()),
        _ => env,
    };
    let user = User::new(env, &scene, WRITERS[writer]).await;
    let changing = async {
        let mut rng = user.env.rng("writer", user.number as u64);
        while !scene.monitor.is_healed() {
            user.accept(user.work_on_tree(writer, &mut rng).await);
            user.pause(&mut rng, 30).await;
        }
    };
    join(changing, user.keep_visiting(writer)).await;
    user.accept(user.unmount().await);
    scene.on_user_ended();
}

pub(super) async fn interfere(env: Env, scene: Arc<Scene>) {
    let user = User::new(env, &scene, RIVAL).await;
    user.keep_visiting(1).await;
    user.accept(user.unmount().await);
    scene.on_user_ended();
}

/// Reads all files, compares their sum with the quota, and removes them.
pub(super) async fn remove_all(env: Env, scene: Arc<Scene>) -> Done {
    let user = User::new(env, &scene, OPERATOR).await;
    let entries = user.walk(scene.layout.top).await?;
    let mut bytes = 0;
    for (parent, name, inode) in &entries {
        if inode.kind() == IdKind::File {
            bytes += user.verify(*parent, name).await?;
        }
    }
    let limits = scene.layout.limits;
    let late = lock(&user.record().queues).late_credit();
    let fits = |limit: Limit, used: u64, late: u64| limit.hard.is_none_or(|hard| used <= hard + late);
    user.record().require(
        DELEGATIONS,
        fits(limits.inodes, entries.len() as u64, late.inodes) && fits(limits.bytes, bytes, late.bytes),
        || format!("{} names with {bytes} bytes exceed {limits:?}", entries.len()),
    );
    user.empty(scene.layout.top).await?;
    if scene.layout.forger.is_some() {
        // A listing would leave the forger its delegation.
        let change = AttrChange { mtime: Some(NewTime::Now), ..AttrChange::default() };
        user.change(Op::SetAttr { inode: scene.layout.forged, change }).await?;
    }
    user.empty(scene.layout.forged).await?;
    user.unmount().await
}

fn any_name(rng: &mut ChaCha8Rng) -> Name {
    name(rng.pick::<&str>(&NAMES))
}

fn rename(source_parent: InodeId, source_name: Name, target_parent: InodeId, target_name: Name) -> Op {
    Op::Rename {
        source_parent,
        source_name,
        target_parent,
        target_name,
        mode: RenameMode::Replace,
        expected: None,
    }
}

impl User {
    async fn new(env: Env, scene: &Arc<Scene>, machine: usize) -> Self {
        let mount = loop {
            match Mount::open(&env, scene.config.clone()).await {
                Ok(mount) => break mount,
                Err(_) => sleep(&env, Duration::from_millis(100)).await,
            }
        };
        let record = &scene.monitor.record;
        let is_alone = machine == WRITERS[0] && scene.has_lone_writer;
        let has_export = mount.export().is_some();
        let has_obstacle =
            scene.is_closed_at_times || scene.has_owner_quota || !scene.layout.limits.is_unlimited();
        let surroundings = Surroundings {
            has_rivals: !is_alone,
            has_export,
            may_lack_lost_and_found: has_export && has_obstacle,
        };
        let number = record.watch_queues(&mount, WriteBehind::On, surroundings);
        record.audits.caches().watch(machine, &env, mount.cache());
        let caller = if mount.export().is_some() {
            Caller::ROOT
        } else {
            Caller { uid: OWNER, gid: OWNER, groups: Vec::new() }
        };
        Self { env, scene: scene.clone(), machine, mount, number, caller, created: Mutex::default() }
    }

    async fn unmount(&self) -> Done {
        let synced = self.syncfs().await;
        self.record().audits.caches().forget(self.machine);
        self.mount.close().await?;
        synced
    }

    pub(super) fn record(&self) -> &RunRecord {
        &self.scene.monitor.record
    }

    fn tick(&self) -> u64 {
        lock(&self.record().queues).tick()
    }

    fn trace(&self, text: impl FnOnce() -> String) {
        self.scene.monitor.trace_note(NodeName::Client(self.machine as u32 + 1), text);
    }

    /// The programs race for their names. Any other error needs a quota or a fault.
    fn accept(&self, result: Done) {
        let Err(error) = result else { return };
        self.trace(|| format!("gets {error:?}"));
        let is_expected = match &error {
            FsError::Refused(Refusal::NotFound | Refusal::Exists | Refusal::NotEmpty | Refusal::Stale) => {
                true
            }
            FsError::Refused(Refusal::QuotaExceeded) => !self.scene.layout.limits.is_unlimited(),
            FsError::Refused(Refusal::OwnerQuotaExceeded) => self.scene.has_owner_quota,
            FsError::Refused(Refusal::AccessDenied)
                if self.scene.is_closed_at_times && self.machine != WRITERS[0] =>
            {
                true
            }
            _ => !self.scene.is_calm,
        };
        self.record().require(LOSSES, is_expected, || format!("a call fails without a cause: {error:?}"));
    }

    async fn pause(&self, rng: &mut ChaCha8Rng, ms_max: u64) {
        sleep(&self.env, Duration::from_micros(rng.between(1, 1_000 * ms_max))).await;
    }

    async fn keep_visiting(&self, writer: usize) {
        let mut rng = self.env.rng("visitor", self.number as u64);
        let pause_ms_max = *rng.pick(&[200, 800, 2_000]);
        while !self.scene.monitor.is_healed() {
            let directory = self.scene.directory_of(writer);
            self.trace(|| format!("visits {directory:?}"));
            let result = match rng.below(7) {
                6 if self.machine == RIVAL => self.open_newest_by_number().await,
                0 if self.machine == RIVAL => self.step(directory, directory, &mut rng).await,
                1 => self.verify_listed(directory).await,
                2 => self.verify(directory, &name(SAVED)).await.map(drop),
                3 => self.verify(directory, &any_name(&mut rng)).await.map(drop),
                _ => self.stat_all(directory).await,
            };
            self.accept(result);
            self.pause(&mut rng, pause_ms_max).await;
        }
    }

    /// As with a file handle, no lookup recalls the directory first.
    async fn open_newest_by_number(&self) -> Done {
        let Some(file) = *lock(&self.scene.newest) else { return Ok(()) };
        let found = self.mount.lookup_inode(&self.caller, file).await;
        self.record().check_queues(|oracles, _| {
            let is_missed = found == Err(Refusal::Stale.into()) && oracles.is_queued(file);
            DELEGATIONS.require(!is_missed, || format!("{file:?} is queued, but stale on another mount"))
        });
        found.map(drop)
    }

    /// More threads than the window has numbers link a file each out of a delegated directory, as a package manager does.
    async fn link_at_once(&self, home: InodeId, rng: &mut ChaCha8Rng) -> Done {
        let top = self.ensure_directory(home, name(LINKS)).await?;
        let mut links = Vec::new();
        for number in 0..LINK_THREADS {
            let source = self.ensure_directory(top, name(&number.to_string())).await?;
            let file = name(&format!("new-{}", self.tick()));
            self.create(source, file.clone(), rng).await?;
            let inode = self.lookup(source, &file).await?.ok_or(Refusal::NotFound)?;
            links.push(Op::Link { inode, parent: top, name: file });
        }
        let began = self.env.clock().now();
        let results = join_all(links.iter().map(|op| self.mount.change(&self.caller, op))).await;
        let took = self.env.clock().now().since(began);
        // A slot move or a quota has the calls wait, too.
        self.record().check_queues(|oracles, _| {
            let may_wait =
                oracles.has_had_fault() || !self.scene.has_lone_writer || self.machine != WRITERS[0];
            UNHARMED.require(may_wait || took < LINKS_MAX, || format!("{LINK_THREADS} links take {took:?}"))
        });
        results.into_iter().for_each(|result| self.accept(result.map(drop)));
        self.empty(top).await
    }

    async fn work_on_tree(&self, writer: usize, rng: &mut ChaCha8Rng) -> Done {
        let home = self.scene.layout.homes[writer];
        if rng.chance(50_000) {
            return self.link_at_once(home, rng).await;
        }
        let tree = name(rng.pick::<&str>(&TREES));
        if rng.chance(500_000)
            && let Some(old) = self.lookup(home, &tree).await?
        {
            self.empty(old).await?;
            self.change(Op::Rmdir { parent: home, name: tree.clone() }).await?;
        }
        let upper = self.ensure_directory(home, tree).await?;
        if rng.chance(300_000) {
            let value = acl::parse("u::7,g::5,o::0").expect("a valid ACL");
            self.change(Op::SetXattr {
                inode: upper,
                name: AclKind::Default.into(),
                value,
                mode: XattrMode::Set,
            })
            .await?;
        }
        let mut pair = [upper, self.ensure_directory(upper, name("sub")).await?];
        rng.shuffle(&mut pair);
        let [directory, other] = pair;
        lock(&self.scene.directories)[writer] = directory;
        for _ in 0..rng.between(5, 30) {
            let result = if rng.chance(150_000) {
                self.save(directory, rng).await
            } else if rng.chance(100_000) {
                self.race(directory, other, rng).await
            } else {
                self.step(directory, other, rng).await
            };
            self.accept(result);
            let ms_max = *rng.pick(&[1, 1, 10, 150]);
            self.pause(rng, ms_max).await;
        }
        if rng.chance(300_000) {
            let target = self.ensure_directory(home, name(rng.pick::<&str>(&TREES))).await?;
            self.change(rename(upper, name("sub"), target, name("moved"))).await?;
        }
        Ok(())
    }

    /// Three to five threads change the same few names at once.
    async fn race(&self, directory: InodeId, other: InodeId, rng: &mut ChaCha8Rng) -> Done {
        let thread = async |mut rng| {
            for _ in 0..RACE_STEPS {
                self.accept(self.step(directory, other, &mut rng).await);
                self.pause(&mut rng, 1).await;
            }
        };
        let rngs = Vec::from_iter((0..rng.between(3, 5)).map(|_| self.env.rng("race", rng.word())));
        join_all(rngs.into_iter().map(thread)).await;
        Ok(())
    }

    async fn ensure_directory(&self, parent: InodeId, name: Name) -> Result<InodeId, FsError> {
        match self.lookup(parent, &name).await? {
            Some(directory) => Ok(directory),
            None => Ok(self.mount.change_inode(&self.caller, &mkdir(parent, name)).await?.inode),
        }
    }

    async fn step(&self, parent: InodeId, other: InodeId, rng: &mut ChaCha8Rng) -> Done {
        let name = any_name(rng);
        let Some(inode) = self.lookup(parent, &name).await? else {
            if rng.chance(850_000) {
                return self.create(parent, name, rng).await;
            }
            return self
                .change(Op::Symlink { parent, name, target: Target::new("a")?, uid: OWNER, gid: OWNER })
                .await;
        };
        let is_regular = self.getattr(inode).await?.kind == FileKind::Regular;
        let target = if rng.chance(200_000) { other } else { parent };
        let op = match rng.below(20) {
            0 => return self.list(parent).await.map(drop),
            1 => return self.syncfs().await,
            2 => return self.sync_directory(parent).await,
            14..18 if lock(&self.created).remove(&inode) => {
                let rewritten = self.rewrite(inode, rng).await;
                lock(&self.created).insert(inode);
                return rewritten;
            }
            3..7 if is_regular => {
                let mode = Some(0o600 + rng.below(0o100) as u16);
                Op::SetAttr { inode, change: AttrChange { mode, ..AttrChange::default() } }
            }
            7 if is_regular => Op::SetXattr {
                inode,
                name: XattrName::new("user.a")?,
                value: vec![1; 20].into(),
                mode: XattrMode::Set,
            },
            8 | 9 => Op::Link { inode, parent: target, name: any_name(rng) },
            10..14 => rename(parent, name, target, any_name(rng)),
            _ => Op::Unlink { parent, name, expected: None },
        };
        self.change(op).await
    }

    async fn change(&self, op: Op) -> Done {
        for entry in op.names() {
            let Some((parent, name)) = entry else { break };
            self.lookup(parent, name).await?;
        }
        self.trace(|| format!("calls {op:?}"));
        self.mount.change(&self.caller, &op).await.map(drop)
    }

    async fn save(&self, parent: InodeId, rng: &mut ChaCha8Rng) -> Done {
        let temporary = name(&format!("new-{}", self.tick()));
        self.lookup(parent, &temporary).await?;
        self.create(parent, temporary.clone(), rng).await?;
        self.pause(rng, 10).await;
        let op = rename(parent, temporary, parent, name(SAVED));
        let Err(error) = self.change(op.clone()).await else { return Ok(()) };
        // Another program could have got this error.
        self.accept(Err(error));
        self.change(op).await
    }

    async fn create(&self, parent: InodeId, name: Name, rng: &mut ChaCha8Rng) -> Done {
        self.trace(|| format!("creates {name:?} in {parent:?}"));
        let file = NewFile { exclusive: true, ..NewFile::plain(parent, name.clone()) };
        let mode = AccessMode { write: true, ..AccessMode::default() };
        let (attr, handle) = self.mount.create(&self.caller, file, mode).await?;
        if self.machine == WRITERS[1] {
            *lock(&self.scene.newest) = Some(attr.inode);
        }
        if rng.chance(30_000) {
            self.accept(self.change(Op::Unlink { parent, name, expected: None }).await);
        }
        let written = self.fill(attr.inode, handle, rng).await;
        let released = self.mount.release(handle).await;
        lock(&self.created).insert(attr.inode);
        written.and(released)
    }

    /// As with `O_TRUNC`, the truncation names no handle.
    async fn rewrite(&self, file: InodeId, rng: &mut ChaCha8Rng) -> Done {
        for _ in 0..rng.between(1, 2) {
            self.trace(|| format!("rewrites {file:?}"));
            let mode = AccessMode { write: true, ..AccessMode::default() };
            let handle = self.mount.open_file(&self.caller, file, mode).await?.handle;
            let change = AttrChange { size: Some(0), ..AttrChange::default() };
            let written = match self.mount.setattr(&self.caller, file, None, change).await {
                Ok(_) => self.fill(file, handle, rng).await,
                Err(error) => Err(error),
            };
            written.and(self.mount.release(handle).await)?;
        }
        Ok(())
    }

    async fn fill(&self, file: InodeId, handle: HandleId, rng: &mut ChaCha8Rng) -> Done {
        let bytes = contents(file);
        let mut written = 0;
        // Recalls and losses then meet an open file.
        if rng.chance(250_000) {
            written = bytes.len() / 2;
            self.mount.write(handle, 0, &bytes[..written], WriteMode::default()).await?;
            self.mount.flush(handle).await?;
            self.pause(rng, 100).await;
        }
        self.mount.write(handle, written as u64, &bytes[written..], WriteMode::default()).await?;
        if rng.chance(300_000) {
            let change = AttrChange { mtime: Some(NewTime::Now), ..AttrChange::default() };
            self.mount.setattr(&self.caller, file, Some(handle), change).await?;
        }
        if rng.chance(100_000) {
            let began = self.tick();
            self.mount.fsync(handle).await?;
            self.record().check_queues(|oracles, states| {
                oracles.on_fsync(self.number, began, file)?;
                // While its slot moves, no group owns the file.
                let owner = states.values().find(|state| state.layout.owns(file));
                let size = owner.and_then(|state| state.attr(file)).map(|attr| attr.size);
                PREFIX.require(size.is_none_or(|size| size == bytes.len() as u64), || {
                    format!("after fsync, {file:?} has {size:?} of {} bytes", bytes.len())
                })
            });
        }
        self.mount.flush(handle).await
    }

    async fn sync_directory(&self, directory: InodeId) -> Done {
        let began = self.tick();
        self.mount.sync_directory(directory).await?;
        self.record().check_queues(|oracles, _| oracles.on_fsync(self.number, began, directory));
        Ok(())
    }

    async fn syncfs(&self) -> Done {
        let began = self.tick();
        let result = self.mount.sync().await.and(self.mount.report_loss());
        self.record().check_queues(|oracles, _| oracles.on_syncfs(self.number, began, result.is_err()));
        result
    }

    /// All names below a directory, each with its parent and its inode. A directory precedes its entries.
    async fn walk(&self, top: InodeId) -> Result<Vec<(InodeId, Name, InodeId)>, FsError> {
        let mut entries = Vec::new();
        let mut left = vec![top];
        while let Some(parent) = left.pop() {
            for (name, inode) in self.list(parent).await? {
                left.extend((inode.kind() == IdKind::Directory).then_some(inode));
                entries.push((parent, name, inode));
            }
        }
        Ok(entries)
    }

    async fn empty(&self, top: InodeId) -> Done {
        for (parent, name, inode) in self.walk(top).await?.into_iter().rev() {
            let op = if inode.kind() == IdKind::Directory {
                Op::Rmdir { parent, name }
            } else {
                Op::Unlink { parent, name, expected: None }
            };
            self.change(op).await?;
        }
        Ok(())
    }
}
