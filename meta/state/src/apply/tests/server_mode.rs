//! Tests the records of drains, maintenance and retirements.

use super::Shard;
use super::data::stored;
use crate::command::{CommandKind, ModeChange, Reply};
use crate::{Maintenance, ServerMode, image};
use mooseng_core::id::{InodeId, ServerId};
use mooseng_core::namespace::{FileExtent, Refusal};
use mooseng_core::setting::Drain;

const DRAIN: ModeChange = ModeChange::Drain(Drain::KeepSpread);
const CONFLICT: Reply = Reply::Refused(Refusal::Conflict);
const RETIRED: Reply = Reply::Refused(Refusal::ServerRetired);

impl Shard {
    /// A file, and the chunk servers 1 to 3. Writes go to the first two.
    fn with_servers() -> (Self, InodeId) {
        let (mut shard, file) = Self::with_file();
        (1..=3).for_each(|server| assert_eq!(shard.register(server), Reply::Done));
        (shard, file)
    }

    fn register(&mut self, server: u64) -> Reply {
        let kind = CommandKind::RegisterServer {
            server: ServerId(server),
            process: ServerId(server),
            kind: Default::default(),
            address: "a:1".into(),
            rack: "".into(),
        };
        self.apply(1, kind).reply
    }

    fn change_mode(&mut self, server: u64, change: ModeChange) -> Reply {
        self.apply(1, CommandKind::ServerMode { server: ServerId(server), change }).reply
    }

    fn checked_now(&self) -> ModeChange {
        ModeChange::Retire { checked: self.state.applied() }
    }
}

#[test]
fn a_retirement_is_refused_if_its_check_is_outdated() {
    let (mut shard, file) = Shard::with_servers();
    assert_eq!(shard.change_mode(1, shard.checked_now()), CONFLICT, "it is not draining");
    (1..=3).for_each(|server| assert_eq!(shard.change_mode(server, DRAIN), Reply::Done));
    let retire = shard.checked_now();
    let slice = shard.write(file, 0, 9);
    assert_eq!(shard.change_mode(1, retire), CONFLICT, "a commit has added a part");
    shard.apply(
        1,
        CommandKind::MovePart { slice, index: 0, source: Some(ServerId(1)), target: Some(ServerId(3)) },
    );
    assert_eq!(shard.change_mode(3, retire), CONFLICT, "a move has added a part");
    let retire = shard.checked_now();
    assert_eq!(shard.change_mode(1, retire), Reply::Done);
    assert_eq!(shard.change_mode(1, retire), Reply::Done, "a retry");
    assert_eq!(shard.change_mode(2, retire), CONFLICT, "the check may have relied on server 1");
}

#[test]
fn a_retired_server_neither_registers_nor_gets_parts() {
    let (mut shard, file) = Shard::with_servers();
    let old = shard.write(file, 0, 9);
    for server in [2, 3] {
        assert_eq!(shard.change_mode(server, ModeChange::RetireByForce), Reply::Done);
    }
    assert_eq!(shard.register(2), RETIRED);
    assert_eq!(shard.change_mode(2, ModeChange::Drain(Drain::Off)), Reply::Refused(Refusal::NotFound));
    let moved =
        CommandKind::MovePart { slice: old, index: 0, source: Some(ServerId(1)), target: Some(ServerId(3)) };
    assert_eq!(shard.apply(1, moved).reply, RETIRED);
    let slice = shard.grant(file, 1);
    let extent = FileExtent { offset: 0, length: 9, slice, slice_offset: 0 };
    assert_eq!(shard.commit(file, vec![stored(slice, 9)], vec![extent]), Err(Refusal::ServerRetired));
}

#[test]
fn a_late_countdown_does_not_shorten_a_new_maintenance_period() {
    let (mut shard, _) = Shard::with_servers();
    let end = |shard: &Shard| ModeChange::CountDown(Maintenance { since: shard.state.applied(), left_ms: 0 });
    shard.change_mode(1, ModeChange::Maintain { duration_ms: 5 });
    let late = end(&shard);
    shard.change_mode(1, ModeChange::Maintain { duration_ms: 9_000 });
    let current = end(&shard);
    assert_eq!(shard.change_mode(1, late), CONFLICT);
    assert_eq!(shard.change_mode(1, current), Reply::Done);
    assert_eq!(shard.state.disks.modes().count(), 0);
}

#[test]
fn modes_survive_an_image() {
    let (mut shard, _) = Shard::with_servers();
    shard.change_mode(1, DRAIN);
    shard.change_mode(2, ModeChange::Drain(Drain::IgnoreRacks));
    shard.change_mode(2, ModeChange::Maintain { duration_ms: 9_000 });
    shard.change_mode(3, ModeChange::RetireByForce);
    let modes: Vec<(ServerId, ServerMode)> = shard.state.disks.modes().collect();
    let restored = image::restore(image::image(&shard.state)).unwrap();
    assert_eq!((modes.len(), restored.disks.modes().collect::<Vec<_>>()), (3, modes));
}
