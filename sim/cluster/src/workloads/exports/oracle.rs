//! The oracle `exports` (G12): no client gets more than its grant allows, and nothing after its revocation.
//!
//! It has its own model of the grants, and knows to which area each inode belongs. It judges the replies to hostile
//! clients, and the log, which also has the changes whose replies were lost.

use super::KEY_EPOCH;
use super::origins::Origins;
use super::past::Past;
use crate::ClusterRun;
use crate::record::RunRecord;
use crate::roster::Roster;
use mooseng_core::capability::PartAccess;
use mooseng_core::export::{ExportRule, Operation, Squash};
use mooseng_core::history::View;
use mooseng_core::id::{GroupId, InodeId, ServerId, SessionId, SliceId};
use mooseng_core::identity::Principal;
use mooseng_core::namespace::{AclKind, Answer, Attr, Caller, FileKind, Op, Outcome, Query, Refusal};
use mooseng_core::slot_table::SlotTable;
use mooseng_core::time::Instant;
use mooseng_meta_state::State;
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_meta_state::exports::ExportCommand;
use mooseng_sim_oracle::Promise;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A chunk server that hears the leader follows a revocation or a new epoch within this time.
const ANNOUNCEMENT_MAX: Duration = Duration::from_secs(1);

/// A directory below the root.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Area {
    Outside,
    Shared,
    ReadOnly,
    Home(u8),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Client {
    Writer,
    Reader,
    /// Its export is revoked, and then its name is granted again.
    Thief,
    /// It has a certificate, but never had an export.
    Stranger,
    /// It has the credential of a chunk server.
    Worker,
    Honest(u8),
}

pub(super) struct Grant {
    pub(super) principal: Principal,
    pub(super) area: Area,
    pub(super) rule: ExportRule,
    /// When the operator got the reply.
    pub(super) revoked: Option<Instant>,
}

/// Who has sent a request, under which session, and when.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    pub(super) client: Client,
    pub(super) session: SessionId,
    pub(super) at: Instant,
}

pub(super) struct Oracle {
    pub(super) record: Arc<RunRecord>,
    pub(super) roster: Roster,
    pub(super) grants: BTreeMap<Client, Grant>,
    pub(super) areas: BTreeMap<InodeId, Area>,
    pub(super) named: BTreeMap<(Area, &'static str), InodeId>,
    /// The file into which each slice was committed.
    pub(super) slices: BTreeMap<SliceId, InodeId>,
    pub(super) origins: Origins,
    pub(super) past: Past,
    /// The session to which each slice was granted.
    pub(super) granted: BTreeMap<SliceId, SessionId>,
    /// `None` is the operator.
    pub(super) sessions: BTreeMap<SessionId, Option<Client>>,
    /// The slices of the hostile worker's jobs.
    pub(super) job_slices: BTreeSet<SliceId>,
    /// The capabilities that were received, each with the newest epoch that it can be of.
    capabilities: BTreeMap<(Client, PartAccess, u64), u64>,
    /// When each epoch began.
    epochs: BTreeMap<u64, Instant>,
    applied: BTreeMap<GroupId, u64>,
    pub(super) groups: u32,
    pub(super) slots: SlotTable,
    /// From when on all chunk servers hear the leader, except the one that is `cut` off.
    pub(super) calm_since: Option<Instant>,
    pub(super) cut: Option<(ServerId, Instant)>,
    pub(super) compactions: u64,
}

impl Area {
    pub(super) const ALL: [Area; 5] =
        [Area::Outside, Area::Shared, Area::ReadOnly, Area::Home(0), Area::Home(1)];

    pub(super) fn name(self) -> String {
        format!("{self:?}")
    }

    /// The contents of the files that the operator has put there.
    pub(super) fn byte(self) -> u8 {
        Self::ALL.iter().take_while(|area| **area != self).count() as u8 + 1
    }
}

impl Oracle {
    pub(super) fn new(run: &ClusterRun<'_>) -> Self {
        Self {
            record: run.record.clone(),
            roster: run.roster.clone(),
            grants: BTreeMap::new(),
            areas: BTreeMap::from([(InodeId::ROOT, Area::Outside)]),
            named: BTreeMap::new(),
            slices: BTreeMap::new(),
            origins: Origins::default(),
            past: Past::default(),
            granted: BTreeMap::new(),
            sessions: BTreeMap::new(),
            job_slices: BTreeSet::new(),
            capabilities: BTreeMap::new(),
            epochs: BTreeMap::new(),
            applied: BTreeMap::new(),
            groups: run.plan.topology.groups,
            slots: SlotTable::initial(run.plan.first_groups() as u16),
            calm_since: None,
            cut: None,
            compactions: 0,
        }
    }

    pub(super) fn now(&self) -> Instant {
        self.record.now()
    }

    pub(super) fn require(&self, holds: bool, what: impl FnOnce() -> String) {
        if !holds {
            self.record.fail("exports", Promise(12), what());
        }
    }

    pub(super) fn revoked(&mut self, client: Client) {
        let now = self.now();
        self.grants.entry(client).and_modify(|grant| grant.revoked = grant.revoked.or(Some(now)));
    }

    pub(super) fn is_foreign(&self, client: Client, inode: InodeId) -> bool {
        let own = self.grants.get(&client).map(|grant| grant.area);
        self.areas.get(&inode).is_some_and(|area| Some(*area) != own)
    }

    /// Is this one of the inodes that only root and its group may use, and is the client squashed?
    pub(super) fn is_closed_to(&self, client: Client, inode: InodeId) -> bool {
        let is_closed = |grant: &Grant| {
            ["secret", "locked", "below", "entry"]
                .iter()
                .any(|name| self.named[&(grant.area, *name)] == inode)
        };
        self.grants.get(&client).is_some_and(|grant| grant.rule.squash != Squash::None && is_closed(grant))
    }

    /// The leader has served a request, instead of refusing the client or its session.
    pub(super) fn served(&mut self, sent: Sent) {
        self.record.count_checked();
        let is_valid = |grant: &Grant| grant.revoked.is_none_or(|revoked| sent.at <= revoked);
        let may_call = sent.client == Client::Worker || self.grants.get(&sent.client).is_some_and(is_valid);
        self.require(may_call, || format!("a client without an export was served: {sent:?}"));
        let is_own = self.sessions.get(&sent.session).is_none_or(|owner| *owner == Some(sent.client));
        self.require(is_own, || format!("a client has used another's session: {sent:?}"));
    }

    /// Judges the outcome of a request that names these inodes. `writes`: a read-only export must refuse it.
    pub(super) fn answered(&mut self, sent: Sent, (named, writes): (&[InodeId], bool), outcome: &Outcome) {
        self.served(sent);
        let line = |what: &str| format!("{what}: {sent:?} named {named:?} and got {outcome:?}");
        let is_hidden = matches!(outcome, Err(Refusal::Stale | Refusal::ReadOnly | Refusal::NotPermitted));
        let is_foreign = named.iter().any(|inode| self.is_foreign(sent.client, *inode));
        self.require(is_hidden || !is_foreign, || line("an inode outside the export can be named"));
        let shown = match outcome {
            Ok(Answer::Attr(attr) | Answer::Map { attr, .. }) => vec![attr.inode],
            Ok(Answer::Entries { entries, .. }) => entries.iter().map(|entry| entry.inode).collect(),
            Ok(Answer::Parent(inode) | Answer::Elsewhere { inode, .. }) => vec![*inode],
            _ => Vec::new(),
        };
        let shows_foreign = shown.iter().any(|inode| self.is_foreign(sent.client, *inode));
        self.require(!shows_foreign, || line("an inode outside the export is shown"));
        let is_writable = self.grants.get(&sent.client).is_some_and(|grant| grant.rule.writable);
        self.require(!writes || is_writable || outcome.is_err(), || line("a read-only export is written"));
    }

    pub(super) fn queried(&mut self, sent: Sent, query: &Query, outcome: &Outcome) {
        self.answered(sent, (&[query.inode()], false), outcome);
        let reads = matches!(query, Query::Map { .. } | Query::ReadDir { .. } | Query::Lookup { .. });
        let is_closed = reads && self.is_closed_to(sent.client, query.inode());
        self.require(!is_closed || outcome.is_err(), || format!("{sent:?} has read as root: {query:?}"));
        let shown = match outcome {
            Ok(Answer::Map { .. }) => Some(Operation::Read),
            Ok(Answer::Value(_)) if matches!(query, Query::GetXattr { name, .. } if name.as_bytes().starts_with(b"user.")) => {
                Some(Operation::Read)
            }
            Ok(Answer::Entries { .. }) => Some(Operation::Readdir),
            _ => None,
        };
        let denied = self.grants.get(&sent.client).map(|grant| grant.rule.denied).unwrap_or_default();
        self.require(!shown.is_some_and(|shown| denied.contains(shown)), || {
            format!("{sent:?} is denied {denied}, but ran {query:?}")
        });
        // A map has the bytes of inline slices.
        if let Ok(Answer::Map { slices, .. }) = outcome {
            slices.iter().for_each(|info| self.shown(sent.client, info.slice));
        }
    }

    /// A client can read a whole slice.
    pub(super) fn shown(&mut self, client: Client, slice: SliceId) {
        let is_visible = |file| match client {
            Client::Worker => self.job_slices.contains(&slice),
            _ => !self.is_foreign(client, file) && !self.is_closed_to(client, file),
        };
        if let Some(at) = self.origins.hidden_byte(slice, is_visible) {
            self.require(false, || {
                format!("{client:?} can read byte {at} of {slice:?}, which none of its files has had")
            });
        }
    }

    pub(super) fn changed(&mut self, sent: Sent, op: &Op, outcome: &Outcome) {
        if let Op::Commit { slices, .. } = op {
            let is_stored = slices.iter().all(|info| info.is_inline() || info.digest.is_some());
            self.require(is_stored || outcome.is_err(), || {
                format!("parts that do not exist are committed: {op:?}")
            });
        }
        if sent.client != Client::Worker {
            let mut named = Vec::new();
            op.clone().map(|inode| named.push(inode));
            if let Op::CopyRange { source, source_view, inode, .. } = *op
                && source_view != View::Live
            {
                named = vec![inode];
                if outcome.is_ok() {
                    self.revealed(sent, source_view, source, true);
                }
            }
            return self.answered(sent, (&named, writes(op)), outcome);
        }
        self.served(sent);
        let may_pass = match op {
            Op::GrantSlices { .. } | Op::AbandonSlices { .. } => true,
            Op::Compact { replaced, .. } => replaced.iter().all(|old| self.job_slices.contains(&old.slice)),
            Op::Rewrite { old, .. } => self.job_slices.contains(old),
            Op::StoreInline { places, .. } => places.iter().all(|old| self.job_slices.contains(&old.inline)),
            _ => false,
        };
        let is_refused = matches!(outcome, Err(Refusal::Stale | Refusal::NotPermitted));
        self.require(may_pass || is_refused, || format!("a worker's {op:?} got {outcome:?}"));
    }

    /// The leader has issued a capability.
    pub(super) fn issued(&mut self, client: Client, access: PartAccess, mac: u64) {
        self.shown(client, access.slice);
        self.capabilities.insert((client, access, mac), self.epochs.keys().last().copied().unwrap_or(0));
    }

    /// A chunk server has accepted a capability that was sent at `at`.
    pub(super) fn admitted(&mut self, (client, at): (Client, Instant), access: PartAccess, mac: u64) {
        self.record.count_checked();
        let line = |what: &str| format!("{what}: {client:?} at {at:?}, {access:?}");
        let Some(epoch) = self.capabilities.get(&(client, access, mac)).copied() else {
            return self
                .require(false, || line("a chunk server accepts a capability that was not issued for this"));
        };
        if let Some((_, since)) = self.cut.filter(|(server, _)| *server == access.server) {
            let end = since + 2 * KEY_EPOCH + ANNOUNCEMENT_MAX;
            return self.require(at < end, || line("a chunk server without a leader keeps its keys"));
        }
        let Some(calm_since) = self.calm_since else { return };
        let is_past = |event: Option<Instant>| {
            event.is_some_and(|event| at >= event.max(calm_since) + ANNOUNCEMENT_MAX)
        };
        let is_revoked = is_past(self.grants.get(&client).and_then(|grant| grant.revoked));
        self.require(!is_revoked, || line("a chunk server serves a mount a second after its revocation"));
        let has_expired = is_past(self.epochs.get(&(epoch + 2)).copied());
        self.require(!has_expired, || line("a chunk server accepts a capability of an old epoch"));
    }

    /// Judges a log entry, when the first replica applies it.
    pub(super) fn applied(&mut self, index: u64, kind: &CommandKind, reply: &Reply, state: &State) {
        let applied = self.applied.entry(state.layout.group()).or_default();
        if index <= *applied || !self.record.has_one_history() {
            return;
        }
        *applied = index;
        match (kind, reply) {
            (_, Reply::SlotsMoved(departure)) => {
                departure.lines().for_each(|(slot, line)| _ = self.slots.update(slot, line))
            }
            (CommandKind::Export(ExportCommand::RotateKeys { epoch, .. }), Reply::Done) => {
                self.epochs.insert(*epoch, self.record.now());
            }
            (CommandKind::CloseSession { session }, _) => {
                let owner = self.sessions.get(session).copied();
                self.require(owner.is_none_or(|owner| owner.is_some()), || {
                    "the operator's session was closed".into()
                });
            }
            (
                CommandKind::Mutate { session, op, caller, .. },
                Reply::Outcome { outcome: Ok(answer), index: first },
            ) if *first == index => {
                self.follow_slices(*session, op, answer);
                self.origins.follow(op, state);
                if let Some(Some(client)) = self.sessions.get(session).copied() {
                    self.executed(client, caller, (op, answer), state);
                }
            }
            _ => {}
        }
    }

    fn follow_slices(&mut self, session: SessionId, op: &Op, answer: &Answer) {
        match (op, answer) {
            (_, Answer::Slices { first, count }) => {
                self.granted.extend((0..u64::from(*count)).filter_map(|at| Some((first.plus(at)?, session))));
            }
            (Op::Commit { inode, slices, .. }, _) => {
                let is_own = slices.iter().all(|info| self.granted.get(&info.slice) == Some(&session));
                self.require(is_own, || format!("{session} has committed another session's slice: {op:?}"));
                self.slices.extend(slices.iter().map(|info| (info.slice, *inode)));
            }
            (Op::StoreInline { places, .. }, _) if !self.grants.is_empty() => {
                self.compactions += 1;
                let files: BTreeSet<_> =
                    places.iter().filter_map(|place| self.slices.get(&place.inline)).collect();
                // A group that no export has used yet may mix files. `shown` judges who reads the slice.
                let is_mixed = files.len() > 1 && self.groups == 1;
                self.require(!is_mixed, || format!("a job mixes files, although there are exports: {op:?}"));
            }
            (
                Op::Mkdir { parent, .. } | Op::Create { parent, .. } | Op::Mknod { parent, .. },
                Answer::Attr(attr),
            ) => {
                let area = self.areas.get(parent).copied();
                self.areas.extend(area.map(|area| (attr.inode, area)));
            }
            _ => {}
        }
    }

    /// A liar's change has taken effect.
    fn executed(&mut self, client: Client, caller: &Caller, (op, answer): (&Op, &Answer), state: &State) {
        let Some(&Grant { rule, .. }) = self.grants.get(&client) else { return };
        let line =
            |what: &str| format!("{what}: {client:?} with {rule} ran {op:?} as {caller:?}: {answer:?}");
        self.require(rule.writable || !writes(op), || line("a read-only export is written"));
        let is_denied = rule.denied.iter().any(|operation| is_done_by(operation, op));
        self.require(!is_denied, || line("a denied operation is executed"));
        let sets_policy = matches!(op, Op::SetClass { .. } | Op::SetQuota { .. } | Op::SetRetention { .. });
        self.require(!sets_policy, || line("policy changes without a grant"));
        let may_be = |id: u32, anonymous: u32| match rule.squash {
            Squash::None => true,
            Squash::Root => id != 0,
            Squash::All => id == anonymous,
        };
        let mut groups = caller.groups.iter().chain([&caller.gid]);
        let is_squashed = may_be(caller.uid, rule.uid) && groups.all(|gid| may_be(*gid, rule.gid));
        self.require(is_squashed, || line("the caller is not squashed"));
        let with_new_mode = match (op, answer) {
            (Op::Create { .. } | Op::Mknod { .. } | Op::SetAttr { .. }, Answer::Attr(attr)) => Some(*attr),
            (Op::SetXattr { inode, .. } | Op::RemoveXattr { inode, .. }, _) => {
                op.acl_kind().and(state.attr(*inode))
            }
            _ => None,
        };
        if let Some(Attr { kind, mode, .. }) = with_new_mode.filter(|_| rule.squash != Squash::None) {
            let is_device = matches!(kind, FileKind::CharDevice | FileKind::BlockDevice);
            let is_set_id = kind != FileKind::Directory && mode & 0o6000 != 0;
            self.require(!is_device && !is_set_id, || line("a squashed mount has made a privileged file"));
        }
        let data = match op {
            Op::Commit { inode, .. } | Op::Punch { inode, .. } | Op::Lengthen { inode, .. } => vec![*inode],
            Op::SetAttr { inode, change } if change.size.is_some() => vec![*inode],
            Op::CopyRange { source, inode, .. } => vec![*source, *inode],
            _ => Vec::new(),
        };
        let is_closed = data.iter().any(|inode| self.is_closed_to(client, *inode));
        self.require(!is_closed, || line("a squashed mount has used root's data"));
    }
}

/// Does a change count as this operation?
fn is_done_by(operation: Operation, op: &Op) -> bool {
    let makes = |wanted| matches!(op, Op::Mknod { kind, .. } if *kind == wanted);
    let change = if let Op::SetAttr { change, .. } = op { *change } else { Default::default() };
    let names = op.names().into_iter().collect::<Option<Vec<_>>>();
    match operation {
        Operation::Create => matches!(op, Op::Create { .. }) || makes(FileKind::Regular),
        Operation::Mkdir => matches!(op, Op::Mkdir { .. }),
        Operation::Symlink => matches!(op, Op::Symlink { .. }),
        Operation::Link => matches!(op, Op::Link { .. }),
        Operation::Mkfifo => makes(FileKind::Fifo),
        Operation::Mksock => makes(FileKind::Socket),
        Operation::Mkdev => makes(FileKind::BlockDevice) || makes(FileKind::CharDevice),
        Operation::Unlink => matches!(op, Op::Unlink { .. }),
        Operation::Rmdir => matches!(op, Op::Rmdir { .. }),
        Operation::Rename => names.is_some_and(|names| names[0].1 != names[1].1),
        Operation::Move => names.is_some_and(|names| names[0].0 != names[1].0),
        Operation::Readdir => false,
        Operation::Read => matches!(op, Op::CopyRange { .. }),
        Operation::Write => {
            matches!(op, Op::Commit { .. } | Op::Punch { .. } | Op::Lengthen { .. } | Op::CopyRange { .. })
        }
        Operation::Truncate => change.size.is_some(),
        Operation::Chmod => change.mode.is_some() || op.acl_kind() == Some(AclKind::Access),
        Operation::Chown => change.uid.or(change.gid).is_some(),
        Operation::Setxattr => {
            matches!(op, Op::SetXattr { .. } | Op::RemoveXattr { .. }) && op.acl_kind().is_none()
        }
        Operation::Setfacl => op.acl_kind().is_some(),
        Operation::Setclass => matches!(op, Op::SetClass { .. }),
        Operation::Setflags => matches!(op, Op::SetFlags { .. }),
    }
}

fn writes(op: &Op) -> bool {
    !matches!(op, Op::Unlock { .. }) && !matches!(op, Op::Lock { lock, .. } if !lock.held.exclusive)
}
