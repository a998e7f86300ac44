//! What a leader knows about directory delegations beyond the state: recalls, grants on their way, and backoffs. Pure.
//!
//! A recall has no number and no acknowledgement. Every reply to a poll lists it until the delegation has ended.

use mooseng_core::id::{InodeId, SessionId, VolumeId};
use mooseng_core::lease::STORING_MAX;
use mooseng_core::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// Max time for which a session may poll without returning a recalled directory.
const RETURN_MAX: Duration = Duration::from_secs(10);
/// The most that the gap between two polls adds to that time. The session may have been cut off.
const GAP_MAX: Duration = Duration::from_secs(1);
/// The same while a rival waits. Otherwise rare polls could hold it up for a minute.
const AWAITED_GAP_MAX: Duration = Duration::from_secs(5);
/// How long a rival counts as waiting. It outlasts a client's backoff.
const AWAITED_FOR: Duration = Duration::from_secs(2);
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(64);
/// How long a directory is kept for the session whose request has recalled the leases in it.
const KEPT_FOR: Duration = Duration::from_secs(1);
/// Max backoffs, and max kept directories. Only speed depends on them.
const ENTRIES_MAX: usize = 16_384;

/// Why a directory is recalled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cause {
    /// A request of another session or region waits, or one that needs quota, or a slot move. Or the directory has left
    /// its export. Only this costs a silent holder its tenure.
    Rival,
    /// A request of the holder waits.
    Holder,
    /// No request waits.
    Upkeep,
}

/// Where a backoff stops grants.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Scope {
    Directory(InodeId),
    Volume(VolumeId),
    Group,
}

#[derive(Default)]
pub(crate) struct DelegationTable {
    recalls: BTreeMap<SessionId, SessionRecalls>,
    proposed: BTreeMap<InodeId, ProposedGrant>,
    kept: BTreeMap<InodeId, Kept>,
    backoffs: BTreeMap<Scope, Backoff>,
}

#[derive(Default)]
struct SessionRecalls {
    directories: BTreeMap<InodeId, Recall>,
    /// A clock that runs only while the session polls.
    polled: Duration,
    /// When, on that clock, its write-back last moved through a full link.
    stored: Duration,
    sent_at: Instant,
}

#[derive(Default)]
struct Recall {
    /// When a reply first listed it, on that clock.
    sent: Option<Duration>,
    awaited_until: Instant,
}

struct ProposedGrant {
    session: SessionId,
    /// The batch's number in the lease table.
    change: u64,
}

struct Kept {
    session: SessionId,
    until: Instant,
}

struct Backoff {
    length: Duration,
    until: Instant,
}

impl SessionRecalls {
    fn is_awaited(&self, now: Instant) -> bool {
        self.directories.values().any(|recall| now < recall.awaited_until)
    }

    fn is_overdue(&self) -> bool {
        let mut sent_at = self.directories.values().filter_map(|recall| recall.sent);
        sent_at.any(|sent| self.polled >= self.stored.clamp(sent, sent + STORING_MAX) + RETURN_MAX)
    }
}

impl DelegationTable {
    /// Returns whether the recall is new.
    pub(super) fn recall(
        &mut self,
        holder: SessionId,
        directory: InodeId,
        cause: Cause,
        now: Instant,
    ) -> bool {
        let is_new = !self.is_recalled(holder, directory);
        let recall = self.recalls.entry(holder).or_default().directories.entry(directory).or_default();
        if cause == Cause::Rival {
            recall.awaited_until = now + AWAITED_FOR;
        }
        if cause != Cause::Upkeep {
            self.back_off(Scope::Directory(directory), cause, now);
        }
        self.kept.remove(&directory);
        is_new
    }

    pub(crate) fn is_recalled(&self, holder: SessionId, directory: InodeId) -> bool {
        self.recalls.get(&holder).is_some_and(|recalls| recalls.directories.contains_key(&directory))
    }

    pub(super) fn has_recalls(&self, session: SessionId) -> bool {
        self.recalls.contains_key(&session)
    }

    pub(super) fn has_unsent(&self, session: SessionId) -> bool {
        let recalls = self.recalls.get(&session);
        recalls.is_some_and(|recalls| recalls.directories.values().any(|recall| recall.sent.is_none()))
    }

    /// The list for a reply to the session's poll.
    pub(super) fn send(&mut self, session: SessionId, now: Instant) -> Vec<InodeId> {
        let Some(recalls) = self.recalls.get_mut(&session) else { return Vec::new() };
        let gap_max = if recalls.is_awaited(now) { AWAITED_GAP_MAX } else { GAP_MAX };
        recalls.polled += now.since(recalls.sent_at).min(gap_max);
        recalls.sent_at = now;
        for recall in recalls.directories.values_mut() {
            recall.sent.get_or_insert(recalls.polled);
        }
        recalls.directories.keys().copied().collect()
    }

    pub(crate) fn on_storing(&mut self, session: SessionId) {
        self.recalls.entry(session).and_modify(|recalls| recalls.stored = recalls.polled);
    }

    /// Has the session ignored a recall for too long? Then its leases must not be renewed.
    pub(crate) fn is_overdue(&self, session: SessionId) -> bool {
        self.recalls.get(&session).is_some_and(SessionRecalls::is_overdue)
    }

    /// The sessions that lose their tenures once they have no lease left.
    pub(super) fn revocable(&self, now: Instant) -> impl Iterator<Item = SessionId> {
        let due = self.recalls.iter().filter(move |(_, recalls)| recalls.is_awaited(now));
        due.map(|(session, _)| *session)
    }

    /// Ends the recalls of the delegations that neither exist nor are proposed.
    pub(super) fn end_recalls(&mut self, holder: impl Fn(InodeId) -> Option<SessionId>) {
        let proposed = &self.proposed;
        self.recalls.retain(|session, recalls| {
            recalls.directories.retain(|directory, _| {
                holder(*directory).or_else(|| Some(proposed.get(directory)?.session)) == Some(*session)
            });
            !recalls.directories.is_empty()
        });
    }

    /// Stops grants for a while. The time doubles if a rival comes back soon after the last backoff.
    pub(super) fn back_off(&mut self, scope: Scope, cause: Cause, now: Instant) {
        if self.backoffs.len() >= ENTRIES_MAX && !self.backoffs.contains_key(&scope) {
            self.backoffs.pop_first();
        }
        let backoff =
            self.backoffs.entry(scope).or_insert(Backoff { length: BACKOFF_MIN, until: now + BACKOFF_MIN });
        if cause == Cause::Rival && now >= backoff.until {
            backoff.length = BACKOFF_MAX.min(backoff.length * 2);
        }
        let length = if cause == Cause::Rival { backoff.length } else { BACKOFF_MIN };
        backoff.until = backoff.until.max(now + length);
    }

    /// May the session get this directory, or a new one in it?
    pub(super) fn may_grant(&self, session: SessionId, directory: InodeId, now: Instant) -> bool {
        let scopes = [Scope::Directory(directory), Scope::Group]
            .into_iter()
            .chain(directory.volume().map(Scope::Volume));
        scopes.filter_map(|scope| self.backoffs.get(&scope)).all(|backoff| now >= backoff.until)
            && !self.is_recalled(session, directory)
            && !self.proposed.contains_key(&directory)
            && !self.is_kept_from(session, directory)
    }

    pub(super) fn propose(&mut self, session: SessionId, directory: InodeId, change: u64) {
        let before = self.proposed.insert(directory, ProposedGrant { session, change });
        assert!(before.is_none(), "two grants of {directory:?} are in flight");
    }

    pub(super) fn has_proposed(&self) -> bool {
        !self.proposed.is_empty()
    }

    /// The session to which a batch in flight may grant the directory.
    pub(super) fn grantee(&self, directory: InodeId) -> Option<SessionId> {
        self.proposed.get(&directory).map(|grant| grant.session)
    }

    /// Forgets the grants whose batches are applied, or never will be.
    pub(super) fn end_proposals(&mut self, is_in_flight: impl Fn(u64) -> bool) {
        self.proposed.retain(|_, grant| is_in_flight(grant.change));
    }

    /// Keeps a directory for the session's next request.
    pub(super) fn keep(&mut self, session: SessionId, directory: InodeId, now: Instant) {
        if self.kept.len() < ENTRIES_MAX {
            self.kept.insert(directory, Kept { session, until: now + KEPT_FOR });
        }
    }

    pub(super) fn has_kept(&self) -> bool {
        !self.kept.is_empty()
    }

    pub(super) fn is_kept_from(&self, session: SessionId, directory: InodeId) -> bool {
        self.kept.get(&directory).is_some_and(|kept| kept.session != session)
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.kept.retain(|_, kept| now < kept.until);
        self.backoffs.retain(|_, backoff| now < backoff.until + backoff.length * 2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOLDER: SessionId = SessionId(1);
    const OTHER: SessionId = SessionId(2);
    const DIRECTORY: InodeId = InodeId::ROOT;

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    fn recalled(cause: Cause) -> DelegationTable {
        let mut table = DelegationTable::default();
        assert!(table.recall(HOLDER, DIRECTORY, cause, at(0)));
        table
    }

    #[test]
    fn every_reply_lists_a_recall_until_its_delegation_ends() {
        let mut table = recalled(Cause::Rival);
        assert!(table.has_unsent(HOLDER));
        assert_eq!(table.send(HOLDER, at(0)), [DIRECTORY]);
        assert!(!table.recall(HOLDER, DIRECTORY, Cause::Rival, at(1)) && !table.has_unsent(HOLDER));
        table.end_recalls(|_| Some(HOLDER));
        assert_eq!(table.send(HOLDER, at(1)), [DIRECTORY]);
        table.end_recalls(|_| Some(OTHER));
        assert!(table.send(HOLDER, at(1)).is_empty());
    }

    #[test]
    fn only_a_waiting_rival_revokes_a_silent_holder() {
        let revoked = |cause, now| recalled(cause).revocable(at(now)).count();
        assert_eq!([Cause::Rival, Cause::Holder, Cause::Upkeep].map(|cause| revoked(cause, 1)), [1, 0, 0]);
        assert_eq!(revoked(Cause::Rival, 30), 0);
    }

    #[test]
    fn a_partition_does_not_make_a_recall_overdue() {
        let mut table = recalled(Cause::Upkeep);
        for now in [0].into_iter().chain(40..50) {
            assert!(!table.is_overdue(HOLDER), "at {now}");
            table.send(HOLDER, at(now));
        }
        assert!(table.is_overdue(HOLDER));
        assert_eq!(table.revocable(at(50)).count(), 0, "no rival waits");
    }

    #[test]
    fn a_moving_write_back_gets_more_time_but_not_for_ever() {
        let overdue_at = |stores_until| {
            let mut table = recalled(Cause::Rival);
            (0..).find(|now| {
                table.send(HOLDER, at(*now));
                if *now <= stores_until {
                    table.on_storing(HOLDER);
                }
                table.is_overdue(HOLDER)
            })
        };
        assert_eq!([0, 60, 1_000].map(overdue_at), [Some(10), Some(70), Some(310)]);
    }

    #[test]
    fn rare_polls_do_not_hold_up_a_rival() {
        let mut table = DelegationTable::default();
        for now in [0, 5, 10] {
            table.recall(HOLDER, DIRECTORY, Cause::Rival, at(now));
            table.send(HOLDER, at(now));
        }
        assert!(table.is_overdue(HOLDER));
    }

    #[test]
    fn a_proposed_grant_counts_until_its_batch_ends() {
        let mut table = recalled(Cause::Upkeep);
        table.propose(HOLDER, DIRECTORY, 7);
        for is_in_flight in [true, false] {
            table.end_proposals(|_| is_in_flight);
            table.end_recalls(|_| None);
            assert_eq!(table.grantee(DIRECTORY).is_some(), is_in_flight);
            assert_eq!(table.is_recalled(HOLDER, DIRECTORY), is_in_flight);
            assert_ne!(table.may_grant(OTHER, DIRECTORY, at(0)), is_in_flight);
        }
    }

    #[test]
    fn a_backoff_doubles_with_each_rival_and_is_forgotten() {
        let mut table = DelegationTable::default();
        let mut next_grant = |cause, now: u64| {
            table.expire(at(now));
            table.back_off(Scope::Directory(DIRECTORY), cause, at(now));
            (now..now + 100).find(|later| table.may_grant(HOLDER, DIRECTORY, at(*later))).unwrap()
        };
        let rivals = [0, 0, 1, 3, 7, 15, 31, 63, 127].map(|now| next_grant(Cause::Rival, now));
        assert_eq!(rivals, [1, 1, 3, 7, 15, 31, 63, 127, 191]);
        assert_eq!(next_grant(Cause::Holder, 191), 192);
        assert_eq!(next_grant(Cause::Rival, 400), 401);
    }

    #[test]
    fn a_directory_is_kept_for_one_second() {
        let mut table = DelegationTable::default();
        table.keep(HOLDER, DIRECTORY, at(0));
        assert_eq!([HOLDER, OTHER].map(|session| table.may_grant(session, DIRECTORY, at(0))), [true, false]);
        table.expire(at(1));
        assert!(table.may_grant(OTHER, DIRECTORY, at(1)));
    }
}
