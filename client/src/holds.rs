//! What is open, as the client counts it, and the numbers under which it tells the leader. One table
//! serves a session and its successors. Knows nothing of files, and of servers only that they forget.
//!
//! What changes the count and the number it is told under are one step, so that what is opened again
//! while it is being released is told under a greater number.

use mooseng_core::id::InodeId;
use mooseng_core::namespace::OPENS_MAX;
use mooseng_core::{plant, probe};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
struct Open {
    times: u32,
    /// Through one of them it may be written to.
    writes: bool,
    /// A leader knows that.
    is_writer: bool,
    /// Its contents must not be changed from here before its last close.
    is_fenced: bool,
    /// A leader has said yes to one of them, so one may have to be told that it is over.
    granted: bool,
}

/// What is open no more, as the leader is told under a number.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Released {
    pub(crate) number: u64,
    pub(crate) inodes: Vec<InodeId>,
    /// The numbers of what was made, and never heard of.
    pub(crate) made: Vec<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct Holds {
    /// It counts from before the leader is asked.
    open: BTreeMap<InodeId, Open>,
    /// Open no more, but the leader may think so.
    doubtful: BTreeSet<InodeId>,
    last: u64,
    /// Numbers whose answers are waited for.
    waiting: BTreeSet<u64>,
    /// Those of files that are being made, and will be open from then on.
    making: BTreeSet<u64>,
    /// What was released since the first of them was said, by number.
    released: BTreeMap<u64, BTreeSet<InodeId>>,
    /// When everything that is open was told last.
    attached: u64,
    /// Made, perhaps, and open as far as the leader knows; which inodes they are was never heard.
    unheard: BTreeSet<u64>,
}

impl Holds {
    fn say(&mut self) -> u64 {
        self.last += 1;
        self.waiting.insert(self.last);
        self.last
    }

    /// The lowest number whose answer is waited for.
    pub(crate) fn low_water(&self) -> u64 {
        self.waiting.first().copied().unwrap_or(self.last + 1)
    }

    /// Nobody waits for the answer any more.
    pub(crate) fn heard(&mut self, number: u64) {
        self.waiting.remove(&number);
    }

    /// Open once more, and to be told under this number; `None` if too much is open.
    pub(crate) fn open(&mut self, inode: InodeId, writes: bool) -> Option<u64> {
        if self.open.len() >= OPENS_MAX && !self.open.contains_key(&inode) {
            return None;
        }
        let open = self.open.entry(inode).or_default();
        (open.times, open.writes) = (open.times + 1, open.writes || writes);
        Some(self.say())
    }

    /// A leader has granted an open for writing.
    pub(crate) fn granted_writes(&mut self, inode: InodeId) {
        if let Some(open) = self.open.get_mut(&inode) {
            open.is_writer = true;
        }
    }

    /// Is it open, and may the leader count this client as a reader only?
    pub(crate) fn is_read_only(&self, inode: InodeId) -> bool {
        self.open.get(&inode).is_some_and(|open| !open.is_writer)
    }

    /// Fences all files that are open for writing. Returns their number.
    pub(crate) fn fence_writers(&mut self) -> usize {
        self.open.values_mut().for_each(|open| open.is_fenced = open.is_writer);
        self.open.values().filter(|open| open.is_fenced).count()
    }

    pub(crate) fn is_fenced(&self, inode: InodeId) -> bool {
        self.open.get(&inode).is_some_and(|open| open.is_fenced)
    }

    /// A file is about to be made that is open from then on, under this number.
    pub(crate) fn make(&mut self) -> u64 {
        let number = self.say();
        self.making.insert(number);
        number
    }

    /// It was made, and the leader knows that it is open. Is it? What was said meanwhile may have told the
    /// leader otherwise, who then has to be asked again.
    pub(crate) fn made(&mut self, inode: InodeId, number: u64) -> bool {
        let released = self.released.range(number..).any(|(_, released)| released.contains(&inode));
        let released = plant!("release-crosses-creation", released, false);
        let full = self.open.len() >= OPENS_MAX && !self.open.contains_key(&inode);
        let open = !released && !full && self.attached < number;
        if open {
            let open = self.open.entry(inode).or_default();
            (open.times, open.granted, open.writes, open.is_writer) = (open.times + 1, true, true, true);
        } else {
            probe!("a file that was made is opened again");
            self.doubt(&[inode]);
        }
        self.made_no_more(number);
        open
    }

    /// Its answer is not waited for any more; `maybe`: it may have been made, or may be yet.
    pub(crate) fn not_made(&mut self, number: u64, maybe: bool) {
        if plant!("lost-creation-held-for-ever", maybe, false) {
            self.unheard.insert(number);
        }
        self.made_no_more(number);
    }

    fn made_no_more(&mut self, number: u64) {
        self.heard(number);
        self.making.remove(&number);
        let oldest = self.making.first().copied().unwrap_or(u64::MAX);
        self.released = self.released.split_off(&oldest);
    }

    pub(crate) fn granted(&mut self, inode: InodeId) {
        if let Some(open) = self.open.get_mut(&inode) {
            open.granted = true;
        }
    }

    /// Open once less; `maybe`: the leader may have heard of it, and nobody knows. Returns whether it is open no more.
    pub(crate) fn close(&mut self, inode: InodeId, maybe: bool) -> bool {
        let Some(open) = self.open.get_mut(&inode) else { return false };
        open.times -= 1;
        open.granted |= maybe;
        let (over, granted) = (open.times == 0, open.granted);
        if over {
            self.open.remove(&inode);
        }
        if over && granted {
            self.doubtful.insert(inode);
        }
        over
    }

    fn doubt(&mut self, inodes: &[InodeId]) {
        self.doubtful.extend(inodes);
    }

    /// This was not told to the end.
    pub(crate) fn untold(&mut self, released: &Released) {
        self.doubt(&released.inodes);
        self.unheard.extend(&released.made);
    }

    pub(crate) fn is_doubtful(&self) -> bool {
        !self.doubtful.is_empty() || !self.unheard.is_empty()
    }

    /// Everything doubtful that is not open, to be released under a number.
    pub(crate) fn release(&mut self) -> Option<Released> {
        let mut doubtful = std::mem::take(&mut self.doubtful);
        // One that is open again is released when that is over.
        doubtful.retain(|inode| self.open.get_mut(inode).map(|open| open.granted = true).is_none());
        let made: Vec<u64> = std::mem::take(&mut self.unheard).into_iter().collect();
        if doubtful.is_empty() && made.is_empty() {
            return None;
        }
        let number = self.say();
        if !self.making.is_empty() {
            self.released.insert(number, doubtful.clone());
        }
        Some(Released { number, inodes: doubtful.into_iter().collect(), made })
    }

    /// Everything that is open, to be reported under a number; and what of it may be written to.
    pub(crate) fn attach(&mut self) -> (u64, Vec<InodeId>, Vec<InodeId>) {
        self.open.values_mut().for_each(|open| open.granted = true);
        let all = self.open.keys().copied().collect();
        let writes = self.open.iter().filter(|(_, open)| open.writes).map(|(inode, _)| *inode).collect();
        self.attached = self.say();
        (self.attached, all, writes)
    }

    /// Nothing is open, nor will be when it has been made.
    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty() && self.making.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inode(raw: u64) -> InodeId {
        InodeId::from_raw(raw).unwrap()
    }

    fn released(number: u64, raw: u64) -> Option<Released> {
        Some(Released { number, inodes: vec![inode(raw)], made: Vec::new() })
    }

    #[test]
    fn the_leader_is_told_of_the_last_close() {
        let mut holds = Holds::default();
        assert_eq!((holds.open(inode(7), false), holds.open(inode(7), false)), (Some(1), Some(2)));
        holds.granted(inode(7));
        holds.close(inode(7), false);
        assert_eq!((holds.release(), holds.is_empty()), (None, false));
        holds.close(inode(7), false);
        assert!(holds.is_empty() && holds.is_doubtful());
        assert_eq!(holds.release(), released(3, 7));
        assert_eq!(holds.release(), None);
    }

    #[test]
    fn a_refusal_leaves_nothing_to_be_told_and_a_doubt_does() {
        let mut holds = Holds::default();
        holds.open(inode(7), false);
        holds.close(inode(7), false);
        assert_eq!(holds.release(), None);
        holds.open(inode(7), false);
        holds.close(inode(7), true);
        holds.open(inode(7), false);
        assert_eq!(holds.release(), None, "it is open again");
        holds.attach();
        holds.close(inode(7), false);
        assert_eq!(holds.release(), released(5, 7), "a leader was told");
    }

    #[test]
    fn the_oldest_number_that_is_waited_for_is_told() {
        let mut holds = Holds::default();
        assert_eq!([1, 2].map(|raw| holds.open(inode(raw), false)), [Some(1), Some(2)]);
        assert_eq!(holds.low_water(), 1);
        holds.heard(1);
        assert_eq!(holds.low_water(), 2);
        holds.heard(2);
        assert_eq!((holds.low_water(), holds.attach().0), (3, 3));
    }

    #[test]
    fn so_much_may_be_open_and_no_more() {
        let mut holds = Holds::default();
        for raw in 2..OPENS_MAX as u64 + 2 {
            assert!(holds.open(inode(raw), false).is_some());
        }
        assert_eq!(holds.open(inode(1), false), None);
        assert!(holds.open(inode(2), false).is_some());
    }

    #[test]
    fn what_was_made_is_open_unless_the_leader_was_told_otherwise() {
        let mut holds = Holds::default();
        let first = holds.make();
        assert_eq!(holds.low_water(), first);
        assert!(holds.made(inode(7), first));
        holds.close(inode(7), false);
        let second = holds.make();
        assert_eq!(holds.release(), released(3, 7), "the close of another file");
        assert!(holds.made(inode(8), second));
        let third = holds.make();
        holds.attach();
        assert!(!holds.made(inode(9), third), "a leader that knows nothing of it was told everything");
        assert_eq!(holds.release(), released(6, 9));
        assert_eq!(holds.release(), None);
    }

    #[test]
    fn releases_are_remembered_no_longer_than_they_may_cross_something() {
        let mut holds = Holds::default();
        let mut oldest = holds.make();
        for raw in 1..=20 {
            holds.open(inode(raw), false);
            holds.close(inode(raw), true);
            let newer = holds.make();
            holds.release();
            holds.not_made(std::mem::replace(&mut oldest, newer), false);
            assert_eq!(holds.released.len(), 1, "something is always being made");
        }
        holds.not_made(oldest, false);
        assert!(holds.released.is_empty());
    }

    /// Somebody else on this mount finds it, opens it and closes it before the answer is here.
    fn closed_before_it_is_heard_of(holds: &mut Holds) -> bool {
        let number = holds.make();
        holds.open(inode(7), false);
        holds.granted(inode(7));
        holds.close(inode(7), false);
        holds.release();
        holds.made(inode(7), number)
    }

    #[test]
    fn a_release_that_crosses_a_creation_is_found() {
        assert!(!closed_before_it_is_heard_of(&mut Holds::default()));
        mooseng_core::plant::activate(Some("release-crosses-creation"));
        let open = closed_before_it_is_heard_of(&mut Holds::default());
        mooseng_core::plant::activate(None);
        assert!(open, "the planted bug goes unseen");
    }

    #[test]
    fn what_was_never_heard_of_is_released_by_its_number() {
        let mut holds = Holds::default();
        let (lost, refused) = (holds.make(), holds.make());
        holds.not_made(refused, false);
        assert!(!holds.is_doubtful());
        holds.not_made(lost, true);
        let told = holds.release().expect("there is something to tell");
        assert_eq!(told, Released { number: 3, inodes: Vec::new(), made: vec![lost] });
        assert!(!holds.is_doubtful());
        holds.untold(&told);
        assert_eq!(holds.release().map(|told| told.made), Some(vec![lost]));
    }
}
