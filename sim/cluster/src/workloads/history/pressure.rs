//! The trash gives way to a shortage, and not to a wrong clock. No fault heals here, and no limit rises.

use super::History;
use super::changes::READ_AND_WRITE;
use super::client::{Client, Failure, ROOT, Scene, Turn, require};
use super::copies::LONG;
use crate::ClusterRun;
use futures::FutureExt;
use mooseng_client::mount::{FsError, NewFile, WriteMode};
use mooseng_core::env::{Env, sleep};
use mooseng_core::history::View;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Op, Query, Refusal, XattrMode, XattrName};
use mooseng_core::placement::FREE_BYTES_MIN;
use mooseng_core::probe;
use mooseng_sim_machine::{Fault, lock};
use mooseng_sim_model::testing::{name, unlink};
use mooseng_sim_oracle::past::{GIVES_WAY, TRASH};
use mooseng_sim_plan::{NodeName, Pressure};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// About 30 files fill the memory with their attributes, or the disks with their data.
pub(super) const BUDGET_BYTES: u64 = 1 << 20;
const ATTRIBUTE_BYTES: usize = 30_000;
const SPARE_BYTES: u64 = 1_200 << 10;
const FILE_BYTES: usize = 80_000;
/// So many files never fit.
const FILES_MAX: u32 = 70;
/// So many leave no space. A mount writes more into the disks' reserve, until it learns that they are full.
const FULL_FILES: u32 = 35;
const SNAPSHOT_FILES: u32 = 12;
/// Without a trash, a removed file would be gone after a few of these.
const FILE_PAUSE: Duration = Duration::from_millis(150);
/// The sweep, the deletion of parts and the reports of free space take less.
const FREEING_MAX: Duration = Duration::from_secs(6);
const CALL_MAX: Duration = Duration::from_secs(20);

impl History {
    pub(super) fn apply_pressure(&self, run: &mut ClusterRun<'_>) {
        match run.plan.workloads.pressure {
            Pressure::None => return,
            Pressure::Clock => return self.step_clock(run),
            Pressure::Memory => {}
            Pressure::Disks => {
                for node in run.chunk_servers.names() {
                    run.inject(&Fault::DiskFull {
                        node,
                        free_bytes: FREE_BYTES_MIN + SPARE_BYTES,
                        for_ms: None,
                    });
                }
            }
        }
        let outcome = self.attempt(run, exhaust).and_then(|()| self.kill_leader_during_purge(run));
        outcome.unwrap_or_else(|what| self.scene.fail(GIVES_WAY, what));
    }

    /// Only the root group's leader has seen the trash whose space is about to return.
    fn kill_leader_during_purge(&self, run: &mut ClusterRun<'_>) -> Result<(), String> {
        if run.plan.workloads.pressure != Pressure::Disks {
            return Ok(());
        }
        self.attempt(run, fill_and_remove)?;
        let node = NodeName::Server(run.monitor.leader().unwrap_or(1)).to_string();
        run.inject(&Fault::Kill { node, restart_ms: Some(1_000) });
        self.attempt(run, write_again)
    }

    /// The clocks of all metadata servers jump beyond the retention of the copies.
    fn step_clock(&self, run: &mut ClusterRun<'_>) {
        let lasting = || {
            let past = lock(&self.scene.past);
            let names = past.states.all().flat_map(|state| state.trash.removed_names());
            names
                .filter(|(_, name)| (name.expiry.0 - name.time.0) / 1_000_000_000 + 1 >= LONG.0.into())
                .count()
        };
        let before = lasting();
        let step = |run: &mut ClusterRun<'_>, by_ms| {
            for number in 1..=run.plan.topology.servers {
                run.inject(&Fault::WallStep { node: NodeName::Server(number).to_string(), by_ms });
            }
        };
        step(run, 2_000 * i64::from(LONG.0));
        run.run_for(Duration::from_secs(2));
        if lasting() < before {
            self.scene.fail(TRASH, "trash expires by a step of the clocks".to_owned());
        }
        step(run, -2_000 * i64::from(LONG.0));
    }
}

/// Returns a client and the directory for its ballast.
async fn open(env: &Env, scene: &Arc<Scene>) -> Turn<(Client, InodeId)> {
    let mut config = scene.mount_config(env);
    config.session.operation_timeout = CALL_MAX;
    config.file.operation_timeout = CALL_MAX;
    config.store.write_max = CALL_MAX;
    let client = Client::open(env, scene, config).await?;
    let directory = client.ensure_directory(InodeId::ROOT, "ballast").await?;
    Ok((client, directory))
}

async fn exhaust(env: Env, scene: Arc<Scene>) -> Turn {
    let (mut client, directory) = open(&env, &scene).await?;
    client.change(Op::SetRetention { directory, retention: LONG }).await?;
    let shared = match scene.workloads.pressure {
        Pressure::Memory => Some(client.remove_shared_directory(directory).await?),
        _ => None,
    };
    // Only the trash grows.
    for number in 0..FILES_MAX {
        client.add_ballast(directory, number, "while only the trash has files").await?;
        client.change(unlink(directory, &number.to_string())).await?;
    }
    if let Some(shared) = shared {
        client.check_early_purge(directory, shared).await?;
    }
    for number in 0..SNAPSHOT_FILES {
        client.add_ballast(directory, number, "beside a full trash").await?;
    }
    let taken = client.take("ballast", directory).await?;
    let count = client.fill(directory, SNAPSHOT_FILES..FILES_MAX).await?;
    let trashed: u64 = client.past().states.all().map(|state| state.trash.total().files).sum();
    require(GIVES_WAY, trashed == 0, || format!("a write gets ENOSPC while the trash has {trashed} files"))?;
    // The snapshot keeps the space of its files, and must not give way.
    for number in (0..SNAPSHOT_FILES).chain(FULL_FILES..count) {
        client.change(unlink(directory, &number.to_string())).await?;
    }
    sleep(&env, FREEING_MAX / 2).await;
    for inode in taken.image.nodes.keys() {
        client.check_inode(&taken, *inode).await?;
    }
    client.remove(&taken.snapshot).await?;
    sleep(&env, FREEING_MAX).await;
    for number in 0..SNAPSHOT_FILES / 3 {
        client.add_ballast(directory, number, "after the removal of a snapshot").await?;
    }
    probe!("the removal of a snapshot ends a shortage");
    client.close(Ok(())).await
}

/// Follows [`exhaust`], and removes most of its files too.
async fn fill_and_remove(env: Env, scene: Arc<Scene>) -> Turn {
    let (client, directory) = open(&env, &scene).await?;
    let end = client.fill(directory, FILES_MAX..2 * FILES_MAX).await?;
    for text in (SNAPSHOT_FILES..end).map(|number| number.to_string()) {
        if client.find(directory, &name(&text)).await?.is_some() {
            client.change(unlink(directory, &text)).await?;
        }
    }
    client.close(Ok(())).await
}

async fn write_again(env: Env, scene: Arc<Scene>) -> Turn {
    let (client, directory) = open(&env, &scene).await?;
    for number in SNAPSHOT_FILES / 3..SNAPSHOT_FILES {
        client.add_ballast(directory, number, "under a new leader").await?;
    }
    client.close(Ok(())).await
}

impl Client {
    /// Returns the number of the first file that finds no space.
    async fn fill(&self, directory: InodeId, numbers: Range<u32>) -> Turn<u32> {
        for number in numbers {
            if !self.try_ballast(directory, number).await? {
                return Ok(number);
            }
        }
        Err(Failure::Wrong(GIVES_WAY, "the space never runs out".to_owned()))
    }

    /// Removes two directories that root owns. One has the only file of another user; returns that one.
    async fn remove_shared_directory(&self, top: InodeId) -> Turn<InodeId> {
        self.ensure_directory(top, "empty").await?;
        let parent = self.ensure_directory(top, "shared").await?;
        self.change(Op::Create { parent, name: name("file"), mode: 0o644, umasked: 0, uid: 7, gid: 7 })
            .await?;
        self.change(unlink(parent, "file")).await?;
        for text in ["shared", "empty"] {
            self.change(Op::Rmdir { parent: top, name: name(text) }).await?;
        }
        Ok(parent)
    }

    /// Root's trash has given way, but the other user can still reach that file.
    async fn check_early_purge(&self, top: InodeId, shared: InodeId) -> Turn {
        sleep(&self.env, FREEING_MAX / 3).await;
        for (parent, text, stays) in [(top, "shared", true), (shared, "file", true), (top, "empty", false)] {
            let found = self.ask(View::Trash, Query::Lookup { parent, name: name(text) }).await;
            require(GIVES_WAY, found.is_ok() == stays, || {
                format!("after an early purge, {text} is {found:?}")
            })?;
        }
        let files: u64 = self.past().states.all().map(|state| state.trash.total().files).sum();
        let files_max = 1 + BUDGET_BYTES / 10 / ATTRIBUTE_BYTES as u64;
        require(GIVES_WAY, files <= files_max, || {
            format!("{files} files in the trash take over a tenth of the memory")
        })
    }

    async fn add_ballast(&self, directory: InodeId, number: u32, when: &str) -> Turn {
        require(GIVES_WAY, self.try_ballast(directory, number).await?, || {
            format!("file {number} gets ENOSPC {when}")
        })
    }

    /// Returns false if there is no space.
    async fn try_ballast(&self, directory: InodeId, number: u32) -> Turn<bool> {
        sleep(&self.env, FILE_PAUSE).await;
        let written = self.write_ballast(NewFile::plain(directory, name(&number.to_string()))).boxed().await;
        self.scene.trace(|| format!("writes file {number}: {written:?}"));
        match written {
            Ok(()) => Ok(true),
            Err(FsError::Refused(Refusal::NoSpace) | FsError::NoSpace { .. }) => Ok(false),
            Err(error) => Err(Failure::Call(error)),
        }
    }

    async fn write_ballast(&self, file: NewFile) -> Result<(), FsError> {
        let (attr, handle) = self.mount.create(ROOT, file, READ_AND_WRITE).await?;
        let result = if self.scene.workloads.pressure == Pressure::Disks {
            let written = self.mount.write(handle, 0, &vec![7; FILE_BYTES], WriteMode::default()).await;
            written.and(self.mount.fsync(handle).await)
        } else {
            let name = XattrName::new("user.a").expect("a valid name");
            let value = vec![7; ATTRIBUTE_BYTES].into();
            self.change(Op::SetXattr { inode: attr.inode, name, value, mode: XattrMode::Set }).await.map(drop)
        };
        result.and(self.mount.release(handle).await)
    }
}
