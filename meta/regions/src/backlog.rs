//! Acknowledgements, the horizon, and the limits of the backlog.

use crate::{Member, Result, require};
use mooseng_core::plant;
use mooseng_core::time::Stamp;
use mooseng_volume::{Change, ChangeId, Lag, MemberId, Mode, Records, RecordsMut, Vector, VolumeError};
use std::collections::BTreeMap;

impl Member {
    /// An acknowledgement counts only if all that it names is merged. Else it could overtake its maker's changes.
    pub(crate) fn acknowledge(&mut self, vectors: &BTreeMap<MemberId, Vector>) -> Result<()> {
        require(self.phase.takes_part(), VolumeError::Busy)?;
        for (id, vector) in vectors {
            if let Some(enrolled) = self.roster.members.get_mut(id)
                && plant!("ack-used-early", self.vector.covers(vector), true)
            {
                enrolled.acknowledged.join(vector);
            }
        }
        Ok(())
    }

    /// Of all members that count for the horizon.
    pub(crate) fn acknowledgements(&self) -> impl Iterator<Item = (MemberId, &Vector)> {
        let members = self.roster.members.iter();
        members.map(move |(id, enrolled)| {
            (*id, if *id == self.id { &self.vector } else { &enrolled.acknowledged })
        })
    }

    /// Whether local changes are refused. A volume with a home drops its oldest changes instead.
    pub fn is_full(&self, history_bytes: u64, held_bytes: u64) -> bool {
        self.mode == Mode::Convergent && self.exceeds_limits(history_bytes, self.displaced_bytes(held_bytes))
    }

    /// The held bytes whose place logged writes have taken. A removal alone takes no disk space.
    pub fn displaced_bytes(&self, held_bytes: u64) -> u64 {
        held_bytes.min(self.log.payload_bytes())
    }

    fn exceeds_limits(&self, history_bytes: u64, held_bytes: u64) -> bool {
        self.log.bytes.saturating_add(history_bytes) > self.settings.backlog_bytes_max
            || held_bytes > self.limits.held_bytes_max
    }

    pub fn can_trim(&self, records: &dyn Records, held_bytes: u64) -> bool {
        self.trims()
            && (!self.finished_removals().is_empty() || self.next_to_trim(records, held_bytes).is_some())
    }

    /// Raises the horizon, and returns the changes that leave the log.
    pub fn trim(&mut self, records: &mut dyn RecordsMut, held_bytes: u64, count_max: usize) -> Vec<Change> {
        let mut trimmed = Vec::new();
        if !self.trims() {
            return trimmed;
        }
        for id in self.finished_removals() {
            self.roster.members.remove(&id);
        }
        let mut held_bytes = held_bytes;
        for _ in 0..count_max {
            let Some((stamp, id)) = self.next_to_trim(&*records, held_bytes) else { break };
            self.horizon = self.horizon.max(stamp);
            let Some(change) = self.log.remove(records, id) else { continue };
            if change.writes().next().is_some() {
                // Only the caller knows how much that frees.
                held_bytes = 0;
            }
            trimmed.push(change);
        }
        trimmed
    }

    fn trims(&self) -> bool {
        self.phase.takes_part() && self.roster.peer(self.id).is_some()
    }

    /// A removed member's changes can arrive through any member that accepts batches from any removed one.
    fn finished_removals(&self) -> Vec<MemberId> {
        let mut finished = Vec::new();
        for (id, enrolled) in &self.roster.members {
            let Some(removal) = &enrolled.removal else { continue };
            let is_known = self
                .acknowledgements()
                .all(|(other, vector)| self.roster.peer(other).is_none() || vector.covers(removal));
            if plant!("removed-member-ignored-at-once", is_known, true) {
                finished.push(*id);
            } else if plant!("removals-judged-one-by-one", true, false) {
                return Vec::new();
            }
        }
        finished
    }

    fn next_to_trim(&self, records: &dyn Records, held_bytes: u64) -> Option<(Stamp, ChangeId)> {
        let heads = self.log.heads(records, &Vector::default());
        let &(stamp, oldest) = heads.first()?;
        // The horizon is a stamp, so it passes changes with equal stamps together.
        let mut ties = heads.iter().take_while(|(other, _)| *other == stamp);
        let is_stable = ties.all(|(_, id)| self.acknowledgements().all(|(_, vector)| vector.has(*id)));
        let is_dropped = self.exceeds_limits(0, held_bytes)
            && match self.mode {
                Mode::Convergent => false,
                Mode::Home => true,
                Mode::Strong => self.is_logged_as_safe(oldest.number),
            };
        (is_stable || is_dropped).then_some((stamp, oldest))
    }

    /// The logged changes that `vector` lacks.
    pub(crate) fn lag(&self, records: &dyn Records, vector: &Vector) -> Lag {
        let oldest = self.log.heads(records, vector).first().map(|(stamp, _)| *stamp);
        let mut lag = Lag { changes: 0, bytes: 0, oldest };
        for (maker, stream) in &self.log.streams {
            let id = ChangeId { member: *maker, number: vector.get(*maker).max(stream.trimmed.number) };
            let Some(line) = self.log.line(records, id) else { continue };
            lag.changes = lag.changes.saturating_add(stream.last.number.saturating_sub(line.number));
            lag.bytes = lag.bytes.saturating_add(stream.last.total_bytes.saturating_sub(line.total_bytes));
        }
        lag
    }
}
