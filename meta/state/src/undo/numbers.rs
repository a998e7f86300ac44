//! The numbers that apply to an inode. Its *scope* has them: its volume, or else its group, which is written `None`.

use crate::{Field, Reader, Sink, State, StateRecord, Undo, fields};
use mooseng_core::history::SnapshotNumber;
use mooseng_core::id::{InodeId, Slot, VolumeId};
use mooseng_meta_store::keyed_records;
use std::collections::BTreeSet;

/// Neither number ever falls.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Numbers {
    /// That of the last barrier.
    pub current: SnapshotNumber,
    /// No snapshot up to this number exists, or ever will.
    pub ended: SnapshotNumber,
}

/// They move with the volume's slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct VolumeNumbers(Numbers);

fields!(struct Numbers { current, ended });
keyed_records! { 216 => Numbers: (), }

impl StateRecord for VolumeNumbers {
    type Key = Slot;
    const TABLE: u8 = 217;

    fn put<S: Sink>(&self, key: &Slot, sink: &mut S) {
        (*key, self.0).write(sink);
    }

    fn take(reader: &mut Reader<'_>) -> Result<(Slot, Self), &'static str> {
        Ok((Slot::read(reader)?, Self(Numbers::read(reader)?)))
    }

    fn weight(&self, _: &Slot) -> u64 {
        self.0.is_saving().into()
    }
}

impl Numbers {
    /// May a snapshot exist? Otherwise changes save nothing.
    pub fn is_saving(self) -> bool {
        self.ended < self.current
    }
}

impl Undo {
    pub fn snapshot_numbers(&self, scope: Option<VolumeId>) -> Numbers {
        let numbers = match scope {
            Some(volume) => self.volume_numbers.get(&volume.slot()).map(|numbers| numbers.0),
            None => self.group_numbers.first().map(|((), numbers)| *numbers),
        };
        numbers.unwrap_or_default()
    }

    pub(super) fn numbers_of(&self, inode: InodeId) -> Numbers {
        self.snapshot_numbers(inode.volume())
    }

    pub fn saving_scopes(&self) -> BTreeSet<Option<VolumeId>> {
        let scopes = self.volume_numbers.iter().map(|(slot, _)| slot.volume()).chain([None]);
        scopes.filter(|scope| self.snapshot_numbers(*scope).is_saving()).collect()
    }

    pub(super) fn has_saving_scope(&self) -> bool {
        self.snapshot_numbers(None).is_saving() || self.volume_numbers.summary().weight > 0
    }
}

impl State {
    pub fn raise_snapshot_number(&mut self, scope: Option<VolumeId>, current: SnapshotNumber) {
        self.raise_snapshot_numbers(scope, Numbers { current, ..Numbers::default() });
    }

    /// The command's earlier changes lie before the new number, and its later changes after it.
    pub fn raise_snapshot_numbers(&mut self, scope: Option<VolumeId>, other: Numbers) {
        self.end_saving();
        let own = self.undo.snapshot_numbers(scope);
        let raised = Numbers { current: own.current.max(other.current), ended: own.ended.max(other.ended) };
        match scope {
            _ if raised == own => {}
            Some(volume) => _ = self.undo.volume_numbers.insert(volume.slot(), VolumeNumbers(raised)),
            None => _ = self.undo.group_numbers.insert((), raised),
        }
        self.begin_saving();
    }
}
