//! Reference counts of the client's open files, and the numbered updates that report them to the leader. A
//! session and its successors share one table. The numbers are shared by all groups; an update lists only the inodes
//! that `is_owned` selects, which are those of its group.
//!
//! Changing a count and numbering its update are one step, so a reopen that races with a release gets the
//! higher number.
//!
//! The last close of a delegated read-only file is *deferred*: the leader still counts the file as open, so the next
//! open needs no request. The release follows when the lease ends, or the mount is idle.

use mooseng_core::id::{GroupId, InodeId, VolumeId};
use mooseng_core::namespace::OPENS_MAX;
use mooseng_core::{plant, probe};
use mooseng_net::holdings::REPORTED_MAX;
use mooseng_net::proto::metadata::OpenFiles;
use std::collections::{BTreeMap, BTreeSet};

/// With this many open files, no close is deferred. That leaves time to report the deferred ones before the leader's
/// limit is reached.
const DEFERRED_MAX: usize = OPENS_MAX / 2;
/// Max releases that are remembered for creates in flight. A create in a group without a quorum may last for days.
const RELEASED_MAX: usize = 1_024;

#[derive(Debug, Default)]
struct OpenCount {
    count: u32,
    /// At least one open was for writing.
    writes: bool,
    /// A leader has granted an open for writing.
    is_writer: bool,
    /// A leader has delegated it outside the home of its volume.
    is_forwarding: bool,
    /// The leader may still count an earlier open for writing.
    follows_writer: bool,
    /// This client must not change the contents until the last close.
    is_fenced: bool,
    /// A leader has granted an open, so the last close must be reported.
    granted: bool,
    /// All its opens were local, so the leader may not know the file.
    is_unregistered: bool,
}

/// An update that reports closed files to the leader.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Released {
    pub number: u64,
    pub inodes: Vec<InodeId>,
    /// Update numbers of creates whose replies never arrived, with their groups.
    pub created: BTreeMap<u64, GroupId>,
}

#[derive(Debug, Default)]
pub struct Holds {
    /// An open counts from before its request is sent.
    open: BTreeMap<InodeId, OpenCount>,
    /// The entries of `open` whose last close is deferred.
    deferred: BTreeSet<InodeId>,
    /// Closed files that the leader may still consider open.
    to_release: BTreeSet<InodeId>,
    /// Those that were open for writing, until the leader confirms their release.
    closed_writers: BTreeSet<InodeId>,
    last: u64,
    /// Numbers of the updates in flight.
    in_flight: BTreeSet<u64>,
    /// Numbers of the create-and-open requests in flight, with their directories and the groups that may execute them.
    creating: BTreeMap<u64, (InodeId, GroupId)>,
    /// Releases since the oldest create in flight, by number.
    released: BTreeMap<u64, BTreeSet<InodeId>>,
    /// Number of the last attach or forgotten release. A file from an earlier create must be opened again.
    attached: u64,
    /// Creates without a reply. The leader may hold their files open, but the inode numbers are unknown here.
    uncertain_creates: BTreeMap<u64, GroupId>,
}

impl Holds {
    fn begin_update(&mut self) -> u64 {
        self.last += 1;
        self.in_flight.insert(self.last);
        self.last
    }

    /// The lowest update number in flight.
    pub fn low_water(&self) -> u64 {
        self.in_flight.first().copied().unwrap_or(self.last + 1)
    }

    /// Ends an update that completed or was cancelled.
    pub fn end_update(&mut self, number: u64) {
        self.in_flight.remove(&number);
    }

    /// Counts an open and returns its update number. `None` if too many files are open.
    pub fn open(&mut self, inode: InodeId, writes: bool) -> Option<u64> {
        if self.open.len() > DEFERRED_MAX + DEFERRED_MAX / 2 {
            self.end_all_deferred(|_| true);
        }
        if self.open.len() >= OPENS_MAX && !self.open.contains_key(&inode) {
            return None;
        }
        self.count_open(inode, writes);
        Some(self.begin_update())
    }

    /// Counts an open of those files that no program uses, and returns one update number. The others leave `files`.
    pub(crate) fn open_ahead(&mut self, files: &mut Vec<InodeId>) -> Option<u64> {
        files.retain(|file| self.open.get(file).is_none_or(|open| open.count == 0));
        // The next files of a walk are worth more than those that it has passed.
        if self.open.len() + files.len() > DEFERRED_MAX {
            self.end_all_deferred(|_| true);
        }
        if files.is_empty() || self.open.len() + files.len() > DEFERRED_MAX {
            return None;
        }
        files.iter().for_each(|file| self.count_open(*file, false));
        Some(self.begin_update())
    }

    fn count_open(&mut self, inode: InodeId, writes: bool) {
        self.deferred.remove(&inode);
        let open = self.open.entry(inode).or_default();
        (open.count, open.writes) = (open.count + 1, open.writes || writes);
        open.follows_writer |= self.closed_writers.remove(&inode);
        open.is_unregistered = false;
    }

    /// A leader has granted an open for writing.
    pub fn granted_writes(&mut self, inode: InodeId) {
        if let Some(open) = self.open.get_mut(&inode) {
            open.is_writer = true;
        }
    }

    /// Records that the file's commits go to the home of its volume. That lasts until the last close, because replies
    /// can overtake each other.
    pub fn granted_forwarding(&mut self, inode: InodeId) {
        if let Some(open) = self.open.get_mut(&inode) {
            open.is_forwarding = true;
        }
    }

    pub fn is_forwarding(&self, inode: InodeId) -> bool {
        self.open.get(&inode).is_some_and(|open| open.is_forwarding)
    }

    /// The entries of all tables.
    pub fn entries(&self) -> usize {
        let closing = self.to_release.len() + self.closed_writers.len() + self.released.len();
        self.open.len() + closing + self.in_flight.len() + self.uncertain_creates.len()
    }

    pub fn is_open(&self, inode: InodeId) -> bool {
        self.open.contains_key(&inode)
    }

    /// Is the file open, with no open for writing that a leader has granted?
    pub fn is_read_only(&self, inode: InodeId) -> bool {
        self.open.get(&inode).is_some_and(|open| !open.is_writer)
    }

    /// Fences the files that are open for writing: those in one volume, or else all. Returns their number.
    pub fn fence_writers(&mut self, volume: Option<VolumeId>) -> usize {
        let mut count = 0;
        for (inode, open) in &mut self.open {
            if open.is_writer && (volume.is_none() || inode.volume() == volume) {
                open.is_fenced = true;
                count += 1;
            }
        }
        count
    }

    pub fn is_fenced(&self, inode: InodeId) -> bool {
        self.open.get(&inode).is_some_and(|open| open.is_fenced)
    }

    /// Returns the update number for a create that also opens the file.
    pub fn begin_create(&mut self, parent: InodeId) -> u64 {
        let number = self.begin_update();
        self.creating.insert(number, (parent, GroupId::ROOT));
        number
    }

    /// Notes where a create is sent. Its file may stay in that group when the directory moves.
    pub fn send_create(&mut self, number: u64, group: GroupId) {
        self.creating.entry(number).and_modify(|(_, executing)| *executing = group);
    }

    /// Handles a successful create-and-open. Returns false if the file must be opened again, for example
    /// because a later update reported it as closed.
    pub fn created(&mut self, inode: InodeId, number: u64) -> bool {
        let released = self.released.range(number..).any(|(_, released)| released.contains(&inode));
        let full = self.open.len() >= OPENS_MAX && !self.open.contains_key(&inode);
        let open = !released
            && !full
            && plant!("create-overtaken-by-attach-counts-as-open", self.attached < number, true);
        if open {
            self.deferred.remove(&inode);
            let open = self.open.entry(inode).or_default();
            (open.count, open.granted, open.writes, open.is_writer) = (open.count + 1, true, true, true);
        } else {
            probe!("a created file needs a separate open");
            self.to_release.insert(inode);
        }
        self.end_create(number);
        open
    }

    pub(crate) fn is_full(&self) -> bool {
        self.open.len() >= OPENS_MAX
    }

    /// May an open of this file be local? Not beside one that the leader knows.
    pub(crate) fn may_open_locally(&self, inode: InodeId) -> bool {
        self.open.get(&inode).map_or(!self.is_full(), |open| open.is_unregistered && !open.is_fenced)
    }

    /// Counts a local open for writing. No update names the file before its next open at the leader.
    pub(crate) fn open_locally(&mut self, inode: InodeId) {
        let open = self.open.entry(inode).or_default();
        open.count += 1;
        open.writes = true;
        open.is_writer = true;
        open.is_unregistered = true;
        open.follows_writer |= self.closed_writers.remove(&inode);
    }

    /// Ends a create without a file. `uncertain`: it may have taken effect, or still may.
    pub fn create_failed(&mut self, number: u64, uncertain: bool) {
        if plant!("lost-creation-held-for-ever", uncertain, false) {
            self.uncertain_creates.extend(self.creating.get(&number).map(|(_, group)| (number, *group)));
        }
        self.end_create(number);
    }

    fn end_create(&mut self, number: u64) {
        self.end_update(number);
        self.creating.remove(&number);
        let oldest = self.creating.keys().next().copied().unwrap_or(u64::MAX);
        self.released = self.released.split_off(&oldest);
    }

    pub fn granted(&mut self, inode: InodeId) {
        if let Some(open) = self.open.get_mut(&inode) {
            open.granted = true;
        }
    }

    /// Counts a close. `uncertain`: the leader may have granted the open without a reply arriving.
    ///
    /// At the last close, `on_last` learns whether the close may be deferred, and returns whether it is.
    pub fn close(&mut self, inode: InodeId, uncertain: bool, on_last: impl FnOnce(bool) -> bool) {
        let has_capacity = self.open.len() <= DEFERRED_MAX;
        let Some(open) = self.open.get_mut(&inode) else { return };
        open.count -= 1;
        open.granted |= uncertain;
        if open.count > 0 {
            return;
        }
        if on_last(has_capacity && !open.writes && !open.follows_writer) {
            self.deferred.insert(inode);
        } else {
            self.forget(inode);
        }
    }

    fn forget(&mut self, inode: InodeId) {
        let Some(open) = self.open.remove(&inode).filter(|open| open.granted || open.follows_writer) else {
            return;
        };
        self.to_release.insert(inode);
        if open.writes || open.follows_writer {
            self.closed_writers.insert(inode);
        }
    }

    /// Counts an open of a file whose close is deferred, if `check` allows it.
    pub fn reopen<T>(&mut self, inode: InodeId, check: impl FnOnce() -> Option<T>) -> Option<T> {
        let open = self.open.get_mut(&inode).filter(|open| open.count == 0)?;
        let allowed = check()?;
        open.count = 1;
        self.deferred.remove(&inode);
        Some(allowed)
    }

    /// Queues the release of a file, if its close is deferred.
    pub fn end_deferred(&mut self, inode: InodeId) {
        if self.deferred.remove(&inode) {
            self.forget(inode);
        }
    }

    fn end_all_deferred(&mut self, is_owned: impl Fn(InodeId) -> bool) {
        let ended: Vec<_> = self.deferred.extract_if(.., |inode| is_owned(*inode)).collect();
        ended.into_iter().for_each(|inode| self.forget(inode));
    }

    pub fn confirmed(&mut self, released: &Released) {
        for inode in released.inodes.iter().filter(|inode| !self.to_release.contains(inode)) {
            self.closed_writers.remove(inode);
        }
    }

    /// Queues a release again that the leader did not confirm.
    pub fn requeue(&mut self, released: &Released) {
        self.to_release.extend(&released.inodes);
        self.uncertain_creates.extend(&released.created);
    }

    pub fn has_pending_release(&self, group: GroupId, is_owned: impl Fn(InodeId) -> bool) -> bool {
        self.to_release.iter().copied().any(is_owned)
            || self.uncertain_creates.values().any(|other| *other == group)
    }

    /// Takes all pending releases as one numbered update.
    pub fn release(&mut self, group: GroupId, is_owned: impl Fn(InodeId) -> bool) -> Option<Released> {
        let mut to_release: BTreeSet<_> = self.to_release.extract_if(.., |inode| is_owned(*inode)).collect();
        // A reopened file is released at its next last close.
        to_release.retain(|inode| {
            let Some(open) = self.open.get_mut(inode) else { return true };
            open.granted = true;
            false
        });
        let created: BTreeMap<_, _> =
            self.uncertain_creates.extract_if(.., |_, other| *other == group).collect();
        if to_release.is_empty() && created.is_empty() {
            return None;
        }
        let number = self.begin_update();
        if !self.creating.is_empty() {
            self.released.insert(number, to_release.clone());
        }
        if self.released.len() > RELEASED_MAX
            && let Some((oldest, _)) = self.released.pop_first()
        {
            self.attached = self.attached.max(oldest);
        }
        Some(Released { number, inodes: to_release.into_iter().collect(), created })
    }

    /// Returns an update number, all open files, and those open for writing.
    pub fn attach(&mut self, is_owned: impl Fn(InodeId) -> bool) -> (u64, Vec<InodeId>, Vec<InodeId>) {
        self.end_all_deferred(&is_owned);
        let (mut all, mut writes) = (Vec::new(), Vec::new());
        for (inode, open) in
            self.open.iter_mut().filter(|(inode, open)| is_owned(**inode) && !open.is_unregistered)
        {
            open.granted = true;
            all.push(*inode);
            writes.extend(open.writes.then_some(*inode));
        }
        self.attached = self.begin_update();
        (self.attached, all, writes)
    }

    /// What programs have open, for operators.
    pub(crate) fn report(&self) -> OpenFiles {
        let count = self.open.len().saturating_sub(self.deferred.len());
        let list = |is_listed: fn(&OpenCount) -> bool| {
            let in_use = self.open.iter().filter(|(_, open)| open.count > 0).take(count);
            let listed = in_use.filter(|(_, open)| is_listed(open)).take(REPORTED_MAX);
            Vec::from_iter(listed.map(|(inode, _)| inode.raw()))
        };
        let read = list(|open| !open.is_writer);
        let created = list(|open| open.is_unregistered);
        let complete = read.len().max(created.len()) < REPORTED_MAX;
        OpenFiles { count: count as u64, complete, read, created }
    }

    /// The files that are open, and the directories in which one is being created.
    pub fn in_use(&self) -> impl Iterator<Item = InodeId> {
        let open = self.open.keys().filter(|inode| !self.deferred.contains(inode));
        open.chain(self.creating.values().map(|(parent, _)| parent)).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::tests::file;

    fn all(_: InodeId) -> bool {
        true
    }

    fn release(holds: &mut Holds) -> Option<Released> {
        holds.release(GroupId::ROOT, all)
    }

    fn released(number: u64, raw: u64) -> Option<Released> {
        Some(Released { number, inodes: vec![file(raw)], created: BTreeMap::new() })
    }

    #[test]
    fn an_update_lists_only_the_inodes_of_its_group() {
        let (mut holds, is_even) = (Holds::default(), |inode: InodeId| inode.raw().is_multiple_of(2));
        (6..10).for_each(|raw| _ = holds.open(file(raw), true));
        (6..8).for_each(|raw| holds.close(file(raw), true, |_| false));
        let lost = holds.begin_create(file(3));
        holds.create_failed(lost, true);
        assert_eq!(holds.attach(is_even), (6, vec![file(8)], vec![file(8)]));
        assert_eq!(holds.release(GroupId(2), is_even), released(7, 6));
        assert!(!holds.has_pending_release(GroupId(2), is_even));
        let rest = release(&mut holds).expect("a release is pending");
        assert_eq!((rest.inodes, rest.created.len()), (vec![file(7)], 1));
    }

    #[test]
    fn only_the_last_close_is_reported() {
        let mut holds = Holds::default();
        assert_eq!((holds.open(file(7), false), holds.open(file(7), false)), (Some(1), Some(2)));
        holds.granted(file(7));
        holds.close(file(7), false, |_| false);
        assert_eq!((release(&mut holds), holds.in_use().count()), (None, 1));
        holds.close(file(7), false, |_| false);
        assert!(holds.in_use().count() == 0 && holds.has_pending_release(GroupId::ROOT, all));
        assert_eq!(release(&mut holds), released(3, 7));
        assert_eq!(release(&mut holds), None);
    }

    #[test]
    fn an_uncertain_open_needs_a_release_but_a_refused_one_does_not() {
        let mut holds = Holds::default();
        holds.open(file(7), false);
        holds.close(file(7), false, |_| false);
        assert_eq!(release(&mut holds), None);
        holds.open(file(7), false);
        holds.close(file(7), true, |_| false);
        holds.open(file(7), false);
        assert_eq!(release(&mut holds), None, "it is open again");
        holds.attach(all);
        holds.close(file(7), false, |_| false);
        assert_eq!(release(&mut holds), released(5, 7), "the attach reported it as open");
    }

    #[test]
    fn a_deferred_close_is_reported_when_it_ends() {
        let mut holds = Holds::default();
        holds.open(file(7), false);
        holds.granted(file(7));
        assert_eq!(holds.reopen(file(7), || Some(())), None, "it is not closed");
        holds.close(file(7), false, |may_defer| may_defer);
        assert_eq!(holds.reopen(file(7), || Some(())), Some(()));
        holds.end_deferred(file(7));
        holds.close(file(7), false, |may_defer| may_defer);
        assert_eq!((release(&mut holds), holds.in_use().count()), (None, 0));
        holds.end_deferred(file(7));
        assert_eq!((holds.reopen(file(7), || Some(())), release(&mut holds)), (None, released(2, 7)));
    }

    #[test]
    fn an_open_by_request_cancels_a_deferred_close() {
        let stays_open = |end: fn(&mut Holds)| {
            let mut holds = Holds::default();
            holds.open(file(7), false);
            holds.granted(file(7));
            holds.close(file(7), false, |may_defer| may_defer);
            holds.open(file(7), true);
            end(&mut holds);
            holds.is_open(file(7)) && release(&mut holds).is_none()
        };
        let ends: [fn(&mut Holds); 2] = [|holds| holds.end_deferred(file(7)), |holds| _ = holds.attach(all)];
        assert_eq!(ends.map(stays_open), [true; 2]);
    }

    #[test]
    fn a_close_is_not_deferred_while_the_leader_may_count_a_writer() {
        let mut holds = Holds::default();
        let is_deferred = |holds: &mut Holds, writes| {
            holds.open(file(7), writes);
            holds.granted(file(7));
            holds.close(file(7), false, |may_defer| may_defer);
            !holds.has_pending_release(GroupId::ROOT, all)
        };
        assert!(!is_deferred(&mut holds, true));
        let overtaken = release(&mut holds).expect("a release is pending");
        assert!(!is_deferred(&mut holds, false));
        holds.confirmed(&overtaken);
        assert!(!is_deferred(&mut holds, false));
        let last = release(&mut holds).expect("a release is pending");
        holds.confirmed(&last);
        assert!(is_deferred(&mut holds, false));
    }

    #[test]
    fn deferred_closes_do_not_count_against_the_limit_of_open_files() {
        let mut holds = Holds::default();
        for raw in 1..=2 * OPENS_MAX as u64 {
            assert!(holds.open(file(raw), false).is_some());
            if raw <= OPENS_MAX as u64 {
                holds.close(file(raw), false, |may_defer| may_defer);
            }
        }
    }

    #[test]
    fn low_water_is_the_oldest_update_in_flight() {
        let mut holds = Holds::default();
        assert_eq!([1, 2].map(|raw| holds.open(file(raw), false)), [Some(1), Some(2)]);
        assert_eq!(holds.low_water(), 1);
        holds.end_update(1);
        assert_eq!(holds.low_water(), 2);
        holds.end_update(2);
        assert_eq!((holds.low_water(), holds.attach(all).0), (3, 3));
    }

    #[test]
    fn the_number_of_open_files_is_limited() {
        let mut holds = Holds::default();
        for raw in 2..OPENS_MAX as u64 + 2 {
            assert!(holds.open(file(raw), false).is_some());
        }
        assert_eq!(holds.open(file(1), false), None);
        assert!(holds.open(file(2), false).is_some());
    }

    #[test]
    fn a_created_file_is_open_unless_an_attach_omitted_it() {
        let mut holds = Holds::default();
        let first = holds.begin_create(InodeId::ROOT);
        assert_eq!(holds.low_water(), first);
        assert!(holds.created(file(7), first));
        holds.close(file(7), false, |_| false);
        let second = holds.begin_create(InodeId::ROOT);
        assert_eq!(release(&mut holds), released(3, 7), "the close of another file");
        assert!(holds.created(file(8), second));
        let third = holds.begin_create(InodeId::ROOT);
        holds.attach(all);
        assert!(!holds.created(file(9), third), "a later attach did not list it");
        assert_eq!(release(&mut holds), released(6, 9));
        assert_eq!(release(&mut holds), None);
    }

    #[test]
    fn releases_are_remembered_only_while_they_can_race_with_a_create() {
        let mut holds = Holds::default();
        let mut oldest = holds.begin_create(InodeId::ROOT);
        for raw in 1..=20 {
            holds.open(file(raw), false);
            holds.close(file(raw), true, |_| false);
            let newer = holds.begin_create(InodeId::ROOT);
            release(&mut holds);
            holds.create_failed(std::mem::replace(&mut oldest, newer), false);
            assert_eq!(holds.released.len(), 1, "one create is always in flight");
        }
        holds.create_failed(oldest, false);
        assert!(holds.released.is_empty());
    }

    /// Another process on this mount opens and closes the new file before the create's reply arrives.
    #[test]
    fn a_release_racing_with_a_create_is_detected() {
        let mut holds = Holds::default();
        let number = holds.begin_create(InodeId::ROOT);
        holds.open(file(7), false);
        holds.granted(file(7));
        holds.close(file(7), false, |_| false);
        release(&mut holds);
        assert!(!holds.created(file(7), number));
    }

    #[test]
    fn a_create_without_a_reply_is_released_by_its_number() {
        let mut holds = Holds::default();
        let (lost, refused) = (holds.begin_create(InodeId::ROOT), holds.begin_create(InodeId::ROOT));
        holds.create_failed(refused, false);
        assert!(!holds.has_pending_release(GroupId::ROOT, all));
        holds.create_failed(lost, true);
        let update = release(&mut holds).expect("a release is pending");
        let created = BTreeMap::from([(lost, GroupId::ROOT)]);
        assert_eq!(update, Released { number: 3, inodes: Vec::new(), created: created.clone() });
        assert!(!holds.has_pending_release(GroupId::ROOT, all));
        holds.requeue(&update);
        assert_eq!(release(&mut holds).map(|update| update.created), Some(created));
    }
}
