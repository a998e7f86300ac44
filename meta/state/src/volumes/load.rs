//! Loads the image of another member. It is untrusted, so its tree passes the same checks as a merge.

use super::image::{Header, Item};
use super::queue::Step;
use super::records::{Number, PART_BYTES, PartKey, RecordPart, SHARED_TABLES, Table};
use super::space::{ALL_BYTES, Space};
use super::unsent::History;
use super::versions::bounds;
use super::{Result, View, Volume, malformed, require};
use crate::{Field, Reader};
use bytes::Bytes;
use mooseng_core::class::CHUNK_BYTES;
use mooseng_core::id::{IdKind, InodeId, SessionId};
use mooseng_meta_regions::Member;
use mooseng_volume::{Attribute, ByteRange, MemberId, Mode, Phase, TreeEdit, VolumeError};

const KEY_BYTES_MAX: usize = 4_096;
/// Every read of a record joins its parts. No change, and so no honest record, has that many.
const PARTS_MAX: u32 = 256;

pub(super) struct Piece<'a> {
    pub(super) image: u64,
    pub(super) member: MemberId,
    pub(super) number: u64,
    pub(super) bytes: &'a [u8],
    pub(super) is_last: bool,
}

impl View<'_> {
    /// Does the loaded file have the bytes that it had before the resync?
    fn is_unchanged(self, file: InodeId) -> bool {
        let (Some(previous), Ok(record)) = (self.previous(file), self.inode(file)) else { return false };
        previous.size == record.size()
            && previous.contents == Some((mooseng_meta_merge::version(&self, file), record.mtime))
    }
}

impl Volume<'_> {
    /// A member that is still `Joining` afterwards needs the piece again.
    pub(super) fn load(&mut self, member: &mut Member, piece: &Piece<'_>) -> Result<()> {
        let is_loaded = self.view().number(Number::Image) == piece.image;
        match member.phase {
            Phase::Joining if piece.number == 0 => {
                // A late piece of an earlier resync has an ID that is used or replaced.
                if member.mode == Mode::Convergent && member.next_id != Some(piece.member) {
                    return Err(VolumeError::Gone);
                }
                let header = Header::from_bytes(piece.bytes).map_err(malformed)?;
                // The tree must not be given up for an image that the member will refuse.
                member.clone().adopt(&header.member, piece.member)?;
                if self.view().has_unsaved_old_changes(member, &header.history) {
                    return self.rebuild_old_copy(member);
                }
                self.begin_resync(member, &header.history);
                member.phase = Phase::Loading { image: piece.image, pieces: 1 };
            }
            Phase::Loading { image, pieces } if image == piece.image && piece.number < pieces => {
                return Ok(());
            }
            Phase::Loading { image, pieces } if image == piece.image && piece.number == pieces => {
                member.phase = Phase::Loading { image, pieces: pieces + 1 };
                let mut reader = Reader::new(piece.bytes);
                while !reader.is_empty() {
                    self.load_item(member, piece, Item::read(&mut reader).map_err(malformed)?)?;
                }
            }
            Phase::Filling | Phase::Active if is_loaded => return Ok(()),
            _ => return Err(VolumeError::Gone),
        }
        require(piece.is_last == (member.phase == Phase::Filling), "an image ends in the wrong place")?;
        self.note_resync();
        self.run_steps()
    }

    pub(super) fn note_resync(&mut self) {
        self.report_rebuild();
        let position = self.state.layout.ownership(self.id.slot()).position(self.state.applied());
        self.set_number(Number::ResyncedAt, position);
        let snapshot = self.state.undo.snapshot_numbers(Some(self.id)).current;
        self.set_number(Number::ResyncedSnapshot, snapshot.0.into());
    }

    pub(super) fn invalidate_handles(&mut self) {
        // The image may skip both the grant of a forwarded lock and its drop.
        let mut holders = self.lock_holders(self.region);
        holders.extend(self.view().members(Table::Sessions).map(SessionId));
        holders.into_iter().for_each(|session| self.fence(session));
        let replacements = self.change_number(Number::ReplacementsMax, |count| count + 1);
        self.set_number(Number::ReplacementsMin, replacements);
    }

    fn begin_resync(&mut self, member: &Member, source: &History) {
        for (region, counter) in &source.counters {
            if let Some(id) = InodeId::new(region.get(), IdKind::File, self.id.slot(), *counter) {
                self.skip_past(id);
            }
        }
        self.invalidate_handles();
        self.state.sessions.lose_replies(self.id, |position| !source.has_position(position));
        self.keep_old_copy(member, source);
        let purpose = self.begin_saving(member, source);
        self.set_number(Number::IsDataPartial, 1);
        self.begin_clearing(purpose);
    }

    fn load_item(&mut self, member: &mut Member, piece: &Piece<'_>, item: Item) -> Result<()> {
        let fetches = member.limits.cache_bytes_max.is_none();
        match item {
            Item::Part { key, bytes } => self.load_part(key, bytes)?,
            Item::Edits(edits) => {
                let builds = |edit: &TreeEdit| {
                    matches!(edit, TreeEdit::Create { .. } | TreeEdit::Link { .. } | TreeEdit::Set { .. })
                };
                require(edits.iter().all(builds), "an image has an edit that builds nothing")?;
                self.load_edits(&edits)?;
            }
            Item::File { file, size, is_unnamed } => {
                self.load_file(file, size, is_unnamed)?;
                if self.view().is_unchanged(file) {
                    self.steps.push_back(Step::copy(Space::Previous(file), Space::File(file), ALL_BYTES));
                    self.steps
                        .extend(fetches.then_some(Step::Survey { space: Space::File(file), offset: 0 }));
                }
            }
            Item::Data { space, range } => self.load_data(space, range, fetches)?,
            Item::Lock { region, session, op } => self.apply_lock(region, session, &op)?,
            Item::Member(shared) => {
                member.adopt(&shared, piece.member)?;
                member.phase = Phase::Filling;
                self.set_number(Number::IsTreePartial, 0);
                self.set_number(Number::Image, piece.image);
            }
        }
        Ok(())
    }

    pub(super) fn load_file(&mut self, file: InodeId, size: u64, is_unnamed: bool) -> Result<()> {
        require(self.view().size_of(file)? == 0, "an image has a file twice")?;
        self.resize(file, size)?;
        if is_unnamed {
            self.mark_unnamed(file);
        }
        Ok(())
    }

    pub(super) fn load_edits(&mut self, edits: &[TreeEdit]) -> Result<()> {
        // The permissions are the first of the root's attributes.
        if let [TreeEdit::Set { inode, value: Attribute::Permissions { .. }, .. }] = edits[..]
            && inode == self.id.root()
        {
            self.remove_xattrs(inode);
        }
        self.apply_edits(edits)?;
        self.report_rebuild();
        Ok(())
    }

    /// Each part but a value's first must follow a full one, or no removal would find it.
    pub(super) fn load_part(&mut self, key: PartKey, bytes: Bytes) -> Result<()> {
        let slot = self.id.slot();
        let parts = &mut self.state.volumes.volume_parts;
        let is_full = |number: u32| {
            parts.get(&(slot, (key.0.clone(), number))).is_some_and(|part| part.0.len() == PART_BYTES)
        };
        let is_valid = SHARED_TABLES.contains(&key.0.table())
            && key.0.with_bytes(<[u8]>::len) <= KEY_BYTES_MAX
            && bytes.len() <= PART_BYTES
            && key.1 < PARTS_MAX
            && key.1.checked_sub(1).is_none_or(is_full);
        let is_added = is_valid && parts.insert((slot, key), RecordPart(bytes)).is_none();
        require(is_added, "an invalid record in an image")
    }

    fn load_data(&mut self, space: Space, range: ByteRange, fetches: bool) -> Result<()> {
        let is_known = match space {
            Space::File(file) if self.view().is_unchanged(file) => return Ok(()),
            Space::File(file) => !self.view().has(Table::Saved, &[file.raw()]),
            Space::Written(version) | Space::Replaced(version) => {
                self.view().version_record(version).is_some()
            }
            Space::Original(_) | Space::Previous(_) | Space::OldPiece(_) => false,
        };
        require(is_known && (1..=CHUNK_BYTES).contains(&range.length), "an invalid range in an image")?;
        self.put_remote(space, bounds(range))?;
        if fetches && !self.view().has(Table::Unfilled, &space.key()) {
            self.set(Table::Unfilled, &space.key(), &(space, range.offset));
        }
        Ok(())
    }
}
