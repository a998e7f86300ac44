//! Directory delegations in a volume.

use super::pair;
use super::region::{Region, mkdir, root};
use crate::command::{CommandKind, Reply};
use crate::delegations::tests::histories::compare;
use crate::fixtures::batches::{batch, delegate, local, send};
use crate::fixtures::name;
use mooseng_core::delegation::DELEGATED_ENTRIES_MAX;
use mooseng_core::id::SessionId;
use mooseng_core::namespace::{Op, Refusal};
use mooseng_volume::{MemberCommand, Mode, Phase, VolumeCommand, VolumeError};

fn mount(region: &mut Region) -> SessionId {
    let reply = region.apply(CommandKind::OpenSession { nonce: [9; 16], caches: true });
    let Reply::Session { session } = reply else { panic!("{reply:?}") };
    session
}

#[test]
fn predictions_are_exact_at_a_home_and_in_a_member_that_has_joined() {
    for mut region in [pair(Mode::Home, 1).0, pair(Mode::Convergent, 1).1] {
        let session = mount(&mut region);
        compare(&mut region.state, session, root(), 1);
    }
}

#[test]
fn only_a_region_that_makes_changes_delegates() {
    let regions = [(pair(Mode::Home, 1).1, [false, false]), (Region::new(0, Mode::Strong), [false, true])];
    for (mut region, expected) in regions {
        let session = mount(&mut region);
        let mut entries_left = DELEGATED_ENTRIES_MAX;
        let is_delegable =
            |is_forced| region.state.delegable(session, root(), is_forced, &mut entries_left).is_some();
        assert_eq!([false, true].map(is_delegable), expected);
    }
}

#[test]
fn a_merge_waits_for_the_holder_and_a_stopped_volume_refuses_its_changes() {
    let (mut first, mut second, _) = pair(Mode::Convergent, 1);
    let session = mount(&mut first);
    delegate(&mut first.state, session, root());
    second.run(&mkdir(root(), "other")).unwrap();
    let merge = VolumeCommand::Merge { batch: first.batch_from(&second), payloads: Vec::new() };
    assert_eq!(first.command(merge), Err(VolumeError::Busy));

    first.order(MemberCommand::SetPhase(Phase::Restored));
    assert_eq!(first.state.outdated_delegations(), [root()]);
    let unlink =
        batch(&first.state, session, vec![local(Op::Unlink { parent: root(), name: name("f") }, None)]);
    assert_eq!(send(&mut first.state, session, unlink).unwrap().refusal, Some(Refusal::ReadOnly));
}
