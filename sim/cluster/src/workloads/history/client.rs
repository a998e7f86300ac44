//! A mount and an operator's client, whose replies are compared with the model.

use crate::ClusterRun;
use crate::chunks;
use crate::files::DataConfig;
use crate::monitor::Monitor;
use crate::roster::Roster;
use crate::servers::{operator, versions};
use futures::FutureExt;
use futures::future::BoxFuture;
use mooseng_client::SessionConfig;
use mooseng_client::mount::{FsError, Mount, MountConfig};
use mooseng_core::env::Env;
use mooseng_core::history::{Snapshot, View};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Access, Answer, Caller, Query};
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_core::{probe, visits};
use mooseng_net::history::{SnapshotClient, SnapshotError, SnapshotRefusal, SnapshotRoot};
use mooseng_net::hosts::LeaderRoute;
use mooseng_sim_machine::{Simulated, lock};
use mooseng_sim_oracle::past::image::Node;
use mooseng_sim_oracle::past::removals::Removal;
use mooseng_sim_oracle::past::snapshots::Taken;
use mooseng_sim_oracle::past::{DIFF, INSTANT, Past, SWEPT, TRASH, diff};
use mooseng_sim_oracle::queues::Property;
use mooseng_sim_plan::{NodeName, Workloads};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

pub(super) const ROOT: &Caller = &Caller::ROOT;
const CALL_MAX: Duration = Duration::from_secs(4);
/// A check reads this much of a file's first data, and of its last.
const READ_BYTES: u64 = 32 << 10;

pub(super) enum Failure {
    /// A fault may excuse it.
    Call(FsError),
    Wrong(Property, String),
}

pub(super) type Turn<T = ()> = Result<T, Failure>;

impl From<FsError> for Failure {
    fn from(error: FsError) -> Self {
        Self::Call(error)
    }
}

impl From<SnapshotError> for Failure {
    fn from(error: SnapshotError) -> Self {
        Self::Call(FsError::Io { what: error.to_string() })
    }
}

pub(super) fn require(property: Property, holds: bool, what: impl FnOnce() -> String) -> Turn {
    if holds { Ok(()) } else { Err(Failure::Wrong(property, what())) }
}

/// No fault excuses a refusal.
pub(super) fn unrefused(property: Property, subject: &dyn std::fmt::Debug, result: Turn) -> Turn {
    match result {
        Err(Failure::Call(FsError::Refused(refusal))) => {
            Err(Failure::Wrong(property, format!("{subject:?}: {refusal}")))
        }
        other => other,
    }
}

/// What all tasks of the workload share. It outlives their machine's crashes.
pub(super) struct Scene {
    pub(super) monitor: Arc<Monitor>,
    pub(super) workloads: Workloads,
    pub(super) past: Mutex<Past>,
    /// How many tasks have yet to end.
    pub(super) working: AtomicUsize,
    /// The last round of copies has met no error.
    pub(super) has_copied: AtomicBool,
    /// Without chunk servers, clients commit slices that they have never stored. So do hostile clients.
    reads_bytes: bool,
    may_be_short: bool,
    roster: Roster,
    session: SessionConfig,
    data: DataConfig,
}

impl Scene {
    pub(super) fn new(run: &ClusterRun<'_>) -> Self {
        let session = run.servers.session_config(run.plan, usize::MAX);
        Self {
            monitor: run.monitor.clone(),
            workloads: run.plan.workloads,
            past: Mutex::default(),
            working: AtomicUsize::new(0),
            has_copied: AtomicBool::new(false),
            reads_bytes: !run.chunk_servers.is_empty() && !run.plan.workloads.exports,
            may_be_short: super::may_be_short(run.plan),
            roster: run.roster.clone(),
            data: DataConfig::new(run.plan, chunks::rack(run.plan, 1), &session.channel),
            session,
        }
    }

    pub(super) fn fail(&self, Property(oracle, promise): Property, what: String) {
        self.monitor.record.fail(oracle, promise, what);
    }

    pub(super) fn is_under_faults(&self) -> bool {
        !self.monitor.is_healed() && self.monitor.record.has_one_history()
    }

    /// Takes the result of a turn under faults. A recovery may have replaced the cluster meanwhile.
    pub(super) fn report(&self, result: Turn) {
        match result {
            Err(Failure::Wrong(property, what)) if self.monitor.record.has_one_history() => {
                self.fail(property, what)
            }
            Err(Failure::Call(error)) => self.trace(|| format!("fails: {error}")),
            _ => {}
        }
    }

    pub(super) fn trace(&self, text: impl FnOnce() -> String) {
        self.monitor.trace_note(NodeName::Client(1), || format!("history: {}", text()));
    }

    pub(super) fn check_states(&self) {
        let checked = visits::uncounted(|| lock(&self.past).check());
        checked.unwrap_or_else(|(property, what)| self.fail(property, what));
    }

    pub(super) fn mount_config(&self, env: &Env) -> MountConfig {
        let mut session = SessionConfig { servers: self.roster.addresses(..), ..self.session.clone() };
        session.channel.versions = versions(env.wire_version());
        let DataConfig { store, file, .. } = self.data.with_versions(session.channel.versions);
        MountConfig { store, file, ..MountConfig::new(session) }
    }
}

pub(super) struct Client {
    pub(super) env: Env,
    pub(super) scene: Arc<Scene>,
    pub(super) mount: Mount,
    pub(super) snapshots: SnapshotClient,
}

impl Client {
    pub(super) async fn open(env: &Env, scene: &Arc<Scene>, config: MountConfig) -> Turn<Self> {
        let SessionConfig { servers, channel, .. } = config.session.clone();
        let route =
            LeaderRoute::new(&env.acting_as(operator()), servers, channel, CALL_MAX).dividing_timeout();
        let mount = Mount::open(env, config).boxed().await.map_err(FsError::from)?;
        Ok(Self { env: env.clone(), scene: scene.clone(), mount, snapshots: SnapshotClient::new(route) })
    }

    /// It has no leases and changes no file, so the other workloads' models need not know it.
    pub(super) async fn reader(env: &Env, scene: &Arc<Scene>) -> Turn<Self> {
        let mut config = scene.mount_config(env);
        config.session.cache = None;
        config.session.operation_timeout = CALL_MAX;
        config.file.operation_timeout = CALL_MAX;
        Self::open(env, scene, config).await
    }

    /// Passes on the result of the client's work.
    pub(super) async fn close(self, result: Turn) -> Turn {
        // The session may be lost.
        let _ = self.mount.close().boxed().await;
        result
    }

    pub(super) fn past(&self) -> MutexGuard<'_, Past> {
        lock(&self.scene.past)
    }

    pub(super) fn ask(&self, view: View, query: Query) -> BoxFuture<'_, Result<Answer, FsError>> {
        async move { self.mount.query_view(ROOT, view, &query).await }.boxed()
    }

    fn exists(&self, snapshot: &Snapshot) -> bool {
        self.past().snapshots.find(snapshot).is_some_and(Taken::exists)
    }

    pub(super) async fn take(&mut self, prefix: &str, root: InodeId) -> Turn<Taken> {
        let name = self.past().snapshots.on_call(prefix, self.scene.monitor.record.now());
        self.scene.trace(|| format!("takes {name:?} of {root:?}"));
        let created = self.snapshots.create(&SnapshotRoot::of(root), &name).await;
        self.scene.trace(|| format!("gets {created:?}"));
        let past = self.past();
        if let Err(SnapshotError::Refused(refusal, line)) = &created {
            let is_there = past
                .states
                .owner(root)
                .is_some_and(|state| state.attr(root).is_some() && !state.is_locked(root));
            let is_right = match refusal {
                SnapshotRefusal::NoDirectory => !is_there,
                SnapshotRefusal::NoSpace => self.scene.may_be_short,
                _ => false,
            };
            require(INSTANT, is_right, || format!("{name:?} of {root:?} is refused: {line}"))?;
        }
        let created = created?;
        probe!("an operator gets a snapshot");
        let taken = past.snapshots.find(&created).filter(|_| created.root == root && created.name == name);
        taken.cloned().ok_or_else(|| Failure::Wrong(INSTANT, format!("the catalog lacks {created:?}")))
    }

    pub(super) async fn remove(&mut self, snapshot: &Snapshot) -> Turn {
        self.scene.check_states();
        self.scene.trace(|| format!("removes {snapshot:?}"));
        self.past().snapshots.on_removal_call(snapshot);
        let nonce = self
            .past()
            .states
            .all()
            .find_map(|state| Some(state.snapshots.catalog().record(snapshot.number)?.request.nonce));
        self.snapshots.remove_found(snapshot).await?;
        if let Some(nonce) = nonce
            && !snapshot.is_scheduled
        {
            let late =
                self.snapshots.create_once(&SnapshotRoot::of(snapshot.root), &snapshot.name, nonce).await;
            require(SWEPT, late.is_err(), || format!("a late copy of its request retakes {snapshot:?}"))?;
        }
        require(SWEPT, !self.exists(snapshot), || format!("{snapshot:?} outlasts its removal"))
    }

    pub(super) async fn check_diff(&mut self, first: &Taken, second: &Taken) -> Turn {
        let wrong = |what| {
            Failure::Wrong(DIFF, format!("from {:?} to {:?}: {what}", first.snapshot, second.snapshot))
        };
        let differences = match self.snapshots.whole_diff(&first.snapshot, &second.snapshot).await {
            Err(error @ (SnapshotError::Refused(..) | SnapshotError::Malformed(_)))
                if self.exists(&first.snapshot) && self.exists(&second.snapshot) =>
            {
                return Err(wrong(error.to_string()));
            }
            other => other?,
        };
        probe!("a diff is checked");
        diff::check(&first.image, &second.image, &differences, &self.past().origins).map_err(wrong)
    }

    /// An inode of a removed snapshot has its true value, or is refused.
    pub(super) async fn check_inode(&self, taken: &Taken, inode: InodeId) -> Turn {
        let result = self.read_inode(taken, inode).await;
        if self.exists(&taken.snapshot) {
            unrefused(INSTANT, &(&taken.snapshot, inode), result)
        } else {
            result
        }
    }

    async fn read_inode(&self, taken: &Taken, inode: InodeId) -> Turn {
        let view = taken.view();
        let node = Node::read(inode, &|query| self.ask(view, query)).await?;
        taken.check_node(&node, &self.past().origins).map_err(|what| Failure::Wrong(INSTANT, what))?;
        if let Some((name, child)) = node.entries.last() {
            let found = self.ask(view, Query::Lookup { parent: inode, name: name.clone() }).await?;
            let is_right = matches!(found, Answer::Attr(attr) if attr.inode == *child);
            require(INSTANT, is_right, || format!("in {view:?}, {name:?} is {found:?}, not {child:?}"))?;
        }
        self.check_bytes(INSTANT, view, &node).await
    }

    /// It may expire during the check.
    pub(super) async fn check_removal(&self, removal: &Removal) -> Turn {
        let result = self.read_removal(removal).await;
        if self.past().removals.kept.contains(removal) { unrefused(TRASH, removal, result) } else { Ok(()) }
    }

    async fn read_removal(&self, removal: &Removal) -> Turn {
        // Until the file has left the live tree, it may change, and a leader may lack the removal.
        let file = self.past().removals.files.get(&removal.inode).cloned();
        let Some(file) = file else { return Ok(()) };
        let wrong = |what| Failure::Wrong(TRASH, what);
        let mut entries = Vec::new();
        let mut cookie = Some(0);
        while let Some(after) = cookie {
            let page = self.mount.list_view(ROOT, View::Trash, removal.directory, after, 50).boxed().await?;
            cookie = if page.end { None } else { page.entries.last().map(|(entry, _)| entry.cookie) };
            entries.extend(page.entries.into_iter().map(|(entry, _)| (entry.name, entry.inode)));
        }
        removal.check_listed(&entries).map_err(wrong)?;
        let found = Node::read(removal.inode, &|query| self.ask(View::Trash, query)).await?;
        file.compare_contents(&found, &self.past().origins).map_err(wrong)?;
        probe!("a file is read in the trash");
        self.check_bytes(TRASH, View::Trash, &file).await
    }

    async fn check_bytes(&self, property: Property, view: View, node: &Node) -> Turn {
        self.scene.monitor.record.count_checked();
        let (Some(first), Some(last), true) =
            (node.extents.first(), node.extents.last(), self.scene.reads_bytes)
        else {
            return Ok(());
        };
        let inode = node.attr.inode;
        let file = self.mount.open_view(ROOT, view, inode, Access::READ).boxed().await?;
        for offset in [first.offset, last.end().saturating_sub(READ_BYTES)] {
            let bytes = file.read(offset, READ_BYTES as usize).boxed().await?;
            let is_whole = bytes.len() as u64 == READ_BYTES.min(node.attr.size - offset);
            require(property, is_whole, || {
                format!("in {view:?}, {inode:?} has {} bytes at {offset}", bytes.len())
            })?;
            let observed = self.past().origins.observe(&node.extents, offset, &bytes);
            observed.map_err(|what| Failure::Wrong(property, format!("in {view:?} of {inode:?}, {what}")))?;
        }
        Ok(())
    }
}
