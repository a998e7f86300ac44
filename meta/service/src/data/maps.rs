//! Limits the cost of file maps: the memory of their extents, and the time spent deleting them.

use crate::admission::Admission;
use crate::request::{NO_SPACE, PendingChange};
use crate::{ChangeInfo, FileStateMachine};
use futures::channel::oneshot;
use mooseng_core::event::Event;
use mooseng_core::extent::{COMMIT_EXTENTS_MAX, EXTENT_BYTES};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Op;
use mooseng_core::probe;
use mooseng_core::time::Instant;
use mooseng_meta_raft::handle::Denied;
use mooseng_meta_state::apply::request_has_to_wait;
use mooseng_meta_state::command::CommandKind;
use mooseng_meta_state::data::file_to_cut;
use mooseng_meta_state::data::map_memory::{added_max, fits_limit, used};
use mooseng_meta_state::undo::UndoCommand;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Max entries in flight that delete extents while a write waits for them. With one at a time, the round trip
/// to the followers would limit the deletion. Many more would delay heartbeats.
const URGENT_DELETIONS_MAX: u32 = 8;

/// Writes to a file run one at a time until it has stayed below the limit of cuts for this long. Without an end, three
/// busy writers would keep the queue filled for ever, and never share a journal sync again.
const IN_ORDER_FOR: Duration = Duration::from_secs(1);

/// How long the queue waits for the retry of a write that it has refused. If the turn passed at once, a busy writer
/// could take each turn while another one backs off.
const RETRY_WITHIN: Duration = Duration::from_millis(100);

/// How a change reaches the leader's checks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Turn {
    Arrived,
    /// It comes from the front of the queue of writes.
    Resumed,
}

/// The deletion of cuts and of dropped undo records, and the saving of data before a large change.
#[derive(Default)]
pub(crate) struct Deletion {
    /// The entries that are proposed and not applied yet.
    pub(crate) in_flight: u32,
    /// Cuts and dropped records take turns, so that neither starves.
    merges_next: bool,
    /// Writes that meet too many cuts or unsaved extents, in arrival order. If the leader refused them instead, a busy
    /// writer could always reach the limit again before another one retries.
    writes: VecDeque<WaitingWrite>,
    /// When each file was last found at the limit. New writes to these files queue, too.
    at_limit: BTreeMap<InodeId, Instant>,
}

struct WaitingWrite {
    change: PendingChange,
    file: InodeId,
    arrived: Instant,
    refused: Option<Instant>,
}

impl WaitingWrite {
    /// Is `other` another attempt at this write? After a refusal, the client may choose a new sequence number.
    fn is_retried_by(&self, other: &Self) -> bool {
        let [earlier, later] = [self, other].map(|write| write.change.kind.request());
        let same_session = earlier.zip(later).is_some_and(|(earlier, later)| earlier.0 == later.0);
        earlier == later || (same_session && self.file == other.file && self.change.reply.is_canceled())
    }
}

impl Deletion {
    /// Refuses writes that have waited for `hold`, because their clients may need their sequence numbers for
    /// other files. Each write keeps its place for the retry.
    pub(crate) fn time_out(&mut self, now: Instant, hold: Duration) {
        self.at_limit.retain(|_, found| now < *found + IN_ORDER_FOR);
        let is_late = |write: &WaitingWrite| now >= write.arrived + hold && !write.change.reply.is_canceled();
        for write in self.writes.iter_mut().filter(|write| is_late(write)) {
            write.refused = Some(now);
            let (canceled, _) = oneshot::channel();
            let _ = std::mem::replace(&mut write.change.reply, canceled).send(Err(Denied::Overloaded));
        }
    }

    /// Fails the waiting writes after a loss of leadership. None of them was proposed.
    pub(crate) fn refuse(&mut self, denied: &Denied) {
        self.at_limit.clear();
        self.writes.drain(..).for_each(|write| drop(write.change.reply.send(Err(denied.clone()))));
    }
}

impl FileStateMachine {
    /// Decides whether file maps force the leader to refuse a change:
    /// - *Overloaded*: changes in flight may fill the memory for extents.
    /// - *No space*: that memory is full, and neither deletion nor compaction is freeing any.
    pub(crate) fn map_refusal(&self, kind: &CommandKind) -> Option<Admission> {
        let CommandKind::Mutate { op, .. } = kind else { return None };
        if self.has_map_memory(op) {
            return None;
        }
        let held = used(&self.group.state);
        let fits = fits_limit(&self.group.state, op, held, self.extents_limit());
        let may_shrink = self.group.state.has_cuts()
            || self.group.state.trash.total().bytes > 0
            || self.group.state.undo.has_dropped_records()
            || self.back_pressure.is_compacting(self.group.now());
        if may_shrink || !self.group.is_ready_leader() || fits {
            probe!("a commit waits for memory of extents");
            return Some(if fits {
                Admission::Reply(Err(Denied::Overloaded))
            } else {
                Admission::MapsFull(Denied::Overloaded)
            });
        }
        probe!("a commit is refused for lack of map memory");
        Some(Admission::MapsFull(NO_SPACE))
    }

    pub(crate) fn note_full_maps(&self, refused: &CommandKind) {
        if let Some((session, sequence)) = refused.request() {
            self.group.env.note(Event::MapsFull { session, sequence, extents: used(&self.group.state) });
        }
    }

    /// How many extents the files of the group may have.
    pub(crate) fn extents_limit(&self) -> u64 {
        self.config.extent_bytes_max / EXTENT_BYTES
    }

    fn has_map_memory(&self, op: &Op) -> bool {
        if added_max(op) == 0 {
            return true;
        }
        let (held, limit) = (used(&self.group.state), self.extents_limit());
        // Fast path: the memory suffices even if every change in flight has the maximum size.
        if held + (self.unapplied_max() + 1) * 2 * COMMIT_EXTENTS_MAX as u64 <= limit / 2 {
            return true;
        }
        // The size of an earlier leader's unapplied proposals is unknown.
        self.group.is_ready_leader()
            && fits_limit(&self.group.state, op, held + self.extents_in_flight(), limit)
    }

    /// Max extents that the changes in flight can add.
    pub(crate) fn extents_in_flight(&self) -> u64 {
        self.changes_in_flight().map(|change| change.extents).sum()
    }

    /// The file whose cuts must be deleted, or whose data saved, before this change can run.
    fn awaited_file(&self, kind: &CommandKind) -> Option<InodeId> {
        let CommandKind::Mutate { session, sequence, op, .. } = kind else { return None };
        let waits =
            request_has_to_wait(&self.group.state, self.config.deleted_max, (*session, *sequence), op);
        op.inodes()[0].filter(|_| waits)
    }

    /// Decides whether this change must join the queue of writes.
    pub(crate) fn queueing(&self, kind: &CommandKind, turn: Turn) -> Option<Admission> {
        if let Some(file) = self.awaited_file(kind) {
            return Some(Admission::Queue { file, is_at_limit: true });
        }
        let CommandKind::Mutate { op, .. } = kind else { return None };
        let file = file_to_cut(op)
            .filter(|file| turn == Turn::Arrived && self.deletion.at_limit.contains_key(file))?;
        Some(Admission::Queue { file, is_at_limit: false })
    }

    /// Queues a write until its file has fewer cuts. A retry takes the place of the earlier attempt.
    pub(crate) fn wait_for_deletion(&mut self, file: InodeId, is_at_limit: bool, change: PendingChange) {
        if is_at_limit {
            self.deletion.at_limit.insert(file, self.group.now());
        }
        probe!("a write waits until extents are deleted");
        let writes = &mut self.deletion.writes;
        let write = WaitingWrite { change, file, arrived: self.group.now(), refused: None };
        let others = writes.iter().map(|other| &other.change);
        let has_share =
            write.change.has_share(&self.group.state, writes.len(), self.group.config().requests_max, others);
        let refused = if let Some(earlier) = writes.iter_mut().find(|other| other.is_retried_by(&write)) {
            std::mem::replace(earlier, write)
        } else if has_share {
            return writes.push_back(write);
        } else {
            write
        };
        let _ = refused.change.reply.send(Err(Denied::Overloaded));
    }

    /// Resumes waiting writes, and deletes the extents that were cut out of files. Returns true if there is
    /// something to propose.
    pub(crate) fn resume_deletion(&mut self) -> bool {
        if !self.group.is_ready_leader() {
            return !self.proposals.is_empty();
        }
        // The awaited file comes first, because millions of extents of removed files may be ahead of it.
        // Otherwise one entry is in flight at a time, so that other changes get their turn.
        let first = self.resume_writes();
        let window = if first.is_some() { URGENT_DELETIONS_MAX } else { 1 };
        while self.deletion.in_flight < window
            && let Some(step) = self.next_step(first)
            && !self.is_full()
        {
            self.deletion.in_flight += 1;
            self.deletion.merges_next = !self.deletion.merges_next;
            self.propose_own(step);
        }
        !self.proposals.is_empty()
    }

    /// The next entry that saves or deletes extents. A write waits for the file `first`.
    fn next_step(&self, first: Option<InodeId>) -> Option<CommandKind> {
        let state = &self.group.state;
        if let Some((file, op)) = self.write_that_saves_first() {
            probe!("a write waits until old data are saved");
            let ranges = state.unsaved_ranges(op).take(self.ids_per_command().div_ceil(2)).collect();
            return Some(CommandKind::Undo(UndoCommand::Save { file, ranges }));
        }
        let may_merge = !state.has_cuts() || (self.deletion.merges_next && first.is_none());
        if may_merge && state.undo.has_dropped_records() {
            return Some(CommandKind::Undo(UndoCommand::Merge));
        }
        state.has_cuts().then_some(CommandKind::DeleteCut { first })
    }

    /// Would a barrier make a waiting write save its ranges all over again?
    pub(crate) fn is_saving_first(&self) -> bool {
        self.write_that_saves_first().is_some()
    }

    fn write_that_saves_first(&self) -> Option<(InodeId, &Op)> {
        let write = self.deletion.writes.front()?;
        let CommandKind::Mutate { op, .. } = &write.change.kind else { return None };
        self.group.state.waits_to_save(op, self.config.deleted_max).then_some((write.file, op))
    }

    /// Resumes the first waiting write if its turn has come. Returns the file that it still waits for.
    fn resume_writes(&mut self) -> Option<InodeId> {
        loop {
            let WaitingWrite { change, file, refused, .. } = self.deletion.writes.front()?;
            let file = *file;
            if self.awaited_file(&change.kind).is_some() {
                self.deletion.at_limit.insert(file, self.group.now());
                return Some(file);
            }
            if refused.is_some_and(|refused| self.group.now() < refused + RETRY_WITHIN) {
                return None;
            }
            // An earlier write may reach the limit again, and `apply` would then refuse this one.
            let is_earlier = |change: &ChangeInfo| change.file == Some(file);
            let in_order = self.deletion.at_limit.contains_key(&file);
            if self.is_full() || (in_order && self.changes_proposed().any(is_earlier)) {
                return None;
            }
            let write = self.deletion.writes.pop_front()?.change;
            if !write.reply.is_canceled() {
                self.on_proposal(write, Turn::Resumed);
            }
        }
    }

    /// Updates the deletion progress after a command was applied. If a `Collect` left orphans, proposes them again.
    pub(crate) fn continue_deletion(&mut self, kind: CommandKind) {
        match kind {
            CommandKind::DeleteCut { .. }
            | CommandKind::Undo(UndoCommand::Merge | UndoCommand::Save { .. }) => {
                self.deletion.in_flight = self.deletion.in_flight.saturating_sub(1);
            }
            CommandKind::Collect { orphans } if self.group.leads() => {
                let left = orphans.into_iter().filter(|orphan| self.group.state.namespace.is_orphan(*orphan));
                let orphans: Vec<InodeId> =
                    left.filter(|orphan| !self.group.state.is_pinned(*orphan)).collect();
                if !orphans.is_empty() {
                    self.propose_own(CommandKind::Collect { orphans });
                }
            }
            _ => {}
        }
    }
}
