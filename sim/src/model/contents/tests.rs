//! What the ledger takes for right, and what it does not.

use super::*;
use mooseng_core::id::{IdKind, Slot};

fn file() -> InodeId {
    InodeId::new(0, IdKind::File, Slot::default(), 7).unwrap()
}

fn at(moment: u64) -> Moment {
    Moment(moment)
}

fn put(ledger: &mut Ledger, client: usize, moment: u64, offset: u64, length: u64) -> Stamp {
    let change = Change::Write { offset, length };
    let stamp = ledger.begin(file(), client, client as u64, change, at(moment));
    ledger.taken(file(), stamp, at(moment));
    stamp
}

/// A read through what was opened at `opened`, which ends long after everything.
fn read(ledger: &Ledger, opened: u64, offset: u64, wanted: u64, bytes: &[u8]) -> Verdict {
    let (opened, began) = (at(opened), at(999));
    let read = Read { file: file(), client: 7, opened, began, ended: at(1_000), offset, wanted, bytes };
    ledger.judge(&read)
}

fn is_stale(verdict: &Verdict) -> bool {
    matches!(verdict, Verdict::Stale(_))
}

#[test]
fn the_bytes_of_a_write_are_its_own_wherever_they_are_cut() {
    let whole = bytes_of(3, 5, 100);
    assert_eq!(bytes_of(3, 12, 20), whole[7..27]);
    assert_ne!(bytes_of(4, 5, 100), whole);
    assert_ne!(bytes_of(3, 6, 100), whole);
}

#[test]
fn what_was_never_acknowledged_may_be_seen_or_not() {
    let mut ledger = Ledger::default();
    let stamp = put(&mut ledger, 0, 10, 0, 100);
    let bytes = bytes_of(stamp, 0, 100);
    assert_eq!(read(&ledger, 20, 0, 100, &bytes), Verdict::Right);
    assert_eq!(read(&ledger, 20, 0, 100, &[]), Verdict::Right);
    assert_eq!(read(&ledger, 20, 0, 100, &bytes[..40]), Verdict::Right, "half of it may have been committed");
    assert!(!ledger.is_promised(file()));
}

#[test]
fn what_was_acknowledged_before_the_opening_has_to_be_seen() {
    let mut ledger = Ledger::default();
    let first = put(&mut ledger, 0, 10, 0, 100);
    ledger.kept(file(), 0, at(11), at(12));
    let second = put(&mut ledger, 0, 20, 50, 100);
    ledger.kept(file(), 0, at(21), at(25));
    let old = bytes_of(first, 0, 100);
    let new = [&bytes_of(first, 0, 50)[..], &bytes_of(second, 50, 100)].concat();
    assert_eq!(read(&ledger, 25, 0, 150, &new), Verdict::Right);
    assert_eq!(read(&ledger, 24, 0, 150, &old), Verdict::Right, "it was opened before");
    assert!(is_stale(&read(&ledger, 25, 0, 100, &old)));
    assert!(is_stale(&read(&ledger, 25, 0, 150, &new[..150 - 1])), "it ends too early");
    let hole = [&new[..60], &[0; 20], &new[80..]].concat();
    assert!(is_stale(&read(&ledger, 25, 0, 150, &hole)));
    assert!(ledger.is_promised(file()));
}

#[test]
fn an_append_replaces_nothing() {
    // Each call takes 5 ticks, and each append has 30 bytes.
    let is_right = |appends: [(u64, u64); 2], cut: Option<u64>| {
        let mut contents = Ledger::default();
        if let Some(begun) = cut {
            let stamp = contents.begin(file(), 2, 2, Change::Cut { size: 0 }, at(begun));
            contents.cut(file(), stamp, at(begun + 5));
        }
        for (client, (begun, offset)) in appends.into_iter().enumerate() {
            let (handle, change) = (client as u64, Change::Append { base: 0, length: 30 });
            let stamp = contents.begin(file(), client, handle, change, at(begun));
            contents.placed(file(), stamp, offset);
            contents.taken(file(), stamp, at(begun + 5));
            contents.kept(file(), handle, at(begun + 5), at(begun + 5));
        }
        contents.check_appends(file()).is_ok()
    };
    assert!(is_right([(10, 0), (20, 30)], None));
    assert!(is_right([(10, 30), (11, 0)], None), "concurrent appends have any order");
    assert!(!is_right([(10, 30), (20, 0)], None), "out of order");
    assert!(!is_right([(10, 0), (11, 29)], None), "they overlap");
    assert!(is_right([(10, 0), (11, 0)], Some(9)), "the truncation may come between them");
    assert!(!is_right([(10, 0), (11, 0)], Some(1)), "the truncation came before both");
}

#[test]
fn appended_bytes_may_be_anywhere_until_their_place_is_known() {
    let mut ledger = Ledger::default();
    let first = put(&mut ledger, 0, 10, 0, 50);
    let change = Change::Append { base: 0, length: 30 };
    let appended = ledger.begin(file(), 1, 1, change, at(20));
    let (old, new) = (bytes_of(first, 0, 50), bytes_of(appended, 0, 30));
    let whole = [&old[..], &new].concat();
    assert_eq!(read(&ledger, 30, 0, 200, &whole), Verdict::Right);
    assert_eq!(read(&ledger, 30, 0, 200, &old), Verdict::Right);
    let mut torn = whole.clone();
    torn[60] ^= 1;
    assert!(matches!(read(&ledger, 30, 0, 200, &torn), Verdict::Foreign(_)));
    ledger.placed(file(), appended, 50);
    ledger.taken(file(), appended, at(31));
    ledger.kept(file(), 1, at(32), at(33));
    assert_eq!(read(&ledger, 40, 0, 200, &whole), Verdict::Right);
    assert!(is_stale(&read(&ledger, 40, 0, 200, &old)));
    let elsewhere = [&new[..], &old].concat();
    assert!(matches!(read(&ledger, 40, 0, 200, &elsewhere), Verdict::Foreign(_)));
}

#[test]
fn bytes_of_nobody_of_another_place_or_of_the_future_are_foreign() {
    let mut ledger = Ledger::default();
    let stamp = put(&mut ledger, 0, 10, 0, 4_096);
    ledger.kept(file(), 0, at(11), at(12));
    let mut rotten = bytes_of(stamp, 0, 4_096);
    rotten[700] ^= 4;
    assert!(matches!(read(&ledger, 20, 0, 4_096, &rotten), Verdict::Foreign(what) if what.contains("700")));
    let moved = bytes_of(stamp, 512, 512);
    assert!(matches!(read(&ledger, 20, 0, 512, &moved), Verdict::Foreign(_)));
    let later = put(&mut ledger, 1, 2_000, 0, 100);
    assert!(matches!(read(&ledger, 20, 0, 100, &bytes_of(later, 0, 100)), Verdict::Foreign(_)));
    assert!(matches!(read(&ledger, 20, 5_000, 8, &[0; 8]), Verdict::Foreign(_)), "nothing is that long");
}

/// Another one may go on seeing what was there when it opened the file.
#[test]
fn whoever_made_a_change_sees_it_through_whatever_is_open() {
    let mut ledger = Ledger::default();
    let stamp = put(&mut ledger, 0, 10, 0, 100);
    ledger.kept(file(), 0, at(11), at(12));
    let cut = ledger.begin(file(), 0, 0, Change::Cut { size: 0 }, at(20));
    ledger.cut(file(), cut, at(22));
    let bytes = bytes_of(stamp, 0, 100);
    let by = |client, began| {
        let (opened, began) = (at(15), at(began));
        let read = Read {
            file: file(),
            client,
            opened,
            began,
            ended: at(99),
            offset: 0,
            wanted: 100,
            bytes: &bytes,
        };
        ledger.judge(&read)
    };
    assert_eq!((by(1, 30), by(0, 21)), (Verdict::Right, Verdict::Right));
    assert!(is_stale(&by(0, 22)));
}

/// Of two clients that write at the same time either may be last, byte by byte.
#[test]
fn writes_at_the_same_time_may_take_effect_in_any_order() {
    let mut ledger = Ledger::default();
    let one = put(&mut ledger, 0, 10, 0, 100);
    let other = put(&mut ledger, 1, 11, 0, 100);
    ledger.kept(file(), 0, at(12), at(20));
    ledger.kept(file(), 1, at(12), at(20));
    for stamp in [one, other] {
        assert_eq!(read(&ledger, 30, 0, 100, &bytes_of(stamp, 0, 100)), Verdict::Right);
    }
    let mixed = [&bytes_of(one, 0, 50)[..], &bytes_of(other, 50, 50)].concat();
    assert_eq!(read(&ledger, 30, 0, 100, &mixed), Verdict::Right);
    assert!(is_stale(&read(&ledger, 30, 0, 100, &[0; 100])) && is_stale(&read(&ledger, 30, 0, 100, &[])));
}

#[test]
fn a_file_that_was_cut_and_grew_again_reads_as_zeros_between() {
    let mut ledger = Ledger::default();
    let first = put(&mut ledger, 0, 10, 0, 100);
    ledger.kept(file(), 0, at(11), at(12));
    let cut = ledger.begin(file(), 0, 0, Change::Cut { size: 40 }, at(20));
    ledger.cut(file(), cut, at(22));
    let head = bytes_of(first, 0, 40);
    assert_eq!(read(&ledger, 30, 0, 100, &head), Verdict::Right);
    assert!(is_stale(&read(&ledger, 30, 0, 100, &bytes_of(first, 0, 100))));
    let second = put(&mut ledger, 0, 40, 80, 20);
    ledger.kept(file(), 0, at(41), at(42));
    let grown = [&head[..], &[0; 40], &bytes_of(second, 80, 20)].concat();
    assert_eq!(read(&ledger, 50, 0, 200, &grown), Verdict::Right);
    let back = [&bytes_of(first, 0, 80)[..], &bytes_of(second, 80, 20)].concat();
    assert!(is_stale(&read(&ledger, 50, 0, 200, &back)), "what was cut off is back");
}

#[test]
fn lengthening_a_file_takes_nothing_away() {
    let mut ledger = Ledger::default();
    let written = put(&mut ledger, 0, 10, 0, 100);
    ledger.kept(file(), 0, at(11), at(12));
    for (moment, size) in [(20, 40), (30, 120)] {
        let longer = ledger.begin(file(), 1, 1, Change::Lengthen { size }, at(moment));
        ledger.cut(file(), longer, at(moment + 2));
    }
    let bytes = bytes_of(written, 0, 100);
    assert!(is_stale(&read(&ledger, 25, 0, 200, &bytes[..40])), "it was cut");
    assert!(is_stale(&read(&ledger, 40, 0, 200, &bytes)), "it has not grown");
    assert_eq!(read(&ledger, 40, 0, 200, &[&bytes[..], &[0; 20]].concat()), Verdict::Right);
}

#[test]
fn a_cut_in_the_midst_of_a_long_write_leaves_its_end() {
    let mut ledger = Ledger::default();
    let long = put(&mut ledger, 0, 10, 0, 100);
    let torn = [&[0; 60][..], &bytes_of(long, 60, 40)].concat();
    assert!(matches!(read(&ledger, 50, 0, 100, &torn), Verdict::Foreign(_)), "nobody cut it");
    let cut = ledger.begin(file(), 1, 1, Change::Cut { size: 0 }, at(11));
    ledger.cut(file(), cut, at(12));
    ledger.kept(file(), 0, at(13), at(20));
    assert_eq!(read(&ledger, 50, 0, 100, &torn), Verdict::Right);
}

#[test]
fn a_close_speaks_only_for_what_went_through_it() {
    let mut ledger = Ledger::default();
    put(&mut ledger, 0, 10, 0, 100);
    ledger.kept(file(), 9, at(20), at(21));
    assert!(!ledger.is_promised(file()), "another handle");
    ledger.kept(file(), 0, at(9), at(21));
    assert!(!ledger.is_promised(file()), "it began before");
    ledger.kept(file(), 0, at(10), at(21));
    assert!(ledger.is_promised(file()));
    assert_eq!((ledger.files().count(), ledger.length_max(file())), (1, 101));
}

#[test]
fn a_hole_reads_as_zeros_and_leaves_the_length() {
    let mut ledger = Ledger::default();
    let first = put(&mut ledger, 0, 10, 0, 100);
    ledger.kept(file(), 0, at(11), at(12));
    let hole = ledger.begin(file(), 1, 1, Change::Punch { offset: 20, length: 30 }, at(20));
    let bytes = bytes_of(first, 0, 100);
    let punched = [&bytes[..20], &[0; 30], &bytes[50..]].concat();
    assert_eq!(read(&ledger, 15, 0, 200, &punched), Verdict::Right, "it may have taken effect");
    ledger.cut(file(), hole, at(22));
    assert_eq!(read(&ledger, 30, 0, 200, &punched), Verdict::Right);
    assert!(is_stale(&read(&ledger, 30, 0, 200, &bytes)), "what was punched out is back");
    assert!(is_stale(&read(&ledger, 30, 0, 200, &punched[..20])), "a hole is no end");
    let again = put(&mut ledger, 0, 40, 30, 10);
    ledger.kept(file(), 0, at(41), at(42));
    let filled = [&punched[..30], &bytes_of(again, 30, 10), &punched[40..]].concat();
    assert_eq!(read(&ledger, 50, 0, 200, &filled), Verdict::Right);
}

/// A copy shows what its source had meanwhile, whatever becomes of the source.
#[test]
fn copied_bytes_are_those_of_the_source_while_they_were_copied() {
    let mut ledger = Ledger::default();
    let source = InodeId::new(0, IdKind::File, Slot::default(), 8).unwrap();
    let mut write = |moment: u64, file: InodeId, offset: u64, length: u64| {
        let stamp = ledger.begin(file, 0, 5, Change::Write { offset, length }, at(moment));
        ledger.taken(file, stamp, at(moment));
        ledger.kept(file, 5, at(moment), at(moment + 1));
        stamp
    };
    let (old, new) = (write(10, file(), 0, 100), write(20, source, 0, 40));
    let later = write(22, source, 60, 40);
    let origin = Origin { file: source, offset: 10, opened: at(30) };
    let copy = ledger.begin(file(), 0, 5, Change::Copy { offset: 0, length: 500, origin }, at(30));
    let before = bytes_of(old, 0, 100);
    assert_eq!(read(&ledger, 31, 0, 200, &before), Verdict::Right, "it may not have taken effect yet");
    ledger.copied(file(), copy, 90, at(32));
    let cut = ledger.begin(source, 0, 5, Change::Cut { size: 0 }, at(40));
    ledger.cut(source, cut, at(41));
    let copied = [&bytes_of(new, 10, 30)[..], &[0; 20], &bytes_of(later, 60, 40), &before[90..]].concat();
    assert_eq!(read(&ledger, 50, 0, 200, &copied), Verdict::Right);
    assert_ne!(read(&ledger, 50, 0, 200, &before), Verdict::Right, "it is not copied");
    let holes_ignored = [&copied[..30], &before[30..50], &copied[50..]].concat();
    assert!(is_stale(&read(&ledger, 50, 0, 200, &holes_ignored)));
    let cut_first = [&[0; 90][..], &before[90..]].concat();
    assert_ne!(read(&ledger, 50, 0, 200, &cut_first), Verdict::Right, "it was copied before that was cut");
}
