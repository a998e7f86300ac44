//! Tests of the conditions of rename and unlink.

use super::Shard;
use crate::StateConfig;
use crate::fixtures::name;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{
    Answer, Attr, AttrChange, Caller, ExpectedEntry, NewTime, Op, Refusal, RenameMode,
};
use mooseng_core::time::WallTime;

fn create(shard: &mut Shard, text: &str) -> Attr {
    let op = Op::Create { parent: InodeId::ROOT, name: name(text), mode: 0o644, umasked: 0, uid: 0, gid: 0 };
    let Ok(Answer::Attr(attr)) = shard.run(1, op) else { panic!("{text} is not created") };
    attr
}

fn rename(source: &str, target: &str, expected: ExpectedEntry) -> Op {
    Op::Rename {
        source_parent: InodeId::ROOT,
        source_name: name(source),
        target_parent: InodeId::ROOT,
        target_name: name(target),
        mode: RenameMode::Replace,
        expected: Some(expected),
    }
}

fn unlink(text: &str, expected: ExpectedEntry) -> Op {
    Op::Unlink { parent: InodeId::ROOT, name: name(text), expected: Some(expected) }
}

#[test]
fn of_two_renames_with_one_condition_only_the_first_succeeds() {
    let mut shard = Shard::new(StateConfig::default());
    let [first, ..] = ["a", "b", "c"].map(|text| create(&mut shard, text));
    let seen = ExpectedEntry::from(&first);
    assert_eq!(shard.run(2, rename("a", "key", seen)), Err(Refusal::Conflict));
    assert_eq!(shard.run(2, rename("a", "key", ExpectedEntry::Free)), Ok(Answer::Done));
    assert_eq!(shard.run(3, rename("b", "key", ExpectedEntry::Free)), Err(Refusal::Conflict));
    assert_eq!(shard.run(3, rename("b", "key", seen)), Ok(Answer::Done));
    // Only the inode differs.
    assert_eq!(shard.run(4, rename("c", "key", seen)), Err(Refusal::Conflict));
}

#[test]
fn a_write_fails_a_condition_and_chmod_does_not() {
    let unchanged = AttrChange { mtime: Some(NewTime::At(WallTime(1))), ..AttrChange::default() };
    for (change, outcome) in [
        (AttrChange { size: Some(5), ..unchanged }, Err(Refusal::Conflict)),
        (AttrChange { mtime: Some(NewTime::Now), ..unchanged }, Err(Refusal::Conflict)),
        (AttrChange { mode: Some(0o600), ..AttrChange::default() }, Ok(Answer::Done)),
    ] {
        let mut shard = Shard::new(StateConfig::default());
        let file = create(&mut shard, "key");
        shard.run(2, Op::SetAttr { inode: file.inode, change }).unwrap();
        assert_eq!(shard.run(3, unlink("key", ExpectedEntry::from(&file))), outcome, "{change:?}");
    }
}

#[test]
fn other_refusals_come_before_the_condition() {
    let mut shard = Shard::new(StateConfig::default());
    let file = create(&mut shard, "key");
    assert_eq!(shard.run(2, unlink("other", ExpectedEntry::from(&file))), Err(Refusal::NotFound));
    let private = AttrChange { mode: Some(0o700), ..AttrChange::default() };
    shard.run(2, Op::SetAttr { inode: InodeId::ROOT, change: private }).unwrap();
    let stranger = Caller { uid: 7, gid: 7, groups: Vec::new() };
    assert_eq!(shard.run_as(&stranger, 3, unlink("key", ExpectedEntry::Free)), Err(Refusal::AccessDenied));
}

#[test]
fn no_mount_may_queue_a_change_with_a_condition() {
    for op in [rename("a", "b", ExpectedEntry::Free), unlink("a", ExpectedEntry::Free)] {
        assert!(!op.shape().may_be_local, "{op:?}");
    }
}
