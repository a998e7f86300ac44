//! The task that purges the trash: what has expired, and more if memory or disks are short.

use super::{BUSY_PAUSE, MaintenanceRound};
use crate::Result;
use crate::groups::{Leader, Question, question};
use futures::future::join_all;
use mooseng_core::env::sleep;
use mooseng_core::extent::EXTENT_BYTES;
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::{limit, plant, probe};
use mooseng_meta_maintenance::trash::{Candidates, GroupTrash, for_disks, for_memory};
use mooseng_meta_raft::handle::GroupView;
use mooseng_meta_state::command::CommandKind;
use mooseng_meta_state::data::map_memory;
use mooseng_meta_state::trash::{PURGE_ITEMS_MAX, PurgeReason, TrashItem};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Upper bound on an item's share of a log entry.
const ITEM_BYTES_MAX: usize = 64;
/// A purge, the deletion of its parts and the reports of both take this many rounds, besides the grace period.
pub(super) const DELAY_ROUNDS: u32 = 10;
/// A change of leader delays the expiry of an idle group's trash by up to this time.
const IDLE_MAX: Duration = Duration::from_secs(600);
/// A group's reports reach a new leader within this time.
const FIRST_REPORTS_WITHIN: Duration = Duration::from_secs(2);

impl MaintenanceRound<'_> {
    /// Only for the root group.
    pub(super) fn limit_trash(&self) {
        let servers = self.state.disks.all().map(|(server, _)| server);
        let servers = Vec::from_iter(servers.filter(|server| self.is_alive(*server)));
        let parts =
            self.state.data.class_totals().map(|(class, _)| usize::from(class.parts())).fold(2, usize::max);
        let now = self.now();
        self.tables.with_registry(|registry| {
            let spaces = servers.iter().map(|server| registry.space(*server));
            let spaces = Vec::from_iter(spaces.filter(|space| space.total > 0));
            let is_informed = now >= registry.started() + FIRST_REPORTS_WITHIN;
            let spaces: &[_] = if is_informed { &spaces } else { &[] };
            registry.trash.report(GroupId::ROOT, GroupTrash::of(&self.state, self.server.wall()), now);
            registry.trash.update(spaces, parts, self.config.grace + DELAY_ROUNDS * self.config.pause, now);
        });
    }

    pub(super) fn start_purge(&self, view: GroupView) {
        if self.state.trash.total().records == 0 {
            return;
        }
        let Some(task) = self.leadership.purge_task.try_lock_owned() else { return };
        let leadership = self.leadership.clone();
        let state = self.state.clone();
        self.server.env.spawn("trash", async move {
            let _task = task;
            let mut next = Some(leadership.round_on(state));
            while let Some(round) = next
                && round.purge(&view).await
            {
                sleep(&round.server.env, BUSY_PAUSE).await;
                next = leadership.round().await;
            }
        });
    }

    /// Purges one batch. Returns whether more may wait.
    async fn purge(&self, view: &GroupView) -> bool {
        let entry_bytes_max = self.server.config.driver.group.entry_bytes_max();
        let items_max = (entry_bytes_max / ITEM_BYTES_MAX).clamp(1, limit!(PURGE_ITEMS_MAX, 4));
        let expired = Vec::from_iter(self.state.trash.expired(self.state.clock()).take(items_max));
        if expired.is_empty() {
            self.log_time().await;
        } else {
            probe!("trash expires");
        }
        let has_more = expired.len() == items_max;
        if self.propose_purge(expired, PurgeReason::Expiry).await && has_more {
            return true;
        }
        if plant!("trash-never-gives-way", false, true) {
            return false;
        }
        let limit = self.tables.with_registry(|registry| registry.trash.owner_bytes_max);
        let items = limit.map(|bytes| for_disks(&self.state, bytes, items_max)).unwrap_or_default();
        if self.propose_purge(items, PurgeReason::Disks).await {
            probe!("trash is purged for disk space");
            return true;
        }
        self.lacks_memory(view)
            && self.propose_purge(self.choose_for_memory(items_max).await, PurgeReason::Memory).await
    }

    async fn choose_for_memory(&self, items_max: usize) -> Vec<TrashItem> {
        for candidates in for_memory(&self.state, items_max) {
            let empty = self.find_empty_trash(&candidates).await;
            let items =
                candidates.items(|id| plant!("directory-purged-before-its-trash", empty.contains(&id), true));
            if !items.is_empty() {
                return items;
            }
        }
        // Only directories are left, and writers may wait for their memory.
        for_memory(&self.state, items_max).next().map(|largest| largest.items(|_| true)).unwrap_or_default()
    }

    /// Leaves out the directories of a group that does not answer.
    async fn find_empty_trash(&self, candidates: &Candidates) -> BTreeSet<InodeId> {
        let mut questions = BTreeMap::<GroupId, Vec<InodeId>>::new();
        for directory in candidates.directories().filter(|directory| !self.state.layout.owns(*directory)) {
            questions.entry(self.state.layout.owner_of(directory)).or_default().push(directory);
        }
        let ask = |(group, directories)| self.server.ask(group, FindEmptyTrash { directories });
        let calls = Vec::from_iter(questions.into_iter().map(ask));
        let remote = join_all(calls).await.into_iter().flatten().flatten();
        remote
            .chain(candidates.directories().filter(|directory| self.state.has_empty_trash(*directory)))
            .collect()
    }

    async fn propose_purge(&self, items: Vec<TrashItem>, reason: PurgeReason) -> bool {
        !items.is_empty() && self.handle.propose(CommandKind::PurgeTrash { items, reason }).await.is_ok()
    }

    /// Only a command advances the group's age, so an idle group needs an empty one before its trash can expire.
    async fn log_time(&self) {
        let (now, mut clock) = (self.server.wall(), self.state.clock().clone());
        let idle = Duration::from_nanos(now.0.abs_diff(clock.time().0));
        clock.observe(now, if now > clock.time() { idle } else { Duration::ZERO });
        if idle >= IDLE_MAX || self.state.trash.expired(&clock).next().is_some() {
            let _ = self.handle.propose(CommandKind::Noop).await;
        }
    }

    fn lacks_memory(&self, view: &GroupView) -> bool {
        let extents_max = self.server.config.files.extent_bytes_max / EXTENT_BYTES;
        // Commits wait for the trash from 7/8 of the limit. The extents of the last purge may still be there.
        let lacks_extents = self.state.trash.total().bytes > 0
            && !self.state.has_cuts()
            && map_memory::used(&self.state) >= extents_max - extents_max / 5;
        let servers = view.answer.members.iter().map(|(_, member)| member.server);
        self.server.known_groups.observe_size(&self.state);
        lacks_extents
            || self.server.known_groups.memory.lock().must_purge(
                self.state.layout.group(),
                servers,
                self.now(),
            )
    }
}

question!(61 => FindEmptyTrash { directories: Vec<InodeId> } -> Vec<InodeId>);

/// Those of the directories that the group owns, and whose trash is empty.
impl Question for FindEmptyTrash {
    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        Ok(self.directories.into_iter().filter(|id| leader.state.has_empty_trash(*id)).collect())
    }
}
