//! Plans the rebuild of a lost part: picks the source parts for each window, replaces sources that fail, and
//! reconstructs the data. No I/O.

use mooseng_core::class::StorageClass;
use mooseng_core::erasure::{Layout, PartsMissing, codec};
use std::collections::{BTreeMap, BTreeSet};

/// The source parts of one rebuild, and which of them have failed.
#[derive(Debug)]
pub(crate) struct Rebuild {
    layout: Layout,
    wanted: u8,
    /// Indexes of the available parts, in order of preference. May include the wanted part itself, on its
    /// previous server.
    sources: Vec<u8>,
    failed: BTreeSet<u8>,
    /// Sources to skip for the current window.
    excluded: BTreeMap<u8, SourceFault>,
}

/// How a source failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SourceFault {
    /// It cannot be read at all.
    Unreadable,
    /// It is damaged in this window, but may be intact in others.
    Damaged,
}

impl Rebuild {
    /// `None` if the class has no such part.
    pub(crate) fn new(class: StorageClass, length: u32, wanted: u8, sources: &[u8]) -> Option<Self> {
        if wanted >= class.parts() {
            return None;
        }
        let mut seen = BTreeSet::new();
        let usable = |index: &u8| *index < class.parts() && seen.insert(*index);
        let sources = sources.iter().copied().filter(usable).collect();
        let (layout, failed, excluded) = (Layout::new(class, length), BTreeSet::new(), BTreeMap::new());
        Some(Self { layout, wanted, sources, failed, excluded })
    }

    /// The length of the lost part.
    pub(crate) fn length(&self) -> u32 {
        self.layout.part_bytes(self.wanted)
    }

    pub(crate) fn source_length(&self, index: u8) -> u32 {
        self.layout.part_bytes(index)
    }

    /// Starts a new window, in which damaged sources may be tried again.
    pub(crate) fn begin_window(&mut self) {
        self.excluded.retain(|_, fault| *fault == SourceFault::Unreadable);
    }

    /// Returns a minimal set of sources to read next, or `None` if too few remain.
    pub(crate) fn picks(&self) -> Option<Vec<u8>> {
        let needed = usize::from(self.layout.class().data());
        let mut left = self.sources.clone();
        left.retain(|index| !self.excluded.contains_key(index));
        if left.contains(&self.wanted) {
            return Some(vec![self.wanted]);
        }
        // Prefer sources that have not failed yet.
        left.sort_by_key(|index| self.failed.contains(index));
        left.truncate(needed);
        (left.len() == needed).then_some(left)
    }

    pub(crate) fn fail(&mut self, index: u8, fault: SourceFault) {
        self.failed.insert(index);
        self.excluded.insert(index, fault);
    }

    pub(crate) fn failed(&self) -> impl Iterator<Item = u8> + '_ {
        self.failed.iter().copied()
    }

    /// Reconstructs `length` bytes of the lost part from the same range of the sources. A source is shorter
    /// if its part ends within the range.
    pub(crate) fn reconstruct(
        class: StorageClass,
        wanted: u8,
        read: Vec<(u8, Vec<u8>)>,
        length: usize,
    ) -> Result<Vec<u8>, PartsMissing> {
        if class.is_copies() || read.iter().any(|(index, _)| *index == wanted) {
            let copy = read.into_iter().next().map(|(_, bytes)| bytes);
            return copy.ok_or(PartsMissing { present: 0, needed: 1 });
        }
        let mut parts = vec![None; usize::from(class.parts())];
        for (index, bytes) in read {
            parts[usize::from(index)] = Some(bytes);
        }
        // The output may be longer than the part, because data parts are implicitly padded with zeros.
        let longest = parts.iter().flatten().map(Vec::len).max().unwrap_or(0).max(length);
        codec(class.data(), class.parity()).reconstruct(&mut parts, &[wanted], longest)?;
        let mut rebuilt = parts.swap_remove(usize::from(wanted)).unwrap_or_default();
        rebuilt.truncate(length);
        Ok(rebuilt)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn class(text: &str) -> StorageClass {
        text.parse().unwrap()
    }

    #[test]
    fn a_source_that_fails_is_replaced_while_there_are_others() {
        let mut rebuild = Rebuild::new(class("ec=2+2"), 10_000, 1, &[0, 2, 2, 3, 9]).unwrap();
        assert_eq!(rebuild.picks(), Some(vec![0, 2]));
        rebuild.fail(0, SourceFault::Damaged);
        assert_eq!(rebuild.picks(), Some(vec![2, 3]));
        rebuild.fail(3, SourceFault::Unreadable);
        assert_eq!((rebuild.picks(), rebuild.failed().collect::<Vec<_>>()), (None, vec![0, 3]));
        rebuild.begin_window();
        assert_eq!(rebuild.picks(), Some(vec![2, 0]), "part 0 may be intact in this window");
        assert!(Rebuild::new(class("copies=2"), 10, 2, &[0]).is_none());
    }

    #[test]
    fn an_intact_old_copy_is_the_preferred_source() {
        let mut rebuild = Rebuild::new(class("ec=2+2"), 10_000, 1, &[0, 1, 2]).unwrap();
        assert_eq!(rebuild.picks(), Some(vec![1]));
        assert_eq!(Rebuild::reconstruct(class("ec=2+2"), 1, vec![(1, vec![7])], 1), Ok(vec![7]));
        rebuild.fail(1, SourceFault::Damaged);
        assert_eq!(rebuild.picks(), Some(vec![0, 2]));
    }

    #[test]
    fn every_part_can_be_rebuilt_from_others() {
        let class = class("ec=3+2");
        let length = 30_000;
        let layout = Layout::new(class, length);
        let slice: Vec<u8> = (0..length).map(|at| (at * 7 % 251) as u8).collect();
        let piece = |index: u8| {
            let start = layout.part_start(index) as usize;
            slice[start..start + layout.part_bytes(index) as usize].to_vec()
        };
        let data: Vec<Vec<u8>> = (0..3).map(piece).collect();
        let mut parity = vec![vec![0; layout.part_bytes_max() as usize]; 2];
        codec(3, 2).encode(&data.iter().map(Vec::as_slice).collect::<Vec<_>>(), &mut parity);
        let parts: Vec<Vec<u8>> = data.into_iter().chain(parity).collect();
        for wanted in 0..5 {
            let others: Vec<u8> = (0..5).rev().filter(|index| *index != wanted).collect();
            let rebuild = Rebuild::new(class, length, wanted, &others).unwrap();
            let read =
                rebuild.picks().unwrap().into_iter().map(|index| (index, parts[usize::from(index)].clone()));
            let rebuilt = Rebuild::reconstruct(class, wanted, read.collect(), rebuild.length() as usize);
            assert_eq!(rebuilt.as_ref(), Ok(&parts[usize::from(wanted)]), "part {wanted}");
        }
    }
}
