//! Model of extent maps. Each change adds a layer, either a slice range or a hole. The topmost layer that
//! covers a byte defines it. Layers are never split.

use super::class::{CHUNK_BYTES, SLICE_BYTES_MAX};
use crate::{Expected, Model, NodeKey, SIZE_MAX, TreeDump, class, wrong};
use mooseng_core::checksum::crc32c;
use mooseng_core::class::{FileClass, StorageClass};
use mooseng_core::id::{InodeId, ServerId, SessionId, SliceId};
use mooseng_core::namespace::{
    Answer, Attr, FileExtent, FileKind, InlinePlace, NewSlice, Op, Outcome, Refusal, SliceInfo,
};
use std::collections::{BTreeMap, BTreeSet};

/// Max slices granted or abandoned per request.
const GRANT_MAX: u64 = 256;
/// The IDs that rewrites name in their grants, and those of undo files, have these regions.
const WORKER_REGIONS: [u8; 2] = [62, 63];
/// Max inodes per access time report.
const READS_MAX: usize = 256;

/// A change of a file's bytes from `from` up to `to`.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Layer {
    from: u64,
    to: u64,
    /// The slice and the offset in it, or `None` for a hole.
    source: Option<(SliceId, u64)>,
}

/// A committed slice. An inline slice has no parts, and `inline` is the checksum of its data.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Stored {
    /// The ID that extents have. A rewrite passes it on.
    first: SliceId,
    written_for: FileClass,
    class: StorageClass,
    /// The plain bytes.
    length: u32,
    stored_length: u32,
    parts: usize,
    inline: u32,
}

impl Stored {
    fn of(info: &SliceInfo) -> Self {
        Self {
            first: info.slice,
            written_for: info.format.class,
            class: info.class,
            length: info.plain_length,
            stored_length: info.length,
            parts: info.parts.len(),
            inline: crc32c(&info.inline),
        }
    }
}

/// The state of a granted slice.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Slice {
    Pending(SessionId),
    Abandoned,
    Committed(Stored),
    /// Committed or still pending: the commit got no reply, and its target was an orphan that may have been
    /// deleted.
    Uncertain(SessionId, Stored),
}

/// All slices seen in replies.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Slices(BTreeMap<SliceId, Slice>);

/// File start, file end, slice, and offset in the slice.
type Run = (u64, u64, SliceId, u64);

/// Merges runs that are contiguous in both the file and the slice.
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
    let boundaries = layers.iter().flat_map(|layer| [layer.from, layer.to]);
    let mut boundaries: Vec<u64> =
        boundaries.filter(|at| (from..to).contains(at)).chain([from, to]).collect();
    boundaries.sort_unstable();
    boundaries.dedup();
    let mut tops = vec![None; boundaries.len() - 1];
    for layer in layers {
        let first = boundaries.partition_point(|at| *at < layer.from);
        let end = boundaries[1..].partition_point(|at| *at <= layer.to);
        tops[first.min(end)..end].fill(Some(layer));
    }
    joined(boundaries.windows(2).zip(tops).filter_map(|(pair, top)| {
        let top = top?;
        let (slice, start) = top.source?;
        Some((pair[0], pair[1], slice, start + (pair[0] - top.from)))
    }))
}

impl Model {
    /// Every reason to refuse an operation on the data of a file.
    pub(super) fn data_refusals(&self, session: Option<SessionId>, operation: &Op) -> Vec<Refusal> {
        let require = |valid: bool| if valid { vec![] } else { vec![Refusal::Invalid] };
        match operation {
            Op::GrantSlices { inode, count } => {
                let mut reasons = self.file_refusals(*inode);
                reasons.extend(require((1..=GRANT_MAX).contains(&u64::from(*count))));
                reasons
            }
            Op::AbandonSlices { slices } => {
                let one_slot = slices.windows(2).all(|pair| pair[0].slot() == pair[1].slot());
                let count = slices.len() as u64;
                let mut reasons = require(one_slot && (1..=GRANT_MAX).contains(&count));
                reasons.extend(self.not_pending(session, slices.iter().copied()));
                reasons
            }
            Op::Commit { inode, slices, extents, terms, .. } => {
                let mut reasons = self.file_refusals(*inode);
                let fits = !terms.append || self.may_append(*inode, extents);
                reasons.extend(require(is_valid_commit(*inode, slices, extents) && fits));
                let node = self.find(*inode).map(|node| &self.nodes[&node].observed);
                let other = |version| node.is_some_and(|observed| observed.has_other_contents(version));
                reasons.extend(terms.version.is_some_and(other).then_some(Refusal::Conflict));
                let replaces = terms.keeps_data && !terms.append && self.has_data_under(*inode, extents);
                reasons.extend(replaces.then_some(Refusal::Exists));
                reasons.extend(self.not_pending(session, slices.iter().map(|info| info.slice)));
                reasons.extend(too_few_parts(slices));
                reasons
            }
            Op::Compact { inode, replaced, slices, extents } => {
                let mut reasons = self.file_refusals(*inode);
                let old = replaced.iter().all(is_valid_extent) && replaced.len() <= 1_024;
                let same = old
                    && !slices.iter().any(|info| info.parts.is_empty())
                    && is_in_order(replaced)
                    && is_in_order(extents)
                    && cover_same_bytes(replaced, extents);
                reasons.extend(require(is_valid_commit(*inode, slices, extents) && same));
                reasons.extend(self.not_pending(session, slices.iter().map(|info| info.slice)));
                reasons.extend(too_few_parts(slices));
                reasons
            }
            Op::StoreInline { slice, places } => self.inline_refusals(session, slice, places),
            Op::Rewrite { old, slice } => self.rewrite_refusals(session, *old, slice),
            Op::Punch { inode, offset, length } => {
                let mut reasons = self.file_refusals(*inode);
                let end = offset.checked_add(*length);
                reasons.extend(require(*length > 0 && end.is_some_and(|end| end <= SIZE_MAX)));
                reasons
            }
            Op::Lengthen { inode, size } => {
                let mut reasons = self.file_refusals(*inode);
                reasons.extend(require(*size <= SIZE_MAX));
                reasons
            }
            Op::CopyRange { .. } => self.copy_refusals(operation),
            Op::SetClass { inode, .. } => match self.kind_of(*inode) {
                None => vec![Refusal::Stale],
                Some(FileKind::Regular | FileKind::Directory) => vec![],
                Some(_) => vec![Refusal::Invalid],
            },
            Op::Lock { inode, .. } | Op::Unlock { inode, .. } => self.file_refusals(*inode),
            Op::SetAccessTimes { times } => require((1..=READS_MAX).contains(&times.len())),
            _ => unreachable!("{operation:?} is not a data operation"),
        }
    }

    fn inline_refusals(
        &self,
        session: Option<SessionId>,
        slice: &NewSlice,
        places: &[InlinePlace],
    ) -> Vec<Refusal> {
        let one_slot = places.iter().all(|place| place.inline.slot() == slice.slice.slot());
        let few = (1..=1_024).contains(&places.len());
        let is_valid = one_slot && few && !slice.parts.is_empty() && is_valid_slice(slice);
        let mut reasons = Vec::from_iter((!is_valid).then_some(Refusal::Invalid));
        reasons.extend(self.not_pending(session, [slice.slice].into_iter()));
        reasons.extend(too_few_parts(std::slice::from_ref(slice)));
        reasons
    }

    fn rewrite_refusals(&self, session: Option<SessionId>, old: SliceId, new: &NewSlice) -> Vec<Refusal> {
        let is_valid = old.slot() == new.slice.slot() && !new.parts.is_empty() && is_valid_slice(new);
        let mut reasons = Vec::from_iter(self.not_pending(session, [new.slice].into_iter()));
        reasons.extend((!is_valid).then_some(Refusal::Invalid));
        reasons.extend(too_few_parts(std::slice::from_ref(new)));
        reasons.extend(new.parts.contains(&None).then_some(Refusal::NoSpace));
        reasons
    }

    fn copy_refusals(&self, operation: &Op) -> Vec<Refusal> {
        let Op::CopyRange { source, source_offset, inode, offset, length, .. } = *operation else {
            return vec![];
        };
        let mut reasons = [self.file_refusals(inode), self.file_refusals(source)].concat();
        let ends = [source_offset, offset].map(|from| from.checked_add(length));
        let overlap = source == inode && source_offset.abs_diff(offset) < length;
        if length == 0 || overlap || !ends.iter().all(|end| end.is_some_and(|end| end <= SIZE_MAX)) {
            reasons.push(Refusal::Invalid);
        }
        let Some(from) = self.find(source) else { return reasons };
        if self.is_orphan(from) {
            // The orphan may already be deleted.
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

    /// Does the slice have the layout that a new write to a file of this class would get? A named class shares
    /// only its own slices.
    fn is_stored_as(&self, slice: SliceId, class: FileClass) -> bool {
        let Some(Slice::Committed(stored)) = self.slices.0.get(&slice) else { return false };
        let length = (stored.parts > 0).then_some(stored.length);
        match (class, stored.written_for) {
            (FileClass::Plain(own), FileClass::Plain(other)) => {
                class::layout(own, length) == class::layout(other, length)
            }
            (own, other) => own == other,
        }
    }

    pub(super) fn file_refusals(&self, inode: InodeId) -> Vec<Refusal> {
        match self.kind_of(inode) {
            None => vec![Refusal::Stale],
            Some(FileKind::Regular) => vec![],
            Some(FileKind::Directory) => vec![Refusal::IsDirectory],
            Some(_) => vec![Refusal::Invalid],
        }
    }

    fn not_pending(
        &self,
        session: Option<SessionId>,
        mut slices: impl Iterator<Item = SliceId>,
    ) -> Option<Refusal> {
        let pending = |slice| match self.slices.0.get(&slice) {
            Some(Slice::Pending(of) | Slice::Uncertain(of, _)) => {
                session.is_none_or(|session| session == *of)
            }
            _ => false,
        };
        slices.any(|slice| !pending(slice)).then_some(Refusal::NotPending)
    }

    /// Handles a commit to an orphan that got no reply. It took effect only if the orphan still existed.
    pub(super) fn mark_slices_uncertain(&mut self, operation: &Op, pending: &Slices) {
        let (Op::Commit { slices, .. } | Op::Compact { slices, .. }) = operation else { return };
        for NewSlice { slice, .. } in slices {
            let before = pending.0.get(slice).copied();
            if let (Some(Slice::Pending(of)), Some(now)) = (before, self.slices.0.get_mut(slice))
                && let Slice::Committed(stored) = *now
            {
                *now = Slice::Uncertain(of, stored);
            }
        }
    }

    /// Follows only the slices of a worker's step on the data of snapshots, which have their own oracles, and of its
    /// grant for rewrites. `None` for any other operation.
    pub(super) fn compact_undo_file(
        &mut self,
        session: Option<SessionId>,
        operation: &Op,
        observed: Option<&Outcome>,
    ) -> Option<Result<(), Expected>> {
        let (Op::GrantSlices { inode, .. } | Op::Compact { inode, .. }) = operation else { return None };
        match (operation, observed) {
            _ if !WORKER_REGIONS.contains(&inode.region()) => return None,
            (_, Some(Ok(Answer::Slices { first, count }))) => {
                return Some(self.observe_granted(session, *inode, (*first, *count)));
            }
            (Op::Compact { slices, .. }, Some(Ok(_))) => self.commit_slices(slices),
            (Op::Compact { slices, .. }, None) => {
                let pending = self.slices.clone();
                self.commit_slices(slices);
                self.mark_slices_uncertain(operation, &pending);
            }
            _ => {}
        }
        Some(Ok(()))
    }

    /// Does the operation use a slice that may already be committed?
    pub(super) fn may_be_committed(&self, operation: &Op) -> bool {
        let is_uncertain = |slice: &SliceId| matches!(self.slices.0.get(slice), Some(Slice::Uncertain(..)));
        match operation {
            Op::AbandonSlices { slices } => slices.iter().any(is_uncertain),
            Op::Commit { slices, .. } | Op::Compact { slices, .. } => {
                slices.iter().any(|info| is_uncertain(&info.slice))
            }
            Op::StoreInline { slice, .. } | Op::Rewrite { slice, .. } => is_uncertain(&slice.slice),
            _ => false,
        }
    }

    /// Applies a valid data operation. Returns the inode whose attributes the reply must contain.
    pub(super) fn change_data(&mut self, operation: &Op) -> Option<NodeKey> {
        match operation {
            Op::GrantSlices { .. } => None,
            Op::AbandonSlices { slices } => {
                self.slices.0.extend(slices.iter().map(|slice| (*slice, Slice::Abandoned)));
                None
            }
            Op::Commit { inode, slices, extents, mtime, terms } => {
                let size = self.nodes[&self.live(*inode)].size;
                let base = extents.first().map_or(0, |first| first.offset);
                let distance = if terms.append { size.wrapping_sub(base) } else { 0 };
                let node = self.add_extents(*inode, slices, extents, distance);
                let ends = extents.iter().map(|extent| run_of(extent).1.wrapping_add(distance));
                let end = ends.max().unwrap_or(0);
                let held = self.node(node);
                held.size = held.size.max(end);
                held.observed.content_changes();
                held.observed.mtime = Some(*mtime);
                Some(node)
            }
            Op::Compact { inode, replaced, slices, extents } => {
                let node = self.live(*inode);
                self.commit_slices(slices);
                self.compact(node, replaced, extents);
                Some(node)
            }
            Op::StoreInline { slice, places } => {
                self.commit_slices(std::slice::from_ref(slice));
                places.iter().for_each(|place| self.store_inline(*place, slice));
                None
            }
            Op::Rewrite { old, slice } => {
                self.rewrite(*old, slice);
                None
            }
            Op::Punch { inode, offset, length } => {
                let node = self.live(*inode);
                self.cover(node, *offset, offset + length, None);
                self.node(node).observed.content_changes();
                Some(node)
            }
            Op::Lengthen { inode, size } => {
                let node = self.live(*inode);
                if !self.is_long_enough(operation) {
                    self.node(node).size = *size;
                    self.node(node).observed.content_changes();
                }
                Some(node)
            }
            Op::CopyRange { source, source_offset, inode, offset, length, .. } => {
                Some(self.copy_range((*source, *source_offset), (*inode, *offset), *length))
            }
            Op::SetClass { inode, class } => {
                let node = self.live(*inode);
                self.node(node).class = *class;
                self.node(node).observed.attributes_may_change();
                Some(node)
            }
            Op::SetAccessTimes { times } => {
                self.record_reads(times);
                None
            }
            _ => unreachable!("{operation:?} is not a data operation"),
        }
    }

    /// Points the ranges that still hold `replaced` at `extents`.
    fn compact(&mut self, node: NodeKey, replaced: &[FileExtent], extents: &[FileExtent]) {
        let unchanged = |old: Run| {
            let now = topmost(&self.nodes[&node].layers, old.0, old.1);
            now.into_iter().filter(move |now| now.2 == old.2 && now.3 + old.0 == old.3 + now.0)
        };
        // Find the unchanged ranges before moving any of them.
        let moves: Vec<Run> = replaced.iter().map(run_of).flat_map(unchanged).collect();
        for (from, to, ..) in moves {
            for (start, end, slice, at) in extents.iter().map(run_of) {
                let (first, last) = (from.max(start), to.min(end));
                if first < last {
                    self.cover(node, first, last, Some((slice, at + (first - start))));
                }
            }
        }
    }

    /// From now on, a map may show `new` in place of `old`. No extent changes.
    fn rewrite(&mut self, old: SliceId, new: &NewSlice) {
        let first = match self.slices.0.get(&old) {
            Some(Slice::Committed(stored) | Slice::Uncertain(_, stored)) => stored.first,
            _ => old,
        };
        self.slices.0.insert(new.slice, Slice::Committed(Stored { first, ..Stored::of(new) }));
    }

    /// Redirects references to an inline slice into `target`.
    fn store_inline(&mut self, InlinePlace { inline, offset }: InlinePlace, target: &NewSlice) {
        let known = self.slices.0.get(&inline).copied();
        let Some(Slice::Committed(stored) | Slice::Uncertain(_, stored)) = known else { return };
        let end = u64::from(offset) + u64::from(stored.length);
        if stored.parts > 0 || end > u64::from(target.plain_length) {
            return;
        }
        for layer in self.nodes.values_mut().flat_map(|node| &mut node.layers) {
            if let Some((slice, at)) = &mut layer.source
                && *slice == inline
            {
                (*slice, *at) = (target.slice, *at + u64::from(offset));
            }
        }
    }

    /// Copies the source's extents and holes to the target.
    fn copy_range(
        &mut self,
        (source, from): (InodeId, u64),
        (inode, offset): (InodeId, u64),
        length: u64,
    ) -> NodeKey {
        let (source, node) = (self.live(source), self.live(inode));
        let runs = topmost(&self.nodes[&source].layers, from, from + length);
        self.cover(node, offset, offset + length, None);
        for (start, end, slice, at) in runs {
            let place = start - from + offset;
            self.cover(node, place, place + (end - start), Some((slice, at)));
        }
        let held = self.node(node);
        held.size = held.size.max(offset + length);
        held.observed.content_changes();
        node
    }

    /// Is this a `Lengthen` of a file that is already long enough?
    pub(super) fn is_long_enough(&self, operation: &Op) -> bool {
        matches!(operation, Op::Lengthen { inode, size } if self.nodes[&self.live(*inode)].size >= *size)
    }

    fn has_data_under(&self, inode: InodeId, extents: &[FileExtent]) -> bool {
        let Some(node) = self.find(inode) else { return false };
        let mut runs = extents.iter().filter(|extent| is_valid_extent(extent)).map(run_of);
        runs.any(|(from, to, ..)| !topmost(&self.nodes[&node].layers, from, to).is_empty())
    }

    /// Can the extents be shifted to the end of the file? The first must have the lowest offset.
    fn may_append(&self, inode: InodeId, extents: &[FileExtent]) -> bool {
        let Some(first) = extents.first() else { return false };
        let size = self.find(inode).map_or(0, |node| self.nodes[&node].size);
        let end = extents.iter().map(|extent| run_of(extent).1).max().unwrap_or(0);
        let in_order = extents.iter().all(|extent| extent.offset >= first.offset);
        in_order && size.checked_add(end - first.offset).is_some_and(|end| end <= SIZE_MAX)
    }

    /// Is this a conditional commit over contents that may have changed? An immutable file counts any change.
    pub(super) fn may_conflict(&self, operation: &Op) -> bool {
        let Op::Commit { inode, terms, .. } = operation else { return false };
        let Some(node) = self.find(*inode).map(|node| &self.nodes[&node]) else { return false };
        terms.version.is_some_and(|version| match node.immutable {
            true => !node.observed.is_version(version),
            false => !node.observed.has_contents_of(version),
        })
    }

    /// Commits the slices and adds the extents, shifted by `distance`.
    fn add_extents(
        &mut self,
        inode: InodeId,
        slices: &[NewSlice],
        extents: &[FileExtent],
        distance: u64,
    ) -> NodeKey {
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

    /// Removes the data from `size` onward.
    pub(super) fn truncate(&mut self, node: NodeKey, size: u64) {
        self.cover(node, size, u64::MAX, None);
    }

    fn cover(&mut self, node: NodeKey, from: u64, to: u64, source: Option<(SliceId, u64)>) {
        let layers = &mut self.node(node).layers;
        layers.retain(|layer| layer.from < from || layer.to > to);
        // A file without layers is already one hole.
        if source.is_some() || !layers.is_empty() {
            layers.push(Layer { from, to, source });
        }
    }

    /// Checks and records the slices that a reply granted to a session.
    pub(super) fn observe_granted(
        &mut self,
        session: Option<SessionId>,
        inode: InodeId,
        (first, count): (SliceId, u32),
    ) -> Result<(), Expected> {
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

    /// Checks the extent map in a reply.
    pub(super) fn observe_map(
        &mut self,
        (inode, offset, length): (InodeId, u64, u64),
        attr: &Attr,
        (extents, infos, end): (&[FileExtent], &[SliceInfo], u64),
    ) -> Result<(), Expected> {
        let node = self.live(inode);
        self.observe(node, attr)?;
        let asked = offset.saturating_add(length);
        if end > asked || (end <= offset && asked > offset) {
            return wrong(format!("a map that ends within {offset}..{asked}, not {end}"));
        }
        let runs = topmost(&self.nodes[&node].layers, offset, end);
        if runs != runs_of(extents) {
            return wrong(format!("the map {runs:?}"));
        }
        let used: BTreeSet<SliceId> = extents.iter().map(|extent| extent.slice).collect();
        let reported: BTreeSet<SliceId> = infos.iter().map(|info| info.slice).collect();
        if used != reported || reported.len() != infos.len() {
            return wrong(format!("the slices {used:?}, each once"));
        }
        infos.iter().try_for_each(|info| self.observe_slice(info))
    }

    fn observe_slice(&self, info: &SliceInfo) -> Result<(), Expected> {
        match self.slices.0.get(&info.stored_id()) {
            // A slice that appears in a map was committed.
            Some(Slice::Committed(stored) | Slice::Uncertain(_, stored)) if *stored == Stored::of(info) => {
                Ok(())
            }
            known => Err(Expected::Reply(format!("{:?} to be {known:?}", info.slice))),
        }
    }

    /// How many bytes of a file are not holes.
    pub(super) fn covered(&self, node: NodeKey) -> u64 {
        topmost(&self.nodes[&node].layers, 0, u64::MAX).into_iter().map(|(from, to, ..)| to - from).sum()
    }

    /// Checks that the tree's extents match the model, and that its live slices are exactly those referenced
    /// by visible or hidden extents, or by loans.
    pub(super) fn compare_data(&self, tree: &TreeDump) -> Result<(), String> {
        let mut files: BTreeMap<InodeId, Vec<FileExtent>> = BTreeMap::new();
        tree.extents.iter().for_each(|(inode, extent)| files.entry(*inode).or_default().push(*extent));
        let mut used = BTreeSet::new();
        for node in self.nodes.values() {
            let runs = topmost(&node.layers, 0, u64::MAX);
            used.extend(runs.iter().map(|(_, _, slice, _)| *slice));
            let held = node.id.and_then(|id| files.remove(&id)).unwrap_or_default();
            if runs != runs_of(&held) {
                return Err(format!("{:?} with the extents {runs:?}, not {held:?}", node.id));
            }
        }
        if let Some((inode, _)) = files.first_key_value() {
            return Err(format!("no extents of {inode:?}, which is deleted"));
        }
        used.extend(tree.hidden.iter().map(|(slice, _)| slice));
        used.extend(tree.loans.keys().map(|(slice, _)| slice));
        let live: BTreeSet<SliceId> = tree.live.iter().copied().collect();
        if used != live {
            return Err(format!("the live slices {used:?}, not {live:?}"));
        }
        Ok(())
    }
}

/// Slices must be valid, distinct, in the file's slot, and used by an extent. Each extent must lie within one
/// of these slices and within one chunk.
fn is_valid_commit(inode: InodeId, slices: &[NewSlice], extents: &[FileExtent]) -> bool {
    let inline: usize = slices.iter().map(|info| info.inline.len()).sum();
    let slices_valid = slices.iter().all(|info| {
        is_valid_slice(info)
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
            && of.is_some_and(|info| start + (to - from) <= u64::from(info.plain_length))
    });
    let few = extents.len() <= 1_024 && slices.len() <= 256 && inline <= 65_536;
    slices_valid && fits && few && !extents.is_empty()
}

/// A stored slice has one location per part, on distinct servers. An inline slice carries all its data
/// instead.
fn is_valid_slice(info: &NewSlice) -> bool {
    if info.parts.is_empty() {
        return info.length > 0 && info.inline.len() == info.length as usize;
    }
    let mut servers: Vec<ServerId> = info.parts.iter().flatten().copied().collect();
    let count = servers.len();
    servers.sort();
    servers.dedup();
    servers.len() == count
        && info.parts.len() == class::parts(info.class)
        && (1..=SLICE_BYTES_MAX).contains(&info.length)
        && info.inline.is_empty()
}

/// Checks an extent's bounds without looking at its slice.
fn is_valid_extent(extent: &FileExtent) -> bool {
    let (from, to, _, start) = run_of(extent);
    let in_slice = start + (to - from) <= u64::from(SLICE_BYTES_MAX);
    from < to && to <= SIZE_MAX && from / CHUNK_BYTES == (to - 1) / CHUNK_BYTES && in_slice
}

/// Are the extents sorted and non-overlapping?
fn is_in_order(extents: &[FileExtent]) -> bool {
    extents.windows(2).all(|pair| run_of(&pair[0]).1 <= pair[1].offset)
}

fn cover_same_bytes(one: &[FileExtent], other: &[FileExtent]) -> bool {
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
    let few = |info: &NewSlice| !info.parts.is_empty() && !class::may_commit(info.class, durable(info));
    let first = slices.iter().find(|info| few(info))?;
    Some(if durable(first) == 0 { Refusal::NotStored } else { Refusal::NoSpace })
}
