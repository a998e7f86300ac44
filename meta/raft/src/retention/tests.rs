//! What is retained, for whom, and for how long.

use super::*;
use bytes::Bytes;
use std::ops::RangeInclusive;

const ONE: GroupId = GroupId(1);
const TWO: GroupId = GroupId(2);

fn at(seconds: u64) -> Instant {
    Instant::ZERO + Duration::from_secs(seconds)
}

fn reader(name: impl std::fmt::Display) -> Principal {
    format!("metalogger/{name}").parse().unwrap()
}

fn entries(indexes: RangeInclusive<u64>) -> Vec<CommittedEntry> {
    let entry = |index| CommittedEntry { index, term: 1, context: Bytes::new(), data: vec![7; 100].into() };
    indexes.map(entry).collect()
}

fn bytes(count: u64) -> u64 {
    count * entry_memory(&entries(1..=1)[0])
}

fn with_limit_of(count: u64) -> Retention {
    let config = RetentionConfig { bytes_max: bytes(count), ..RetentionConfig::default() };
    Retention { config, ..Retention::default() }
}

fn kept(retention: &Retention, group: GroupId) -> Vec<CommittedEntry> {
    retention.entries(group, 0).collect()
}

#[test]
fn entries_stay_until_the_slowest_reader_has_them() {
    let mut retention = with_limit_of(100);
    retention.keep(ONE, entries(1..=2));
    assert_eq!(retention.bytes(), 0, "there is no reader");
    retention.hear(&reader("a"), &[(ONE, 4)], at(0));
    retention.hear(&reader("b"), &[(ONE, 8)], at(0));
    retention.keep(ONE, entries(3..=9));
    retention.keep(ONE, entries(8..=10));
    retention.hear(&reader("a"), &[], at(1));
    assert_eq!(kept(&retention, ONE), entries(5..=10));
    retention.hear(&reader("a"), &[(ONE, 10)], at(2));
    assert_eq!((kept(&retention, ONE), retention.bytes()), (entries(9..=10), bytes(2)));
    retention.keep(TWO, entries(2..=3));
    assert_eq!(kept(&retention, TWO), entries(2..=3), "the readers do not know this group yet");
    retention.remove(TWO);
    assert_eq!(retention.bytes(), bytes(2));
}

#[test]
fn silent_revoked_and_surplus_readers_hold_nothing() {
    let mut retention = with_limit_of(100);
    retention.hear(&reader("silent"), &[(ONE, 1)], at(0));
    retention.hear(&reader("revoked"), &[(ONE, 5)], at(10));
    retention.keep(ONE, entries(2..=9));
    retention.tidy(at(3_599), None, |_| false);
    assert_eq!(kept(&retention, ONE), entries(2..=9));
    retention.tidy(at(3_600), None, |_| false);
    assert_eq!(kept(&retention, ONE), entries(6..=9));
    retention.tidy(at(3_600), None, |name| *name == reader("revoked"));
    assert_eq!((retention.bytes(), retention.groups[&ONE].entries.capacity()), (0, 0));
    for number in 0..=READERS_MAX as u64 {
        retention.hear(&reader(number), &[(ONE, number)], at(4_000 + number));
    }
    assert_eq!(retention.needed_after(ONE), Some(1));
}

#[test]
fn at_the_limit_the_largest_group_loses_its_oldest_entries() {
    let mut retention = with_limit_of(10);
    retention.hear(&reader("dead"), &[], at(0));
    retention.keep(ONE, entries(1..=2));
    retention.keep(TWO, entries(1..=1_000));
    assert_eq!((kept(&retention, ONE), kept(&retention, TWO)), (entries(1..=2), entries(993..=1_000)));
    retention.tidy(at(1), Some(bytes(5)), |_| false);
    assert_eq!(kept(&retention, TWO), entries(998..=1_000), "the states need the memory");
    retention.tidy(at(2), Some(0), |_| false);
    assert_eq!(retention.bytes(), 0);
}

#[test]
fn a_page_has_no_hole_and_at_least_one_entry() {
    let holed = || entries(3..=5).into_iter().chain(entries(7..=9));
    assert_eq!(page(holed(), 2, u64::MAX), entries(3..=5));
    assert_eq!(page(holed(), 2, bytes(2)), entries(3..=4));
    assert_eq!(page(holed(), 2, 0), entries(3..=3));
    assert_eq!(page(holed(), 1, u64::MAX), []);
}

#[test]
fn a_call_waits_only_for_its_own_groups() {
    let mut retention = Retention::default();
    retention.publish(ONE, Progress { applied: 5, leads: true });
    assert!(retention.wait(&[(ONE, 4)]).is_none());
    drop(retention.wait(&[(ONE, 5)]));
    let mut waiter = retention.wait(&[(ONE, 5)]).unwrap();
    assert_eq!(retention.waiters.len(), 1);
    retention.publish(TWO, Progress { applied: 9, leads: true });
    assert_eq!(waiter.try_recv(), Ok(None));
    retention.publish(ONE, Progress { applied: 6, leads: true });
    assert!(waiter.try_recv().is_err());
}

#[test]
fn a_removed_group_waits_a_minute_if_it_has_readers() {
    let mut retention = Retention::default();
    retention.publish(TWO, Progress { applied: 5, leads: false });
    assert!(!retention.holds_removed(TWO, at(10)), "there is no reader");
    retention.hear(&reader("a"), &[(TWO, 4)], at(10));
    assert!(retention.holds_removed(TWO, at(10)) && retention.holds_removed(TWO, at(69)));
    assert!(!retention.holds_removed(TWO, at(70)));
    retention.hear(&reader("a"), &[(TWO, 5)], at(11));
    assert!(retention.holds_removed(TWO, at(11)));
}
