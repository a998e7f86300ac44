//! Predicts local changes from the table, and stores the predictions in it like replies.
//!
//! The table may drop a prediction at any time: a miss on a dirty inode flushes the queue. A directory's delegation
//! protects its dirty inodes. A clean one needs a lease again.

use super::CacheTable;
use crate::cache::directory::NameState;
use crate::cache::{Granted, Ticket};
use crate::write_behind::{Exclusion, Flight, MountState, Obstacle, Opens};
use futures::channel::oneshot;
use mooseng_core::delegation::{BatchAnswer, LocalAction, LocalChange};
use mooseng_core::export::ExportRule;
use mooseng_core::id::{IdKind, InodeId, SessionId};
use mooseng_core::namespace::rules::{Facts, Prediction, predict};
use mooseng_core::namespace::{Access, Acl, AclKind, Answer, Attr, Caller, Name, Op, Query, XattrName};
use mooseng_core::probe;
use mooseng_core::time::{Instant, WallTime};
use std::collections::{BTreeMap, BTreeSet};

/// A change that a program has called for.
pub(crate) struct LocalCall<'a> {
    pub(crate) session: SessionId,
    pub(crate) rule: Option<&'a ExportRule>,
    pub(crate) caller: &'a Caller,
    /// It has no id for a new file yet.
    pub(crate) action: &'a LocalAction,
    /// By the mount's own clock.
    pub(crate) time: WallTime,
    pub(crate) opens: Opens,
    /// The mount's export does not show everything.
    pub(crate) is_confined: bool,
    /// Is an inode in the table's group?
    pub(crate) is_owned: &'a dyn Fn(InodeId) -> bool,
}

/// A change that has joined the queue.
#[derive(Debug)]
pub(crate) struct Accepted {
    pub(crate) number: u64,
    pub(crate) change: LocalChange,
    pub(crate) prediction: Prediction,
    /// An inode whose permissions have changed in a way that the kernel cannot know.
    pub(crate) outdated: Option<InodeId>,
}

/// The answer to a batch, with its log index and its leases.
pub(crate) struct BatchReply {
    pub(crate) answer: Box<BatchAnswer>,
    pub(crate) index: u64,
    pub(crate) granted: Granted,
}

impl Facts for CacheTable {
    fn attr(&self, inode: InodeId) -> Option<Attr> {
        self.cached(inode)?.attr()
    }

    fn entry(&self, parent: InodeId, name: &Name) -> Option<Option<InodeId>> {
        match self.cached(parent)?.directory.as_ref()?.find(name) {
            NameState::Present(inode) => Some(Some(inode)),
            NameState::Absent => Some(None),
            NameState::Unknown => None,
        }
    }

    fn acl(&self, inode: InodeId, kind: AclKind) -> Option<Acl> {
        match self.cached(inode)?.xattr(&Caller::ROOT, &XattrName::from(kind))? {
            Ok(Answer::Value(value)) => Acl::decode(&value).ok()?,
            _ => None,
        }
    }

    fn xattr_sizes(&self, inode: InodeId) -> Option<Vec<(XattrName, usize)>> {
        self.cached(inode)?.xattr_sizes()
    }

    fn directory_of(&self, file: InodeId) -> Option<InodeId> {
        self.cached(file)?.named_in
    }

    fn is_empty(&self, directory: InodeId) -> Option<bool> {
        self.cached(directory)?.directory.as_ref()?.is_known_empty().then_some(true)
    }
}

impl CacheTable {
    /// Lets the next batches ask for what similar changes need.
    fn record_demand(&mut self, call: &LocalCall<'_>) {
        match call.action {
            LocalAction::Op { op: Op::Mkdir { parent, .. }, .. } => self.queue.expect_mkdir(*parent),
            LocalAction::Op { op: Op::Unlink { .. } | Op::Rmdir { .. }, .. } => {
                let squashed = call.rule.map(|rule| rule.squash_caller(call.caller));
                self.walks.remover = squashed.or_else(|| Some(call.caller.clone()));
            }
            _ => {}
        }
    }

    /// Answers a change from the cache, and queues it.
    pub(crate) fn change_locally(
        &mut self,
        call: &LocalCall<'_>,
        mount: &MountState,
        now: Instant,
    ) -> Result<Accepted, Obstacle> {
        self.record_demand(call);
        let directories = self.held_directories(call, mount, now);
        let directories = directories.map_err(|obstacle| self.on_obstacle(call.action, obstacle, now))?;
        let may_be_outside =
            |directory: &&InodeId| call.is_confined && !self.queue.is_in_reach(**directory, now);
        if let Some(directory) = directories.iter().find(may_be_outside) {
            return Err(Obstacle::Shortage(*directory));
        }
        let mut action = call.action.clone();
        let mut children = [None, None];
        let named: Vec<InodeId> = match &mut action {
            LocalAction::Op { op, .. }
                if op.written_file().is_some_and(|file| !self.queue.is_open_locally(file)) =>
            {
                return Err(Obstacle::Synchronous);
            }
            LocalAction::Op { op, created } => {
                if op.creates_inode()
                    && let Some(parent) = directories.first()
                {
                    *created = Some(self.new_id(call, op, *parent)?);
                }
                children = op.names().map(|entry| self.resolve(entry?));
                op.inodes().into_iter().chain(children).flatten().collect()
            }
            LocalAction::Append(append) if self.queue.may_append(append.inode) => vec![append.inode],
            LocalAction::Append(_) => return Err(Obstacle::Synchronous),
        };
        if named.iter().any(|inode| self.is_excluded(*inode, mount)) {
            return Err(Obstacle::Synchronous);
        }
        self.queue.offer_time(call.time, now);
        // The estimate may lag, but programs rely on a new ctime after each change.
        let estimate = self.queue.time(now);
        let time = named
            .iter()
            .filter_map(|inode| self.attr(*inode))
            // A write has taken this time from a mount's clock. The leader would not keep a later one.
            .filter(|attr| attr.ctime != attr.mtime || !self.queue.is_ahead_of_leader(attr.ctime, now))
            .fold(estimate, |time, attr| time.max(WallTime(attr.ctime.0.saturating_add(1))));
        let change = LocalChange { caller: call.caller.clone(), time, action };
        let Some(prediction) = predict(&*self, call.rule, &self.queue.limits, &change) else {
            let missing = directories.iter().find_map(|directory| self.missing_fact(*directory));
            let missing = missing.or_else(|| self.missing_for_move(&change.action));
            return Err(missing.map_or(Obstacle::Synchronous, Obstacle::Missing));
        };
        let number = self.queue.push(&change, &prediction, children, call.opens, now)?;
        let outdated = prediction.attrs.iter().find(|after| match &change.action {
            LocalAction::Op { op, .. } => op.acl_kind().is_some(),
            LocalAction::Append(_) => self.attr(after.inode).is_some_and(|before| before.mode != after.mode),
        });
        let outdated = outdated.map(|attr| attr.inode);
        self.store_prediction(&change.action, &prediction, now);
        match change.action {
            LocalAction::Op { op: Op::Create { parent, .. }, created: Some(file) }
                if call.opens != Opens::No =>
            {
                self.add_unregistered(file, parent);
                self.queue.on_emptied(file);
            }
            LocalAction::Op { op: Op::SetAttr { inode, change }, .. } if change.size.is_some() => {
                probe!("a truncation is local");
                self.queue.on_emptied(inode);
            }
            _ => {}
        }
        Ok(Accepted { number, change, prediction, outdated })
    }

    /// Opens a file without a request, if its truncation would be local. That is the action of `call`. `is_open`: the
    /// mount has other handles of the file.
    pub(crate) fn open_locally(
        &mut self,
        call: &LocalCall<'_>,
        access: Access,
        is_open: bool,
        mount: &MountState,
        now: Instant,
    ) -> Option<Attr> {
        // A reader needs the file to outlast the delegation. The audit log has only the opens that reach the leader.
        if access.contains(Access::READ) || call.rule.is_some_and(|rule| rule.audit) {
            return None;
        }
        let LocalAction::Op { op, .. } = call.action else { return None };
        let inode = op.written_file()?;
        let directory = *self.held_directories(call, mount, now).ok()?.first()?;
        let is_unshared = if is_open {
            self.queue.is_open_locally(inode) && self.delegated.contains_key(&inode)
        } else {
            !self.queue.is_unregistered(inode)
        };
        let may_be_outside = call.is_confined && !self.queue.is_in_reach(directory, now);
        if !is_unshared || may_be_outside || self.is_excluded(inode, mount) {
            return None;
        }
        let change =
            LocalChange { caller: call.caller.clone(), time: call.time, action: call.action.clone() };
        predict(&*self, call.rule, &self.queue.limits, &change)?;
        let Ok(Answer::Attr(attr)) = self.answer(call.caller, &Query::Access { inode, access }, now)?.outcome
        else {
            return None;
        };
        if !is_open {
            self.add_unregistered(inode, directory);
            self.queue.expect_truncation(inode, now);
        }
        Some(attr)
    }

    /// The directory's delegation stands in for that of the open file.
    fn add_unregistered(&mut self, file: InodeId, directory: InodeId) {
        self.queue.add_unregistered(file, directory);
        self.delegated.insert(file, self.queue.index);
        self.delegated_max = self.delegated_max.max(self.queue.index);
        self.unused.remove(file);
    }

    fn new_id(&mut self, call: &LocalCall<'_>, op: &Op, parent: InodeId) -> Result<InodeId, Obstacle> {
        let id = match op {
            Op::Mkdir { .. } => Some(self.queue.next_spare(parent)?),
            _ => self.queue.next_id(parent),
        };
        id.filter(|id| (call.is_owned)(*id)).ok_or(Obstacle::Shortage(parent))
    }

    /// The directories that cover the inodes which a change names by id, if they are open to local changes.
    fn held_directories(
        &self,
        call: &LocalCall<'_>,
        mount: &MountState,
        now: Instant,
    ) -> Result<Vec<InodeId>, Obstacle> {
        let inodes = match call.action {
            LocalAction::Op { op, .. } => op.inodes(),
            LocalAction::Append(append) => [Some(append.inode), None],
        };
        let covering = |inode: InodeId| {
            if inode.kind() == IdKind::Directory { Some(inode) } else { self.directory_of(inode) }
        };
        let directories: Option<Vec<InodeId>> = inodes.into_iter().flatten().map(covering).collect();
        let mut directories = directories.ok_or(Obstacle::Synchronous)?;
        directories.dedup();
        let links_elsewhere =
            directories.len() > 1 && matches!(call.action, LocalAction::Op { op: Op::Link { .. }, .. });
        let is_open =
            |directory: &InodeId| (call.is_owned)(*directory) && !mount.has(Exclusion::Covered(*directory));
        if links_elsewhere
            || now >= self.leases.until
            || self.queue.session.is_some_and(|session| session != call.session)
            || !directories.iter().all(is_open)
        {
            return Err(Obstacle::Synchronous);
        }
        let missing: Vec<InodeId> =
            directories.iter().copied().filter(|directory| !self.queue.holds(*directory)).collect();
        if missing.is_empty() { Ok(directories) } else { Err(Obstacle::NotHeld(missing)) }
    }

    fn is_excluded(&self, inode: InodeId, mount: &MountState) -> bool {
        mount.has(Exclusion::Inode(inode))
            || mount.has(Exclusion::Covered(inode))
            || self.attr(inode).is_some_and(|attr| mount.is_incomplete(&attr))
            || self.leases.is_changing(inode)
    }

    /// A query for a fact that most changes in this directory need.
    fn missing_fact(&self, inode: InodeId) -> Option<Query> {
        let Some(attr) = self.attr(inode) else { return Some(Query::GetAttr { inode }) };
        let kind = attr.acls.kinds().find(|kind| self.acl(inode, *kind).is_none())?;
        Some(Query::GetXattr { inode, name: kind.into() })
    }

    /// A query for what a rename or a rmdir needs. If they were synchronous, they would cost the mount its delegations.
    fn missing_for_move(&self, action: &LocalAction) -> Option<Query> {
        let LocalAction::Op { op: op @ (Op::Rename { .. } | Op::Rmdir { .. }), .. } = action else {
            return None;
        };
        let (parent, name) = op.names().into_iter().flatten().find(|(parent, name)| {
            self.entry(*parent, name)
                .is_none_or(|child| child.is_some_and(|child| self.attr(child).is_none()))
        })?;
        Some(Query::Lookup { parent, name: name.clone() })
    }

    /// Decides whether a change whose directories are not held may ask for them.
    fn on_obstacle(&mut self, action: &LocalAction, obstacle: Obstacle, now: Instant) -> Obstacle {
        if let (Obstacle::NotHeld(missing), LocalAction::Op { op, .. }) = (&obstacle, action) {
            if self.queue.demand.undoes_create(op) {
                return Obstacle::Synchronous;
            }
            self.count_twice_if_due(op, missing, now);
        }
        obstacle
    }

    /// Makes a change a reason to ask for its directories, if it would otherwise cause the recall of another one, or if
    /// it begins a series of removals.
    fn count_twice_if_due(&mut self, op: &Op, missing: &[InodeId], now: Instant) {
        let removed = if let Op::Rmdir { parent, name } = op { self.resolve((*parent, name)) } else { None };
        let recalls = op.inodes().into_iter().flatten().chain(removed).any(|inode| self.queue.holds(inode));
        if recalls || self.begins_removals(op) {
            for directory in missing {
                self.queue.demand.on_change(*directory, now);
            }
        }
    }

    fn store_prediction(&mut self, action: &LocalAction, prediction: &Prediction, now: Instant) {
        for attr in &prediction.attrs {
            self.edit(attr.inode, self.queue.index, |cached| {
                match action {
                    LocalAction::Op { op, created } if *created == Some(attr.inode) => {
                        cached.init_created(op, attr.acls)
                    }
                    LocalAction::Op { op, .. } => cached.invalidate(op),
                    LocalAction::Append(_) => cached.invalidate_capabilities(),
                }
                cached.insert_attr(attr, now);
                if attr.links == 0 {
                    cached.named_in = None;
                }
            });
            if attr.links == 0 && self.deferred_closes.remove(&attr.inode).is_some() {
                self.due_closes.push(attr.inode);
            }
        }
        for (parent, name, child) in &prediction.entries {
            self.change(*parent, |cached| {
                cached.directory().invalidate(name);
                cached.directory().insert(name, *child);
            });
            if let Some(child) = child {
                self.set_directory(*child, *parent);
            }
        }
        if let Some(removed) = prediction.removed {
            self.remove(removed);
        }
    }

    pub(super) fn set_directory(&mut self, file: InodeId, directory: InodeId) {
        if file.kind() != IdKind::Directory
            && let Some(slot) = self.slots.get_mut(&file)
        {
            slot.cached.named_in = Some(directory);
        }
    }

    /// May the answer itself be cached? A name may be, although other names of its directory are dirty.
    pub(super) fn may_insert(&self, ticket: Ticket, query: &Query, granted: &Granted) -> bool {
        granted.inodes.contains(&query.inode())
            && self.leases.is_valid(ticket, granted.epoch, query.inode(), 0)
            && !self.queue.dirty.affects(query, ticket.answered)
    }

    /// Counts a change in directories that are not held, and asks for them if more changes are likely.
    pub(crate) fn ask_if_active(
        &mut self,
        directories: &[InodeId],
        now: Instant,
    ) -> Vec<oneshot::Receiver<()>> {
        let mut is_due = true;
        for directory in directories {
            let parent = self.cached(*directory).and_then(|cached| cached.parent);
            let is_active = self.queue.demand.on_change(*directory, now)
                || parent.is_some_and(|parent| self.queue.holds(parent));
            is_due &= is_active && self.queue.may_ask(*directory, now);
        }
        if is_due {
            directories.iter().map(|directory| self.queue.ask(*directory)).collect()
        } else {
            Vec::new()
        }
    }

    /// Counts a miss. With all names of a directory, a create there needs no lookup at the leader.
    pub(crate) fn pages_to_list(&mut self, query: &Query) -> usize {
        let Query::Lookup { parent, name } = query else { return 0 };
        match self.slots.get_mut(parent).and_then(|slot| slot.cached.directory.as_mut()) {
            Some(names) if self.queue.holds(*parent) => names.pages_to_list(name),
            Some(names) => names.take_pages_due(),
            None => 0,
        }
    }

    /// The unregistered files that a synchronous change may affect.
    pub(crate) fn files_to_register(&self, op: &Op) -> Vec<InodeId> {
        let removes = matches!(op, Op::Unlink { .. } | Op::Rename { .. });
        let mut files = Vec::new();
        for (file, directory) in self.queue.unregistered() {
            let may_be_named = op.names().into_iter().flatten().any(|(parent, name)| {
                parent == directory && self.entry(parent, name).is_none_or(|child| child == Some(file))
            });
            if removes && may_be_named || op.inodes().contains(&Some(file)) {
                files.push(file);
            }
        }
        files
    }

    /// Applies the answer to a batch. An inode that is clean now stays only if the reply leases it as predicted.
    pub(crate) fn on_batch_reply(
        &mut self,
        ticket: Ticket,
        flight: &Flight,
        reply: &BatchReply,
        now: Instant,
    ) {
        let BatchReply { answer, index, granted } = reply;
        let leased: BTreeSet<InodeId> = granted.inodes.iter().copied().collect();
        let attrs: BTreeMap<InodeId, &Attr> = granted.attrs.iter().map(|attr| (attr.inode, attr)).collect();
        for clean in self.queue.on_answer(flight, answer, *index, now) {
            let inode = clean.inode;
            let has_lease = leased.contains(&inode) && self.leases.is_valid(ticket, granted.epoch, inode, 0);
            match (clean.attr, attrs.get(&inode)) {
                (None, _) => {}
                (Some(predicted), Some(actual))
                    if has_lease && **actual == Attr { atime: actual.atime, ..predicted } =>
                {
                    self.change(inode, |cached| {
                        cached.index = cached.index.max(*index);
                        cached.insert_attr(actual, now);
                    });
                }
                _ => {
                    self.remove(inode);
                    self.delegated.remove(&inode);
                    self.read_leases.remove(&inode);
                    self.queue.add_stale(inode, clean.directory);
                }
            }
            self.offer_if_unused(inode);
        }
    }

    /// Ends the delegations that cannot be claimed, because no leader knows that the files are open.
    pub(super) fn drop_unregistered(&mut self) {
        for (file, directory) in self.queue.unregistered() {
            let was_recalled = self.recalled.remove(&file).is_some();
            if self.delegated.remove(&file).is_some() || was_recalled {
                self.queue.add_stale(file, directory);
            }
        }
    }
}
