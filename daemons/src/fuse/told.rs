//! What the kernel was told, and may believe for a while: so that it can be told otherwise. Pure, and
//! bounded: of what there is no room for the kernel is told nothing that lasts.

use bytes::Bytes;
use mooseng_core::id::InodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// The most names and attributes that are believed at a time.
const TOLD_MAX: usize = 200_000;
/// An answer that was sent longer ago is taken in: the kernel knows what it is told not to believe.
const UNDER_WAY: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Belief {
    told: Instant,
    until: Instant,
}

/// What is not to be believed any more.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Taken {
    pub(super) attributes: Vec<InodeId>,
    /// Files of which it may have pages.
    pub(super) contents: Vec<InodeId>,
    pub(super) names: Vec<(InodeId, Bytes)>,
    /// Some of it may be on its way to the kernel still.
    pub(super) is_fresh: bool,
}

impl Taken {
    pub(super) fn is_empty(&self) -> bool {
        self.attributes.is_empty() && self.contents.is_empty() && self.names.is_empty()
    }
}

#[derive(Debug, Default)]
pub(super) struct Told {
    attributes: BTreeMap<InodeId, Belief>,
    names: BTreeMap<InodeId, BTreeMap<Bytes, Belief>>,
    /// Files that were read or written through the page cache.
    contents: BTreeSet<InodeId>,
    /// An upper bound of how many there are.
    count: usize,
}

impl Told {
    /// Is there room for more?
    pub(super) fn has_room(&mut self, now: Instant) -> bool {
        if self.count + 2 > TOLD_MAX {
            self.attributes.retain(|_, belief| belief.until > now);
            for names in self.names.values_mut() {
                names.retain(|_, belief| belief.until > now);
            }
            self.names.retain(|_, names| !names.is_empty());
            self.count = self.attributes.len() + self.names.values().map(BTreeMap::len).sum::<usize>();
        }
        self.count + 2 <= TOLD_MAX
    }

    /// The page cache may have pages of this file.
    pub(super) fn contents(&mut self, inode: InodeId) {
        self.contents.insert(inode);
    }

    pub(super) fn has_contents(&self, inode: InodeId) -> bool {
        self.contents.contains(&inode)
    }

    pub(super) fn attributes(&mut self, inode: InodeId, told: Instant, lifetime: Duration) {
        let until = told + lifetime;
        if self.attributes.insert(inode, Belief { told, until }).is_none() {
            self.count += 1;
        }
    }

    pub(super) fn name(&mut self, parent: InodeId, name: Bytes, told: Instant, lifetime: Duration) {
        let until = told + lifetime;
        if self.names.entry(parent).or_default().insert(name, Belief { told, until }).is_none() {
            self.count += 1;
        }
    }

    /// The kernel is about to move a name, and what it believes of the old one it will believe of the new one. Taken
    /// meanwhile, both are told to it: that waits until the name has moved.
    pub(super) fn moves(&mut self, [from, to]: [(InodeId, &Bytes); 2], now: Instant) {
        let belief = self.names.get(&from.0).and_then(|names| names.get(from.1)).copied();
        let Some(Belief { until, .. }) = belief.filter(|belief| belief.until > now) else { return };
        let until = match self.names.get(&to.0).and_then(|names| names.get(to.1)) {
            Some(before) => before.until.max(until),
            None => until,
        };
        self.name(to.0, to.1.clone(), now, until - now);
    }

    /// The attributes of these, as far as they are believed.
    pub(super) fn take_attributes(&mut self, inodes: &[InodeId], now: Instant) -> Vec<InodeId> {
        let mut taken = Taken::default();
        for inode in inodes {
            self.take_attributes_of(*inode, now, &mut taken);
        }
        taken.attributes
    }

    /// All that is believed of these.
    pub(super) fn take(&mut self, inodes: &[InodeId], now: Instant) -> Taken {
        let mut taken = Taken::default();
        for inode in inodes {
            self.take_attributes_of(*inode, now, &mut taken);
            self.take_names_of(*inode, now, &mut taken);
            taken.contents.extend(self.contents.take(inode));
        }
        taken
    }

    /// Names, and all that is believed of other inodes than these.
    pub(super) fn take_all_but(&mut self, kept: &BTreeSet<InodeId>, now: Instant) -> Taken {
        let mut taken = Taken::default();
        let inodes: Vec<InodeId> =
            self.attributes.keys().copied().filter(|inode| !kept.contains(inode)).collect();
        inodes.into_iter().for_each(|inode| self.take_attributes_of(inode, now, &mut taken));
        let parents: Vec<InodeId> = self.names.keys().copied().collect();
        parents.into_iter().for_each(|parent| self.take_names_of(parent, now, &mut taken));
        taken.contents = self.contents.extract_if(.., |inode| !kept.contains(inode)).collect();
        taken
    }

    fn take_attributes_of(&mut self, inode: InodeId, now: Instant, taken: &mut Taken) {
        let Some(belief) = self.attributes.remove(&inode) else { return };
        self.count -= 1;
        if belief.until > now {
            taken.is_fresh |= belief.told + UNDER_WAY > now;
            taken.attributes.push(inode);
        }
    }

    fn take_names_of(&mut self, parent: InodeId, now: Instant, taken: &mut Taken) {
        let names = self.names.remove(&parent).unwrap_or_default();
        self.count -= names.len();
        for (name, belief) in names.into_iter().filter(|(_, belief)| belief.until > now) {
            taken.is_fresh |= belief.told + UNDER_WAY > now;
            taken.names.push((parent, name));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn inode(raw: u64) -> InodeId {
        InodeId::from_raw(raw).expect("a number")
    }

    #[test]
    fn what_is_believed_is_taken_once() {
        let (mut told, start) = (Told::default(), Instant::now());
        told.attributes(inode(1), start, SECOND);
        told.name(inode(1), "a".into(), start, SECOND);
        told.name(inode(1), "b".into(), start, 3 * SECOND);
        told.name(inode(2), "c".into(), start, 3 * SECOND);
        let later = start + 2 * SECOND;
        let taken = told.take(&[inode(1), inode(7)], later);
        assert_eq!(
            (taken.attributes, taken.names),
            (vec![], vec![(inode(1), "b".into())]),
            "the rest ran out"
        );
        assert!(told.take(&[inode(1)], later).is_empty());
        told.attributes(inode(3), later, SECOND);
        assert_eq!(told.take_attributes(&[inode(3), inode(2)], later), [inode(3)]);
        let all = told.take_all_but(&BTreeSet::new(), later);
        assert_eq!((all.names, all.is_fresh), (vec![(inode(2), "c".into())], false));
        assert_eq!(told.count, 0);
    }

    #[test]
    fn cached_contents_are_taken_with_the_rest() {
        let (mut told, now) = (Told::default(), Instant::now());
        (1..4).for_each(|raw| told.contents(inode(raw)));
        assert_eq!(told.take(&[inode(2), inode(9)], now).contents, [inode(2)]);
        assert_eq!(told.take_all_but(&BTreeSet::new(), now).contents, [inode(1), inode(3)]);
        assert!(told.take_all_but(&BTreeSet::new(), now).is_empty());
    }

    #[test]
    fn what_was_just_told_is_fresh() {
        let (mut told, start) = (Told::default(), Instant::now());
        told.name(inode(1), "a".into(), start, SECOND);
        assert!(told.take_all_but(&BTreeSet::new(), start + UNDER_WAY / 2).is_fresh);
        told.name(inode(1), "a".into(), start, SECOND);
        assert!(!told.take_all_but(&BTreeSet::new(), start + UNDER_WAY).is_fresh);
    }

    #[test]
    fn a_name_is_believed_where_it_was_moved_to() {
        let (mut told, start) = (Told::default(), Instant::now());
        let names = ["new", "taken"].map(|name: &'static str| Bytes::from_static(name.as_bytes()));
        let places = [(inode(1), &names[0]), (inode(2), &names[1])];
        told.moves(places, start);
        assert!(told.take(&[inode(2)], start).is_empty(), "nothing was told of it");
        told.name(inode(1), names[0].clone(), start, SECOND);
        told.moves(places, start);
        assert_eq!(told.take(&[inode(2)], start + SECOND / 2).names, [(inode(2), names[1].clone())]);
        told.moves(places, start + SECOND);
        assert!(told.take(&[inode(2)], start + SECOND).is_empty(), "it is believed no more");
    }

    #[test]
    fn there_is_room_for_so_much() {
        let (mut told, start) = (Told::default(), Instant::now());
        for raw in 1..=TOLD_MAX as u64 - 1 {
            told.attributes(inode(raw), start, SECOND);
        }
        assert!(!told.has_room(start));
        assert!(told.has_room(start + SECOND), "nothing of it is believed any more");
        assert_eq!(told.count, 0);
    }
}
