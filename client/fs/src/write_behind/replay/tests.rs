//! Tests of the dependencies between late changes, with the leader's refusals written by hand.

use super::*;
use mooseng_core::id::Slot;
use mooseng_core::time::WallTime;

const HOME: InodeId = InodeId::ROOT;

fn inode(kind: IdKind, counter: u64) -> InodeId {
    InodeId::new(0, kind, Slot::default(), counter).unwrap()
}

fn file(counter: u64) -> InodeId {
    inode(IdKind::File, counter)
}

fn name(text: &str) -> Name {
    Name::new(text.to_owned()).unwrap()
}

fn late(op: Op, terms: LateTerms) -> LateChange {
    let directories = Vec::from_iter(op.inodes()[0]);
    let action = LocalAction::Op { op, created: terms.created };
    let change = LocalChange { caller: Caller::ROOT, time: WallTime(0), action };
    LateChange { number: 1, change, terms, versions: Vec::new(), directories, appended: None }
}

fn create(text: &str, id: InodeId) -> LateChange {
    let op = Op::Create { parent: HOME, name: name(text), mode: 0o644, umasked: 0, uid: 0, gid: 0 };
    late(op, LateTerms { created: Some(id), ..LateTerms::default() })
}

fn unlink(parent: InodeId, text: &str, id: InodeId) -> LateChange {
    late(
        Op::Unlink { parent, name: name(text), expected: None },
        LateTerms { source: Some(id), ..LateTerms::default() },
    )
}

fn rename(source: &str, target: &str, id: InodeId) -> LateChange {
    let op = Op::Rename {
        source_parent: HOME,
        source_name: name(source),
        target_parent: HOME,
        target_name: name(target),
        mode: RenameMode::Replace,
        expected: None,
    };
    late(op, LateTerms { source: Some(id), ..LateTerms::default() })
}

/// Another mount has taken the name `a`, and the file 7 is in lost+found.
fn with_saved_file() -> (Replay, Entry) {
    let mut replay = Replay::default();
    let change = create("a", file(7));
    assert_eq!(replay.on_outcome(&change, &Err(Refusal::Exists)), Some(Refusal::Exists));
    let place = change.diverted(inode(IdKind::Directory, 9), Caller::ROOT).unwrap().new_name().unwrap();
    assert_eq!(place.1, name("7-a"));
    let saved =
        SavedFile { file: file(7), name: change.new_name(), place: place.clone(), directory: String::new() };
    replay.on_saved(&change, &Answer::Done, saved);
    (replay, place)
}

#[test]
fn a_rename_leaves_a_saved_file_where_it_is() {
    let (mut replay, _) = with_saved_file();
    assert!(replay.request(&rename("a", "b", file(7))).is_none());
    let loss = replay.finish();
    assert_eq!((loss.changes.len(), loss.saved[0].name.clone()), (0, Some((HOME, name("b")))));
}

#[test]
fn an_unlink_follows_its_file_to_lost_and_found() {
    let (mut replay, place) = with_saved_file();
    let request = replay.request(&unlink(HOME, "a", file(7))).unwrap();
    assert_eq!(request.names(), [Some(place), None]);
    assert!(replay.finish().is_empty());
}

#[test]
fn a_lost_file_takes_only_the_changes_with_it_that_may_depend_on_it() {
    let mut replay = Replay::default();
    replay.on_lost(&create("a.gz", file(7)), QueueError::Refused(Refusal::AccessDenied));
    let mut is_sent = |change| replay.request(&change).is_some();
    assert!(is_sent(create("b", file(8))) && is_sent(rename("c", "d", file(3))));
    assert!(is_sent(unlink(inode(IdKind::Directory, 9), "e", file(4))));
    assert!(!is_sent(rename("a.gz", "f", file(7))));
    assert!(!is_sent(unlink(HOME, "a", file(2))), "it is the only copy");
}

#[test]
fn a_file_that_another_mount_has_removed_is_no_loss_unless_it_was_claimed() {
    let mut replay = Replay::default();
    assert_eq!(replay.on_outcome(&unlink(HOME, "a", file(2)), &Err(Refusal::NotFound)), None);
    assert!(replay.loss.is_empty());
    assert_eq!(replay.on_outcome(&rename("new", "taken", file(3)), &Err(Refusal::NotFound)), None);
    assert_eq!(replay.finish().changes, [(1, QueueError::Refused(Refusal::NotFound))]);
}

#[test]
fn the_expected_version_counts_only_the_changes_that_have_taken_effect() {
    let mut replay = Replay::default();
    let at = |version, change| LateChange { versions: vec![(file(2), version)], ..change };
    let applied = replay.request(&at(5, rename("a", "b", file(2)))).unwrap();
    replay.count_versions(&applied, &Answer::Done);
    let gone = at(6, unlink(HOME, "link", file(2)));
    assert_eq!(replay.request(&gone).unwrap().terms.version, 6);
    assert_eq!(replay.on_outcome(&gone, &Err(Refusal::NotFound)), None);
    assert_eq!(replay.request(&at(7, unlink(HOME, "b", file(2)))).unwrap().terms.version, 6);
}

#[test]
fn a_changed_file_diverts_a_rename_and_drops_an_unlink() {
    let mut replay = Replay::default();
    let conflict = Err(Refusal::Conflict);
    assert_eq!(replay.on_outcome(&rename("new", "a", file(3)), &conflict), Some(Refusal::Conflict));
    assert_eq!(replay.on_outcome(&unlink(HOME, "b", file(2)), &conflict), None);
    assert_eq!(replay.finish().changes, [(1, QueueError::Refused(Refusal::Conflict))]);
}

#[test]
fn a_file_is_sent_again_once_after_a_lost_lock_and_once_after_a_full_quota() {
    let mut request = create("lock", file(7));
    request.terms.is_exclusive = true;
    assert!(request.has_lost_lock(&Err(Refusal::Conflict)));
    for refusal in [Refusal::Conflict, Refusal::QuotaExceeded] {
        request.terms = request.next_terms(&Err(refusal)).unwrap();
        assert_eq!(request.next_terms(&Err(refusal)), None);
    }
}
