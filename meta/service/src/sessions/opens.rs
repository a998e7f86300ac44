//! The leader's table of open inodes. It decides which orphans can be collected and which files can be
//! delegated. The table is lost with leadership, so a new leader collects nothing until every session has
//! *attached* (reported its open inodes) or ended.
//!
//! Sessions number their updates, so that delayed or duplicate ones have no effect:
//!
//! ```text
//!   open 5 a   release 9 a   (open 5 a again, late: below the low water mark 9, ignored)
//!   attach 12 {a, b}         all open inodes; releases with a higher number still apply
//! ```
//!
//! An attach is valid only for the leader that requested it. If it reaches a later leader, it may omit inodes
//! that the session has opened in between.

use crate::multimap::MultiMap;
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::{OPENS_MAX, Refusal};
use mooseng_core::{plant, probe};
use mooseng_meta_state::SlotSet;
use std::collections::{BTreeMap, BTreeSet};

/// Identifies and orders a session's open, release or attach request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OpenUpdate {
    pub session: SessionId,
    pub number: u64,
    /// The session no longer waits for replies to updates below this number.
    pub low_water: u64,
}

/// Which leader an attach is intended for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AttachTarget {
    /// The leader of this term requested it.
    Term(u64),
    /// A leader requested it without stating its term.
    AnyTerm,
    /// Not requested. It adds open inodes, but may not list all of them.
    Unsolicited,
}

#[derive(Clone, Debug, Default)]
struct SessionOpens {
    /// The session was opened under this leader, or has reported all its open inodes.
    attached: bool,
    low_water: u64,
    /// The numbers of releases received before the session attached. The attach may be older than they are.
    released: BTreeMap<InodeId, u64>,
    /// The highest update number of any release not in `released`. An older attach is refused.
    released_last: u64,
    /// The inodes of releases above the low water mark, by update number. An older open may still arrive.
    recent_releases: BTreeMap<u64, Vec<InodeId>>,
    /// The update numbers of released creates, from the low water mark on. They may still be applied.
    cancelled_creates: BTreeSet<u64>,
    open: BTreeMap<InodeId, OpenInode>,
}

#[derive(Clone, Copy, Debug)]
struct OpenInode {
    /// The update number of the latest open.
    number: u64,
    writes: bool,
}

impl SessionOpens {
    fn hold(&mut self, inode: InodeId, number: u64, writes: bool) {
        let open = self.open.entry(inode).or_insert(OpenInode { number, writes });
        *open = OpenInode { number: number.max(open.number), writes: writes || open.writes };
    }

    /// Remembers a release while an older update is in flight, up to `OPENS_MAX` inodes in total.
    fn note_recent_release(&mut self, inodes: &[InodeId], number: u64) {
        let low_water = self.low_water;
        self.recent_releases.retain(|released, _| *released > low_water);
        if number <= low_water || inodes.is_empty() {
            return;
        }
        let count: usize = self.recent_releases.values().map(Vec::len).sum();
        if count + inodes.len() <= OPENS_MAX {
            self.recent_releases.entry(number).or_default().extend_from_slice(inodes);
        }
    }

    /// Remembers up to `OPENS_MAX` cancelled creates, until the low water mark passes them.
    fn note_cancelled_creates(&mut self, numbers: &[u64]) {
        let low_water = self.low_water;
        self.cancelled_creates.retain(|number| *number >= low_water);
        let free = OPENS_MAX - self.cancelled_creates.len();
        self.cancelled_creates.extend(numbers.iter().filter(|number| **number >= low_water).take(free));
    }

    fn is_released_after(&self, inode: InodeId, number: u64) -> bool {
        self.recent_releases
            .range(number..)
            .any(|(released, inodes)| *released > number && inodes.contains(&inode))
    }

    fn note_release(&mut self, inode: InodeId, number: u64) {
        if self.attached || self.released.len() >= OPENS_MAX {
            self.released_last = self.released_last.max(number);
        } else {
            let latest = self.released.entry(inode).or_default();
            *latest = number.max(*latest);
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Opens {
    /// The term in which this replica leads.
    term: u64,
    sessions: BTreeMap<SessionId, SessionOpens>,
    holders: MultiMap<InodeId, SessionId>,
    /// Orphans whose collection was proposed. They can no longer be opened.
    collecting: BTreeSet<InodeId>,
}

impl Opens {
    /// Resets the table for a new term. All existing sessions start unattached.
    pub fn lead(&mut self, term: u64, sessions: impl Iterator<Item = SessionId>) {
        *self = Self {
            term,
            sessions: sessions.map(|session| (session, SessionOpens::default())).collect(),
            ..Self::default()
        };
    }

    /// Adds a session. `here` means that this leader opened it, so it has no unknown open inodes.
    pub fn began(&mut self, session: SessionId, here: bool) {
        self.sessions.insert(session, SessionOpens { attached: here, ..SessionOpens::default() });
    }

    pub fn ended(&mut self, session: SessionId) {
        let Some(entry) = self.sessions.remove(&session) else { return };
        for inode in entry.open.into_keys() {
            self.holders.remove(&inode, session);
        }
    }

    /// Makes a session report its open inodes again, because the group has gained slots.
    pub fn detach(&mut self, session: SessionId) {
        self.sessions.entry(session).and_modify(|entry| entry.attached = false);
    }

    /// The sessions that may have an inode of these slots open.
    pub fn sessions_in(&self, slots: &SlotSet) -> BTreeSet<SessionId> {
        let open = self.holders.keys().filter(|inode| slots.contains(&inode.slot()));
        open.flat_map(|inode| self.holders.get(inode)).chain(self.unattached()).collect()
    }

    /// Forgets the opens in slots that have moved away. Their releases go to the new owner.
    pub fn forget_slots(&mut self, slots: &SlotSet) {
        self.collecting.retain(|inode| !slots.contains(&inode.slot()));
        for (session, entry) in &mut self.sessions {
            let moved = entry.open.extract_if(.., |inode, _| slots.contains(&inode.slot()));
            moved.for_each(|(inode, _)| self.holders.remove(&inode, *session));
        }
    }

    pub fn term(&self) -> u64 {
        self.term
    }

    /// How many inodes a session has open; `None` until it has attached.
    pub fn count(&self, session: SessionId) -> Option<usize> {
        self.sessions.get(&session).filter(|opens| opens.attached).map(|opens| opens.open.len())
    }

    pub(crate) fn of_session(&self, session: SessionId) -> impl Iterator<Item = InodeId> {
        self.sessions.get(&session).into_iter().flat_map(|entry| entry.open.keys().copied())
    }

    pub(crate) fn holders(&self, inode: InodeId) -> impl Iterator<Item = SessionId> {
        self.holders.get(&inode)
    }

    /// The open inodes of all sessions.
    pub fn total(&self) -> usize {
        self.holders.pairs()
    }

    pub fn is_attached(&self, session: SessionId) -> bool {
        self.sessions.get(&session).is_none_or(|entry| entry.attached)
    }

    /// Records an open. Fails if the inode is being collected, the update is stale, or the session has too
    /// many open inodes.
    pub fn open(&mut self, update: OpenUpdate, inode: InodeId, writes: bool) -> Result<(), Refusal> {
        if self.collecting.contains(&inode) {
            probe!("open of an orphan that is being collected");
            return Err(Refusal::Stale);
        }
        let entry = self.accept(update).ok_or(Refusal::Stale)?;
        // The client has cancelled this open and sends no second release.
        if entry.is_released_after(inode, update.number) || entry.cancelled_creates.contains(&update.number) {
            return Err(Refusal::Stale);
        }
        if entry.open.len() >= OPENS_MAX && !entry.open.contains_key(&inode) {
            return Err(Refusal::NoSpace);
        }
        entry.hold(inode, update.number, writes);
        self.holders.insert(inode, update.session);
        Ok(())
    }

    /// The other sessions whose opens of this file conflict with this session's, because one of the two
    /// writes.
    pub fn conflicting(&self, session: SessionId, inode: InodeId) -> Vec<SessionId> {
        let own = self.writes(session, inode);
        let others = self.holders.get(&inode).filter(|other| *other != session);
        others.filter(|other| own || self.writes(*other, inode)).collect()
    }

    pub fn has_open(&self, session: SessionId, inode: InodeId) -> bool {
        self.sessions.get(&session).is_some_and(|entry| entry.open.contains_key(&inode))
    }

    /// Does another session have this inode open?
    pub(crate) fn has_other(&self, session: SessionId, inode: InodeId) -> bool {
        self.holders.get(&inode).any(|other| other != session)
    }

    /// Does another session have this file open for writing?
    pub fn has_other_writer(&self, session: SessionId, inode: InodeId) -> bool {
        self.holders.get(&inode).any(|other| other != session && self.writes(other, inode))
    }

    /// The open inodes from `first` on, in the order of their ids.
    pub(crate) fn inodes_from(&self, first: InodeId) -> impl Iterator<Item = InodeId> {
        self.holders.keys_from(first).copied()
    }

    pub fn has_writer(&self, inode: InodeId) -> bool {
        self.holders.get(&inode).any(|session| self.writes(session, inode))
    }

    pub fn may_collect(&self, orphan: InodeId) -> bool {
        !self.holders.contains_key(&orphan) && !self.collecting.contains(&orphan)
    }

    pub(crate) fn writes(&self, session: SessionId, inode: InodeId) -> bool {
        let open = self.sessions.get(&session).and_then(|entry| entry.open.get(&inode));
        open.is_some_and(|open| open.writes)
    }

    /// Has every session reported its open inodes?
    pub fn is_complete(&self) -> bool {
        self.unattached().next().is_none()
    }

    /// The sessions that have not yet reported their open inodes.
    pub fn unattached(&self) -> impl Iterator<Item = SessionId> + '_ {
        self.sessions.iter().filter(|(_, entry)| !entry.attached).map(|(session, _)| *session)
    }

    /// Releases `inodes`. Also releases the inodes last opened under an update number in `made`: the client
    /// created those, but never received their ids.
    pub fn release(&mut self, update: OpenUpdate, inodes: &[InodeId], made: &[u64]) {
        let Some(entry) = self.accept(update) else { return };
        entry.note_recent_release(inodes, update.number);
        entry.note_cancelled_creates(made);
        for inode in inodes {
            entry.note_release(*inode, update.number);
        }
        let mut created = Vec::new();
        if !made.is_empty() {
            probe!("created inode released by update number");
            let made: BTreeSet<u64> = made.iter().copied().collect();
            let opened = entry.open.iter().filter(|(_, open)| made.contains(&open.number));
            created.extend(opened.map(|(inode, _)| *inode));
        }
        let mut gone = Vec::new();
        for inode in inodes.iter().chain(&created) {
            if entry.open.get(inode).is_some_and(|open| open.number < update.number) {
                entry.open.remove(inode);
                gone.push(*inode);
            }
        }
        gone.into_iter().for_each(|inode| self.holders.remove(&inode, update.session));
    }

    /// Records a session's open inodes. Later opens and releases take precedence. `writes` is the subset that
    /// is open for writing.
    ///
    /// Fails if the attach is stale, too large or intended for another leader. Also fails if it predates a
    /// release whose inodes were not recorded. The session then attaches again.
    pub fn attach(
        &mut self,
        update: OpenUpdate,
        target: AttachTarget,
        inodes: &[InodeId],
        writes: &BTreeSet<InodeId>,
    ) -> Result<(), Refusal> {
        let wrong_term = matches!(target, AttachTarget::Term(term) if term != self.term);
        if wrong_term {
            probe!("attachment meant for another leader");
            return Err(Refusal::Stale);
        }
        let entry = self.accept(update).ok_or(Refusal::Stale)?;
        let added = inodes.iter().filter(|inode| !entry.open.contains_key(inode)).count();
        if entry.released_last > update.number || entry.open.len() + added > OPENS_MAX {
            probe!("attachment overtaken by a release");
            return Err(Refusal::Conflict);
        }
        let released = if target == AttachTarget::Unsolicited {
            entry.released.clone()
        } else {
            entry.attached = true;
            std::mem::take(&mut entry.released)
        };
        if entry.attached {
            entry.released_last = released.values().copied().fold(entry.released_last, u64::max);
        }
        let is_released =
            |inode: &InodeId| released.get(inode).is_some_and(|released| *released > update.number);
        let is_open =
            |inode: &InodeId| !is_released(inode) || plant!("attach-revives-released-file", false, true);
        let open: Vec<InodeId> = inodes.iter().copied().filter(is_open).collect();
        open.iter().for_each(|inode| entry.hold(*inode, update.number, writes.contains(inode)));
        open.into_iter().for_each(|inode| self.holders.insert(inode, update.session));
        Ok(())
    }

    /// Selects the orphans that no session can have open, and marks them as being collected.
    pub fn begin_collect(
        &mut self,
        orphans: impl Iterator<Item = InodeId>,
        count_max: usize,
    ) -> Vec<InodeId> {
        if plant!("new-leader-collects-at-once", !self.is_complete(), false) {
            probe!("orphans wait for a session to attach");
            return Vec::new();
        }
        let free = orphans.filter(|orphan| self.may_collect(*orphan));
        let free: Vec<InodeId> = free.take(count_max).collect();
        self.collecting.extend(&free);
        free
    }

    /// The orphans being collected. Their collection may have to be proposed again.
    pub fn collecting(&self) -> impl Iterator<Item = InodeId> + '_ {
        self.collecting.iter().copied()
    }

    pub fn is_collecting(&self, inode: InodeId) -> bool {
        self.collecting.contains(&inode)
    }

    /// Forgets the orphans that no longer exist.
    pub fn forget_collected(&mut self, exists: impl Fn(InodeId) -> bool) {
        self.collecting.retain(|inode| exists(*inode));
    }

    /// Advances the session's low-water mark and returns its entry, or `None` if the update is stale.
    fn accept(&mut self, update: OpenUpdate) -> Option<&mut SessionOpens> {
        let entry = self.sessions.get_mut(&update.session)?;
        entry.low_water = entry.low_water.max(update.low_water);
        if update.number < entry.low_water {
            probe!("stale open update ignored");
            return None;
        }
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERM: u64 = 4;
    const ONE: SessionId = SessionId(1);
    const TWO: SessionId = SessionId(2);

    fn inode(counter: u64) -> InodeId {
        InodeId::from_raw(counter).unwrap()
    }

    fn update(session: SessionId, number: u64, low_water: u64) -> OpenUpdate {
        OpenUpdate { session, number, low_water }
    }

    /// Which of the orphans 1 to 3 could be collected?
    fn collectable(opens: &Opens) -> Vec<u64> {
        opens.clone().begin_collect((1..=3).map(inode), 9).into_iter().map(InodeId::raw).collect()
    }

    /// Attaches for the leader of `term`, with files that are open only for reading.
    fn attach(opens: &mut Opens, update: OpenUpdate, term: u64, open: &[u64]) -> Result<(), Refusal> {
        let open: Vec<InodeId> = open.iter().copied().map(inode).collect();
        opens.attach(update, AttachTarget::Term(term), &open, &BTreeSet::new())
    }

    fn two_sessions() -> Opens {
        let mut opens = Opens::default();
        opens.lead(TERM, std::iter::empty());
        opens.began(ONE, true);
        opens.began(TWO, true);
        opens
    }

    #[test]
    fn open_orphans_are_not_collected() {
        let mut opens = two_sessions();
        for (session, number, raw) in [(ONE, 1, 1), (TWO, 1, 1), (TWO, 2, 2)] {
            assert_eq!(opens.open(update(session, number, 1), inode(raw), true), Ok(()));
        }
        assert_eq!(collectable(&opens), [3]);
        opens.release(update(ONE, 2, 2), &[inode(1)], &[]);
        assert_eq!(collectable(&opens), [3]);
        opens.ended(TWO);
        assert_eq!(collectable(&opens), [1, 2, 3]);
    }

    #[test]
    fn nothing_is_collected_before_every_session_has_attached() {
        let mut opens = two_sessions();
        opens.lead(TERM, [ONE, TWO].into_iter());
        assert!(!opens.is_attached(ONE));
        assert_eq!(collectable(&opens), []);
        assert_eq!(attach(&mut opens, update(ONE, 7, 7), TERM, &[1]), Ok(()));
        assert_eq!(collectable(&opens), [], "the other may have it open");
        opens.ended(TWO);
        assert_eq!(collectable(&opens), [2, 3]);
        opens.began(SessionId(3), false);
        assert_eq!(collectable(&opens), [], "opened under another leader, it may have opened more");
    }

    #[test]
    fn an_orphan_being_collected_cannot_be_opened() {
        let mut opens = two_sessions();
        assert_eq!(opens.begin_collect([inode(1)].into_iter(), 9), [inode(1)]);
        assert_eq!(opens.begin_collect([inode(1)].into_iter(), 9), [], "selected only once");
        assert_eq!(opens.open(update(ONE, 1, 1), inode(1), true), Err(Refusal::Stale));
        opens.forget_collected(|_| false);
        assert_eq!(opens.collecting().count(), 0);
    }

    #[test]
    fn late_and_duplicate_updates_are_ignored() {
        let mut opens = two_sessions();
        assert_eq!(opens.open(update(ONE, 5, 5), inode(1), true), Ok(()));
        opens.release(update(ONE, 6, 6), &[inode(1)], &[]);
        assert_eq!(opens.open(update(ONE, 5, 5), inode(1), true), Err(Refusal::Stale), "stale update");
        assert_eq!(collectable(&opens).len(), 3);
        assert_eq!(opens.open(update(ONE, 8, 7), inode(1), true), Ok(()));
        opens.release(update(ONE, 7, 7), &[inode(1)], &[]);
        assert_eq!(collectable(&opens), [2, 3], "it was opened again after that");
    }

    #[test]
    fn an_attach_does_not_undo_later_updates() {
        let mut opens = two_sessions();
        opens.lead(TERM, [ONE].into_iter());
        assert_eq!(opens.open(update(ONE, 9, 7), inode(2), true), Ok(()));
        opens.release(update(ONE, 11, 7), &[inode(3)], &[]);
        assert_eq!(attach(&mut opens, update(ONE, 8, 7), TERM, &[1, 3]), Ok(()));
        assert_eq!(collectable(&opens), [3], "it was released after that");
        assert_eq!(attach(&mut opens, update(ONE, 8, 7), TERM, &[1, 3]), Err(Refusal::Conflict), "twice");
        opens.release(update(ONE, 12, 12), &[inode(1), inode(2)], &[]);
        assert_eq!(collectable(&opens).len(), 3);
        let attached = attach(&mut opens, update(ONE, 13, 13), TERM, &[3]);
        assert_eq!(attached, Ok(()), "opened under an earlier session");
        assert_eq!(collectable(&opens), [1, 2]);
    }

    /// An attach sent before an open is delivered again, to a new leader that has not seen the open.
    #[test]
    fn an_attach_for_another_leader_is_refused() {
        let mut opens = two_sessions();
        opens.lead(TERM, [ONE].into_iter());
        assert_eq!(attach(&mut opens, update(ONE, 2, 1), TERM, &[]), Ok(()));
        assert_eq!(opens.open(update(ONE, 3, 1), inode(1), true), Ok(()));
        opens.lead(TERM + 1, [ONE].into_iter());
        assert_eq!(attach(&mut opens.clone(), update(ONE, 2, 2), TERM, &[]), Err(Refusal::Stale));
        assert_eq!(collectable(&opens), []);
        assert_eq!(attach(&mut opens, update(ONE, 4, 4), TERM + 1, &[1]), Ok(()));
        assert_eq!(collectable(&opens), [2, 3]);
        opens.lead(TERM + 2, [ONE].into_iter());
        let attached =
            opens.attach(update(ONE, 5, 5), AttachTarget::Unsolicited, &[inode(2)], &BTreeSet::new());
        assert_eq!(attached, Ok(()));
        assert!(!opens.is_attached(ONE), "an unsolicited attach may be incomplete");
    }

    #[test]
    fn a_created_inode_can_be_released_by_update_number() {
        let mut opens = two_sessions();
        assert_eq!(opens.open(update(ONE, 5, 5), inode(1), true), Ok(()), "created under 5");
        assert_eq!(opens.open(update(ONE, 6, 5), inode(2), true), Ok(()), "created under 6");
        assert_eq!(opens.open(update(ONE, 7, 5), inode(2), true), Ok(()), "and opened since");
        opens.release(update(ONE, 8, 7), &[], &[5, 6]);
        assert_eq!(collectable(&opens), [1, 3]);
        assert_eq!(opens.open(update(ONE, 6, 7), inode(3), true), Err(Refusal::Stale), "stale update");
    }

    #[test]
    fn a_create_that_is_applied_after_its_release_opens_nothing() {
        let mut opens = two_sessions();
        // Update 4 is in flight, so the low water mark stays below the create.
        opens.release(update(ONE, 6, 4), &[], &[5]);
        assert_eq!(opens.open(update(ONE, 5, 4), inode(1), true), Err(Refusal::Stale));
        assert_eq!(opens.open(update(ONE, 4, 4), inode(2), true), Ok(()));
        assert_eq!(collectable(&opens), [1, 3]);
        opens.release(update(ONE, 7, 7), &[], &[]);
        assert!(opens.sessions[&ONE].cancelled_creates.is_empty());
    }

    #[test]
    fn opens_conflict_if_either_session_writes() {
        let mut opens = two_sessions();
        assert_eq!(opens.open(update(ONE, 1, 1), inode(1), false), Ok(()));
        assert_eq!(opens.open(update(TWO, 1, 1), inode(1), false), Ok(()));
        assert_eq!((opens.conflicting(ONE, inode(1)), opens.conflicting(TWO, inode(1))), (vec![], vec![]));
        assert_eq!(opens.open(update(TWO, 2, 1), inode(1), true), Ok(()));
        assert_eq!(opens.open(update(TWO, 3, 1), inode(1), false), Ok(()), "another handle still writes");
        assert_eq!([ONE, TWO].map(|session| opens.conflicting(session, inode(1))), [[TWO], [ONE]]);
        opens.release(update(TWO, 4, 4), &[inode(1)], &[]);
        assert_eq!(opens.conflicting(ONE, inode(1)), []);
        opens.lead(TERM + 1, [ONE, TWO].into_iter());
        let writes = BTreeSet::from([inode(1)]);
        assert!(!opens.is_complete());
        let next_term = AttachTarget::Term(TERM + 1);
        assert_eq!(opens.attach(update(ONE, 5, 5), next_term, &[inode(1)], &writes), Ok(()));
        assert_eq!(attach(&mut opens, update(TWO, 5, 5), TERM + 1, &[1]), Ok(()));
        assert_eq!((opens.is_complete(), opens.conflicting(TWO, inode(1))), (true, vec![ONE]));
    }

    #[test]
    fn a_session_writes_in_whichever_order_its_opens_arrive() {
        let is_writer = |order: [(u64, bool); 2]| {
            let mut opens = two_sessions();
            for (number, writes) in order {
                assert_eq!(opens.open(update(ONE, number, 1), inode(1), writes), Ok(()));
            }
            opens.has_other_writer(TWO, inode(1))
        };
        let orders = [[(1, false), (2, true)], [(2, true), (1, false)], [(1, true), (2, false)]];
        assert_eq!(orders.map(is_writer), [true; 3]);
    }

    #[test]
    fn opens_per_session_are_bounded() {
        let mut opens = two_sessions();
        let many: Vec<u64> = (1..=OPENS_MAX as u64).collect();
        assert_eq!(attach(&mut opens, update(ONE, 1, 1), TERM, &many), Ok(()));
        let next = inode(OPENS_MAX as u64 + 1);
        assert_eq!(opens.open(update(ONE, 2, 1), next, true), Err(Refusal::NoSpace));
        assert_eq!(opens.open(update(ONE, 3, 1), inode(1), true), Ok(()));
    }

    #[test]
    fn repeated_attaches_share_the_limit() {
        let mut opens = two_sessions();
        let many: Vec<u64> = (2..=OPENS_MAX as u64 + 1).collect();
        assert_eq!(attach(&mut opens, update(ONE, 1, 1), TERM, &many), Ok(()));
        assert_eq!(attach(&mut opens, update(ONE, 2, 1), TERM, &[1]), Err(Refusal::Conflict));
        assert_eq!(attach(&mut opens, update(ONE, 3, 1), TERM, &[2]), Ok(()));
    }
}
