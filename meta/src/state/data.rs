//! Finding and keeping what files are made of: extents, and the slices they refer to. Every extent
//! is counted by its slice; a slice that loses its last one is condemned at once, or gone if it was inline.

use super::cut::Shown;
use super::{Condemned, Extent, ExtentKey, Live, Pending, Servers, SliceCounter, State};
use bytes::Bytes;
use mooseng_core::class::StorageClass;
use mooseng_core::id::{InodeId, ServerId, SessionId, SliceId, Slot};
use mooseng_core::namespace::{FileExtent, SliceInfo};
use mooseng_core::plant;

/// The bytes of live slices, each counted once however many parts it has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// On chunk servers.
    pub stored: u64,
    /// Of these, such as no file refers to any more.
    pub dead: u64,
    /// Of inline slices.
    pub inline: u64,
}

impl Usage {
    pub fn live(&self) -> u64 {
        self.stored - self.dead + self.inline
    }
}

/// What a state says of a slice.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SliceState {
    /// Of a number not given out as far as this state knows: it says nothing.
    Unknown,
    Pending(SessionId),
    Live,
    /// Live, but its bytes are in the state: no chunk server has a part of it.
    Inline,
    Condemned,
    /// Nothing refers to it and nothing ever will: its parts may go wherever they are found.
    Forgotten,
}

impl State {
    pub fn slice_state(&self, slice: SliceId) -> SliceState {
        let next = self.slice_counters.get(&slice.slot().get()).map_or(1, |counter| counter.0);
        let live = self.live.get(&slice);
        match self.pending.get(&slice) {
            Some(pending) => SliceState::Pending(pending.session),
            None if live.is_some_and(Live::is_inline) => SliceState::Inline,
            None if live.is_some() => SliceState::Live,
            None if self.condemned.get(&slice).is_some() => SliceState::Condemned,
            None if slice.counter() < next => SliceState::Forgotten,
            None => SliceState::Unknown,
        }
    }

    /// A live slice, with its bytes if it is inline.
    pub fn slice(&self, slice: SliceId) -> Option<SliceInfo> {
        let info = self.live.get(&slice)?.info(slice);
        let held = if info.is_inline() { self.inline.get(&slice) } else { None };
        Some(SliceInfo { inline: held.map_or_else(Bytes::new, |held| held.bytes.clone()), ..info })
    }

    /// Live slices on chunk servers from a number on, in order.
    pub fn slices_from(&self, from: Option<SliceId>) -> impl Iterator<Item = SliceInfo> + '_ {
        let from = match &from {
            Some(from) => self.live.iter_from(from),
            None => self.live.iter(),
        };
        from.filter(|(_, live)| !live.is_inline()).map(|(slice, live)| live.info(*slice))
    }

    pub fn condemned_count(&self) -> usize {
        self.condemned.len()
    }

    /// Slices whose parts are to be deleted, and the servers that have any.
    pub fn condemned(&self) -> impl Iterator<Item = (SliceId, Vec<Option<ServerId>>)> + '_ {
        self.condemned.iter().map(|(slice, condemned)| (*slice, condemned.servers.iter().collect()))
    }

    /// Slices granted and not committed.
    pub fn pending(&self) -> impl Iterator<Item = (SliceId, SessionId)> + '_ {
        self.pending.iter().map(|(slice, pending)| (*slice, pending.session))
    }

    pub fn chunk_servers(&self) -> impl Iterator<Item = (ServerId, &super::ChunkServer)> + '_ {
        self.chunk_servers.iter().map(|(server, held)| (*server, held))
    }

    pub fn chunk_server(&self, server: ServerId) -> Option<&super::ChunkServer> {
        self.chunk_servers.get(&server)
    }

    pub fn usage(&self) -> Usage {
        self.usage
    }

    /// Live slices, and how many of their bytes extents refer to; `u32::MAX`: it is not known.
    pub fn referred(&self) -> impl Iterator<Item = (SliceId, u32)> + '_ {
        self.live.iter().map(|(slice, live)| (*slice, live.referred))
    }

    /// The parts of these extents that the file still has, unchanged and in the same place.
    pub(crate) fn still_there(&self, inode: InodeId, extents: &[FileExtent]) -> Vec<FileExtent> {
        let mut there = Vec::with_capacity(extents.len());
        for extent in extents {
            let now = self.extents_in(inode, extent.offset, extent.end());
            let same =
                now.filter(|now| plant!("compaction-covers-newer-write", now.agrees_with(extent), true));
            there.extend(same.filter_map(|now| now.clipped(extent.offset, extent.end())));
        }
        there
    }

    /// The extents of all files from an offset of one on, in order.
    pub(crate) fn extents_from(
        &self,
        inode: InodeId,
        offset: u64,
    ) -> impl Iterator<Item = (InodeId, FileExtent)> + '_ {
        let from = ExtentKey { inode, end: offset.saturating_add(1) };
        Shown::from(self, &from).map(|(key, extent)| (key.inode, extent.ending(key.end)))
    }

    /// Every extent that files show.
    pub fn extents(&self) -> impl Iterator<Item = (InodeId, FileExtent)> + '_ {
        Shown::all(self).map(|(key, extent)| (key.inode, extent.ending(key.end)))
    }

    /// The extents that lie in a range, if only in part, in order.
    pub(crate) fn extents_in(
        &self,
        inode: InodeId,
        from: u64,
        to: u64,
    ) -> impl Iterator<Item = FileExtent> + '_ {
        Shown::from(self, &ExtentKey { inode, end: from.saturating_add(1) })
            .take_while(move |(key, _)| key.inode == inode)
            .map(|(key, extent)| extent.ending(key.end))
            .take_while(move |extent| extent.offset < to)
    }

    /// The first of `count` numbers that were never given out.
    pub(crate) fn next_slices(&self, region: u8, slot: Slot, count: u32) -> Option<SliceId> {
        let next = self.slice_counters.get(&slot.get()).map_or(1, |counter| counter.0);
        let first = SliceId::new(region, slot, next)?;
        first.plus(u64::from(count).saturating_sub(1)).map(|_| first)
    }

    /// Gives numbers from [`Self::next_slices`] to a session.
    pub(crate) fn grant(&mut self, session: SessionId, first: SliceId, count: u32) {
        assert!(count > 0, "somebody asked for slices");
        let next = SliceCounter(first.counter() + u64::from(count));
        let before = self.slice_counters.insert(first.slot().get(), next);
        assert!(before.is_none_or(|before| before.0 == first.counter()), "numbers are given in order");
        for slice in (0..u64::from(count)).filter_map(|ahead| first.plus(ahead)) {
            let before = self.pending.insert(slice, Pending { session });
            assert!(before.is_none(), "{slice:?} is given once");
            self.pending_of.insert((session, slice), ());
        }
    }

    pub(crate) fn pending_count(&self, session: SessionId) -> usize {
        self.pending_slices(session).count()
    }

    pub(crate) fn pending_slices(&self, session: SessionId) -> impl Iterator<Item = SliceId> + '_ {
        let first = SliceId::from_raw(1).map(|first| (session, first));
        let from = first.map(|first| self.pending_of.iter_from(&first));
        from.into_iter()
            .flatten()
            .map(|((of, slice), ())| (*of, *slice))
            .take_while(move |(of, _)| *of == session)
            .map(|(_, slice)| slice)
    }

    /// Takes a slice from those a session may commit.
    pub(crate) fn take_pending(&mut self, slice: SliceId) {
        if let Some(pending) = self.pending.remove(&slice) {
            let before = self.pending_of.remove(&(pending.session, slice));
            assert!(before.is_some(), "every pending slice is found by its session");
        }
    }

    /// Makes a slice live, held once by whoever calls, until [`Self::release`].
    pub(crate) fn enliven(&mut self, info: &SliceInfo) {
        let SliceInfo { slice, class, length, ref parts, ref inline } = *info;
        self.take_pending(slice);
        let servers = Servers::new(parts);
        let live = Live { extents: 1, referred: 0, length, class, servers };
        self.usage.stored += u64::from(live.stored());
        self.usage.dead += u64::from(live.dead());
        let before = self.live.insert(slice, live);
        assert!(before.is_none(), "{slice:?} was not live while it was pending");
        if info.is_inline() {
            self.keep_inline(slice, inline);
        }
    }

    /// Lays an extent of a live slice where there is none.
    pub(crate) fn lay(&mut self, inode: InodeId, extent: &FileExtent) {
        assert!(extent.is_possible(), "{extent:?} cannot be");
        let key = ExtentKey { inode, end: extent.end() };
        self.free_end(inode, key.end);
        let before = self.extents.insert(key, Extent::of(extent));
        assert!(before.is_none(), "the place was cleared");
        self.note_inline(extent.slice, key);
        self.hold(extent.slice);
        self.count(extent.slice, extent.length, 0);
    }

    /// Cuts out of one extent of a file what lies in the range, which is some of it.
    pub(crate) fn cut(&mut self, inode: InodeId, extent: &FileExtent, from: u64, to: u64) {
        let inside = extent.clipped(from, to).map_or(0, |inside| inside.length);
        assert!(inside > 0, "nothing of {extent:?} lies in {from}..{to}");
        let key = ExtentKey { inode, end: extent.end() };
        let (left, right) = (extent.clipped(0, from), extent.clipped(to, u64::MAX));
        let held = match right {
            // What is left at the end keeps its place in the table.
            Some(right) => self.extents.insert(key, Extent::of(&right)).is_some(),
            None => {
                self.unnote_inline(extent.slice, key);
                self.extents.remove(&key).is_some()
            }
        };
        assert!(held, "the extent was there");
        if let Some(left) = left {
            self.free_end(inode, left.end());
            let key = ExtentKey { inode, end: left.end() };
            self.extents.insert(key, Extent::of(&left));
            self.note_inline(extent.slice, key);
        }
        plant!("live-bytes-not-reduced", self.count(extent.slice, 0, inside), ());
        match (left.is_some(), right.is_some()) {
            (true, true) => plant!("slice-freed-while-referenced", self.hold(extent.slice), ()),
            (false, false) => {
                let gone = plant!("slice-freed-with-a-page-live", 1, {
                    let has_one_page = |live: &Live| live.extents == 2 && live.referred <= 4_096;
                    1 + u32::from(self.live.get(&extent.slice).is_some_and(has_one_page))
                });
                (0..gone).for_each(|_| self.release(extent.slice));
            }
            _ => {}
        }
    }

    /// Extents refer to `gained` bytes of a slice more, and to `lost` fewer.
    pub(super) fn count(&mut self, slice: SliceId, gained: u32, lost: u32) {
        let counted = self.live.derive(&slice, |live| {
            let before = live.dead();
            live.count(gained, lost);
            (before, live.dead())
        });
        if let Some((before, now)) = counted {
            self.usage.dead = self.usage.dead + u64::from(now) - u64::from(before);
        }
    }

    /// Counts what is derived from extents and slices, after an image was read.
    pub(crate) fn count_all(&mut self) {
        let lengths = self.live.iter().map(|(_, live)| u64::from(live.stored()));
        let stored = lengths.sum();
        self.usage = Usage { stored, dead: stored, inline: 0 };
        self.count_inline();
        let extents = self.extents.clone();
        for (_, extent) in extents.iter() {
            self.count(extent.slice, extent.length, 0);
        }
    }

    pub(super) fn hold(&mut self, slice: SliceId) {
        let held = self.live.change(&slice, |live| live.extents += 1);
        assert!(held.is_some(), "{slice:?} is live as long as something refers to it");
    }

    /// One extent less refers to the slice.
    pub(crate) fn release(&mut self, slice: SliceId) {
        let last = self.live.get(&slice).is_none_or(|live| live.extents <= 1);
        if !last {
            self.live.change(&slice, |live| live.extents -= 1);
            return;
        }
        let live = self.live.remove(&slice);
        assert!(live.is_some(), "{slice:?} was referred to");
        if let Some(live) = live {
            self.usage.stored -= u64::from(live.stored());
            self.usage.dead -= u64::from(live.dead());
            if live.is_inline() {
                // No chunk server has a part that would have to be deleted.
                self.drop_inline(slice);
            } else {
                self.condemn(slice, live.class, live.servers);
            }
        }
    }

    fn condemn(&mut self, slice: SliceId, class: StorageClass, servers: Servers) {
        let before = self.condemned.insert(slice, Condemned { class, servers });
        assert!(before.is_none(), "{slice:?} was live");
    }
}
