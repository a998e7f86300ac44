//! Checks and rewrites the requests of mounts and compaction workers.
//!
//! A mount reaches a directory if its export's root is among the ancestors, and a file if it has the file's tag. Any
//! other inode is reported as stale, exactly like one that does not exist. The matches have no catch-all arm, so a
//! new operation or request does not compile until it has a rule here.
//!
//! Directory numbers can be guessed, so some user of the export must be able to search each of those ancestors.

use super::requester::Admitted;
use super::{Requester, operations};
use crate::request::ReadRequest;
use mooseng_core::capability::{PartRight, Tagged};
use mooseng_core::class::{Classes, FileClass};
use mooseng_core::delegation::{LocalAction, LocalBatch};
use mooseng_core::export::Export;
use mooseng_core::history::View;
use mooseng_core::id::{IdKind, InodeId, SessionId, Slot};
use mooseng_core::namespace::{Access, Attr, Caller, Op, Outcome, Query, Refusal};
use mooseng_core::plant;
use mooseng_meta_state::exports::reach::{Climb, ClimbEnd, STEPS_MAX, may_use};
use mooseng_meta_state::query::{EXTENTS_MAX, space};
use mooseng_meta_state::{SliceState, State};
use std::cell::Cell;
use std::collections::BTreeSet;

/// Max sessions of one principal, so that it cannot lock out the others.
const SESSIONS_MAX: usize = 256;
/// Directories beyond this limit count as out of reach.
const BATCH_STEPS_MAX: u32 = 5 * STEPS_MAX;

pub struct Gate<'a> {
    pub(super) state: &'a State,
    pub(super) requester: &'a Requester,
    /// `None` for a compaction worker.
    pub(super) export: Option<&'a Export>,
    steps_left: Cell<u32>,
}

impl<'a> Gate<'a> {
    /// `None` if the requester is a mount without an export.
    pub(crate) fn new(state: &'a State, requester: &'a Requester) -> Option<Self> {
        let export = if requester.is_worker { None } else { Some(state.exports.get(requester.id)?) };
        *requester.admitted() =
            Admitted { export: export.cloned(), keys: state.exports.keys().copied(), ..Admitted::default() };
        Some(Self { state, requester, export, steps_left: Cell::new(STEPS_MAX) })
    }

    /// Like [`Self::new`], but also `None` unless the requester has opened this session.
    pub fn of_session(state: &'a State, requester: &'a Requester, session: SessionId) -> Option<Self> {
        let owner = state.sessions.owner(session)?;
        let gate = Self::new(state, requester)?;
        (owner == requester.id).then_some(gate)
    }

    pub(crate) fn root(&self) -> Option<InodeId> {
        self.export.map(|export| self.state.alias_of(export.root).unwrap_or(export.root))
    }

    /// Checks a change, and rewrites it by the export's rule. A second call changes nothing more.
    pub(crate) fn change(&self, caller: &mut Caller, op: &mut Op) -> Result<(), Refusal> {
        if self.requester.is_gateway {
            return gateway_change(op);
        }
        let Some(Export { rule, .. }) = self.export else { return self.compaction(op) };
        rule.admit(caller, op)?;
        let mut reached = Vec::new();
        match *op {
            Op::CopyRange { source, source_view, inode, .. } if source_view != View::Live => {
                reached.extend([self.reach_past(source_view, source), self.reach(inode)])
            }
            // `map` cannot omit a field, because it changes the type of each.
            _ => _ = op.clone().map(|inode| reached.push(self.reach(inode))),
        }
        // `Stale` sorts before `AccessDenied`, so an inode outside the export always decides.
        reached.into_iter().filter_map(Result::err).min().map_or(Ok(()), Err)?;
        rule.restrict(op)?;
        self.operation(op)
    }

    /// The rules of each operation that depend on the state. `apply` checks that slices are the session's.
    fn operation(&self, op: &mut Op) -> Result<(), Refusal> {
        match op {
            Op::SetAttr { inode, change } => {
                if change.by_handle {
                    self.may_use(*inode, Access::WRITE)?;
                }
            }
            Op::GrantSlices { inode, .. }
            | Op::Commit { inode, .. }
            | Op::Punch { inode, .. }
            | Op::Lengthen { inode, .. } => self.may_use(*inode, Access::WRITE)?,
            Op::CopyRange { source, source_view, inode, .. } => {
                // `apply` checks the permissions in other views.
                if *source_view == View::Live {
                    self.may_use(*source, Access::READ)?;
                }
                self.may_use(*inode, Access::WRITE)?;
            }
            Op::Lock { inode, .. } => self.may_lock(*inode)?,
            Op::SetAccessTimes { times } => {
                let may_read = |inode| self.reach(inode).and_then(|()| self.may_read(inode)).is_ok();
                times.retain(|time| plant!("access-times-unchecked", may_read(time.inode), true));
                times.first().ok_or(Refusal::Stale)?;
            }
            Op::Batch(batch) => self.batch(batch)?,
            // The quota of the export's own directory is the operator's.
            Op::SetQuota { directory, .. } => {
                if Some(self.state.alias_of(*directory).unwrap_or(*directory)) == self.root() {
                    return Err(Refusal::NotPermitted);
                }
            }
            Op::Compact { .. }
            | Op::StoreInline { .. }
            | Op::Rewrite { .. }
            | Op::SetRetention { .. }
            | Op::PurgeTrash { .. } => {
                return Err(Refusal::NotPermitted);
            }
            Op::Create { .. }
            | Op::CreateUnnamed { .. }
            | Op::Mknod { .. }
            | Op::Mkdir { .. }
            | Op::Symlink { .. }
            | Op::Unlink { .. }
            | Op::Rmdir { .. }
            | Op::Rename { .. }
            | Op::Link { .. }
            | Op::AbandonSlices { .. }
            | Op::SetClass { .. }
            | Op::SetXattr { .. }
            | Op::RemoveXattr { .. }
            | Op::Unlock { .. }
            | Op::SetFlags { .. } => {}
        }
        Ok(())
    }

    /// An export chooses only among the classes of its grant, and takes no file from its key. With `quotas`, its
    /// subdirectories are claims, whose users choose nothing.
    pub(crate) fn choice(
        &self,
        caller: &Caller,
        inode: InodeId,
        class: FileClass,
        classes: &Classes,
    ) -> Result<(), Refusal> {
        let export = self.export.ok_or(Refusal::NotPermitted)?;
        let keeps_key = |attr: Attr| {
            let is_known = attr.class.plain().is_some() || classes.definition(attr.class).is_some();
            is_known && classes.check_keeps_key(attr.class, class).is_ok()
        };
        // Its files would keep their class, and could then follow it into a directory that demands the key.
        let hides_files = |attr: Attr| {
            inode.kind() == IdKind::Directory
                && classes.check_keeps_key(class, attr.class).is_err()
                && !self.state.namespace.is_empty_directory(inode)
        };
        let may_choose = export.classes.contains(&classes.name_of(class))
            && (caller.is_root() || !export.rule.quotas)
            && self.state.attr(inode).is_none_or(|attr| keeps_key(attr) && !hides_files(attr));
        if plant!("export-chooses-any-class", may_choose, true) { Ok(()) } else { Err(Refusal::NotPermitted) }
    }

    /// Checks the reach of a batch. `apply` confines each change, and checks that the directories in `used` cover it.
    ///
    /// Its changes take effect even in a directory that has left the reach, and the leader recalls that. They give the
    /// mount nothing new: no other session has seen or changed the directory since it was delegated.
    fn batch(&self, batch: &mut LocalBatch) -> Result<(), Refusal> {
        if self.export.is_some_and(Export::shows_everything) {
            return Ok(());
        }
        self.batch_files(batch)?;
        self.steps_left.set(BATCH_STEPS_MAX);
        let mut reached = BTreeSet::new();
        // It tries them all, so that the server can ask the other groups at once.
        let (spares, used): (Vec<InodeId>, Vec<InodeId>) =
            batch.used.iter().copied().partition(|directory| self.state.delegations.is_spare(*directory));
        let listed = used.iter().chain(&batch.wanted).copied();
        let mut out_of_reach =
            Vec::from_iter(listed.filter(|directory| !self.reaches_next(*directory, &mut reached)));
        if used.iter().any(|directory| out_of_reach.contains(directory)) {
            if !self.requester.is_undecided() {
                plant!("closed-directory-refuses-its-batch", (), return Err(Refusal::Stale));
            }
            // The new directories may be below it.
            out_of_reach.extend(spares);
            batch.spares = 0;
        }
        batch.wanted.retain(|directory| !out_of_reach.contains(directory));
        self.requester.admitted().out_of_reach = Some(out_of_reach);
        if self.requester.verdicts().is_complete {
            self.requester.take_undecided();
        }
        Ok(())
    }

    /// A file needs its tag unless an earlier change creates it. If that change lies, `apply` stops there.
    fn batch_files(&self, batch: &LocalBatch) -> Result<(), Refusal> {
        let mut known = BTreeSet::new();
        for change in &batch.changes {
            let (named, created) = match &change.action {
                LocalAction::Op { op, created } => (op.inodes(), *created),
                LocalAction::Append(append) => ([Some(append.inode), None], None),
            };
            for inode in named.into_iter().flatten() {
                if inode.kind() == IdKind::File && known.insert(inode) {
                    self.has_tag(Tagged::File(inode))?;
                }
            }
            known.extend(created);
        }
        Ok(())
    }

    /// Checks one of many directories. `reached` collects their ancestors, so that each costs only one step.
    fn reaches_next(&self, directory: InodeId, reached: &mut BTreeSet<InodeId>) -> bool {
        if directory.kind() != IdKind::Directory || self.reach_below(directory, reached).is_err() {
            return false;
        }
        let mut next = Some(self.state.alias_of(directory).unwrap_or(directory));
        while let Some(at) = next
            && Some(at) != self.root()
            && self.state.layout.owns(at)
            && reached.insert(at)
        {
            next = self.state.namespace.recorded_parent(at);
        }
        true
    }

    /// A worker may only replace the slices of its jobs.
    fn compaction(&self, op: &Op) -> Result<(), Refusal> {
        let has_slice = |slice| self.has_tag(Tagged::Slice(slice));
        match op {
            Op::AbandonSlices { .. } => Ok(()),
            Op::GrantSlices { inode, .. } => self.has_tag(Tagged::File(*inode)),
            Op::Compact { inode, replaced, .. } => {
                self.has_tag(Tagged::File(*inode))?;
                replaced.iter().try_for_each(|extent| has_slice(extent.slice))
            }
            Op::StoreInline { places, .. } => places.iter().try_for_each(|place| has_slice(place.inline)),
            Op::Rewrite { old, .. } => has_slice(*old),
            _ => Err(Refusal::NotPermitted),
        }
    }

    /// Checks a request that needs no log entry, and rewrites it by the export's rule.
    pub(crate) fn read(&self, session: SessionId, request: &mut ReadRequest) -> Result<(), Refusal> {
        let rule = self.export.map(|export| export.rule);
        if let Some(rule) = rule {
            rule.permit(operations::of_read(request))?;
        }
        let may_write =
            || if rule.is_some_and(|rule| rule.writable) { Ok(()) } else { Err(Refusal::ReadOnly) };
        match request {
            ReadRequest::KeepAlive | ReadRequest::Release { .. } => Ok(()),
            ReadRequest::Admit => {
                let mut own = self.state.sessions.of_principal(self.requester.id);
                if own.nth(SESSIONS_MAX - 1).is_some() { Err(Refusal::NoSpace) } else { Ok(()) }
            }
            ReadRequest::Query { caller, query, attrs_wanted, siblings, .. } => {
                siblings.retain(|inode| self.surely_reaches(*inode));
                self.reach(query.inode())?;
                if matches!(query, Query::ReadDir { .. })
                    && self.may_use(query.inode(), Access::EXECUTE).is_err()
                {
                    *attrs_wanted = false;
                    self.requester.admitted().lists_names_only = true;
                }
                *caller = rule.ok_or(Refusal::Stale)?.squash_caller(caller);
                self.query(session, query)
            }
            ReadRequest::Open { caller, inode, access, writes, is_ahead, .. } => {
                self.reach(*inode)?;
                // The audit log would miss the program's own open.
                if *is_ahead && rule.is_some_and(|rule| rule.audit) {
                    return Err(Refusal::NotPermitted);
                }
                *caller = rule.ok_or(Refusal::Stale)?.squash_caller(caller);
                if *writes || access.contains(Access::WRITE) { may_write() } else { Ok(()) }
            }
            ReadRequest::Attach { inodes, writes, .. } => {
                inodes.retain(|inode| self.surely_reaches(*inode));
                writes.retain(|_| may_write().is_ok());
                Ok(())
            }
            ReadRequest::Recalls(poll) => {
                // Claims are granted all or none.
                poll.claims.take_if(|claims| claims.keys().any(|inode| !self.surely_reaches(*inode)));
                Ok(())
            }
            ReadRequest::LockWait(wait) => {
                self.reach(wait.inode)?;
                self.may_lock(wait.inode)?;
                if wait.lock.held.exclusive { may_write() } else { Ok(()) }
            }
            ReadRequest::Capability { slice, right: PartRight::Read } if self.requester.is_gateway => {
                in_volume(slice.slot())
            }
            ReadRequest::Capability { slice, right: PartRight::Read } => self.has_tag(Tagged::Slice(*slice)),
            ReadRequest::Capability { slice, right: PartRight::Write } => {
                let is_own = self.state.slice_state(*slice) == SliceState::Pending(session);
                if is_own { Ok(()) } else { Err(Refusal::NotPending) }
            }
        }
    }

    fn query(&self, own: SessionId, query: &mut Query) -> Result<(), Refusal> {
        match query {
            Query::Map { inode, .. } => {
                return self.may_read(*inode);
            }
            Query::GetLock { session, .. } => *session = own,
            Query::Lookup { .. }
            | Query::GetAttr { .. }
            | Query::ReadDir { .. }
            | Query::ReadLink { .. }
            | Query::Parent { .. }
            | Query::Access { .. }
            | Query::GetXattr { .. }
            | Query::Usage { .. }
            | Query::Space { .. }
            | Query::ListXattr { .. } => {}
        }
        Ok(())
    }

    /// How many bytes of a range a map may show. It ends before a slice with bytes that the file never had.
    /// `None` if the range begins with one.
    pub(crate) fn map_length(&self, inode: InodeId, offset: u64, length: u64) -> Option<u64> {
        if self.export.is_some_and(Export::shows_everything) {
            return Some(length);
        }
        let mut extents =
            self.state.extents_in(inode, offset, offset.saturating_add(length)).take(EXTENTS_MAX);
        match extents.find(|extent| self.state.is_mixed_for(inode, extent.slice)) {
            Some(mixed) => mixed.offset.checked_sub(offset).filter(|length| *length > 0),
            None => Some(length),
        }
    }

    /// For a request that goes on without the inode, and so must not be repeated.
    fn surely_reaches(&self, inode: InodeId) -> bool {
        let reached = self.reach(inode);
        self.requester.take_undecided();
        reached.is_ok()
    }

    /// May a mount name this inode? A worker reaches none.
    pub(super) fn reach(&self, inode: InodeId) -> Result<(), Refusal> {
        self.reach_below(inode, &BTreeSet::new())
    }

    fn reach_below(&self, inode: InodeId, reached: &BTreeSet<InodeId>) -> Result<(), Refusal> {
        let export = self.export.ok_or(Refusal::Stale)?;
        if export.shows_everything() {
            return Ok(());
        }
        if inode.kind() == IdKind::File {
            return self.has_tag(Tagged::File(inode));
        }
        let Climb { end, is_closed } = Climb::up_to(self.state, export, inode, reached, &self.steps_left);
        match end {
            ClimbEnd::ExportRoot => {}
            ClimbEnd::ClusterRoot | ClimbEnd::Nowhere => return Err(Refusal::Stale),
            ClimbEnd::Undecided(why) => plant!("climb-ends-with-its-group", self.requester.verdict(why)?, ()),
        }
        // The refusal to search comes last: it must not reveal a directory outside the export.
        if is_closed { Err(Refusal::AccessDenied) } else { Ok(()) }
    }

    /// The limits that `df` shows: only those of quotas in the export.
    pub(crate) fn space(&self, inode: InodeId) -> Outcome {
        let top = self.root().unwrap_or(InodeId::ROOT);
        let outer = self.state.quotas_over(top);
        let is_shown =
            |quota| quota == top || (!outer.contains(&quota) && self.reach(quota) != Err(Refusal::Stale));
        space(self.state, inode, &is_shown)
    }

    pub(super) fn has_tag(&self, tagged: Tagged) -> Result<(), Refusal> {
        // Tags do not expire, and a retired chunk server keeps its credential.
        let is_retired =
            |server| self.state.disks.mode(server).is_retired && !self.state.disks.has_disks(server);
        if self.requester.server.is_some_and(is_retired) {
            return Err(Refusal::Stale);
        }
        // A cluster without keys has no exports, and has given its workers no tags.
        let Some(keys) = self.state.exports.keys() else { return Ok(()) };
        let tag = keys.tag_key.tag(self.requester.id, tagged);
        if self.requester.tags.get(&tagged) == Some(&tag) { Ok(()) } else { Err(Refusal::Stale) }
    }

    fn may_read(&self, inode: InodeId) -> Result<(), Refusal> {
        self.may_use(inode, Access::READ).or_else(|_| self.may_use(inode, Access::EXECUTE))
    }

    fn may_lock(&self, inode: InodeId) -> Result<(), Refusal> {
        self.may_read(inode).or_else(|_| self.may_use(inode, Access::WRITE))
    }

    pub(super) fn may_use(&self, inode: InodeId, access: Access) -> Result<(), Refusal> {
        self.export.map_or(Ok(()), |export| may_use(self.state, &export.rule, inode, access))
    }
}

/// A gateway changes files only by the commands of volumes.
fn gateway_change(op: &Op) -> Result<(), Refusal> {
    match op {
        Op::GrantSlices { .. } => in_volume(op.slot()),
        Op::AbandonSlices { .. } => Ok(()),
        // A withdrawal needs this reply.
        Op::SetAttr { .. } => Err(Refusal::Stale),
        _ => Err(Refusal::NotPermitted),
    }
}

fn in_volume(slot: Slot) -> Result<(), Refusal> {
    if plant!("gateway-leaves-volumes", slot.volume().is_some(), true) { Ok(()) } else { Err(Refusal::Stale) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::capability::Key;
    use mooseng_core::class::{ClassDefinition, ClassId, Since};
    use mooseng_core::export::ExportRule;
    use mooseng_core::id::{ServerId, Slot};
    use mooseng_core::identity::Principal;
    use mooseng_core::namespace::{Answer, AttrChange, QuotaLimits};
    use mooseng_meta_state::command::{CommandKind, Reply};
    use mooseng_meta_state::exports::ExportCommand;
    use mooseng_meta_state::fixtures::{apply_next, batches, mutate, name};
    use mooseng_meta_state::{ServerMode, StateConfig};

    fn with_keys(mut state: State) -> State {
        let rotation = ExportCommand::RotateKeys { epoch: 1, key: Key([1; 32]) };
        apply_next(&mut state, CommandKind::Export(rotation));
        state
    }

    fn mkdir(parent: InodeId) -> Op {
        Op::Mkdir { parent, name: name("d"), mode: 0o777, umasked: 0, uid: 0, gid: 0 }
    }

    fn make_directory(state: &mut State, parent: InodeId) -> InodeId {
        let Ok(Answer::Attr(made)) = mutate(state, SessionId(1), mkdir(parent)) else { panic!("no mkdir") };
        made.inode
    }

    /// Grants a squashed export of `/`, and returns its mount, which has no tags.
    fn grant_root(state: &mut State, name: &str) -> Requester {
        grant_root_with(state, name, ExportRule { writable: true, ..ExportRule::default() })
    }

    fn grant_root_with(state: &mut State, name: &str, rule: ExportRule) -> Requester {
        let principal = format!("mount/{name}.5f1c09ab").parse().unwrap();
        let root = InodeId::ROOT;
        let export = Export { principal, root, path: "/".into(), rule, classes: Vec::new(), broker: None };
        assert_eq!(export.name(), name);
        let mount = Requester::new(&export.principal, None).unwrap();
        assert_eq!(apply_next(state, CommandKind::Export(ExportCommand::Grant(export))), Reply::Done);
        mount
    }

    #[test]
    fn a_squashed_export_of_the_root_needs_tags() {
        let mut state = with_keys(State::new(StateConfig::default()));
        let file = InodeId::new(0, IdKind::File, Slot::default(), 7).unwrap();
        let mount = grant_root(&mut state, "anna");
        let gate = Gate::new(&state, &mount).unwrap();
        assert_eq!(gate.reach(file), Err(Refusal::Stale));
        let mut request = ReadRequest::Query {
            caller: Caller::ROOT,
            query: Query::GetAttr { inode: InodeId::ROOT },
            lease_wanted: true,
            attrs_wanted: false,
            siblings: vec![file, InodeId::ROOT],
        };
        assert_eq!(gate.read(SessionId(1), &mut request), Ok(()));
        assert!(matches!(request, ReadRequest::Query { siblings, .. } if siblings == [InodeId::ROOT]));
    }

    #[test]
    fn an_export_changes_quotas_only_with_the_option_and_below_its_root() {
        let mut state = with_keys(batches::with_mounts());
        let plain = grant_root(&mut state, "anna");
        let rule = ExportRule { writable: true, quotas: true, ..ExportRule::default() };
        let trusted = grant_root_with(&mut state, "k8s", rule);
        let below = make_directory(&mut state, InodeId::ROOT);
        for (mount, directory, expected) in [
            (&plain, below, Err(Refusal::NotPermitted)),
            (&trusted, InodeId::ROOT, Err(Refusal::NotPermitted)),
            (&trusted, below, Ok(())),
        ] {
            let mut op = Op::SetQuota { directory, limits: QuotaLimits::default() };
            let mut caller = Caller::ROOT;
            assert_eq!(Gate::new(&state, mount).unwrap().change(&mut caller, &mut op), expected);
        }
    }

    #[test]
    fn an_export_chooses_only_a_granted_class_that_keeps_the_key() {
        let mut state = with_keys(batches::with_mounts());
        let define =
            |name, key| ClassDefinition::parse(name, &["copies=2"], Since::Write, Some(key)).unwrap();
        let definitions = [define("acme", "acme"), define("cold", "acme"), define("other", "other")];
        let classes = Classes((1..).filter_map(ClassId::new).zip(definitions).collect());
        let class = |text| classes.parse(text).unwrap();
        mutate(&mut state, SessionId(1), Op::SetClass { inode: InodeId::ROOT, class: class("acme") })
            .unwrap();
        let mount = grant_root(&mut state, "anna");
        let mut export = state.exports.get(mount.id).unwrap().clone();
        export.classes = ["cold", "other", "copies=3"].map(String::from).into();
        let may_choose = |export, uid, text| {
            let gate = Gate { export: Some(export), ..Gate::new(&state, &mount).unwrap() };
            gate.choice(&Caller { uid, ..Caller::ROOT }, InodeId::ROOT, class(text), &classes).is_ok()
        };
        let chosen = ["cold", "acme", "other", "copies=3"].map(|text| may_choose(&export, 7, text));
        assert_eq!(chosen, [true, false, false, false]);
        let with_claims = Export { rule: ExportRule { quotas: true, ..export.rule }, ..export.clone() };
        assert_eq!([0, 7].map(|uid| may_choose(&with_claims, uid, "cold")), [true, false]);
    }

    #[test]
    fn a_batch_obtains_only_directories_in_reach_and_names_only_files_that_it_has_created() {
        let mut state = with_keys(State::new(StateConfig::default()));
        let mount = grant_root(&mut state, "anna");
        let gate = Gate::new(&state, &mount).unwrap();
        let [file, outside] =
            [IdKind::File, IdKind::Directory].map(|kind| InodeId::new(0, kind, Slot::default(), 7).unwrap());
        let create = Op::Create {
            parent: InodeId::ROOT,
            name: name("a"),
            mode: 0o644,
            umasked: Default::default(),
            uid: 0,
            gid: 0,
        };
        let touch = Op::SetAttr { inode: file, change: AttrChange::default() };
        let changes = vec![batches::local(create, Some(file)), batches::local(touch, None)];
        let mut batch = batches::batch(&state, SessionId(1), changes);
        batch.wanted = vec![outside, InodeId::ROOT];
        assert_eq!(gate.batch(&mut batch), Ok(()));
        assert_eq!(batch.wanted, [InodeId::ROOT]);
        batch.used = vec![InodeId::ROOT, outside];
        assert_eq!(gate.batch(&mut batch), Ok(()));
        assert_eq!((batch.changes.len(), mount.take_out_of_reach()), (2, vec![outside]));
        batch.changes.reverse();
        assert_eq!(gate.batch(&mut batch), Err(Refusal::Stale));

        batch.changes = vec![batches::local(mkdir(outside), None)];
        batch.used = vec![outside];
        batch.spares = 1;
        assert_eq!(gate.batch(&mut batch), Ok(()));
        assert_eq!((batch.spares, mount.take_out_of_reach()), (0, vec![outside]));
    }

    #[test]
    fn a_batch_reaches_the_deepest_directory_that_its_mount_can_make() {
        let mut state = with_keys(batches::with_mounts());
        let mount = grant_root(&mut state, "anna");
        let depth_max = 8;
        let deepest = (0..=depth_max).fold(InodeId::ROOT, |parent, _| make_directory(&mut state, parent));
        let touch = Op::SetAttr { inode: deepest, change: AttrChange::default() };
        let changes = vec![batches::local(touch, None)];
        let mut batch =
            LocalBatch { used: vec![deepest], spares: 1, ..batches::batch(&state, SessionId(1), changes) };
        let gate = Gate::new(&state, &mount).unwrap();
        gate.steps_left.set(depth_max);
        assert_eq!(gate.batch(&mut batch), Ok(()));
        assert_eq!((batch.changes.len(), batch.spares), (1, 1));
    }

    #[test]
    fn the_worker_of_a_retired_server_loses_its_rights() {
        let (mut state, server) = (State::new(StateConfig::default()), ServerId(101));
        let worker = Requester::new(&Principal::chunk(server), None).unwrap();
        let grant = Op::GrantSlices { inode: InodeId::ROOT, count: 1 };
        assert_eq!(Gate::new(&state, &worker).unwrap().compaction(&grant), Ok(()));
        state.disks.set_mode(server, ServerMode { is_retired: true, ..ServerMode::default() });
        assert_eq!(Gate::new(&state, &worker).unwrap().compaction(&grant), Err(Refusal::Stale));
    }
}
