//! Finds what a member has and the source of its resync lacks: the versions to save, and other changes to list.

use super::clear::Purpose;
use super::queue::Step;
use super::records::{Number, Table};
use super::space::Space;
use super::{Result, View, Volume};
use crate::fields;
use bytes::Bytes;
use mooseng_core::extent::INLINE_BYTES_MAX;
use mooseng_core::id::{InodeId, RegionId};
use mooseng_core::namespace::{FileExtent, FileKind, Name, SliceInfo};
use mooseng_meta_regions::Member;
use mooseng_volume::{
    Attribute, Change, ChangeId, Effect, Epoch, MemberId, Mode, Node, Place, Position, Vector, VolumeError,
};
use std::collections::BTreeMap;

/// Max epochs in a history. The changes of earlier ones count as unsent.
const TAKEOVERS_MAX: usize = 1_024;
/// Max forced takeovers in a history. A member that has missed as many may also save files that it has sent.
pub(super) const FORCED_TAKEOVERS_MAX: usize = 16;
/// Each file of the list is one inline slice.
const LIST_BYTES_MAX: usize = INLINE_BYTES_MAX as usize;

/// For each region, the highest counter in its merged ids.
type Counters = BTreeMap<RegionId, u64>;

/// What a member has merged.
pub(super) struct History {
    vector: Vector,
    pub(super) counters: Counters,
    /// The oldest is first.
    forced: Vec<ForcedTakeover>,
    /// The latest epochs, by the number of their first change.
    takeovers: BTreeMap<u64, Epoch>,
}

/// Ids above these counters may be lost, although later changes have higher ones.
struct ForcedTakeover {
    change: ChangeId,
    counters: Counters,
}

/// How far a walk through the unsent changes is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Listing {
    after: Vector,
    /// The lines that are in no file yet.
    text: Bytes,
    files: u64,
}

fields!(struct History { vector, counters, forced, takeovers });
fields!(struct ForcedTakeover { change, counters });
fields!(struct Listing { after, text, files });

impl History {
    /// The changes that both have.
    pub(super) fn common(&self, other: &Self, mode: Mode) -> Vector {
        if mode != Mode::Convergent {
            return self.common_prefix(other);
        }
        let mut common = Vector::default();
        for last in self.vector.latest() {
            common.advance(ChangeId { number: last.number.min(other.vector.get(last.member)), ..last });
        }
        common
    }

    /// With a home, equal numbers of different epochs are different changes.
    fn common_prefix(&self, other: &Self) -> Vector {
        let shorter = self.vector.get(MemberId::HOME).min(other.vector.get(MemberId::HOME));
        let ends = self.takeovers.keys().chain(other.takeovers.keys()).map(|first| first.saturating_sub(1));
        let is_common = |number: &u64| {
            let [own, others] = [self, other].map(|history| history.epoch_at(*number));
            (1..=shorter).contains(number) && own.is_some() && own == others
        };
        let mut vector = Vector::default();
        if let Some(number) = ends.chain([shorter]).filter(is_common).max() {
            vector.advance(ChangeId { member: MemberId::HOME, number });
        }
        vector
    }

    pub(super) fn has_position(&self, position: Position) -> bool {
        let epoch = if position.epoch.number == 1 { Epoch::default() } else { position.epoch };
        position.number <= self.vector.get(MemberId::HOME) && self.epoch_at(position.number) == Some(epoch)
    }

    /// The first epoch has no takeover, and counts as the default one.
    fn epoch_at(&self, number: u64) -> Option<Epoch> {
        let first = (self.takeovers.len() < TAKEOVERS_MAX).then(Epoch::default);
        self.takeovers.range(..=number).next_back().map(|(_, epoch)| *epoch).or(first)
    }
}

impl View<'_> {
    pub(super) fn history(self, member: &Member) -> History {
        let takeovers = self.scan::<Epoch>(Table::Takeovers, &[], 0).take(TAKEOVERS_MAX);
        History {
            vector: member.vector.clone(),
            counters: self.counters(),
            forced: self.forced_takeovers(),
            takeovers: takeovers.map(|(number, epoch)| (!number, epoch)).collect(),
        }
    }

    /// A forced home may have acknowledged changes while the other members elected another one.
    fn loses_forced_takeover(self, kept: &Vector) -> bool {
        self.forced_takeovers().last().is_some_and(|forced| !kept.has(forced.change))
    }

    fn forced_takeovers(self) -> Vec<ForcedTakeover> {
        self.get(Table::Forced, &[]).unwrap_or_default()
    }

    fn counters(self) -> Counters {
        let counters = self.scan::<u64>(Table::Counters, &[], 0);
        counters.filter_map(|(region, counter)| Some((RegionId::new(region as u8)?, counter))).collect()
    }

    /// The counters also find the versions that a full log has dropped.
    pub(super) fn is_unsent(self, file: InodeId) -> bool {
        let version = mooseng_meta_merge::version(&self, file);
        let merged = self.get::<u64>(Table::SourceCounters, &[version.region().into()]).unwrap_or(0);
        let created = self.get::<ChangeId>(Table::LateCreates, &[version.raw()]);
        let source_lacks =
            |change: ChangeId| !self.get::<Vector>(Table::SourceVector, &[]).unwrap_or_default().has(change);
        version.counter() > merged
            || self.has(Table::UnsentVersions, &[version.raw()])
            || created.is_some_and(source_lacks)
    }

    /// One line for the operator. Writes need none, because their files are saved.
    fn describe_unsent(self, effect: &Effect) -> Option<String> {
        let path = |place: &Place| String::from_utf8_lossy(&self.path(place)).escape_debug().to_string();
        Some(match effect {
            Effect::Create { inode, node: Node { target: Some(target), .. } } => {
                format!("symlink: inode {} {target:?}", inode.raw())
            }
            Effect::AddLink { file, place, .. } => format!("link: {} (inode {})", path(place), file.raw()),
            Effect::RemoveLink { file, place, .. } => {
                format!("unlink: {} (inode {})", path(place), file.raw())
            }
            Effect::MoveDirectory { source: None, target, .. } => format!("mkdir: {}", path(target)),
            Effect::MoveDirectory { source: Some(source), target, .. } => {
                format!("move: {} to {}", path(source), path(target))
            }
            Effect::RemoveDirectory { place, .. } => format!("rmdir: {}", path(place)),
            Effect::Set { inode, before: Some(_), .. } => {
                let place = mooseng_meta_merge::place(&self, *inode);
                let path = place.as_ref().map(path).unwrap_or_default();
                format!("attributes: {path} (inode {})", inode.raw())
            }
            _ => return None,
        })
    }
}

impl Volume<'_> {
    /// A file's id is its first version. If a delegation had reserved it, the counters cannot show who has merged it.
    pub(super) fn track_late_create(&mut self, change: ChangeId, effect: &Effect) {
        match effect {
            Effect::Create { inode, node: Node { kind: FileKind::Regular, .. } } => {
                let highest = self.view().get::<u64>(Table::Counters, &[inode.region().into()]);
                if highest.is_some_and(|highest| inode.counter() < highest) {
                    self.set(Table::LateCreates, &[inode.raw()], &change);
                }
            }
            Effect::Write { write, .. } => self.remove(Table::LateCreates, &[write.file.raw()]),
            _ => {}
        }
    }

    pub(super) fn note_takeover(&mut self, change: &Change) {
        self.set(Table::Takeovers, &[!change.id.number], &change.epoch);
        let oldest = self.view().scan::<Epoch>(Table::Takeovers, &[], 0).nth(TAKEOVERS_MAX);
        if let Some((key, _)) = oldest {
            self.remove(Table::Takeovers, &[key]);
        }
    }

    pub(super) fn note_forced_takeover(&mut self, change: &Change) {
        let mut forced = self.view().forced_takeovers();
        forced.push(ForcedTakeover { change: change.id, counters: self.view().counters() });
        if forced.len() > FORCED_TAKEOVERS_MAX {
            // The next one stands for both. Lower counters only save more files.
            let oldest = forced.remove(0);
            forced[0].counters = oldest.counters;
        }
        self.set(Table::Forced, &[], &forced);
    }

    /// Queues the search for unsent changes, if a client can have seen any. Returns how to clear the tree after it.
    pub(super) fn begin_saving(&mut self, member: &Member, source: &History) -> Purpose {
        let after = match member.mode {
            Mode::Convergent => source.vector.clone(),
            Mode::Home | Mode::Strong => self.view().history(member).common_prefix(source),
        };
        let is_merged =
            |forced: &ForcedTakeover| after.has(forced.change) && member.vector.has(forced.change);
        // The first missed takeover counts: the counters of later ones may have passed the lost ids.
        let forced = source.forced.iter().rev().take_while(|forced| !is_merged(forced)).last();
        // After an election, no client has seen the unsent changes. An interrupted resync has saved them already.
        let was_elected =
            member.mode == Mode::Strong && forced.is_none() && !self.view().loses_forced_takeover(&after);
        if was_elected || self.view().number(Number::IsDataPartial) != 0 {
            return Purpose::Resync;
        }
        for (region, counter) in forced.map_or(&source.counters, |forced| &forced.counters) {
            self.set(Table::SourceCounters, &[region.get().into()], counter);
        }
        self.set(Table::SourceVector, &[], &after);
        self.steps.push_back(Step::ListUnsent(Listing { after, text: Bytes::new(), files: 0 }));
        Purpose::SavingResync
    }

    /// Returns the step that continues it.
    pub(super) fn list_unsent(&mut self, listing: Listing) -> Result<Option<Step>> {
        let Listing { mut after, text, mut files } = listing;
        let member = self.state.volume_member(self.id).ok_or(VolumeError::Unknown)?;
        let changes = member.unsent(&self.view(), &after, self.work_left / 4 + 1);
        self.work_left = self.work_left.saturating_sub(4 * changes.len());
        changes.iter().for_each(|change| after.advance(change.id));
        let mut text = text.to_vec();
        for effect in changes.iter().flat_map(|change| &change.effects) {
            match effect {
                Effect::Create { inode, .. } => self.set(Table::UnsentVersions, &[inode.raw()], &()),
                Effect::Write { write, .. } => self.set(Table::UnsentVersions, &[write.version.raw()], &()),
                _ => {}
            }
            if let Some(line) = self.view().describe_unsent(effect) {
                text.extend(line.bytes().chain(*b"\n"));
            }
        }
        let is_last = changes.is_empty();
        while text.len() >= LIST_BYTES_MAX || (is_last && !text.is_empty()) {
            files += 1;
            self.save_list(text.drain(..text.len().min(LIST_BYTES_MAX)).collect(), files)?;
        }
        Ok((!is_last).then(|| Step::ListUnsent(Listing { after, text: text.into(), files })))
    }

    fn save_list(&mut self, inline: Bytes, number: u64) -> Result<()> {
        let permissions = Attribute::Permissions {
            uid: 0,
            gid: 0,
            mode: 0o600,
            access_acl: Bytes::new(),
            default_acl: Bytes::new(),
        };
        let attributes = vec![permissions, Attribute::Mtime(self.time), Attribute::Ctime(self.time)];
        let node = Node { kind: FileKind::Regular, rdev: 0, target: None, attributes };
        let name = if number == 1 {
            "unsent-changes.txt".to_owned()
        } else {
            format!("unsent-changes-{number}.txt")
        };
        let place = Place {
            directory: self.id.root(),
            name: Name::new(name.clone().into_bytes()).expect("a valid name"),
        };
        let file = self.save_file(node, place, name.into())?;
        let length = inline.len() as u32;
        self.resize(file, length.into())?;
        let slice = self.allocate_slice()?;
        let class = self.view().class_of(file);
        self.state.make_live(&SliceInfo::inline(slice, class, inline));
        let result = self.put(Space::File(file), FileExtent { offset: 0, length, slice, slice_offset: 0 });
        self.state.data.release(&self.state.backups, slice);
        result
    }
}
