//! What counts for an owner, and what the caps refuse.

use super::*;
use crate::fixtures::batches::{batch, delegate, local, send, with_mounts};
use crate::fixtures::{apply_next, create, mutate, name, overwrite, with_file};
use crate::image::{image, restore};
use crate::{SlotSet, check};
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::{AttrChange, Limit, Op};
use mooseng_core::owner::MARGIN;
use mooseng_core::time::WallTime;

const ANNA: Owner = Owner::User(7);
const EXCEEDED: Option<Refusal> = Some(Refusal::OwnerQuotaExceeded);

fn limit(state: &mut State, owner: Owner, bytes: Option<u64>, inodes: Option<u64>) {
    let [bytes, inodes] = [bytes, inodes].map(|hard| Limit { soft: None, hard });
    let limits = QuotaLimits { bytes, inodes, grace_seconds: 0 };
    apply_next(state, OwnerCommand::SetQuota { owner, limits }.into());
}

fn refusal(state: &mut State, op: Op) -> Option<Refusal> {
    let refusal = mutate(state, SessionId(1), op).err();
    assert_eq!(check(state), Ok(()));
    refusal
}

fn give(inode: InodeId, size: u64) -> Op {
    Op::SetAttr { inode, change: AttrChange { uid: Some(7), size: Some(size), ..AttrChange::default() } }
}

fn new_file(text: &str) -> Op {
    Op::Create { parent: InodeId::ROOT, name: name(text), mode: 0o644, umasked: 0, uid: 7, gid: 8 }
}

#[test]
fn an_inode_counts_once_until_it_is_collected() {
    let (mut state, inode) = with_file();
    let parent = InodeId::ROOT;
    limit(&mut state, ANNA, Some(100), Some(1));
    assert_eq!(refusal(&mut state, give(inode, 101)), EXCEEDED);
    assert_eq!(refusal(&mut state, give(inode, 100)), None);
    assert_eq!(refusal(&mut state, Op::Link { inode, parent, name: name("link") }), None);
    for text in ["file", "link"] {
        assert_eq!(refusal(&mut state, Op::Unlink { parent, name: name(text), expected: None }), None);
    }
    let mut state = restore(image(&state)).unwrap();
    assert_eq!(
        (state.namespace.owner_use(ANNA), state.owners_over_limit()),
        (OwnerUse { bytes: 100, inodes: 1 }, 1)
    );
    let unnamed = Op::CreateUnnamed { parent, mode: 0, umasked: 0, uid: 7, gid: 0 };
    for op in [new_file("new"), unnamed, Op::Lengthen { inode, size: 101 }] {
        assert_eq!(refusal(&mut state, op), EXCEEDED);
    }
    apply_next(&mut state, CommandKind::Collect { orphans: vec![inode] });
    assert_eq!(refusal(&mut state, new_file("new")), None);
}

#[test]
fn above_a_hard_limit_only_existing_data_can_be_replaced() {
    let (mut state, source) = with_file();
    let inode = create(&mut state, InodeId::ROOT, "sparse");
    overwrite(&mut state, source);
    let copy = |offset| Op::CopyRange {
        source,
        source_view: mooseng_core::history::View::Live,
        source_offset: 0,
        inode,
        offset,
        length: 100,
    };
    limit(&mut state, ANNA, Some(1_000), None);
    assert_eq!(
        [give(inode, 1_000), copy(0), copy(901)].map(|op| refusal(&mut state, op)),
        [None, None, EXCEEDED]
    );
    limit(&mut state, ANNA, Some(10), None);
    overwrite(&mut state, inode);
    assert_eq!(
        [copy(0), copy(1), give(inode, 500)].map(|op| refusal(&mut state, op)),
        [None, EXCEEDED, None]
    );
}

#[test]
fn a_soft_limit_refuses_after_its_grace_period() {
    let inodes = |inodes| OwnerUse { bytes: 0, inodes };
    let limits = QuotaLimits {
        inodes: Limit { soft: Some(5), hard: None },
        grace_seconds: 1,
        ..QuotaLimits::default()
    };
    let cap = OwnerCap { quota: Quota { limits, ..Quota::default() }, elsewhere: inodes(3) };
    let running = cap.timed(inodes(3), WallTime(0)).timed(inodes(4), WallTime(500));
    let forbids = |time| running.forbids(inodes(4), inodes(1), WallTime(time));
    assert_eq!([999_999_999, 1_000_000_000].map(forbids), [false, true]);
    assert_eq!(running.timed(inodes(2), WallTime(600)), cap);
}

#[test]
fn a_batch_is_never_refused_and_its_answer_names_the_owners_near_a_limit() {
    let mut state = with_mounts();
    let session = SessionId(1);
    let granted = delegate(&mut state, session, InodeId::ROOT);
    assert_eq!(granted.near_limit, None);
    limit(&mut state, ANNA, None, Some(MARGIN.inodes + 2));
    limit(&mut state, Owner::Group(8), None, Some(0));
    for (id, is_near) in granted.grants[0].ids[0].ids().zip([false, true]) {
        let changes = batch(&state, session, vec![local(new_file(&id.raw().to_string()), Some(id))]);
        let answer = send(&mut state, session, changes).unwrap();
        let filter = answer.near_limit.unwrap();
        let named = [ANNA, Owner::Group(8), Owner::Group(7)].map(|owner| filter.may_contain(owner));
        assert_eq!((answer.applied, named), (1, [is_near, true, false]));
    }
}

#[test]
fn a_moved_slot_counts_once_despite_a_delayed_update() {
    let (mut state, inode) = with_file();
    limit(&mut state, ANNA, Some(100), None);
    refusal(&mut state, give(inode, 60));
    let cap = state.owner_quotas.cap(ANNA);
    let slots = SlotSet::from([inode.slot()]);
    let mut records = state.take_slots(&slots);
    apply_next(&mut state, OwnerCommand::UpdateCaps(vec![CapUpdate::new(ANNA, cap, cap)]).into());
    assert_eq!(
        (state.namespace.owner_use(ANNA).bytes, state.owner_quotas.cap(ANNA).unwrap().elsewhere.bytes),
        (0, 60)
    );
    state.put_slots(&slots, &mut records);
    assert_eq!((state.namespace.owner_use(ANNA).bytes, state.owner_quotas.cap(ANNA)), (60, cap));
}
