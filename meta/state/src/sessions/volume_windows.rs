//! A session's window of sequence numbers for each volume. Like the cached replies, it stays in its group.

use crate::{AnswerKey, Sessions, State, fields};
use mooseng_core::id::{SessionId, Slot, VolumeId};
use mooseng_meta_store::keyed_records;
use mooseng_net::convert::volume_of_sequence;
use mooseng_volume::Position;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VolumeWindow {
    pub low_water: u64,
    /// In mode `strong`, the last change that each cached reply shows.
    shown: BTreeMap<u64, Position>,
    /// The requests whose replies have shown a change that this region has dropped since. Another one may have it.
    pub lost: BTreeSet<u64>,
}

fields!(struct VolumeWindow { low_water, shown, lost });
keyed_records! { 205 => VolumeWindow: (SessionId, Slot), }

impl Sessions {
    pub fn windows_of(&self, session: SessionId) -> impl Iterator<Item = (Slot, &VolumeWindow)> {
        let windows = self.volume_windows.iter_from(&(session, Slot::default()));
        windows.take_while(move |(key, _)| key.0 == session).map(|(key, window)| (key.1, window))
    }

    /// The low water mark of the window that has this sequence number. `None` if the session does not exist.
    pub(crate) fn low_water(&self, session: SessionId, sequence: u64) -> Option<u64> {
        let record = self.records.get(&session)?;
        let Some(volume) = volume_of_sequence(sequence) else { return Some(record.low_water) };
        Some(self.volume_windows.get(&(session, volume.slot())).map_or(0, |window| window.low_water))
    }

    pub(super) fn advance_window(&mut self, session: SessionId, volume: VolumeId, low_water: u64) {
        let key = (session, volume.slot());
        let mut window = self.volume_windows.get(&key).cloned().unwrap_or_default();
        window.low_water = low_water;
        window.shown.retain(|sequence, _| *sequence >= low_water);
        window.lost.retain(|sequence| *sequence >= low_water);
        self.volume_windows.insert(key, window);
    }

    pub(super) fn remove_windows(&mut self, session: SessionId) {
        for slot in Vec::from_iter(self.windows_of(session).map(|(slot, _)| slot)) {
            self.volume_windows.remove(&(session, slot));
        }
    }

    pub(crate) fn record_shown(&mut self, session: SessionId, sequence: u64, position: Position) {
        if let Some(volume) = volume_of_sequence(sequence) {
            self.volume_windows.change(&(session, volume.slot()), |window| {
                window.shown.insert(sequence, position);
            });
        }
    }

    /// Does any cached reply show a change of this `strong` volume?
    pub fn has_shown(&self, volume: VolumeId) -> bool {
        self.volume_windows.iter().any(|(key, window)| key.1 == volume.slot() && !window.shown.is_empty())
    }

    /// Drops the cached replies that show a change which the volume gives up. Their requests never run again.
    pub(crate) fn lose_replies(&mut self, volume: VolumeId, is_dropped: impl Fn(Position) -> bool) {
        let mut lost = Vec::new();
        for (key, window) in self.volume_windows.iter().filter(|(key, _)| key.1 == volume.slot()) {
            let dropped = window.shown.iter().filter(|(_, position)| is_dropped(**position));
            lost.extend(dropped.map(|(sequence, _)| AnswerKey { session: key.0, sequence: *sequence }));
        }
        for key in lost {
            self.answers.remove(&key);
            self.volume_windows.change(&(key.session, volume.slot()), |window| {
                window.shown.remove(&key.sequence);
                window.lost.insert(key.sequence);
            });
        }
    }

    pub fn is_reply_lost(&self, session: SessionId, sequence: u64) -> bool {
        volume_of_sequence(sequence)
            .and_then(|volume| self.volume_windows.get(&(session, volume.slot())))
            .is_some_and(|window| window.lost.contains(&sequence))
    }
}

impl State {
    /// Only a volume that exists gets a window. That limits the cached replies of a session.
    pub(super) fn may_have_window(&self, session: SessionId, volume: VolumeId) -> bool {
        self.sessions.volume_windows.get(&(session, volume.slot())).is_some()
            || self.namespace.inodes().contains(&volume.root())
    }
}
