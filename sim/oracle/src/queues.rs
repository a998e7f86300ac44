//! The oracles of write-behind. They follow each local change from its mount's queue to the log, or to its loss.
//!
//! | oracle | property |
//! |---|---|
//! | `prefix` | The log has a prefix of each queue, with all that was synced. |
//! | `delegations` | A local change has its delegation. Every mount sees it, and others see it only once it is committed. |
//! | `predicted` | A change has the result that its mount has shown, apart from the times that the leader may clamp. |
//! | `losses` | Each end of a tenure has a permitted cause, and the next `syncfs` reports each loss. |
//! | `unharmed` | Before the first fault, no mount loses a tenure, a session or a change. |
//! | `late` | A living mount commits each queued file, under its name or in lost+found, and neither removes nor exposes the work of another. |

mod late;

use crate::Promise;
use late::Lateness;
use mooseng_client::write_behind::{QueueError, QueueEvent};
use mooseng_core::delegation::{Credit, LocalAction, LocalChange};
use mooseng_core::id::{GroupId, IdKind, InodeId, SessionId};
use mooseng_core::namespace::rules::Prediction;
use mooseng_core::namespace::{Answer, Attr, Name, Op, Refusal};
use mooseng_core::time::WallTime;
use mooseng_meta_state::State;
use mooseng_meta_state::command::CommandKind;
use std::collections::{BTreeMap, BTreeSet};

/// An oracle's name, and the guarantee that it checks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Property(pub &'static str, pub Promise);

pub const PREFIX: Property = Property("prefix", Promise(2));
pub const DELEGATIONS: Property = Property("delegations", Promise(1));
pub const PREDICTED: Property = Property("predicted", Promise(1));
pub const LOSSES: Property = Property("losses", Promise(2));
pub const UNHARMED: Property = Property("unharmed", Promise(2));
pub const LATE: Property = Property("late", Promise(2));

pub type Judged = Result<(), (Property, String)>;
/// The newest state of each group.
pub type States = BTreeMap<GroupId, State>;

impl Property {
    pub fn require(self, holds: bool, what: impl FnOnce() -> String) -> Judged {
        if holds { Ok(()) } else { Err((self, what())) }
    }
}

/// What a call reads.
#[derive(Clone, Debug)]
pub enum Subject {
    Entry(InodeId, Name),
    Mode(InodeId),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Value {
    Entry(Option<InodeId>),
    Mode(u16),
}

impl Subject {
    fn committed(&self, state: &State) -> Option<Value> {
        match self {
            Self::Entry(parent, name) if state.layout.owns(*parent) => {
                Some(Value::Entry(state.find(*parent, name).ok().map(|(_, inode)| inode)))
            }
            Self::Mode(inode) if state.layout.owns(*inode) => Some(Value::Mode(state.attr(*inode)?.mode)),
            _ => None,
        }
    }

    fn predicted(&self, prediction: &Prediction) -> Option<Value> {
        match self {
            Self::Entry(parent, name) => {
                let (.., inode) =
                    prediction.entries.iter().find(|entry| entry.0 == *parent && entry.1 == *name)?;
                Some(Value::Entry(*inode))
            }
            Self::Mode(inode) => {
                Some(Value::Mode(prediction.attrs.iter().find(|attr| attr.inode == *inode)?.mode))
            }
        }
    }
}

#[derive(Default)]
pub struct QueueOracles {
    mounts: Vec<WatchedMount>,
    /// The sessions that have queued a change.
    sessions: BTreeSet<SessionId>,
    /// Oldest first.
    unapplied: Vec<Unapplied>,
    /// The reads in flight, by the tick at which they began.
    reads: BTreeMap<u64, Read>,
    unserved: Vec<Unserved>,
    ticks: u64,
    has_had_fault: bool,
    /// The files that late changes have created, each with the id that its program has seen.
    origins: BTreeMap<InodeId, InodeId>,
    /// The ended tenures, each with the inodes of its queue that other requests have changed since.
    overtaken: BTreeSet<(u64, InodeId)>,
    /// What queued changes have added after a quota had refused them.
    late_credit: Credit,
}

/// A command that only followers have applied. It has no reply yet, and the leader still serves the older state.
struct Unserved {
    before: State,
    after: State,
}

/// What may happen to a mount.
#[derive(Clone, Copy, Debug, Default)]
pub struct Surroundings {
    /// Without rivals, no fault justifies a revocation.
    pub has_rivals: bool,
    pub has_export: bool,
    /// A quota or an operator may keep it from the lost+found of its export.
    pub may_lack_lost_and_found: bool,
}

impl Surroundings {
    /// Other mounts use its directories, and it has no export.
    pub const WITH_RIVALS: Self =
        Self { has_rivals: true, has_export: false, may_lack_lost_and_found: false };
}

struct WatchedMount {
    surroundings: Surroundings,
    has_unreported_loss: bool,
    /// The log has refused a change of its current late commit.
    has_refusal: bool,
}

/// A local change that no replica has applied.
struct Unapplied {
    mount: usize,
    session: SessionId,
    group: GroupId,
    tenure: u64,
    number: u64,
    tick: u64,
    change: LocalChange,
    prediction: Prediction,
    /// The leader has ended its tenure.
    is_revoked: bool,
    /// Set once its mount has given up the tenure. A batch in flight may still apply it.
    late: Option<Lateness>,
}

struct Read {
    mount: usize,
    subject: Subject,
    /// The values that the subject has had for this mount since the call began.
    allowed: BTreeSet<Value>,
    /// Those that it has had in the queue of another mount, and in the log. A value that is in both is allowed, too.
    queued: BTreeSet<Value>,
    committed: BTreeSet<Value>,
    /// A transaction takes effect before all its groups show that.
    has_met_intent: bool,
}

impl QueueOracles {
    /// Returns the mount's number.
    pub fn add_mount(&mut self, surroundings: Surroundings) -> usize {
        self.mounts.push(WatchedMount { surroundings, has_unreported_loss: false, has_refusal: false });
        self.mounts.len() - 1
    }

    pub fn on_fault(&mut self) {
        self.has_had_fault = true;
    }

    pub fn has_had_fault(&self) -> bool {
        self.has_had_fault
    }

    /// Has a mount created the file under a tenure that lasts, and not committed it yet?
    pub fn is_queued(&self, file: InodeId) -> bool {
        self.unapplied.iter().any(|one| one.created() == Some(file) && one.is_in_time())
    }

    /// Advances the clock that orders calls and local changes.
    pub fn tick(&mut self) -> u64 {
        self.ticks += 1;
        self.ticks
    }

    pub fn on_event(&mut self, mount: usize, event: &QueueEvent, states: &States) -> Judged {
        match event {
            QueueEvent::Queued { session, group, number, change, prediction } => {
                let tick = self.tick();
                self.sessions.insert(*session);
                self.unapplied.push(Unapplied {
                    mount,
                    session: *session,
                    group: *group,
                    tenure: states.get(group).map_or(0, |state| state.delegations.tenure(*session)),
                    number: *number,
                    tick,
                    change: LocalChange::clone(change),
                    prediction: Prediction::clone(prediction),
                    is_revoked: false,
                    late: None,
                });
                for directory in &prediction.directories {
                    let holder = states.get(group).and_then(|state| state.delegations.holder(*directory));
                    DELEGATIONS.require(holder == Some(*session), || {
                        format!("{session:?} does not hold {directory:?}, but queues {change:?}")
                    })?;
                }
            }
            QueueEvent::Committed { group, through } => {
                self.end_late(mount, *group)?;
                self.require_applied(mount, "a reply", |one| one.group == *group && one.number <= *through)?;
            }
            QueueEvent::Late { group, cause, .. } => self.on_tenure_ended(mount, *group, *cause)?,
            QueueEvent::Lost { group, loss } => {
                self.mounts[mount].has_unreported_loss = true;
                self.on_loss(mount, *group, loss)?;
            }
        }
        self.follow_reads(states);
        Ok(())
    }

    fn on_tenure_ended(&mut self, mount: usize, group: GroupId, cause: QueueError) -> Judged {
        let mut is_revoked = true;
        let mut is_in_volume = false;
        let mut has_upload = false;
        for one in self.unapplied.iter_mut().filter(|one| one.mount == mount && one.group == group) {
            one.late = Some(Lateness::Waiting);
            is_revoked &= one.is_revoked;
            is_in_volume |= one.is_in_volume();
            has_upload |= matches!(&one.change.action, LocalAction::Append(append) if !append.is_inline());
        }
        let has_rivals = self.mounts[mount].surroundings.has_rivals;
        let is_permitted = match cause {
            QueueError::Revoked => is_revoked && has_rivals,
            QueueError::SessionLost => true,
            QueueError::NotStored => has_upload,
            QueueError::Refused(Refusal::ReadOnly) => is_in_volume,
            QueueError::Refused(_) | QueueError::Dependent | QueueError::Unmounted | QueueError::Failed => {
                false
            }
        };
        let what = || {
            format!(
                "mount {mount} loses its tenure in {group}: {cause:?} (revoked: {is_revoked}, rivals: {has_rivals})"
            )
        };
        UNHARMED.require(self.has_had_fault, what)?;
        LOSSES.require(is_permitted, what)
    }

    /// The first replica of `group` has applied a command, and `states` shows that.
    pub fn on_command(&mut self, group: GroupId, kind: &CommandKind, states: &States) -> Judged {
        let Some(state) = states.get(&group) else { return Ok(()) };
        match kind {
            CommandKind::Mutate { session, op: Op::Batch(_), .. } if self.sessions.contains(session) => {
                self.on_batch(*session, state)?
            }
            CommandKind::Revoke { sessions } | CommandKind::ExpireSessions { sessions }
                if !self.has_had_fault && sessions.iter().any(|session| self.sessions.contains(session)) =>
            {
                return Err((UNHARMED, format!("without a fault, {group} applies {kind:?}")));
            }
            _ => {
                for one in self.unapplied.iter_mut().filter(|one| one.group == group) {
                    one.is_revoked |= state.delegations.tenure(one.session) != one.tenure;
                }
            }
        }
        self.follow_reads(states);
        check_covered_files(state)
    }

    /// Reads may miss a command until the leader has applied it, too. That excuses no batch: its calls have returned.
    pub fn on_transition(&mut self, kind: &CommandKind, before: State, after: &State) {
        self.find_overtaken(kind, &before, after);
        if !self.mounts.is_empty() && !matches!(kind, CommandKind::Mutate { op: Op::Batch(_), .. }) {
            self.unserved.push(Unserved { before, after: after.clone() });
        }
    }

    /// `served` has the last index that the leader of each group has applied.
    pub fn on_served(&mut self, served: &BTreeMap<GroupId, u64>) {
        self.unserved.retain(|one| served.get(&one.after.layout.group()) < Some(&one.after.applied()));
    }

    fn on_batch(&mut self, session: SessionId, state: &State) -> Judged {
        let rule = state.session_rule(session);
        let mut expected = BTreeMap::<InodeId, Attr>::new();
        for applied in state.last_batch() {
            let action = &applied.change.action;
            let head = self
                .unapplied
                .iter()
                .position(|one| one.session == session && one.group == state.layout.group());
            let head =
                head.ok_or_else(|| (PREFIX, format!("the log has a change that is not queued: {action:?}")))?;
            let Unapplied { change, prediction, is_revoked, .. } = self.unapplied.remove(head);
            let is_next = change
                .confined(rule.as_ref())
                .is_ok_and(|own| is_logged_as(&own.action, action) && own.caller == applied.change.caller);
            PREFIX.require(is_next, || format!("the log has {:?} instead of {change:?}", applied.change))?;
            DELEGATIONS.require(!is_revoked, || format!("the log has a revoked change: {action:?}"))?;
            match (&prediction.answer, &applied.answer) {
                (Answer::Attr(predicted), Answer::Attr(actual)) => compare(*predicted, *actual)?,
                (predicted, actual) => PREDICTED
                    .require(predicted == actual, || format!("{actual:?} was predicted as {predicted:?}"))?,
            }
            expected.extend(prediction.attrs.iter().map(|attr| (attr.inode, *attr)));
            if let Some(directory) = prediction.removed {
                expected.remove(&directory);
            }
        }
        for (inode, predicted) in expected {
            match state.attr(inode) {
                Some(actual) => compare(predicted, actual)?,
                None => {
                    PREDICTED.require(predicted.links == 0, || format!("{predicted:?} does not exist"))?
                }
            }
        }
        Ok(())
    }

    /// An `fsync` of a file or directory, called at the tick `began`, has succeeded.
    pub fn on_fsync(&self, mount: usize, began: u64, inode: InodeId) -> Judged {
        self.require_applied(mount, "fsync", |one| {
            let Prediction { attrs, directories, .. } = &one.prediction;
            one.tick < began && (directories.contains(&inode) || attrs.iter().any(|attr| attr.inode == inode))
        })
    }

    pub fn on_syncfs(&mut self, mount: usize, began: u64, has_failed: bool) -> Judged {
        let has_loss = std::mem::take(&mut self.mounts[mount].has_unreported_loss);
        if has_failed {
            return Ok(());
        }
        LOSSES.require(!has_loss, || "syncfs does not report a loss".to_owned())?;
        self.require_applied(mount, "syncfs", |one| one.tick < began)
    }

    fn require_applied(&self, mount: usize, after: &str, is_due: impl Fn(&Unapplied) -> bool) -> Judged {
        match self.unapplied.iter().find(|one| one.mount == mount && is_due(one)) {
            Some(one) => Err((PREFIX, format!("after {after}, the log lacks {:?}", one.change))),
            None => Ok(()),
        }
    }

    /// Returns the number for [`Self::end_read`].
    pub fn begin_read(&mut self, mount: usize, subject: Subject, states: &States) -> u64 {
        let mut read = Read::new(mount, subject);
        read.follow(&self.unapplied, states);
        for Unserved { before, after } in &self.unserved {
            let old = read.subject.committed(before);
            if old != read.subject.committed(after) {
                read.allowed.extend(old);
            }
        }
        let number = self.tick();
        self.reads.insert(number, read);
        number
    }

    /// `found` is `None` if the call has failed.
    pub fn end_read(&mut self, number: u64, found: Option<Value>) -> Judged {
        let Read { mount, subject, allowed, has_met_intent, .. } =
            self.reads.remove(&number).expect("it has begun");
        DELEGATIONS.require(has_met_intent || found.is_none_or(|found| allowed.contains(&found)), || {
            format!("mount {mount} finds {found:?} for {subject:?}, instead of one of {allowed:?}")
        })
    }

    fn follow_reads(&mut self, states: &States) {
        for read in self.reads.values_mut() {
            read.follow(&self.unapplied, states);
        }
    }
}

impl Unapplied {
    fn is_in_time(&self) -> bool {
        !self.is_revoked && self.late.is_none()
    }

    fn is_in_volume(&self) -> bool {
        self.prediction.directories.iter().any(|directory| directory.volume().is_some())
    }

    fn created(&self) -> Option<InodeId> {
        if let LocalAction::Op { created, .. } = self.change.action { created } else { None }
    }
}

impl Read {
    fn new(mount: usize, subject: Subject) -> Self {
        let [allowed, queued, committed] = Default::default();
        Self { mount, subject, allowed, queued, committed, has_met_intent: false }
    }

    /// While a queue changes the subject, its mount sees the last prediction, and all others must wait for its commit.
    /// After the end of its tenure, the others see what is committed, and its own mount must wait.
    fn follow(&mut self, unapplied: &[Unapplied], states: &States) {
        self.has_met_intent |= states.values().any(|state| state.transactions.intents().next().is_some());
        let queued = unapplied
            .iter()
            .rev()
            .filter(|one| one.is_in_time() || one.mount == self.mount)
            .find_map(|one| Some((one, self.subject.predicted(&one.prediction)?)));
        let committed = states.values().find_map(|state| self.subject.committed(state));
        match queued {
            Some((one, value)) if one.mount != self.mount => _ = self.queued.insert(value),
            Some((one, value)) => self.allowed.extend(one.is_in_time().then_some(value)),
            None => self.allowed.extend(committed),
        }
        self.committed.extend(committed);
        self.allowed.extend(self.queued.intersection(&self.committed));
    }
}

fn compare(predicted: Attr, actual: Attr) -> Judged {
    let timeless = |attr: Attr| Attr { atime: WallTime(0), mtime: WallTime(0), ctime: WallTime(0), ..attr };
    PREDICTED.require(timeless(predicted) == timeless(actual), || {
        format!("{actual:?} was predicted as {predicted:?}")
    })
}

/// The leader may have sealed the bytes of an append. The users' reads check those.
fn is_logged_as(queued: &LocalAction, logged: &LocalAction) -> bool {
    let mut expected = queued.clone();
    if let (LocalAction::Append(own), LocalAction::Append(sealed)) = (&mut expected, logged)
        && sealed.key.is_some()
        && sealed.bytes.len() == own.bytes.len()
    {
        own.key = sealed.key;
        own.bytes = sealed.bytes.clone();
    }
    // The queued slices have only their ids and lengths.
    if let (LocalAction::Append(own), LocalAction::Append(stored)) = (&mut expected, logged)
        && !own.is_inline()
        && own.extents() == stored.extents()
    {
        own.slices.clone_from(&stored.slices);
        own.bytes.clear();
    }
    expected == *logged
}

/// A file in a delegated directory must be in its group, and have all its names there.
fn check_covered_files(state: &State) -> Judged {
    if !state.delegations.has_any() {
        return Ok(());
    }
    let mut names = BTreeMap::<(InodeId, InodeId), u32>::new();
    for (parent, _, inode) in state.namespace.names() {
        if inode.kind() == IdKind::File && state.delegations.holder(parent).is_some() {
            *names.entry((parent, inode)).or_default() += 1;
        }
    }
    for ((parent, file), count) in names {
        let links = state.attr(file).map(|attr| attr.links);
        DELEGATIONS.require(links == Some(count), || {
            format!("{file:?} has {links:?} links, and {count} in the delegated {parent:?}")
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::delegation::Cost;
    use mooseng_core::namespace::Caller;
    use mooseng_meta_state::StateConfig;
    use mooseng_sim_model::testing::{attr, create_in, file, name};

    const HOLDER: usize = 0;
    const RIVAL: usize = 1;

    fn states() -> States {
        [(GroupId::ROOT, State::new(StateConfig::default()))].into()
    }

    fn violated(judged: Judged) -> Option<Property> {
        judged.err().map(|(property, _)| property)
    }

    /// The holder has queued the creation of `/a`.
    fn with_create(has_rivals: bool) -> QueueOracles {
        let mut oracles = QueueOracles::default();
        assert_eq!(
            [has_rivals, true]
                .map(|has_rivals| oracles.add_mount(Surroundings { has_rivals, ..Surroundings::default() })),
            [HOLDER, RIVAL]
        );
        let action = LocalAction::Op { op: create_in(InodeId::ROOT, "a"), created: Some(file(2)) };
        let change = Box::new(LocalChange { caller: Caller::ROOT, time: WallTime(0), action });
        let prediction = Box::new(Prediction {
            answer: Answer::Attr(attr(file(2), 1, 1)),
            attrs: vec![attr(file(2), 1, 1)],
            entries: vec![(InodeId::ROOT, name("a"), Some(file(2)))],
            removed: None,
            directories: vec![InodeId::ROOT],
            cost: Cost::default(),
        });
        let event =
            QueueEvent::Queued { session: SessionId(1), group: GroupId::ROOT, number: 1, change, prediction };
        assert_eq!(
            violated(oracles.on_event(HOLDER, &event, &states())),
            Some(DELEGATIONS),
            "it holds nothing"
        );
        oracles
    }

    #[test]
    fn a_sync_covers_the_earlier_changes() {
        let mut oracles = with_create(true);
        let began = oracles.tick();
        assert_eq!(violated(oracles.on_fsync(HOLDER, began, file(2))), Some(PREFIX));
        assert_eq!(violated(oracles.on_syncfs(HOLDER, began, false)), Some(PREFIX));
        assert_eq!(violated(oracles.on_syncfs(HOLDER, 0, false)), None);
    }

    #[test]
    fn only_the_holder_reads_a_queued_name() {
        let mut oracles = with_create(true);
        let mut may_find = |mount, inode| {
            let read = oracles.begin_read(mount, Subject::Entry(InodeId::ROOT, name("a")), &states());
            oracles.end_read(read, Some(Value::Entry(inode))).is_ok()
        };
        assert!(may_find(HOLDER, Some(file(2))) && !may_find(HOLDER, None));
        assert!(!may_find(RIVAL, Some(file(2))) && !may_find(RIVAL, None));
    }

    #[test]
    fn the_end_of_a_tenure_needs_a_fault_a_revocation_and_a_rival() {
        let judge = |has_had_fault, is_revoked, has_rivals| {
            let mut oracles = QueueOracles { has_had_fault, ..with_create(has_rivals) };
            oracles.unapplied[0].is_revoked = is_revoked;
            violated(oracles.on_tenure_ended(HOLDER, GroupId::ROOT, QueueError::Revoked))
        };
        assert_eq!(judge(false, true, true), Some(UNHARMED));
        assert_eq!([judge(true, false, true), judge(true, true, false)], [Some(LOSSES); 2]);
        assert_eq!(judge(true, true, true), None);
    }

    #[test]
    fn a_late_file_may_be_dropped_neither_silently_nor_with_a_report() {
        let group = GroupId::ROOT;
        let changes = vec![(1, QueueError::Refused(Refusal::Exists))];
        let loss = Box::new(mooseng_client::write_behind::Loss { changes, ..Default::default() });
        for event in [QueueEvent::Committed { group, through: 1 }, QueueEvent::Lost { group, loss }] {
            let mut oracles = QueueOracles { has_had_fault: true, ..with_create(true) };
            assert_eq!(oracles.on_tenure_ended(HOLDER, group, QueueError::SessionLost), Ok(()));
            assert_eq!(violated(oracles.on_event(HOLDER, &event, &states())), Some(LATE));
            let has_loss = matches!(event, QueueEvent::Lost { .. });
            assert_eq!(violated(oracles.on_syncfs(HOLDER, 0, false)), has_loss.then_some(LOSSES));
        }
    }

    #[test]
    fn a_late_change_may_not_expose_what_another_mount_has_changed() {
        let inode = InodeId::ROOT;
        let change = mooseng_core::namespace::AttrChange { uid: Some(7), ..Default::default() };
        let judge = |oracles: &mut QueueOracles| {
            let chown = Op::SetAttr { inode, change };
            violated(oracles.on_late_change(
                &chown,
                &Default::default(),
                &Ok(Answer::Done),
                &states()[&GroupId::ROOT],
            ))
        };
        let mut oracles = QueueOracles::default();
        assert_eq!(judge(&mut oracles), None);
        oracles.overtaken.insert((0, inode));
        assert_eq!(judge(&mut oracles), Some(LATE));
    }

    #[test]
    fn a_prediction_may_differ_only_in_its_times() {
        let predicted = attr(file(2), 1, 1);
        assert_eq!(violated(compare(predicted, Attr { ctime: WallTime(77), ..predicted })), None);
        assert_eq!(violated(compare(predicted, attr(file(2), 1, 2))), Some(PREDICTED));
    }
}
