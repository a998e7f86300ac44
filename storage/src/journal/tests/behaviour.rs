//! Journal behaviour in normal operation, on a full disk and after failed syncs.

use super::workload::{DIRECTORY, Expected, Round, config, formatted, open, path, record, reopen, run_round};
use crate::journal::{Journal, JournalConfig, Position, Recovered, StreamId, Tail};
use crate::testing::{Faults, MachineEnd, TestMachine};
use bytes::Bytes;
use futures::future::{join_all, poll_immediate};
use mooseng_core::env::{Machine, sleep};
use mooseng_core::event::Event;
use mooseng_core::sync::Mutex;
use std::pin::pin;
use std::time::Duration;

const STREAM: StreamId = StreamId(1);

fn numbers(recovered: &Recovered) -> Vec<u64> {
    recovered
        .records
        .iter()
        .map(|record| u64::from_le_bytes(record.bytes[8..16].try_into().unwrap()))
        .collect()
}

/// Runs `body` on a new, open journal. Returns the machine too, for reopening.
fn with_new_journal<T>(
    config: &JournalConfig,
    body: impl AsyncFnOnce(&TestMachine, Journal) -> T,
) -> (TestMachine, T) {
    let machine = formatted(1, config);
    let value = machine.finish(async {
        let (journal, _) = open(&machine, config).await;
        body(&machine, journal).await
    });
    (machine, value)
}

#[test]
fn appends_of_many_streams_share_syncs() {
    let (machine, ()) =
        with_new_journal(&JournalConfig { segment_bytes: 1 << 20, ..config() }, async |machine, journal| {
            sleep(&machine.env(), Duration::from_secs(1)).await;
            let (_, before) = machine.operations();
            let appends = (0..64).map(|id| journal.append(StreamId(id), vec![Bytes::from_static(b"x")]));
            let positions: Vec<Position> = join_all(appends).await.into_iter().map(Result::unwrap).collect();
            assert!(positions.is_sorted(), "in the order of the calls");
            let (_, after) = machine.operations();
            assert!(after - before <= 3, "{} syncs for 64 appends", after - before);
        });
    assert_eq!(reopen(&machine, &config()).records.len(), 64);
}

#[test]
fn appends_are_written_in_call_order_even_if_not_awaited() {
    let (machine, ()) = with_new_journal(&config(), async |_, journal| {
        drop(journal.append(STREAM, vec![record(STREAM, 0)]));
        let second = journal.append(STREAM, vec![record(STREAM, 1)]);
        let third = journal.append(STREAM, vec![record(STREAM, 2)]);
        let (third, second) = (third.await.unwrap(), second.await.unwrap());
        assert!(second < third);
    });
    assert_eq!(numbers(&reopen(&machine, &config())), [0, 1, 2]);
}

#[test]
fn an_empty_append_waits_for_those_before_it() {
    with_new_journal(&config(), async |_, journal| {
        let first = journal.append(STREAM, vec![record(STREAM, 0)]);
        let barrier = journal.append(STREAM, Vec::new()).await.unwrap();
        let first = poll_immediate(pin!(first)).await.expect("it is durable").unwrap();
        assert!(first < barrier);
    });
}

/// A slow stream pins segments. Once it releases them they are reused, and disk usage stays low.
#[test]
fn released_segments_are_reused() {
    let (machine, ()) = with_new_journal(&config(), async |machine, journal| {
        let slow = journal.append(StreamId(2), vec![record(StreamId(2), 0)]).await.unwrap();
        for number in 0..200 {
            let position = journal.append(STREAM, vec![record(STREAM, number)]).await.unwrap();
            journal.release(STREAM, position);
        }
        assert!(journal.pinned_bytes(STREAM) < 1_024, "all but the last record are released");
        assert!(journal.pinned_bytes(StreamId(2)) > 50_000);
        let full = machine.dump().len();
        assert!(full > 8, "{full} files");
        journal.release(StreamId(2), Position(slow.0 + 1));
        for number in 200..260 {
            let position = journal.append(STREAM, vec![record(STREAM, number)]).await.unwrap();
            journal.release(STREAM, position);
            sleep(&machine.env(), Duration::from_millis(5)).await;
        }
        let left = machine.dump();
        assert!(left.len() <= 4, "{:?}", left.keys());
        assert_eq!(journal.pinned_bytes(StreamId(2)), 0);
    });
    let recovered = reopen(&machine, &config());
    assert_eq!(recovered.tail, Tail::Clean);
    assert_eq!(numbers(&recovered).last(), Some(&259));
}

/// An idle journal proves its last sync, so that losing the last batch is detected as damage.
#[test]
fn an_idle_journal_proves_its_last_sync() {
    let (machine, position) = with_new_journal(&config(), async |machine, journal| {
        let position = journal.append(STREAM, vec![record(STREAM, 0)]).await.unwrap();
        let (_, syncs) = machine.operations();
        sleep(&machine.env(), Duration::from_secs(1)).await;
        assert!(machine.operations().1 - syncs <= 2, "only the allocator may sync");
        position
    });
    machine.alter(&path(1), |bytes| bytes[position.0 as usize] ^= 1);
    assert!(matches!(reopen(&machine, &config()).tail, Tail::Damaged { .. }));
}

#[test]
fn a_failed_sync_stops_the_server_and_nothing_is_acknowledged_after_it() {
    let config = config();
    let machine = formatted(1, &config);
    let mut acknowledged = 0;
    // Skip the first syncs: opening syncs the directory, and the allocator may sync next.
    let faults = Faults { fail_sync_at: Some(4), ..Faults::default() };
    let end = machine.run(faults, async {
        let (journal, _) = open(&machine, &config).await;
        for number in 0..100 {
            acknowledged += u64::from(journal.append(STREAM, vec![record(STREAM, number)]).await.is_ok());
        }
    });
    let MachineEnd::Halted(why) = end else { panic!("{end:?}") };
    assert!(why.starts_with("journal journal: ") && why.contains("the disk failed"), "{why}");
    // The page cache still holds the data that failed to sync. Opening must not assume it is durable.
    let first = reopen(&machine, &config);
    assert!(first.records.len() as u64 >= acknowledged);
    machine.lose_power();
    assert_eq!(reopen(&machine, &config).records, first.records, "recovered records are durable");
}

#[test]
fn a_failed_sync_halts_the_server_before_its_append_is_acknowledged() {
    let acknowledged = |fail_sync_at| {
        let config = config();
        let machine = formatted(1, &config);
        let mut count = 0;
        let end = machine.run(Faults { fail_sync_at: Some(fail_sync_at), ..Faults::default() }, async {
            let (journal, _) = open(&machine, &config).await;
            while count < 40 && journal.append(STREAM, vec![record(STREAM, count)]).await.is_ok() {
                count += 1;
            }
        });
        assert!(matches!(end, MachineEnd::Halted(_)), "{end:?}");
        count
    };
    for fail_sync_at in [10, 15, 20] {
        assert!((1..=fail_sync_at).contains(&acknowledged(fail_sync_at)), "each append needs a sync");
    }
}

#[test]
fn a_full_disk_makes_appends_wait_until_there_is_space() {
    with_new_journal(&config(), async |machine, journal| {
        sleep(&machine.env(), Duration::from_secs(1)).await;
        machine.with_images(|images| images.bytes_max = Some(3 * 8_192));
        let appends = (0..60).map(|number| journal.append(STREAM, vec![record(STREAM, number)]));
        let mut all = pin!(join_all(appends.collect::<Vec<_>>()));
        let waited = mooseng_core::env::timeout(&machine.env(), Duration::from_secs(5), &mut all).await;
        assert!(waited.is_err(), "60 records need more than three segments");
        assert!(
            machine.notes().iter().any(|note| matches!(note, Event::Note(line) if line.contains("no space")))
        );
        machine.with_images(|images| images.bytes_max = None);
        assert!(all.await.into_iter().all(|result| result.is_ok()));
    });
}

/// Recovery needs a new segment, but the disk is full. It reclaims an unneeded segment if there is one, and
/// otherwise waits for space.
#[test]
fn a_torn_journal_opens_on_a_full_disk() {
    let first = path(1);
    let (machine, retired) = with_new_journal(&config(), async |machine, journal| {
        let mut position = Position(0);
        for number in 0..60 {
            position = journal.append(STREAM, vec![record(STREAM, number)]).await.unwrap();
        }
        let retired = machine.dump()[&first].clone();
        journal.release(STREAM, position);
        sleep(&machine.env(), Duration::from_secs(1)).await;
        retired
    });
    machine.with_images(|images| {
        let last = images.dump().into_keys().rfind(|name| name.ends_with(".segment")).unwrap();
        images.alter(&last, |bytes| *bytes.last_mut().unwrap() = 1);
        images.lose(&format!("{DIRECTORY}/spare"));
        assert!(!images.dump().contains_key(&first), "it was retired");
        images.bytes_max = Some(images.dump().values().map(Vec::len).sum());
    });
    for left_behind in [true, false] {
        let machine = machine.copy(2);
        if left_behind {
            machine.with_images(|images| {
                images.put(&first, &retired);
                images.bytes_max = images.bytes_max.map(|bytes| bytes + retired.len());
            });
        }
        let tail = machine.finish(async {
            let env = machine.env();
            let mut opening = pin!(Journal::open(&env, DIRECTORY, config()));
            match mooseng_core::env::timeout(&machine.env(), Duration::from_secs(5), &mut opening).await {
                Ok(opened) => {
                    assert!(left_behind, "there is no space");
                    opened.unwrap().1.tail
                }
                Err(_) => {
                    assert!(!left_behind, "an unneeded segment must be reclaimed");
                    machine.with_images(|images| images.bytes_max = None);
                    opening.await.unwrap().1.tail
                }
            }
        });
        assert!(matches!(tail, Tail::Ambiguous { .. }), "{tail:?}");
    }
}

/// The report persists across appends and crashes.
#[test]
fn an_ambiguous_tail_is_reported_until_resolved() {
    let config = config();
    let machine = formatted(1, &config);
    let expected = Mutex::new(Expected::default());
    let round = |seed, resolve_tail| Round { seed, streams: 2, calls: 5, resolve_tail, release: false };
    run_round(&machine, &expected, &config, round(1, false), Faults::default());
    let dump = machine.dump();
    let last = dump.keys().rfind(|name| name.ends_with(".segment")).unwrap();
    machine.alter(last, |bytes| *bytes.last_mut().unwrap() = 1);
    let Tail::Ambiguous { after, .. } = reopen(&machine, &config).tail else { panic!("tail not ambiguous") };
    for seed in 2..5 {
        let end = run_round(&machine, &expected, &config, round(seed, false), Faults::default());
        assert!(
            matches!(end, MachineEnd::Done(Tail::Ambiguous { after: again, .. }) if again == after),
            "{end:?}"
        );
        machine.lose_power();
    }
    run_round(&machine, &expected, &config, round(6, true), Faults::default());
    machine.lose_power();
    assert_eq!(
        run_round(&machine, &expected, &config, round(7, true), Faults::default()),
        MachineEnd::Done(Tail::Clean)
    );
}

/// A resolution takes effect only once it is durable.
#[test]
fn an_acknowledged_tail_resolution_survives_a_crash() {
    let config = config();
    let torn = formatted(1, &config);
    let segment = path(1);
    torn.alter(&segment, |bytes| bytes[6_000] = 1);
    let mut seen = [0, 0];
    for crash_at in 0..40 {
        let machine = torn.copy(crash_at);
        let mut resolved = false;
        machine.run(Faults { crash_at: Some(crash_at), ..Faults::default() }, async {
            let (journal, recovered) = open(&machine, &config).await;
            assert!(matches!(recovered.tail, Tail::Ambiguous { .. }), "{recovered:?}");
            journal.resolve_tail().await.unwrap();
            resolved = true;
            sleep(&machine.env(), Duration::from_secs(1)).await;
        });
        machine.lose_power();
        let clean = reopen(&machine, &config).tail == Tail::Clean;
        assert!(clean || !resolved, "crash at {crash_at}: the resolution was lost");
        seen[usize::from(clean)] += 1;
    }
    assert!(seen[0] > 0 && seen[1] > 0, "{seen:?}");
}

/// Data written with the old sizes stays readable.
#[test]
fn segment_and_sector_sizes_may_change_between_opens() {
    let small = config();
    let large = JournalConfig { segment_bytes: 65_536, sector_bytes: 4_096, ..config() };
    let machine = formatted(1, &small);
    let expected = Mutex::new(Expected::default());
    for (seed, config) in [&small, &large, &small, &large, &large].into_iter().enumerate() {
        let round =
            Round { seed: seed as u64, streams: 2, calls: 20, resolve_tail: false, release: seed % 2 == 1 };
        assert_eq!(
            run_round(&machine, &expected, config, round, Faults::default()),
            MachineEnd::Done(Tail::Clean)
        );
    }
    expected.lock().check(&reopen(&machine, &small));
}

#[test]
fn queued_appends_are_written_after_the_last_handle_is_dropped() {
    let (machine, ()) = with_new_journal(&config(), async |machine, journal| {
        let other = journal.clone();
        drop(journal);
        for number in 0..20 {
            drop(other.append(STREAM, vec![record(STREAM, number)]));
        }
        drop(other);
        sleep(&machine.env(), Duration::from_secs(2)).await;
    });
    assert_eq!(numbers(&reopen(&machine, &config())), (0..20).collect::<Vec<u64>>());
}
