//! What files are made of, as the model keeps it: every change of a file's bytes is a layer over
//! those before, a hole no less than a run of a slice. What a byte is, the topmost layer says that
//! reaches over it. Nothing is ever cut.

use super::{Expected, Maker, Model, Tree};
use mooseng_core::checksum::crc32c;
use mooseng_core::class::{CHUNK_BYTES, SLICE_BYTES_MAX, StorageClass};
use mooseng_core::id::{InodeId, ServerId, SessionId, SliceId};
use mooseng_core::namespace::{Attr, FileExtent, FileKind, InlinePlace, NewSlice, Op, Refusal, SliceInfo};
use std::collections::{BTreeMap, BTreeSet};

/// An offset in a file is a signed number to applications.
const SIZE_MAX: u64 = i64::MAX as u64;
/// The most slices of one request to grant or give back.
const GRANT_MAX: u64 = 256;
/// The most inodes of one report of what was read.
const READS_MAX: usize = 256;

/// A change of a file's bytes from `from` up to `to`.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Layer {
    from: u64,
    to: u64,
    /// Where in which slice it begins; `None` is a hole.
    what: Option<(SliceId, u64)>,
}

/// How a slice was committed. Without parts it is inline, and has the checksum of its bytes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Stored {
    class: u32,
    length: u32,
    parts: usize,
    inline: u32,
}

impl Stored {
    fn of(info: &SliceInfo) -> Self {
        let (class, length, parts) = (info.class.to_raw(), info.length, info.parts.len());
        Self { class, length, parts, inline: crc32c(&info.inline) }
    }
}

/// What became of a slice that somebody was told they have.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Slice {
    Pending(SessionId),
    GivenBack,
    Committed(Stored),
    /// The same, or still pending: nobody heard whether the file without a name that it was committed to
    /// was still there.
    Doubtful(SessionId, Stored),
}

/// Every slice that an answer has shown.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Slices(BTreeMap<SliceId, Slice>);

/// A run of bytes, and where in which slice they are.
type Run = (u64, u64, SliceId, u64);

/// Runs that follow one another in file and slice alike are one.
fn joined(runs: impl IntoIterator<Item = Run>) -> Vec<Run> {
    let mut joined: Vec<Run> = Vec::new();
    for (from, to, slice, start) in runs {
        match joined.last_mut() {
            Some((first, last, of, at))
                if *last == from && *of == slice && *at + (from - *first) == start =>
            {
                *last = to;
            }
            _ => joined.push((from, to, slice, start)),
        }
    }
    joined
}

fn run_of(extent: &FileExtent) -> Run {
    let (from, length) = (extent.offset, u64::from(extent.length));
    (from, from.saturating_add(length), extent.slice, u64::from(extent.slice_offset))
}

fn runs_of(extents: &[FileExtent]) -> Vec<Run> {
    joined(extents.iter().map(run_of))
}

fn topmost(layers: &[Layer], from: u64, to: u64) -> Vec<Run> {
    let borders = layers.iter().flat_map(|layer| [layer.from, layer.to]);
    let mut borders: Vec<u64> = borders.filter(|at| (from..to).contains(at)).chain([from, to]).collect();
    borders.sort_unstable();
    borders.dedup();
    joined(borders.windows(2).filter_map(|pair| {
        let top = layers.iter().rev().find(|layer| layer.from <= pair[0] && pair[1] <= layer.to)?;
        let (slice, start) = top.what?;
        Some((pair[0], pair[1], slice, start + (pair[0] - top.from)))
    }))
}

impl Model {
    /// Every reason to refuse an operation on the data of a file.
    pub(super) fn data_refusals(&self, session: Option<SessionId>, operation: &Op) -> Vec<Refusal> {
        let sensible = |sensible: bool| if sensible { vec![] } else { vec![Refusal::Invalid] };
        match operation {
            Op::GrantSlices { inode, count } => {
                let mut reasons = self.at_file(*inode);
                reasons.extend(sensible((1..=GRANT_MAX).contains(&u64::from(*count))));
                reasons
            }
            Op::AbandonSlices { slices } => {
                let one_slot = slices.windows(2).all(|pair| pair[0].slot() == pair[1].slot());
                let count = slices.len() as u64;
                let mut reasons = sensible(one_slot && (1..=GRANT_MAX).contains(&count));
                reasons.extend(self.not_pending(session, slices.iter().copied()));
                reasons
            }
            Op::Commit { inode, slices, extents, terms, .. } => {
                let mut reasons = self.at_file(*inode);
                let fits = !terms.append || self.may_append(*inode, extents);
                reasons.extend(sensible(is_sensible(*inode, slices, extents) && fits));
                let node = self.find(*inode).map(|node| &self.nodes[&node].shown);
                let other = |version| node.is_some_and(|shown| shown.is_other_version(version));
                reasons.extend(terms.version.is_some_and(other).then_some(Refusal::Conflict));
                reasons.extend(self.not_pending(session, slices.iter().map(|info| info.slice)));
                reasons.extend(too_few_parts(slices));
                reasons
            }
            Op::Compact { inode, replaced, slices, extents } => {
                let mut reasons = self.at_file(*inode);
                let old = replaced.iter().all(is_possible) && replaced.len() <= 1_024;
                let same = old
                    && !slices.iter().any(|info| info.parts.is_empty())
                    && is_in_order(replaced)
                    && is_in_order(extents)
                    && lie_in_one_place(replaced, extents);
                reasons.extend(sensible(is_sensible(*inode, slices, extents) && same));
                reasons.extend(self.not_pending(session, slices.iter().map(|info| info.slice)));
                reasons.extend(too_few_parts(slices));
                reasons
            }
            Op::StoreInline { slice, places } => {
                let one_slot = places.iter().all(|place| place.inline.slot() == slice.slice.slot());
                let few = (1..=1_024).contains(&places.len());
                let mut reasons = sensible(one_slot && few && !slice.parts.is_empty() && is_slice(slice));
                reasons.extend(self.not_pending(session, [slice.slice].into_iter()));
                reasons.extend(too_few_parts(std::slice::from_ref(slice)));
                reasons
            }
            Op::Punch { inode, offset, length } => {
                let mut reasons = self.at_file(*inode);
                let end = offset.checked_add(*length);
                reasons.extend(sensible(*length > 0 && end.is_some_and(|end| end <= SIZE_MAX)));
                reasons
            }
            Op::Lengthen { inode, size } => {
                let mut reasons = self.at_file(*inode);
                reasons.extend(sensible(*size <= SIZE_MAX));
                reasons
            }
            Op::CopyRange { .. } => self.copy_refusals(operation),
            Op::SetClass { inode, .. } => match self.find(*inode).map(|node| self.nodes[&node].kind) {
                None => vec![Refusal::Stale],
                Some(FileKind::Regular | FileKind::Directory) => vec![],
                Some(_) => vec![Refusal::Invalid],
            },
            Op::Lock { inode, .. } | Op::Unlock { inode, .. } => self.at_file(*inode),
            Op::SetAccessTimes { times } => sensible((1..=READS_MAX).contains(&times.len())),
            _ => unreachable!("{operation:?} is not about data"),
        }
    }

    fn copy_refusals(&self, operation: &Op) -> Vec<Refusal> {
        let Op::CopyRange { source, source_offset, inode, offset, length } = *operation else {
            return vec![];
        };
        let mut reasons = [self.at_file(inode), self.at_file(source)].concat();
        let ends = [source_offset, offset].map(|from| from.checked_add(length));
        let overlap = source == inode && source_offset.abs_diff(offset) < length;
        if length == 0 || overlap || !ends.iter().all(|end| end.is_some_and(|end| end <= SIZE_MAX)) {
            reasons.push(Refusal::Invalid);
        }
        let Some(from) = self.find(source) else { return reasons };
        if self.is_orphan(from) {
            // Perhaps it is gone.
            reasons.extend([Refusal::Unsupported, Refusal::Stale]);
        }
        let end = source_offset.saturating_add(length);
        if end > self.nodes[&from].size {
            reasons.push(Refusal::Conflict);
        }
        let class = self.find(inode).map(|node| self.nodes[&node].class);
        let runs = topmost(&self.nodes[&from].layers, source_offset, end);
        let is_inline =
            |slice| matches!(self.slices.0.get(&slice), Some(Slice::Committed(stored)) if stored.parts == 0);
        if source.slot() != inode.slot() && runs.iter().any(|run| is_inline(run.2)) {
            reasons.push(Refusal::Unsupported);
        }
        if class.is_some_and(|class| runs.iter().any(|run| !self.is_stored_as(run.2, class))) {
            reasons.push(Refusal::Unsupported);
        }
        reasons
    }

    /// Is a slice stored as it would be now, were it written to a file of this class?
    fn is_stored_as(&self, slice: SliceId, class: StorageClass) -> bool {
        let Some(Slice::Committed(stored)) = self.slices.0.get(&slice) else { return false };
        // An inline one has not been stored yet.
        let asked = if stored.parts == 0 { class } else { class.for_length(stored.length) };
        // `strict` says how it is written, not how it is stored.
        asked.to_raw() & 0xffff == stored.class & 0xffff
    }

    pub(super) fn at_file(&self, inode: InodeId) -> Vec<Refusal> {
        match self.find(inode).map(|node| self.nodes[&node].kind) {
            None => vec![Refusal::Stale],
            Some(FileKind::Regular) => vec![],
            Some(FileKind::Directory) => vec![Refusal::IsDirectory],
            Some(_) => vec![Refusal::Invalid],
        }
    }

    fn not_pending(
        &self,
        session: Option<SessionId>,
        slices: impl Iterator<Item = SliceId>,
    ) -> Option<Refusal> {
        let pending = |slice| match self.slices.0.get(&slice) {
            Some(Slice::Pending(of) | Slice::Doubtful(of, _)) => session.is_none_or(|session| session == *of),
            _ => false,
        };
        let mut slices = slices;
        slices.any(|slice| !pending(slice)).then_some(Refusal::NotPending)
    }

    /// A commit to a file without a name was carried out, unless that was gone: nobody heard which.
    pub(super) fn doubt_slices(&mut self, operation: &Op, pending: &Slices) {
        let (Op::Commit { slices, .. } | Op::Compact { slices, .. }) = operation else { return };
        for NewSlice { slice, .. } in slices {
            let before = pending.0.get(slice).copied();
            if let (Some(Slice::Pending(of)), Some(now)) = (before, self.slices.0.get_mut(slice))
                && let Slice::Committed(stored) = *now
            {
                *now = Slice::Doubtful(of, stored);
            }
        }
    }

    /// Is this refused as if slices were committed of which nobody knows whether they are?
    pub(super) fn may_be_committed(&self, operation: &Op) -> bool {
        let is_doubtful = |slice: &SliceId| matches!(self.slices.0.get(slice), Some(Slice::Doubtful(..)));
        match operation {
            Op::AbandonSlices { slices } => slices.iter().any(is_doubtful),
            Op::Commit { slices, .. } | Op::Compact { slices, .. } => {
                slices.iter().any(|info| is_doubtful(&info.slice))
            }
            Op::StoreInline { slice, .. } => is_doubtful(&slice.slice),
            _ => false,
        }
    }

    /// Carries out what nothing forbids. Gives the inode that the answer has to show.
    pub(super) fn change_data(&mut self, operation: &Op) -> Option<Maker> {
        match operation {
            Op::GrantSlices { .. } => None,
            Op::AbandonSlices { slices } => {
                self.slices.0.extend(slices.iter().map(|slice| (*slice, Slice::GivenBack)));
                None
            }
            Op::Commit { inode, slices, extents, mtime, terms } => {
                let size = self.nodes[&self.live(*inode)].size;
                let base = extents.first().map_or(0, |first| first.offset);
                let distance = if terms.append { size.wrapping_sub(base) } else { 0 };
                let node = self.lay(*inode, slices, extents, distance);
                let ends = extents.iter().map(|extent| run_of(extent).1.wrapping_add(distance));
                let end = ends.max().unwrap_or(0);
                let held = self.node(node);
                held.size = held.size.max(end);
                held.shown.attributes_change();
                held.shown.mtime = Some(*mtime);
                Some(node)
            }
            Op::Compact { inode, replaced, slices, extents } => {
                let node = self.live(*inode);
                self.commit_slices(slices);
                // What is there before any of it moves.
                let moves: Vec<Run> = replaced
                    .iter()
                    .map(run_of)
                    .flat_map(|old| {
                        let now = topmost(&self.nodes[&node].layers, old.0, old.1);
                        now.into_iter().filter(move |now| now.2 == old.2 && now.3 + old.0 == old.3 + now.0)
                    })
                    .collect();
                for (from, to, ..) in moves {
                    for (start, end, slice, at) in extents.iter().map(run_of) {
                        let (first, last) = (from.max(start), to.min(end));
                        if first < last {
                            self.cover(node, first, last, Some((slice, at + (first - start))));
                        }
                    }
                }
                Some(node)
            }
            Op::StoreInline { slice, places } => self.store_inline(slice, places),
            Op::Punch { inode, offset, length } => {
                let node = self.live(*inode);
                self.cover(node, *offset, offset + length, None);
                self.node(node).shown.content_changes();
                Some(node)
            }
            Op::Lengthen { inode, size } => {
                let node = self.live(*inode);
                if !self.is_long_enough(operation) {
                    self.node(node).size = *size;
                    self.node(node).shown.content_changes();
                }
                Some(node)
            }
            Op::CopyRange { source, source_offset, inode, offset, length } => {
                Some(self.copy_range((*source, *source_offset), (*inode, *offset), *length))
            }
            Op::SetClass { inode, class } => {
                let node = self.live(*inode);
                self.node(node).class = *class;
                self.node(node).shown.attributes_may_change();
                Some(node)
            }
            Op::SetAccessTimes { times } => {
                self.were_read(times);
                None
            }
            _ => unreachable!("{operation:?} is not about data"),
        }
    }

    /// Whatever shows inline slices shows the same bytes of another one from now on. The answer shows no file.
    fn store_inline(&mut self, target: &NewSlice, places: &[InlinePlace]) -> Option<Maker> {
        self.commit_slices(std::slice::from_ref(target));
        places.iter().for_each(|place| self.store_one_inline(*place, target));
        None
    }

    fn store_one_inline(&mut self, InlinePlace { inline, offset }: InlinePlace, target: &NewSlice) {
        let known = self.slices.0.get(&inline).copied();
        let Some(Slice::Committed(stored) | Slice::Doubtful(_, stored)) = known else { return };
        let end = u64::from(offset) + u64::from(stored.length);
        if stored.parts > 0 || end > u64::from(target.length) {
            return;
        }
        for layer in self.nodes.values_mut().flat_map(|node| &mut node.layers) {
            if let Some((slice, at)) = &mut layer.what
                && *slice == inline
            {
                (*slice, *at) = (target.slice, *at + u64::from(offset));
            }
        }
    }

    /// What the source is made of, the target is made of, too; where there is nothing, there is nothing.
    fn copy_range(
        &mut self,
        (source, from): (InodeId, u64),
        (inode, offset): (InodeId, u64),
        length: u64,
    ) -> Maker {
        let (source, node) = (self.live(source), self.live(inode));
        let runs = topmost(&self.nodes[&source].layers, from, from + length);
        self.cover(node, offset, offset + length, None);
        for (start, end, slice, at) in runs {
            let place = start - from + offset;
            self.cover(node, place, place + (end - start), Some((slice, at)));
        }
        let held = self.node(node);
        held.size = held.size.max(offset + length);
        held.shown.content_changes();
        node
    }

    /// Is this to lengthen a file that is as long already? Then it stays as it is.
    pub(super) fn is_long_enough(&self, operation: &Op) -> bool {
        matches!(operation, Op::Lengthen { inode, size } if self.nodes[&self.live(*inode)].size >= *size)
    }

    /// May appended extents be moved to the end of the file? The first of them is the lowest.
    fn may_append(&self, inode: InodeId, extents: &[FileExtent]) -> bool {
        let Some(first) = extents.first() else { return false };
        let size = self.find(inode).map_or(0, |node| self.nodes[&node].size);
        let end = extents.iter().map(|extent| run_of(extent).1).max().unwrap_or(0);
        let in_order = extents.iter().all(|extent| extent.offset >= first.offset);
        in_order && size.checked_add(end - first.offset).is_some_and(|end| end <= SIZE_MAX)
    }

    /// Is this a commit on a condition of which nobody knows whether it holds?
    pub(super) fn may_conflict(&self, operation: &Op) -> bool {
        let Op::Commit { inode, terms, .. } = operation else { return false };
        let shown = self.find(*inode).map(|node| &self.nodes[&node].shown);
        terms.version.is_some_and(|version| shown.is_some_and(|shown| !shown.is_version(version)))
    }

    /// Every extent lies `distance` farther than it says.
    fn lay(&mut self, inode: InodeId, slices: &[NewSlice], extents: &[FileExtent], distance: u64) -> Maker {
        let node = self.live(inode);
        self.commit_slices(slices);
        for (from, to, slice, start) in extents.iter().map(run_of) {
            let (from, to) = (from.wrapping_add(distance), to.wrapping_add(distance));
            self.cover(node, from, to, Some((slice, start)));
        }
        node
    }

    fn commit_slices(&mut self, slices: &[NewSlice]) {
        self.slices.0.extend(slices.iter().map(|info| (info.slice, Slice::Committed(Stored::of(info)))));
    }

    /// A file's bytes behind its end are gone.
    pub(super) fn cut_off(&mut self, node: Maker, size: u64) {
        self.cover(node, size, u64::MAX, None);
    }

    fn cover(&mut self, node: Maker, from: u64, to: u64, what: Option<(SliceId, u64)>) {
        let layers = &mut self.node(node).layers;
        layers.retain(|layer| layer.from < from || layer.to > to);
        // A hole over nothing tells nothing.
        if what.is_some() || !layers.is_empty() {
            layers.push(Layer { from, to, what });
        }
    }

    /// Slices were granted to a session, as an answer tells.
    pub(super) fn show_granted(
        &mut self,
        session: Option<SessionId>,
        inode: InodeId,
        (first, count): (SliceId, u32),
    ) -> Result<(), Expected> {
        let wrong = |what: String| Err(Expected::Shown(what));
        let Some(session) = session else { return Ok(()) };
        for slice in (0..u64::from(count)).map(|ahead| first.plus(ahead)) {
            let Some(slice) = slice.filter(|slice| slice.slot() == inode.slot()) else {
                return wrong(format!("slices of {:?}, not {first:?}", inode.slot()));
            };
            if self.slices.0.insert(slice, Slice::Pending(session)).is_some() {
                return wrong(format!("slices never granted before, not {slice:?}"));
            }
        }
        Ok(())
    }

    /// An answer says that a range of a file is made of this.
    pub(super) fn show_map(
        &mut self,
        (inode, offset, length): (InodeId, u64, u64),
        attr: &Attr,
        (extents, infos, end): (&[FileExtent], &[SliceInfo], u64),
    ) -> Result<(), Expected> {
        let node = self.live(inode);
        self.show(node, attr)?;
        let wrong = |what: String| Err(Expected::Shown(what));
        let asked = offset.saturating_add(length);
        if end > asked || (end <= offset && asked > offset) {
            return wrong(format!("a map up to somewhere in {offset}..{asked}, not {end}"));
        }
        let runs = topmost(&self.nodes[&node].layers, offset, end);
        if runs != runs_of(extents) {
            return wrong(format!("the map {runs:?}"));
        }
        let used: BTreeSet<SliceId> = extents.iter().map(|extent| extent.slice).collect();
        let told: BTreeSet<SliceId> = infos.iter().map(|info| info.slice).collect();
        if used != told || told.len() != infos.len() {
            return wrong(format!("the slices {used:?}, each once"));
        }
        infos.iter().try_for_each(|info| self.show_slice(info))
    }

    fn show_slice(&self, info: &SliceInfo) -> Result<(), Expected> {
        match self.slices.0.get(&info.slice) {
            // Who sees the file sees that the commit was carried out.
            Some(Slice::Committed(stored) | Slice::Doubtful(_, stored)) if *stored == Stored::of(info) => {
                Ok(())
            }
            known => Err(Expected::Shown(format!("{:?} to be {known:?}", info.slice))),
        }
    }

    /// How many bytes of a file are not holes.
    pub(super) fn covered(&self, node: Maker) -> u64 {
        topmost(&self.nodes[&node].layers, 0, u64::MAX).into_iter().map(|(from, to, ..)| to - from).sum()
    }

    /// Are a state's extents those of the model's files, and its live slices those that the extents
    /// refer to, or hidden ones?
    pub(super) fn compare_data(&self, tree: &Tree) -> Result<(), String> {
        let mut files: BTreeMap<InodeId, Vec<FileExtent>> = BTreeMap::new();
        tree.extents.iter().for_each(|(inode, extent)| files.entry(*inode).or_default().push(*extent));
        let mut used = BTreeSet::new();
        for node in self.nodes.values() {
            let runs = topmost(&node.layers, 0, u64::MAX);
            used.extend(runs.iter().map(|(_, _, slice, _)| *slice));
            let held = node.id.and_then(|id| files.remove(&id)).unwrap_or_default();
            if runs != runs_of(&held) {
                return Err(format!("{:?} made of {runs:?}, not {held:?}", node.id));
            }
        }
        if let Some((inode, _)) = files.first_key_value() {
            return Err(format!("no extents of {inode:?}, which is gone"));
        }
        used.extend(tree.hidden.iter().map(|(slice, _)| slice));
        let live: BTreeSet<SliceId> = tree.live.iter().copied().collect();
        if used != live {
            return Err(format!("the live slices {used:?}, not {live:?}"));
        }
        Ok(())
    }
}

/// New slices of the file's slot, none twice, each with as many places as parts and none at two,
/// each in some extent; extents of them and of nothing else, each in its slice and in one chunk.
fn is_sensible(inode: InodeId, slices: &[NewSlice], extents: &[FileExtent]) -> bool {
    let inline: usize = slices.iter().map(|info| info.inline.len()).sum();
    let one_by_one = slices.iter().all(|info| {
        is_slice(info)
            && info.slice.slot() == inode.slot()
            && extents.iter().any(|extent| extent.slice == info.slice)
            && slices.iter().filter(|other| other.slice == info.slice).count() == 1
    });
    let fits = extents.iter().all(|extent| {
        let (from, to, slice, start) = run_of(extent);
        let of = slices.iter().find(|info| info.slice == slice);
        from < to
            && to <= SIZE_MAX
            && from / CHUNK_BYTES == (to - 1) / CHUNK_BYTES
            && of.is_some_and(|info| start + (to - from) <= u64::from(info.length))
    });
    let few = extents.len() <= 1_024 && slices.len() <= 256 && inline <= 65_536;
    one_by_one && fits && few && !extents.is_empty()
}

/// As many places as parts and none twice, or no place and all of its bytes.
fn is_slice(info: &NewSlice) -> bool {
    if info.parts.is_empty() {
        return info.length > 0 && info.inline.len() == info.length as usize;
    }
    let mut servers: Vec<ServerId> = info.parts.iter().flatten().copied().collect();
    let count = servers.len();
    servers.sort();
    servers.dedup();
    servers.len() == count
        && info.parts.len() == usize::from(info.class.parts())
        && (1..=SLICE_BYTES_MAX).contains(&info.length)
        && info.inline.is_empty()
}

/// Can there be such an extent, of whatever slice?
fn is_possible(extent: &FileExtent) -> bool {
    let (from, to, _, start) = run_of(extent);
    let in_slice = start + (to - from) <= u64::from(SLICE_BYTES_MAX);
    from < to && to <= SIZE_MAX && from / CHUNK_BYTES == (to - 1) / CHUNK_BYTES && in_slice
}

/// One behind the other, none over another.
fn is_in_order(extents: &[FileExtent]) -> bool {
    extents.windows(2).all(|pair| run_of(&pair[0]).1 <= pair[1].offset)
}

/// Is every byte of the one in the other, and the other way round?
fn lie_in_one_place(one: &[FileExtent], other: &[FileExtent]) -> bool {
    let within = |inner: &[FileExtent], outer: &[FileExtent]| {
        inner.iter().map(run_of).all(|(from, to, ..)| {
            let covered =
                outer.iter().map(run_of).map(|(start, end, ..)| end.min(to).saturating_sub(start.max(from)));
            covered.sum::<u64>() == to - from
        })
    };
    within(one, other) && within(other, one)
}

fn too_few_parts(slices: &[NewSlice]) -> Option<Refusal> {
    let durable = |info: &NewSlice| info.parts.iter().flatten().count();
    let few =
        |info: &NewSlice| !info.parts.is_empty() && durable(info) < usize::from(info.class.parts_to_commit());
    slices.iter().any(few).then_some(Refusal::NoSpace)
}
