//! Tests of which results the multi-mount model accepts.

use super::*;
use crate::testing::{attr, directory, file, name, unlink};

fn regular(counter: u64, links: u32, version: u64) -> Attr {
    Attr { mode: 0o644, ..attr(file(counter), links, version) }
}

fn create(child: &str) -> Op {
    Op::Create { parent: InodeId::ROOT, name: name(child), mode: 0o644, umasked: 0, uid: 0, gid: 0 }
}

fn lookup(child: &str) -> Query {
    Query::Lookup { parent: InodeId::ROOT, name: name(child) }
}

fn shows(attr: Attr) -> Outcome {
    Ok(Answer::Attr(attr))
}

/// A file system with the file `a`, number 2, created through mount 0.
fn with_a_file() -> MountModel {
    let mut model = MountModel::new(100);
    assert_eq!(model.changed(0, &create("a"), &shows(regular(2, 1, 1))), Ok(()));
    model
}

fn span(from: i64, to: i64) -> Span {
    (WallTime(from), WallTime(to))
}

fn written(bytes: u64, mtime: i64, version: u64) -> Outcome {
    shows(Attr { size: bytes, mtime: WallTime(mtime), ..regular(2, 1, version) })
}

#[test]
fn changes_are_visible_on_other_mounts() {
    let mut model = with_a_file();
    assert_eq!(model.answered(1, &lookup("a"), &shows(regular(2, 1, 1))), Ok(()));
    assert!(model.answered(1, &lookup("a"), &Err(Refusal::NotFound)).is_err());
    let mut model = with_a_file();
    assert_eq!(model.changed(1, &unlink(InodeId::ROOT, "a"), &Ok(Answer::Done)), Ok(()));
    assert!(model.answered(0, &lookup("a"), &shows(regular(2, 1, 1))).is_err());
}

#[test]
fn uncertain_change_may_apply_late_but_never_reverts() {
    let lost = || {
        let mut model = with_a_file();
        model.mark_op_uncertain(&unlink(InodeId::ROOT, "a"));
        model
    };
    let gone = Err(Refusal::NotFound);
    let there = shows(regular(2, 1, 1));
    let mut model = lost();
    assert_eq!(model.answered(1, &lookup("a"), &there), Ok(()), "not yet, or never");
    assert_eq!(model.answered(1, &lookup("a"), &gone), Ok(()), "applied now");
    assert!(model.answered(1, &lookup("a"), &there).is_err(), "it cannot revert");
    let mut model = lost();
    // The unlink may come before or after this create.
    assert_eq!(model.changed(1, &create("b"), &shows(regular(3, 1, 1))), Ok(()));
    assert_eq!(
        model.answered(1, &lookup("b"), &shows(regular(3, 1, 1))),
        Ok(()),
        "nothing else is uncertain"
    );
    assert!(model.answered(1, &lookup("b"), &gone).is_err());
}

const USER: Caller = Caller { uid: 7, gid: 7, groups: Vec::new() };

#[test]
fn refusals_depend_on_the_caller() {
    let mut model = with_a_file();
    model.set_caller(&USER);
    assert_eq!(model.opened(file(2), Access::READ, Ok(())), Ok(()));
    assert!(model.opened(file(2), Access::WRITE, Ok(())).is_err());
    let truncate =
        Op::SetAttr { inode: file(2), change: AttrChange { size: Some(5), ..AttrChange::default() } };
    assert_eq!(model.changed(0, &truncate, &Err(Refusal::AccessDenied)), Ok(()));
    model.mark_op_uncertain(&unlink(InodeId::ROOT, "a"));
    model.set_caller(&Caller::ROOT);
    assert!(model.answered(0, &lookup("a"), &Err(Refusal::NotFound)).is_err(), "the unlink is refused");
}

#[test]
fn a_write_by_a_user_clears_set_id_bits_locally_at_once_and_remotely_after_commit() {
    let accepts = |mount, is_flushed, mode| {
        let mut model = with_a_file();
        let change = AttrChange { mode: Some(0o6777), ..AttrChange::default() };
        let changed = shows(Attr { mode: 0o6777, ..regular(2, 1, 2) });
        assert_eq!(model.changed(0, &Op::SetAttr { inode: file(2), change }, &changed), Ok(()));
        model.set_caller(&USER);
        model.wrote(0, file(2), 0, &[7], span(0, 0));
        if is_flushed {
            model.flushed(0, file(2));
        }
        let attr = Attr { mode, size: 1, mtime: WallTime(0), ..regular(2, 1, 3) };
        model.answered(mount, &lookup("a"), &shows(attr)).is_ok()
    };
    assert!(accepts(0, false, 0o777) && !accepts(0, false, 0o6777));
    assert!(accepts(1, false, 0o777) && accepts(1, false, 0o6777) && !accepts(1, false, 0o6755));
    assert!(accepts(1, true, 0o777) && !accepts(1, true, 0o6777));
}

#[test]
fn observed_version_may_include_an_uncertain_change() {
    let root = Query::GetAttr { inode: InodeId::ROOT };
    let version = |version| shows(attr(InodeId::ROOT, 2, version));
    let mut model = MountModel::new(100);
    assert_eq!(model.answered(0, &root, &version(1)), Ok(()));
    assert_eq!(model.changed(0, &create("a"), &shows(regular(2, 1, 1))), Ok(()));
    model.mark_op_uncertain(&create("b"));
    assert_eq!(model.answered(1, &root, &version(3)), Ok(()), "the first create explains a new version");
    assert_eq!(model.answered(1, &lookup("b"), &shows(regular(3, 1, 1))), Ok(()));
    assert_eq!(model.answered(1, &root, &version(3)), Ok(()), "the second create came before, too");
    assert!(model.answered(1, &root, &version(4)).is_err(), "nothing is in flight any more");
}

#[test]
fn model_gives_up_after_too_many_uncertain_changes() {
    let mut model = with_a_file();
    for child in ["b", "c", "d", "e", "f", "g", "h"] {
        model.mark_op_uncertain(&create(child));
    }
    assert!(!model.has_given_up());
    assert_eq!(model.changed(0, &create("z"), &shows(regular(9, 1, 1))), Ok(()));
    assert!(model.has_given_up());
}

#[test]
fn buffered_write_is_visible_locally_at_once_and_remotely_after_commit() {
    let get = Query::GetAttr { inode: file(2) };
    let here = |bytes, mtime| with_a_write().answered(0, &get, &written(bytes, mtime, 1));
    assert_eq!(here(30, 15), Ok(()));
    assert!(here(0, 15).is_err() && here(30, 21).is_err(), "its own write");
    let elsewhere = |bytes, mtime| with_a_write().answered(1, &get, &written(bytes, mtime, 1));
    assert_eq!((elsewhere(0, 0), elsewhere(30, 15)), (Ok(()), Ok(())));
    assert!(elsewhere(20, 15).is_err(), "half of it");
    let closed = |bytes, mtime| {
        let mut model = with_a_write();
        model.flushed(0, file(2));
        model.answered(1, &get, &written(bytes, mtime, 2))
    };
    assert_eq!(closed(30, 15), Ok(()));
    assert!(closed(0, 0).is_err() && closed(30, 9).is_err());
}

fn with_a_write() -> MountModel {
    let mut model = with_a_file();
    model.wrote(0, file(2), 10, &[7; 20], span(10, 20));
    model
}

#[test]
fn explicit_mtime_survives_commit_of_earlier_writes() {
    let time = NewTime::At(WallTime(-5));
    let set =
        Op::SetAttr { inode: file(2), change: AttrChange { mtime: Some(time), ..AttrChange::default() } };
    let later = |mtime| {
        let mut model = with_a_write();
        assert_eq!(model.changed(0, &set, &written(30, -5, 3)), Ok(()));
        model.flushed(0, file(2));
        model.answered(1, &Query::GetAttr { inode: file(2) }, &written(30, mtime, 4))
    };
    assert_eq!(later(-5), Ok(()));
    assert!(later(15).is_err());
}

#[test]
fn atime_is_the_set_time_or_a_later_read() {
    let shown = |atime, version| shows(Attr { atime: WallTime(atime), ..regular(2, 1, version) });
    let get = Query::GetAttr { inode: file(2) };
    let mut model = with_a_file();
    model.accessed(1, file(2), WallTime(50));
    for atime in [50, 0, 50] {
        assert_eq!(model.answered(0, &get, &shown(atime, 1)), Ok(()), "either time is valid");
    }
    assert!(model.answered(0, &get, &shown(49, 1)).is_err());
    let time = Some(NewTime::At(WallTime(-5)));
    let set = Op::SetAttr { inode: file(2), change: AttrChange { atime: time, ..AttrChange::default() } };
    assert_eq!(model.changed(0, &set, &shown(-5, 2)), Ok(()));
    assert!(model.answered(1, &get, &shown(50, 2)).is_err(), "it was read before");
    model.accessed(1, file(2), WallTime(60));
    assert_eq!(model.answered(0, &get, &shown(60, 2)), Ok(()));
    model.mark_op_uncertain(&set);
    assert_eq!(model.answered(0, &get, &shown(7, 2)), Ok(()), "the atime is uncertain");
}

#[test]
fn size_of_an_uncertain_file_is_not_checked() {
    let mut model = with_a_write();
    model.mount_started(0);
    for bytes in [0, 30, 17] {
        assert_eq!(model.answered(1, &Query::GetAttr { inode: file(2) }, &written(bytes, 0, 1)), Ok(()));
    }
    assert!(model.answered(1, &lookup("a"), &Err(Refusal::NotFound)).is_err(), "names are still checked");
}

#[test]
fn bytes_are_known_where_only_one_mount_writes_at_a_time() {
    let bytes = [&[0; 10][..], &[7; 20]].concat();
    let mut model = with_a_write();
    let (before, all) = (model.generation(), (0, 100));
    assert_eq!(model.read(0, file(2), before, all, &bytes), Ok(()));
    assert!(model.read(0, file(2), before, all, &bytes[..29]).is_err());
    assert!(model.read(0, file(2), before, all, &[7; 30]).is_err());
    assert_eq!(model.read(1, file(2), before, all, &[]), Ok(()), "not committed yet");
    model.flushed(0, file(2));
    assert_eq!(model.read(1, file(2), before, all, &[]), Ok(()), "opened before");
    assert!(model.read(1, file(2), model.generation(), all, &[]).is_err());
    model.punched(1, file(2), 15, 5);
    let punched = [&bytes[..15], &[0; 5], &bytes[20..]].concat();
    assert_eq!(model.read(1, file(2), model.generation(), all, &punched), Ok(()));
    assert!(model.read(1, file(2), model.generation(), all, &bytes).is_err());
}

#[test]
fn seek_results_must_match_holes_and_data() {
    let check_seek = |from, hole, found| with_a_write().check_seek(0, file(2), from, hole, found);
    assert_eq!((check_seek(0, false, Some(10)), check_seek(3, true, Some(3))), (Ok(()), Ok(())));
    assert_eq!((check_seek(12, true, Some(30)), check_seek(30, false, None)), (Ok(()), Ok(())));
    assert!(check_seek(0, false, None).is_err() && check_seek(0, false, Some(11)).is_err());
    assert!(check_seek(12, true, Some(13)).is_err() && check_seek(12, true, None).is_err());
}

#[test]
fn listing_returns_stable_entries_exactly_once() {
    let begun = || {
        let mut model = with_a_file();
        assert_eq!(model.changed(0, &create("b"), &shows(regular(3, 1, 1))), Ok(()));
        model.listing_begins((1, 9), InodeId::ROOT);
        assert_eq!(model.changed(0, &create("c"), &shows(regular(4, 1, 1))), Ok(()));
        assert_eq!(model.changed(0, &unlink(InodeId::ROOT, "b"), &Ok(Answer::Done)), Ok(()));
        model
    };
    let line = |child: &str, counter| (name(child), file(counter));
    let listed = |lines: &[(Name, InodeId)]| {
        let mut model = begun();
        model.listed((1, 9), lines)?;
        model.listed((1, 9), &[])
    };
    assert_eq!(listed(&[line("a", 2)]), Ok(()));
    assert_eq!(listed(&[line("a", 2), line("b", 3), line("c", 4)]), Ok(()), "b and c are optional");
    assert!(listed(&[line("c", 4)]).is_err(), "a is missing");
    assert!(listed(&[line("a", 2), line("a", 2)]).is_err(), "duplicate entry");
    assert!(listed(&[line("a", 2), line("x", 5)]).is_err(), "x never existed");
    assert!(listed(&[line("a", 3)]).is_err(), "wrong inode");
}

#[test]
fn open_must_match_existence_and_permissions() {
    let mut model = with_a_file();
    assert!(model.is_file(file(2)) && !model.is_file(directory(1)));
    assert_eq!(model.opened(file(2), Access::READ, Ok(())), Ok(()));
    assert!(model.opened(file(2), Access::READ, Err(Refusal::AccessDenied)).is_err());
    assert!(model.opened(file(7), Access::READ, Ok(())).is_err());
}

#[test]
fn copy_matches_its_source() {
    let mut model = with_a_file();
    assert_eq!(model.changed(0, &create("b"), &shows(regular(3, 1, 1))), Ok(()));
    model.wrote(0, file(2), 0, &[7; 50], span(5, 6));
    let mut copied = |count| model.copied(0, (file(2), 10, 100), (file(3), 5), count);
    assert!(copied(30).is_err(), "uncommitted data is copied, too");
    assert_eq!(copied(40), Ok(()));
    let (opened, bytes) = (model.generation(), [&[0; 5][..], &[7; 40]].concat());
    assert_eq!(model.read(1, file(3), opened, (0, 100), &bytes), Ok(()));
    assert!(model.read(1, file(3), opened, (0, 100), &[0; 45]).is_err());
}
