//! A large union takes several log entries.

use super::pair;
use super::region::{MOUNT, Region, mkdir, root, volume};
use crate::command::{CommandKind, Reply};
use crate::fixtures::{apply_next, name};
use crate::volumes::{Availability, Volume};
use bytes::Bytes;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Caller, Op};
use mooseng_core::time::WallTime;
use mooseng_volume::{MemberCommand, Mode, Phase, RecordsMut, VolumeCommand, VolumeError};
use std::collections::BTreeSet;

const ENTRIES: usize = 700;

fn count(region: &Region, directory: InodeId) -> usize {
    region.state.namespace.entries_after(directory, 0).count()
}

/// A region that has moved the first entries of its directory into an older one, and that one.
fn half_united() -> (Region, InodeId) {
    let (mut first, mut second, _) = pair(Mode::Convergent, 1);
    first.run(&mkdir(root(), "d")).unwrap();
    first.run(&mkdir(root(), "later")).unwrap();
    second.run(&mkdir(root(), "d")).unwrap();
    let [older, parent] = [&first, &second].map(|region| region.find(root(), "d"));
    for number in 0..ENTRIES {
        let text = number.to_string();
        let create = Op::Create { parent, name: name(&text), mode: 0o644, umasked: 0, uid: 0, gid: 0 };
        let op = if number % 10 == 0 { mkdir(parent, &text) } else { create };
        let sequence = second.next_sequence();
        let kind = CommandKind::Mutate {
            session: MOUNT,
            sequence,
            low_water: sequence,
            slot: op.slot(),
            op,
            caller: Caller::ROOT,
            plan: None,
        };
        apply_next(&mut second.state, kind);
    }
    let merge = VolumeCommand::Merge { batch: second.batch_from(&first), payloads: Vec::new() };
    let all = BTreeSet::from([volume().held_file()]);
    assert_eq!(second.step(&merge, BTreeSet::new()), Reply::Recall(all.clone()));
    assert_eq!(second.step(&merge, all), Reply::Volume(Ok(())));
    while count(&second, older) == 0 {
        assert_eq!(second.state.availability(volume()), Availability::Waits);
        assert_eq!(second.step(&VolumeCommand::Continue, BTreeSet::new()), Reply::Volume(Ok(())));
    }
    assert!(count(&second, older) < ENTRIES / 2);
    assert_eq!(count(&second, older) + count(&second, parent), ENTRIES);
    assert!(second.state.find(root(), &name("later")).is_err());
    (second, older)
}

#[test]
fn calls_outside_the_volume_run_between_the_steps_of_a_union() {
    let (mut region, older) = half_united();
    region.run(&mkdir(InodeId::ROOT, "local")).unwrap();
    region.finish_work();
    assert_eq!(region.state.availability(volume()), Availability::Writes);
    assert_eq!(region.find(root(), "d"), older);
    assert_eq!(count(&region, older), ENTRIES);
}

#[test]
fn a_volume_can_be_cleared_after_a_union_has_failed_half_way() {
    let (mut region, _) = half_united();
    let member = region.member();
    // The summary of the merge rules.
    Volume::new(&mut region.state, &member, WallTime(1)).set_record(&[0x30], Some(Bytes::new()));
    assert!(matches!(region.command(VolumeCommand::Continue), Err(VolumeError::Malformed(_))));
    region.order(MemberCommand::SetPhase(Phase::Dropped));
    assert!(region.state.namespace.names().all(|(directory, ..)| directory.volume().is_none()));
}
