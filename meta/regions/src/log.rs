//! The change log: for each maker, its changes above the horizon. It is read in stamp order, which is causal.

use crate::{Member, Result, check, malformed, refuse_unless, require};
use mooseng_core::codec::Field;
use mooseng_core::level::Level;
use mooseng_core::time::{HybridClock, Stamp, WallTime};
use mooseng_core::{fields, plant};
use mooseng_volume::{
    BATCH_BYTES_MAX, BATCH_CHANGES_MAX, Batch, Change, ChangeId, Effect, Epoch, FileWrite, MemberId, Mode,
    Origin, Progress, Records, RecordsMut, Vector, Version, VolumeError,
};
use std::collections::{BTreeMap, BTreeSet};

/// Bounds stamps and numbers from other regions, so that counting on cannot overflow.
pub(crate) const COUNT_MAX: u64 = 1 << 61;

/// Above the stamp of any wall time. From here on a clock only counts, so no change can use up the stamps.
const WALL_STAMP_MAX: u64 = 1 << 60;

const CHANGES: u8 = 0x10;
const LINES: u8 = 0x11;
const VERSIONS: u8 = 0x12;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    Next,
    Duplicate,
    /// One of its causes is missing.
    Early,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Log {
    /// The highest stamp made or merged.
    pub(crate) clock: Stamp,
    /// The size of the changes, without payloads.
    pub(crate) bytes: u64,
    pub(crate) streams: BTreeMap<MemberId, Stream>,
}

fields!(struct Log { clock, bytes, streams });

/// The log has the changes of one maker after `trimmed`, up to `last`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Stream {
    pub(crate) trimmed: Line,
    pub(crate) last: Line,
}

fields!(struct Stream { trimmed, last });

/// What most readers need of a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Line {
    pub(crate) number: u64,
    pub(crate) stamp: Stamp,
    pub(crate) hash: u128,
    /// Of the maker's changes up to this one, with payloads.
    pub(crate) total_bytes: u64,
}

fields!(struct Line { number, stamp, hash, total_bytes });

fn key(table: u8, id: ChangeId) -> Vec<u8> {
    [table].into_iter().chain(id.member.0.to_be_bytes()).chain(id.number.to_be_bytes()).collect()
}

fn version_key(version: Version) -> Vec<u8> {
    [VERSIONS].into_iter().chain(version.raw().to_be_bytes()).collect()
}

/// A logged change, and its size.
fn read_change(records: &dyn Records, id: ChangeId) -> Option<(Change, usize)> {
    let bytes = records.record(&key(CHANGES, id))?;
    Some((Change::from_bytes(&bytes).ok().filter(|change| change.id == id)?, bytes.len()))
}

impl Log {
    /// Checks the log of an image.
    pub(crate) fn fits(&self, vector: &Vector) -> bool {
        let lasts = self
            .streams
            .iter()
            .map(|(maker, stream)| ChangeId { member: *maker, number: stream.last.number });
        let is_valid = |stream: &Stream| (stream.trimmed.number..COUNT_MAX).contains(&stream.last.number);
        self.clock.0 < COUNT_MAX && lasts.eq(vector.latest()) && self.streams.values().all(is_valid)
    }

    /// The bytes that the logged changes have written.
    pub(crate) fn payload_bytes(&self) -> u64 {
        let logged = |stream: &Stream| stream.last.total_bytes.saturating_sub(stream.trimmed.total_bytes);
        self.streams.values().map(logged).fold(0, u64::saturating_add).saturating_sub(self.bytes)
    }

    fn last(&self, maker: MemberId) -> Line {
        self.streams.get(&maker).map(|stream| stream.last).unwrap_or_default()
    }

    /// Also finds the last trimmed change.
    pub(crate) fn line(&self, records: &dyn Records, id: ChangeId) -> Option<Line> {
        let stream = self.streams.get(&id.member).filter(|stream| id.number <= stream.last.number)?;
        let at_hand = [stream.last, stream.trimmed].into_iter().find(|line| line.number == id.number);
        at_hand.or_else(|| {
            Line::from_bytes(&records.record(&key(LINES, id))?).ok().filter(|line| line.number == id.number)
        })
    }

    /// The first logged change of each maker that `vector` lacks.
    pub(crate) fn heads(&self, records: &dyn Records, vector: &Vector) -> BTreeSet<(Stamp, ChangeId)> {
        let heads = self.streams.iter().filter_map(|(maker, stream)| {
            self.next(
                records,
                ChangeId { member: *maker, number: vector.get(*maker).max(stream.trimmed.number) },
            )
        });
        heads.collect()
    }

    fn next(&self, records: &dyn Records, id: ChangeId) -> Option<(Stamp, ChangeId)> {
        let next = ChangeId { number: id.number.checked_add(1)?, ..id };
        Some((self.line(records, next)?.stamp, next))
    }

    /// The logged changes that `vector` lacks, in stamp order.
    fn beyond(&self, records: &dyn Records, vector: &Vector) -> impl Iterator<Item = ChangeId> {
        let mut heads = self.heads(records, vector);
        std::iter::from_fn(move || {
            let (_, id) = heads.pop_first()?;
            heads.extend(self.next(records, id));
            Some(id)
        })
    }

    fn has_trimmed_beyond(&self, vector: &Vector) -> bool {
        self.streams.iter().any(|(maker, stream)| vector.get(*maker) < stream.trimmed.number)
    }

    /// Whether a peer's last change of one maker is the own one of that number. `None` if the log lacks it.
    pub(crate) fn agrees(&self, records: &dyn Records, peer: &Progress, member: MemberId) -> Option<bool> {
        let line = self.line(records, ChangeId { member, number: peer.vector.get(member) })?;
        Some(peer.hashes.get(&member).copied().unwrap_or(0) == line.hash)
    }

    /// Removes the oldest change of a maker.
    pub(crate) fn remove(&mut self, records: &mut dyn RecordsMut, id: ChangeId) -> Option<Change> {
        let line = self.line(&*records, id)?;
        self.streams.get_mut(&id.member)?.trimmed = line;
        let found = read_change(&*records, id);
        records.set_record(&key(CHANGES, id), None);
        records.set_record(&key(LINES, id), None);
        let (change, size) = found?;
        self.bytes = self.bytes.saturating_sub(size as u64);
        for write in change.writes() {
            records.set_record(&version_key(write.version), None);
        }
        Some(change)
    }
}

impl Member {
    fn maker(&self) -> MemberId {
        if self.mode == Mode::Convergent { self.id } else { MemberId::HOME }
    }

    /// Makes and appends a change. The caller has checked [`Self::makes_changes`].
    pub fn make(
        &mut self,
        records: &mut dyn RecordsMut,
        time: WallTime,
        effects: Vec<Effect>,
        origin: Option<Origin>,
    ) -> Change {
        let member = self.maker();
        let mut clock = HybridClock::default();
        clock.witness(self.log.clock);
        let change = Change {
            id: ChangeId { member, number: self.vector.get(member) + 1 },
            stamp: clock.tick(time),
            epoch: self.promised,
            seen: self.vector.clone(),
            previous: self.log.last(member).hash,
            effects,
            origin,
            is_marked: self.settings.level >= Level::TEST,
        };
        self.append(records, &change);
        change
    }

    /// The change that this member or its home has made last, while the log has it.
    pub fn last_change(&self, records: &dyn Records) -> Option<Change> {
        let member = self.maker();
        read_change(records, ChangeId { member, number: self.vector.get(member) }).map(|(change, _)| change)
    }

    /// Checks the sender of a batch, and follows its epoch.
    pub fn admit(&mut self, batch: &Batch) -> Result<()> {
        require(self.phase.takes_part(), VolumeError::Busy)?;
        // A later home may have added the sender again.
        let is_judged = self.mode == Mode::Convergent || batch.epoch == self.position.epoch;
        let is_removed = is_judged && self.roster.removed.contains(&batch.sender);
        if is_removed {
            return refuse_unless(
                plant!("removed-member-still-sends", false, true),
                "the sender was removed from the volume",
            );
        }
        if self.mode == Mode::Convergent {
            // A removed member may have added an unknown sender, so that relays only the changes of current members.
            let is_current = |id| self.roster.peer(id).is_some();
            let only_relays = || batch.changes.iter().all(|change| is_current(change.id.member));
            return require(is_current(batch.sender) || only_relays(), VolumeError::Busy);
        }
        let followed = self.follow(batch.epoch);
        if plant!("merge-from-deposed-home", false, !self.is_home()) { Ok(()) } else { followed }
    }

    pub fn judge(&self, records: &dyn Records, change: &Change) -> Result<Verdict> {
        let id = change.id;
        check((id.member == MemberId::HOME) == (self.mode != Mode::Convergent), "the maker of a change")?;
        if self.vector.has(id) {
            require_same_history(
                self.log.line(records, id).is_none_or(|line| line.hash == change.running_hash()),
            )?;
            return Ok(Verdict::Duplicate);
        }
        // Only a member whose disks were rolled back lacks a change of its own.
        let is_own = id.member == self.id || (self.is_home() && change.epoch == self.position.epoch);
        require(!is_own, VolumeError::Diverged)?;
        let has_causes = plant!("merge-before-its-cause", self.vector.covers(&change.seen), true);
        if id.number - 1 != self.vector.get(id.member) || !has_causes {
            return Ok(Verdict::Early);
        }
        require_same_history(change.previous == self.log.last(id.member).hash)?;
        check(!self.log.has_trimmed_beyond(&change.seen), "a change is concurrent with a stable one")?;
        let causes = change.seen.latest().filter_map(|cause| self.log.line(records, cause));
        let floor = causes.map(|cause| cause.stamp).fold(self.horizon, Stamp::max);
        let ceiling = floor.0.saturating_add(1).clamp(WALL_STAMP_MAX, COUNT_MAX - 1);
        check(change.stamp > floor && change.stamp.0 <= ceiling, "the stamp of a change")?;
        check(
            change.writes().all(|write| !self.has_logged(records, write.version)),
            "a version is written twice",
        )?;
        if self.mode == Mode::Convergent {
            check(self.roster.members.contains_key(&id.member), "the maker of a change")?;
            check(change.epoch == Epoch::default() && change.origin.is_none(), "the volume has no home")?;
        } else {
            self.check_epoch(change)?;
        }
        self.check_controls(change)?;
        Ok(Verdict::Next)
    }

    /// Logs a change whose verdict is `Next`.
    pub fn append(&mut self, records: &mut dyn RecordsMut, change: &Change) {
        let bytes = change.to_bytes();
        let size = bytes.len() as u64;
        let stream = self.log.streams.entry(change.id.member).or_default();
        let sent = change.writes().map(FileWrite::payload_bytes).fold(size, u64::saturating_add);
        let total_bytes = stream.last.total_bytes.saturating_add(sent);
        stream.last =
            Line { number: change.id.number, stamp: change.stamp, hash: change.running_hash(), total_bytes };
        records.set_record(&key(LINES, change.id), Some(stream.last.to_bytes()));
        records.set_record(&key(CHANGES, change.id), Some(bytes));
        for write in change.writes() {
            records.set_record(&version_key(write.version), Some(change.id.to_bytes()));
        }
        self.log.bytes = self.log.bytes.saturating_add(size);
        self.log.clock = self.log.clock.max(change.stamp);
        self.vector.advance(change.id);
        self.resyncs = 0;
        if self.mode != Mode::Convergent {
            self.advance_position(change);
        }
        for effect in &change.effects {
            if let Effect::Control(control) = effect {
                self.apply_control(change, control);
            }
        }
    }

    pub fn has_logged(&self, records: &dyn Records, version: Version) -> bool {
        records.record(&version_key(version)).is_some()
    }

    /// The next batch for a member that has, or is about to get, the changes up to `after`.
    pub fn changes(&self, records: &dyn Records, puller: &Progress, after: &Vector) -> Result<Batch> {
        self.check_puller(records, puller)?;
        let mut start = after.clone();
        start.join(&puller.vector);
        require(!self.log.has_trimmed_beyond(&start), VolumeError::Gone)?;
        let mut changes = Vec::new();
        let mut bytes = 0;
        for id in self.log.beyond(records, &start).take(BATCH_CHANGES_MAX) {
            let (change, size) =
                read_change(records, id).ok_or_else(|| malformed("a record of the change log"))?;
            bytes += size;
            if bytes > BATCH_BYTES_MAX && !changes.is_empty() {
                break;
            }
            changes.push(change);
        }
        Ok(Batch { sender: self.id, epoch: self.promised, changes })
    }

    /// `NotMember` and `Diverged` make the puller resync, so a member that is merely behind gives neither.
    fn check_puller(&self, records: &dyn Records, puller: &Progress) -> Result<()> {
        require(puller.volume == self.volume, VolumeError::Unknown)?;
        require(self.phase.takes_part(), VolumeError::Busy)?;
        require(puller.position.epoch <= self.position.epoch, VolumeError::NotHome)?;
        if self.roster.peer(puller.member).is_none() {
            let is_certain = self.vector.covers(&puller.vector)
                || puller.position.epoch < self.position.epoch
                || (self.mode == Mode::Convergent && self.roster.removed.contains(&puller.member));
            return Err(if is_certain { VolumeError::NotMember } else { VolumeError::Busy });
        }
        // Only its maker can have given one number to two changes. With a home, no member's ID numbers any.
        require(self.log.agrees(records, puller, self.id) != Some(false), VolumeError::RolledBack)?;
        let has_tail =
            puller.position.epoch < self.position.epoch && puller.position.number >= self.term.first.max(1);
        let differs =
            puller.vector.latest().any(|last| self.log.agrees(records, puller, last.member) == Some(false));
        require_same_history(!has_tail && !differs)
    }

    /// The first logged changes that a member with the vector `source` lacks.
    pub fn unsent(&self, records: &dyn Records, source: &Vector, limit: usize) -> Vec<Change> {
        let ids = self.log.beyond(records, source);
        ids.filter_map(|id| Some(read_change(records, id)?.0)).take(limit).collect()
    }
}

fn require_same_history(is_same: bool) -> Result<()> {
    require(plant!("tail-kept", is_same, true), VolumeError::Diverged)
}
