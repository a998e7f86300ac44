//! Directory delegations in a volume.

use super::pair;
use super::region::{Region, mkdir, root, volume};
use crate::command::{CommandKind, Reply};
use crate::delegations::tests::histories::compare;
use crate::fixtures::batches::{batch, delegate, local, send};
use crate::fixtures::name;
use crate::volumes::Volume;
use mooseng_core::delegation::DELEGATED_ENTRIES_MAX;
use mooseng_core::id::SessionId;
use mooseng_core::namespace::{Op, Refusal};
use mooseng_core::time::WallTime;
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
    let unlink = batch(
        &first.state,
        session,
        vec![local(Op::Unlink { parent: root(), name: name("f"), expected: None }, None)],
    );
    assert_eq!(send(&mut first.state, session, unlink).unwrap().refusal, Some(Refusal::ReadOnly));
}

#[test]
fn an_unsent_file_with_a_reserved_id_is_found_without_the_log() {
    let (mut source, mut own, file) = pair(Mode::Convergent, 1);
    let session = mount(&mut own);
    own.run(&mkdir(root(), "d")).unwrap();
    let parent = own.find(root(), "d");
    let ids = Vec::from_iter(delegate(&mut own.state, session, parent).grants[0].ids[0].ids().take(2));
    own.write(file, 0, b"a version above the reserved ids");
    for (id, text) in ids.iter().zip(["sent", "unsent"]) {
        source.pull(&own);
        let op = Op::Create { parent, name: name(text), mode: 0o644, umasked: 0, uid: 0, gid: 0 };
        let create = batch(&own.state, session, vec![local(op, Some(*id))]);
        assert_eq!(send(&mut own.state, session, create).unwrap().applied, 1);
    }
    let history = source.state.view(volume()).history(&source.member());
    let member = own.member();
    let mut resyncing = Volume::new(&mut own.state, &member, WallTime(1));
    resyncing.begin_saving(&member, &history);
    assert_eq!([ids[0], ids[1]].map(|id| resyncing.view().is_unsent(id)), [false, true]);
}
