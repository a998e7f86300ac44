//! A user who runs the real copier, often after killing a first run of it.
//!
//! ```text
//!   /copies/        may have a quota; its trash lasts
//!       in/         is changed, cloned and rolled back; its trash expires soon
//!       out/        exchanges names and shares hard links with `in`
//!       1234/copy   the clone of one round, which is removed and restored
//! ```

use super::client::{Client, Failure, ROOT, Scene, Turn, require, unrefused};
use futures::FutureExt;
use mooseng_client::Session;
use mooseng_client::copier::{Copier, MountFiles, Report};
use mooseng_client::mount::{AccessMode, FsError};
use mooseng_client::write_behind::WriteBehind;
use mooseng_core::env::{Env, sleep};
use mooseng_core::history::{Retention, View};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{FileKind, Limit, Op, QuotaLimits};
use mooseng_core::probe;
use mooseng_core::random::Rng;
use mooseng_sim_model::testing::name;
use mooseng_sim_oracle::past::copy::{self, Contents};
use mooseng_sim_oracle::past::image::{Image, Node};
use mooseng_sim_oracle::past::{COPIES, TRASH};
use mooseng_sim_oracle::queues::Surroundings;
use rand_chacha::ChaCha8Rng;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const COPY: &str = "copy";
pub(super) const LONG: Retention = Retention(3_600);
const CHANGES: u32 = 25;
const CHANGE_PAUSE_MS_MAX: u64 = 100;
/// A fault excuses no loss in a round that begins this long after its end.
const RECOVERY: Duration = Duration::from_secs(2);
/// The copier makes about this many calls for an inode.
const INODE_CALLS: u64 = 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Task {
    Clone(View),
    Restore,
    Rollback(View),
}

struct Round<'a> {
    client: &'a mut Client,
    rng: ChaCha8Rng,
    inside: InodeId,
    outside: InodeId,
    /// The directory of the clone.
    place: InodeId,
}

/// Plays rounds until the faults heal.
pub(super) async fn work(env: Env, scene: Arc<Scene>) {
    sleep(&env, Duration::from_secs(1)).await;
    while scene.is_under_faults() {
        scene.report(play_round(&env, &scene).await);
        sleep(&env, Duration::from_millis(300)).await;
    }
    scene.working.fetch_sub(1, Relaxed);
}

/// Plays another round if the last one has failed.
pub(super) async fn finish(env: Env, scene: Arc<Scene>) -> Turn {
    if scene.has_copied.load(Relaxed) { Ok(()) } else { play_round(&env, &scene).await }
}

async fn play_round(env: &Env, scene: &Arc<Scene>) -> Turn {
    let began = scene.monitor.record.now();
    let mut client = Client::open(env, scene, scene.mount_config(env)).await?;
    let played = async { Round::begin(&mut client).await?.play().await }.boxed().await;
    // A mount that has lost queued changes may find anything.
    let is_whole = client.mount.sync().boxed().await.and(client.mount.report_loss());
    if is_whole.is_err() && scene.monitor.quiet_since().is_some_and(|since| since + RECOVERY < began) {
        scene.fail(COPIES, format!("without a fault, a round ends with {is_whole:?}"));
    }
    let result = is_whole.map_err(Failure::from).and(unrefused(COPIES, &"a call of a round", played));
    scene.has_copied.store(result.is_ok(), Relaxed);
    client.close(result).await
}

impl<'a> Round<'a> {
    async fn begin(client: &'a mut Client) -> Turn<Self> {
        let mut rng = client.env.rng("copies", client.env.clock().now().as_nanos());
        let top = client.ensure_directory(InodeId::ROOT, "copies").await?;
        let inside = client.ensure_directory(top, "in").await?;
        let outside = client.ensure_directory(top, "out").await?;
        for (directory, seconds) in [(top, LONG.0), (inside, *rng.pick(&[0, 1, 3])), (outside, 2)] {
            client.change(Op::SetRetention { directory, retention: Retention(seconds) }).await?;
        }
        let inodes = Limit { soft: None, hard: rng.chance(300_000).then_some(100_000) };
        client
            .change(Op::SetQuota { directory: top, limits: QuotaLimits { inodes, ..QuotaLimits::default() } })
            .await?;
        let place = client.ensure_directory(top, &rng.word().to_string()).await?;
        // The oracle of exports does not follow batches.
        if rng.chance(500_000) && !client.scene.workloads.exports {
            client.scene.monitor.record.watch_queues(
                &client.mount,
                WriteBehind::On,
                Surroundings::WITH_RIVALS,
            );
        }
        Ok(Self { client, rng, inside, outside, place })
    }

    async fn play(mut self) -> Turn {
        self.change_some().await?;
        let old = self.read(self.inside).await?;
        let first = self.client.take("user", self.inside).await?;
        self.change_some().await?;
        let second = self.client.take("user", self.inside).await?;
        let new = self.read(self.inside).await?;
        let (view, source) =
            *self.rng.pick(&[(first.view(), &old), (first.view(), &old), (View::Live, &new)]);
        let clone = self.copy(Task::Clone(view), source).await?;
        // The top may stay, and a restore then adds names to it.
        let keeps_top = self.rng.chance(500_000);
        // The trash in a directory keeps it, even if its parent has none.
        let retention = if clone.nodes.len() > 1 { Retention::OFF } else { LONG };
        self.client.change(Op::SetRetention { directory: self.place, retention }).await?;
        self.remove(&clone, keeps_top).await?;
        self.client.change(Op::SetRetention { directory: self.place, retention: LONG }).await?;
        // The leader hides the files meanwhile.
        sleep(&self.client.env, Duration::from_millis(self.rng.below(1_000))).await;
        let restored = self.copy(Task::Restore, source).await?;
        self.copy(Task::Rollback(first.view()), &old).await?;
        self.client.check_diff(&first, &second).await?;
        self.client.remove(&second.snapshot).await?;
        if self.rng.chance(600_000) {
            self.client.remove(&first.snapshot).await?;
        }
        self.purge().await?;
        // The copy owes nothing to its sources.
        self.compare(Task::Restore, source, restored.root).await?;
        probe!("a clone, a restore and a rollback are checked");
        self.remove(&restored, false).await
    }

    async fn change_some(&mut self) -> Turn {
        for _ in 0..CHANGES {
            self.client.change_below(&[self.inside, self.inside, self.outside], &mut self.rng).await?;
            sleep(&self.client.env, Duration::from_millis(self.rng.below(CHANGE_PAUSE_MS_MAX))).await;
        }
        Ok(self.client.mount.sync().boxed().await?)
    }

    /// Reads a live tree. The model learns its bytes.
    async fn read(&self, root: InodeId) -> Turn<Contents> {
        let mount = &self.client.mount;
        mount.sync().boxed().await?;
        let image = Image::read(root, |query| self.client.ask(View::Live, query)).await?;
        let mut contents = Contents { image, bytes: [].into() };
        for Node { attr, extents, .. } in contents.image.nodes.values() {
            if attr.kind != FileKind::Regular {
                continue;
            }
            let mode = AccessMode { read: true, keeps_atime: true, ..AccessMode::default() };
            let handle = mount.open_file(ROOT, attr.inode, mode).boxed().await?.handle;
            let bytes = mount.read(handle, 0, attr.size as usize).boxed().await?;
            mount.release(handle).boxed().await?;
            let observed = self.client.past().origins.observe(extents, 0, &bytes);
            observed.map_err(|what| Failure::Wrong(COPIES, format!("in {:?}, {what}", attr.inode)))?;
            contents.bytes.insert(attr.inode, bytes);
        }
        Ok(contents)
    }

    async fn compare(&self, task: Task, source: &Contents, root: InodeId) -> Turn<Image> {
        let found = self.read(root).await?;
        let compared = copy::check(source, &found, task != Task::Restore);
        compared.map_err(|what| Failure::Wrong(COPIES, format!("after {task:?}, {what}")))?;
        Ok(found.image)
    }

    /// Returns the result, which equals `source`.
    async fn copy(&mut self, task: Task, source: &Contents) -> Turn<Image> {
        if self.rng.chance(400_000) {
            let calls_max = self.rng.below(INODE_CALLS * source.image.nodes.len() as u64);
            self.run_copier(task, calls_max).await?;
        }
        // A clone that has its name must be complete.
        if !matches!(task, Task::Clone(_)) || self.client.find(self.place, &name(COPY)).await?.is_none() {
            let Report { failures, fatal, .. } = self.run_copier(task, u64::MAX).await?;
            if let Some(failure) = fatal.or(failures.into_iter().next()) {
                unrefused(COPIES, &(task, failure.path), Err(failure.error.into()))?;
            }
        }
        if let Task::Rollback(_) = task {
            return self.compare(task, source, self.inside).await;
        }
        let names = Node::read(self.place, &|query| self.client.ask(View::Live, query)).await?.entries;
        let is_alone = names.len() == 1 && names[0].0 == name(COPY);
        require(COPIES, is_alone, || format!("{task:?} leaves the names {names:?}"))?;
        self.compare(task, source, names[0].1).await
    }

    async fn run_copier(&mut self, task: Task, calls_max: u64) -> Turn<Report> {
        self.client.scene.trace(|| format!("begins {task:?}, with at most {calls_max} calls"));
        let files = MountFiles::new(&self.client.mount, ROOT.clone()).killed_after(calls_max);
        let copier = Copier::new(&files, self.rng.word());
        let place = files.at(View::Live, self.place).await?;
        Ok(match task {
            Task::Clone(view) => {
                copier.clone_tree(files.at(view, self.inside).await?, place, name(COPY)).boxed().await
            }
            Task::Restore => copier.restore(place, &[name(COPY)], None, None).boxed().await,
            Task::Rollback(view) => {
                let target = files.at(View::Live, self.inside).await?;
                copier.roll_back(files.at(view, self.inside).await?, target).boxed().await
            }
        })
    }

    /// `rm -rf`.
    async fn remove(&self, tree: &Image, keeps_top: bool) -> Turn {
        let paths = tree.paths();
        for (path, node) in paths.iter().rev() {
            let (parent, name) = match path.split_last() {
                Some((last, above)) => (paths[above].attr.inode, last.clone()),
                None if keeps_top => break,
                None => (self.place, name(COPY)),
            };
            let is_directory = node.attr.kind == FileKind::Directory;
            self.client
                .change(if is_directory {
                    Op::Rmdir { parent, name }
                } else {
                    Op::Unlink { parent, name, expected: None }
                })
                .await?;
        }
        Ok(())
    }

    /// An operator purges the trash of the round.
    async fn purge(&self) -> Turn {
        let mut config = self.client.scene.mount_config(&self.client.env).session;
        config.cache = None;
        let session = Session::open(&self.client.env, config).boxed().await.map_err(FsError::from)?;
        let purged = session.purge_trash(self.place, None).boxed().await;
        let _ = session.close().await;
        purged.map_err(FsError::from)?.map_err(FsError::from)?;
        let left = Node::read(self.place, &|query| self.client.ask(View::Trash, query)).await?.entries;
        require(TRASH, left.is_empty(), || format!("a purge leaves {left:?}"))
    }
}
