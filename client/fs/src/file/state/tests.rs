//! Tests of the state of an open file.

use super::*;
use mooseng_core::id::SliceId;

fn size(bytes: u64, version: u64) -> Size {
    Size { bytes, version, replacements: 0 }
}

fn overlay(state: &FileState, from: u64, to: u64) -> Vec<u8> {
    let mut seen = vec![b'.'; (to - from) as usize];
    for run in state.overlay(from, to) {
        let at = (run.offset - from) as usize;
        seen[at..at + run.bytes.len()].copy_from_slice(&run.bytes);
    }
    seen
}

fn leased(at: u64) -> Option<Delegation> {
    Some(Delegation::Leased(at))
}

/// Writes under a delegation granted at log index `delegated_at`.
fn write(state: &mut FileState, offset: u64, bytes: &[u8], delegated_at: u64) {
    write_as(state, offset, bytes, leased(delegated_at));
}

fn write_as(state: &mut FileState, offset: u64, bytes: &[u8], delegation: Option<Delegation>) {
    state.write(WritePiece { bytes, ..piece(offset, None) }, delegation);
}

fn piece(offset: u64, continues: Option<u64>) -> WritePiece<'static> {
    WritePiece {
        offset,
        bytes: b"abc",
        clear_set_id: false,
        keeps_data: false,
        continues,
        append: false,
        kind: WriteKind::Plain,
    }
}

fn sealed(state: &mut FileState) -> u64 {
    state.seal().unwrap().0
}

#[test]
fn reads_see_the_newest_write_across_sets() {
    let mut state = FileState::new(size(4, 1));
    write(&mut state, 2, b"aaaa", 0);
    let first = sealed(&mut state);
    write(&mut state, 4, b"bbbb", 0);
    let second = sealed(&mut state);
    write(&mut state, 7, b"c", 0);
    assert_eq!((overlay(&state, 0, 10), state.size()), (b"..aabbbc..".to_vec(), 8));
    assert_eq!((overlay(&state, 5, 8), state.unwritten_bytes()), (b"bbc".to_vec(), 9));
    assert!(state.is_first(first) && !state.is_first(second));
    state.finished(first, Ok(Some(size(6, 2))));
    assert_eq!((overlay(&state, 0, 10), state.size()), (b"....bbbc..".to_vec(), 8));
    assert!(state.is_done_before(second) && !state.is_done_before(state.number_next()));
}

#[test]
fn only_small_flushed_sets_count_as_awaited() {
    let mut state = FileState::new(size(0, 1));
    write(&mut state, 0, b"12345", 0);
    let first = sealed(&mut state);
    assert!(!state.is_awaited(first, 9), "it is written back in the background");
    state.await_sealed();
    assert!(state.is_awaited(first, 5) && !state.is_awaited(first, 4));
    write(&mut state, 0, b"6", 0);
    let second = sealed(&mut state);
    assert!(!state.is_awaited(second, 9));
}

#[test]
fn errors_stick_to_handles_that_were_open() {
    let mut state = FileState::new(size(0, 1));
    write(&mut state, 0, b"lost", 0);
    let number = sealed(&mut state);
    let opened_before = state.losses.count();
    state.finished(number, Err(FileError::SessionLost));
    assert_eq!(state.losses.check_since(opened_before), Err(FileError::SessionLost));
    assert_eq!(state.losses.check_since(opened_before), Err(FileError::SessionLost));
    assert_eq!(state.losses.check_since(state.losses.count()), Ok(()));
    assert_eq!((state.size(), overlay(&state, 0, 4)), (0, b"....".to_vec()));
}

/// A truncation that fails has discarded nothing.
#[test]
fn a_truncation_is_queued_after_earlier_writes() {
    let mut state = FileState::new(size(0, 1));
    write(&mut state, 0, b"0123456789", 0);
    let first = sealed(&mut state);
    write(&mut state, 8, b"xyz", 0);
    let second = sealed(&mut state);
    let truncation = state.queue_truncation(9);
    write(&mut state, 10, b"!", 0);
    assert_eq!(state.size(), 11);
    assert!(
        !state.discard_if_truncated(first) && !state.discard_if_truncated(second),
        "part of each set survives"
    );
    state.finished(first, Ok(Some(size(10, 2))));
    state.finished(second, Ok(Some(size(11, 3))));
    assert!(state.is_first(truncation));
    state.finished(truncation, Ok(Some(size(9, 4))));
    assert_eq!((state.size(), overlay(&state, 7, 12)), (11, b"...!.".to_vec()));
}

#[test]
fn truncated_data_need_no_upload() {
    let mut state = FileState::new(size(0, 1));
    write(&mut state, 5, b"abc", 0);
    let set = sealed(&mut state);
    assert!(!state.discard_if_truncated(set));
    state.queue_truncation(5);
    assert!(state.discard_if_truncated(set));
}

/// The caller of the truncation always gets the error. Writers get it only if their data were discarded.
#[test]
fn a_failed_truncation_reports_discarded_data() {
    for discards in [true, false] {
        let mut state = FileState::new(size(0, 1));
        write(&mut state, 5, b"abc", 0);
        let set = sealed(&mut state);
        let truncations = [state.queue_truncation(6), state.queue_truncation(5)];
        if discards {
            assert!(state.discard_if_truncated(set));
        }
        state.finished(set, Ok(None));
        state.finished(truncations[0], Err(FileError::SessionLost));
        assert_eq!(state.losses.check_since(0), Ok(()), "the other truncation may still remove the data");
        state.finished(truncations[1], Err(FileError::SessionLost));
        assert_eq!(state.losses.check_since(0).is_err(), discards);
    }
}

#[test]
fn a_lengthening_is_queued_and_removes_nothing() {
    let mut state = FileState::new(size(0, 1));
    write(&mut state, 5, b"abc", 0);
    let set = sealed(&mut state);
    let longer = state.queue_lengthening();
    assert!(!state.discard_if_truncated(set) && !state.is_first(longer));
    assert_eq!(state.next_upload(9).map(|(number, _)| number), Some(set));
    assert_eq!(state.next_upload(9).map(|(number, _)| number), None);
    state.finished(set, Ok(Some(size(8, 2))));
    assert!(state.is_first(longer));
    state.finished(longer, Ok(Some(size(20, 3))));
    assert_eq!(state.size(), 20);
}

#[test]
fn no_write_is_committed_without_its_beginning() {
    let mut state = FileState::new(size(0, 1));
    let mut sets = Vec::new();
    for (offset, continues) in [(0, None), (3, Some(0)), (6, Some(1)), (9, None)] {
        state.write(piece(offset, continues), leased(0));
        sets.push(sealed(&mut state));
    }
    for (set, is_dropped) in sets.into_iter().zip([false, true, true, false]) {
        assert_eq!(state.reason_to_drop(set).is_some(), is_dropped, "set {set}");
        state.finished(set, Err(FileError::TooLarge));
    }
}

/// Found by cluster seed 0x187a, where the rest of the write was committed behind a hole.
#[test]
fn another_write_between_two_pieces_does_not_save_the_second() {
    let mut state = FileState::new(size(0, 1));

    state.write(piece(3, None), leased(0));
    let first = sealed(&mut state);
    state.write(piece(0, None), leased(0));
    assert!(state.needs_own_set(piece(6, Some(first))));
    let other = sealed(&mut state);
    state.write(piece(6, Some(first)), leased(0));
    let second = sealed(&mut state);
    state.finished(first, Err(FileError::TooLarge));
    assert_eq!((state.reason_to_drop(other), overlay(&state, 0, 9)), (None, b"abc......".to_vec()));
    state.finished(other, Ok(Some(size(3, 2))));
    assert_eq!(state.reason_to_drop(second), Some(FileError::TooLarge));
}

#[test]
fn an_append_is_dropped_after_a_failed_write() {
    for fails in [false, true] {
        let mut state = FileState::new(size(0, 1));
        write(&mut state, 0, b"abc", 0);
        let set = sealed(&mut state);
        let (report, _reported) = oneshot::channel();
        let piece = WritePiece { append: true, ..piece(0, None) };
        state.queue_append(piece, report);
        state.finished(set, if fails { Err(FileError::TooLarge) } else { Ok(Some(size(3, 2))) });
        assert_eq!(state.reason_to_drop(set + 1).is_some(), fails);
    }
}

/// Reads after the first of a write's three pieces has failed. The second piece is sealed. With `sealed_too`,
/// so is the third, and another write follows.
fn read_after_first_piece_failed(sealed_too: bool) -> Vec<u8> {
    let mut state = FileState::new(size(0, 1));
    let mut write = |offset, continues| {
        state.write(piece(offset, continues), leased(0));
        if sealed_too || offset < 6 { state.seal() } else { None }
    };
    let first = write(0, None).unwrap().0;
    write(3, Some(0));
    write(6, Some(1));
    if sealed_too {
        write(9, None);
    }
    state.finished(first, Err(FileError::TooLarge));
    overlay(&state, 0, 12)
}

#[test]
fn reads_hide_a_write_whose_first_piece_failed() {
    assert_eq!(read_after_first_piece_failed(true), b".........abc");
    assert_eq!(read_after_first_piece_failed(false), b"............");
}

#[test]
fn a_stale_size_is_ignored() {
    let mut state = FileState::new(size(100, 5));
    let generation = state.generation;
    state.update(size(50, 4));
    assert_eq!((state.size(), state.generation), (100, generation));
    state.update(size(120, 6));
    assert_eq!((state.size(), state.generation), (120, generation + 1));
}

#[test]
fn visible_size_combines_remote_truncations_and_local_writes() {
    let mut state = FileState::new(size(100, 5));
    let shown = (state.visible_size(size(30, 6)), state.visible_size(size(30, 4)));
    assert_eq!(shown, (30, 100), "stale replies are ignored");
    write(&mut state, 40, b"dirty", 0);
    assert_eq!((state.visible_size(size(30, 6)), state.size()), (45, 100), "the size is not stored");
}

#[test]
fn a_set_fits_a_commit_down_to_one_extent() {
    for extents_max in 1..6 {
        let limits = CommitLimits { extents_max, slices_max: 2 };
        let mut state = FileState::new(size(0, 1));
        let mut sets = 0;
        for number in 0..40u64 {
            if !state.fits_commit(3, &limits, 8) {
                sets += 1;
                let (sealed, _) = state.seal().unwrap();
                let runs = state.changes.back().unwrap().runs.clone();
                let packed = crate::file::pack::pack(&runs, 8);
                let slice = SliceId::from_raw(1).unwrap();
                let extents = packed.iter().flat_map(|packed| packed.extents(slice)).count();
                assert!(extents <= extents_max && packed.len() <= 2, "{extents} extents in set {sealed}");
            }
            write(&mut state, number * 7 % 100 * 5, b"abc", 0);
        }
        assert!(sets > 5, "{sets}");
    }
}

#[test]
fn concurrent_uploads_are_limited() {
    let mut state = FileState::new(size(0, 1));
    for number in 0..3 {
        write(&mut state, number, b"a", 0);
        state.seal();
        state.queue_truncation(0);
    }
    assert_eq!(state.next_upload(2).map(|(number, _)| number), Some(0));
    assert_eq!(state.next_upload(2).map(|(number, _)| number), Some(2));
    assert_eq!(state.next_upload(2), None);
    state.finished(0, Ok(None));
    state.finished(1, Ok(None));
    assert_eq!(state.next_upload(2).map(|(number, _)| number), Some(4));
}

fn terms(version: u64, delegated_since: u64) -> CommitTerms {
    CommitTerms { version: Some(version), delegated_since, ..CommitTerms::default() }
}

/// Data written under a delegation commit only on their base version, unless the leader confirms that the
/// delegation is still valid.
#[test]
fn delegated_writes_commit_against_their_base_version() {
    let mut state = FileState::new(size(0, 3));
    write(&mut state, 0, b"a", 10);
    state.update(size(0, 9));
    let number = sealed(&mut state);
    assert_eq!(state.terms(leased(10)), terms(3, 10));
    write(&mut state, 9, b"b", 20);
    state.finished(number, Ok(Some(size(6, 12))));
    sealed(&mut state);
    assert_eq!(state.terms(leased(20)), terms(12, 20));
}

/// The leader recalls the lease because another client opens the file. Until the lease is returned, only this
/// mount can change the file, for example by a rename, whose resulting version it does not know.
#[test]
fn a_commit_during_a_recall_names_its_delegation() {
    let mut state = FileState::new(size(0, 1));
    write(&mut state, 0, b"a", 10);
    sealed(&mut state);
    assert_eq!(state.terms(None), terms(1, 10));
}

#[test]
fn local_changes_advance_the_base_version() {
    let mut state = FileState::new(size(0, 3));
    write(&mut state, 0, b"a", 10);
    sealed(&mut state);
    write(&mut state, 5, b"b", 10);
    state.on_local_change(size(0, 4), None);
    assert_eq!(state.terms(None), terms(4, 10), "no other change fits in between");
    for (now, version) in [(None, 4), (leased(20), 4), (leased(10), 7)] {
        state.on_local_change(size(0, 7), now);
        assert_eq!(state.terms(None), terms(version, 10), "{now:?}");
    }
    state.on_local_change(size(0, 6), leased(10));
    assert_eq!(state.terms(None), terms(7, 10), "a late reply is ignored");
}

/// A commit's reply is delayed. Meanwhile the delegation ends, another client changes the file, and this
/// client gets a new delegation.
#[test]
fn older_data_are_not_committed_under_a_newer_delegation() {
    let mut state = FileState::new(size(0, 3));
    write(&mut state, 0, b"a", 10);
    let first = sealed(&mut state);
    write(&mut state, 5, b"b", 10);
    let second = sealed(&mut state);
    write(&mut state, 9, b"c", 20);
    state.finished(first, Ok(Some(size(1, 4))));
    assert_eq!(state.terms(leased(20)), terms(4, 10), "the leader knows that it has ended");
    state.finished(second, Ok(Some(size(6, 5))));
    sealed(&mut state);
    assert_eq!(state.terms(leased(20)), terms(5, 20));
}

/// The reply to a commit is lost, and then the session. Another client changes the file before this one is back.
#[test]
fn a_recovered_commit_does_not_rebase_onto_later_changes() {
    let mut state = FileState::new(size(0, 3));
    write(&mut state, 0, b"a", 1);
    let first = sealed(&mut state);
    write(&mut state, 5, b"b", 1);
    let second = sealed(&mut state);
    let found = state.commit_recovered(size(9, 7));
    assert_eq!((found, state.committed().size()), (size(9, 4), size(9, 7)));
    state.finished(first, Ok(Some(found)));
    assert_eq!(state.terms(leased(2)), terms(4, 1));
    state.finished(second, Err(FileError::Fenced));
    // New writes are based on the other client's version.
    write(&mut state, 0, b"c", 2);
    sealed(&mut state);
    assert_eq!(state.terms(leased(2)).version, Some(7));
}

/// A write that has not returned may be ordered after other clients' writes.
#[test]
fn writes_to_a_shared_file_commit_unconditionally() {
    let mut state = FileState::new(size(0, 3));
    write_as(&mut state, 0, b"a", None);
    assert!(state.terms_differ(WriteKind::Plain, leased(10)) && !state.terms_differ(WriteKind::Plain, None));
    sealed(&mut state);
    assert!(!state.terms_differ(WriteKind::Plain, leased(10)), "the open set is empty");
    assert_eq!(state.terms(leased(10)), CommitTerms::default());
}

/// Without leases, only a lost session ends a delegation.
#[test]
fn a_lost_session_makes_unwritten_data_depend_on_the_version() {
    let session = |number| Some(Delegation::CloseToOpen(number));
    let mut state = FileState::new(size(0, 3));
    write_as(&mut state, 0, b"a", session(0));
    sealed(&mut state);
    assert_eq!(state.terms(session(0)), CommitTerms::default());
    assert_eq!(state.terms(session(1)), terms(3, 0));
}

/// Writes through, and returns the number of the finished set.
fn write_through(state: &mut FileState, has_space: bool) -> u64 {
    write_as(state, 0, b"a", None);
    let number = sealed(state);
    state
        .finished(number, if has_space { Ok(None) } else { Err(FileError::NoSpace { what: String::new() }) });
    number
}

#[test]
fn a_refused_write_does_not_hide_an_earlier_loss() {
    let mut state = FileState::new(size(0, 3));
    write(&mut state, 0, b"a", 1);
    let lost = sealed(&mut state);
    state.finished(lost, Err(FileError::Fenced));
    write_through(&mut state, false);
    assert_eq!(state.losses.report_to_fsync(&mut state.losses.cursor()), Err(FileError::Fenced));
}

#[test]
fn a_refusal_fails_only_its_own_set() {
    let mut state = FileState::new(size(0, 3));
    let sets = [false, true, false].map(|has_space| write_through(&mut state, has_space));
    assert_eq!(sets.map(|set| state.check_refusals(set, set).is_err()), [true, false, true]);
    for _ in 0..100 {
        write_through(&mut state, false);
    }
    assert!(state.check_refusals(sets[0], sets[0]).is_err(), "old refusals are not forgotten");
}

#[test]
fn a_wait_for_space_refuses_only_the_synchronous_writes_behind_it() {
    let mut state = FileState::new(size(0, 3));
    let [before, waiting, behind] =
        [WriteKind::Synchronous, WriteKind::Plain, WriteKind::Synchronous].map(|kind| {
            state.write(WritePiece { kind, ..piece(state.size(), None) }, leased(10));
            sealed(&mut state)
        });
    assert!(!state.is_end_known(piece(0, None)));
    let full = FileError::NoSpace { what: String::new() };
    state.wait_for_space(waiting, full.clone());
    assert_eq!(state.outcome(behind, behind), Some(Err(full)));
    assert_eq!(state.size(), 6);
    assert_eq!(state.outcome(before, before), None, "its commit may be in flight");
    state.finished(before, Ok(Some(size(3, 4))));
    assert_eq!(state.outcome(before, before), Some(Ok(())));
}

fn write_mapped(state: &mut FileState) -> u64 {
    state.write(WritePiece { kind: WriteKind::Mapped, ..piece(0, None) }, state.lease_of_pages().unwrap());
    sealed(state)
}

#[test]
fn mapped_pages_follow_only_the_changes_of_their_own_mount() {
    let mut state = FileState::new(size(9, 3));
    state.cache_pages(Delegation::Leased(10));
    let own = write_mapped(&mut state);
    state.finished(own, Ok(Some(size(9, 5))));
    state.update(size(9, 6));
    write_as(&mut state, 0, b"a", None);
    let unconditional = sealed(&mut state);
    let mapped = write_mapped(&mut state);
    state.finished(unconditional, Ok(Some(size(9, 7))));
    state.on_local_change(size(9, 7), None);
    assert_eq!(state.terms(None), CommitTerms { has_pages: true, ..terms(5, 10) });
    state.finished(mapped, Err(FileError::Fenced));
    write(&mut state, 0, b"b", 20);
    assert_eq!(state.lease_of_pages(), Err(FileError::Fenced));
}

#[test]
fn a_set_keeps_the_count_of_replacements_under_which_it_was_written() {
    let mut state = FileState::new(size(0, 1));
    let piece = WritePiece {
        offset: 0,
        bytes: b"old",
        clear_set_id: false,
        continues: None,
        append: false,
        keeps_data: false,
        kind: WriteKind::Plain,
    };
    state.write(piece, None);
    assert!(!state.terms_differ(WriteKind::Plain, None));
    state.update(Size { replacements: 1, ..size(9, 2) });
    assert!(state.terms_differ(WriteKind::Plain, None));
    state.seal();
    assert_eq!(state.replacements_of_next_change(), Some(0));
}

#[test]
fn large_slices_make_no_commit_that_cannot_be_forwarded() {
    let limits = CommitLimits::default();
    assert!(limits.allows(1, COMMIT_BYTES_MAX, 64 << 20));
    assert!(!limits.allows(1, COMMIT_BYTES_MAX + 1, 64 << 20));
}
