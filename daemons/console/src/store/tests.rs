//! The store, on real files.

#![allow(clippy::disallowed_methods, reason = "these tests damage real files")]

use super::*;
use crate::cluster::ClusterView;
use crate::processes::Processes;
use crate::processes::tests::report;
use crate::views::servers;
use std::fs;

/// The start of an hour.
const START: i64 = 1_800_000_000;

fn with_store(name: &str, test: impl AsyncFnOnce(Store, &Path)) {
    let directory = std::env::temp_dir().join(format!("mooseng-console-{name}-{}", std::process::id()));
    fs::create_dir_all(&directory).unwrap();
    let path = directory.join("history.sqlite");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { test(Store::open(&path).await.unwrap(), &path).await });
    let _ = fs::remove_dir_all(directory);
}

fn second(time: i64, count: u64, millis: u64) -> Batch {
    let mut processes = Processes::default();
    processes.receive(&"chunk/7".parse().unwrap(), &report(1, count, millis), 0);
    processes.tick(time, 1.0)
}

async fn counts(store: &Store, step: i64, now: i64) -> Vec<(i64, u64)> {
    let samples = store.samples("chunk/7", START..START + 300, step, now).await.unwrap();
    samples.points.iter().map(|(time, usage)| (time - START, usage.latency().count())).collect()
}

#[test]
fn old_samples_are_merged_without_losing_operations_or_percentiles() {
    with_store("merged", async |store, _| {
        for batch in [second(START, 980, 1), second(START + 1, 20, 500), second(START + 130, 5, 1)] {
            store.write(&batch).await.unwrap();
        }
        for (age, step, expected) in [
            (131, 1, &[(0, 980), (1, 20), (130, 5)][..]),
            (132, 60, &[(0, 1_000), (120, 5)]),
            (133, 3_600, &[(0, 1_005)]),
            (DAY_SECONDS, 1, &[(0, 1_000), (120, 5)]),
            (8 * DAY_SECONDS, 1, &[(0, 1_005)]),
        ] {
            store.compact(START + age, i64::MAX).await.unwrap();
            assert_eq!(counts(&store, step, START + age).await, expected, "after {age} s");
        }
        assert_eq!(counts(&store, 60, START + 300).await, [], "the finer samples are deleted");
        let hour =
            store.samples("chunk", START..START + 1, 3_600, START).await.unwrap().points[&START].load();
        assert!(
            hour.p90_seconds <= Some(0.001) && hour.p99_seconds > Some(0.45) && hour.cores == 0.5,
            "{hour:?}"
        );
    });
}

#[test]
fn a_thousand_servers_add_up_and_stay_within_the_size_limit() {
    with_store("thousand", async |store, _| {
        let mut processes = Processes::default();
        for time in START..START + 20 {
            for server in 1..=1_000 {
                let report = report(server, 100, if server == 777 { 400 } else { 1 });
                processes.receive(&format!("chunk/{server}").parse().unwrap(), &report, 0);
            }
            store.write(&processes.tick(time, 1.0)).await.unwrap();
        }
        let all = servers::list(&ClusterView::default(), &processes.list());
        assert_eq!(all.len(), 1_000);
        assert_eq!(Vec::from_iter(all.iter().filter(|one| one.slow_disk).map(|one| one.server)), [777]);
        let limit = store.bytes().await.unwrap() * 3 / 4;
        store.compact(START + 20, limit).await.unwrap();
        assert!(store.bytes().await.unwrap() <= limit);
        let sums = store.samples("chunk", START..START + 20, 1, START + 20).await.unwrap().points;
        assert_eq!((sums.get(&START), sums[&(START + 19)].load().operations_per_second), (None, 100_000.0));
    });
}

#[test]
fn a_few_large_samples_do_not_displace_the_long_history() {
    with_store("large", async |store, _| {
        let mut connection = store.pool.acquire().await.unwrap();
        for time in (1..=100).map(|hours| START - hours * 3_600) {
            insert_samples(&mut connection, 3_600, time, &second(time, 1, 1).samples).await.unwrap();
        }
        for time in START..START + 50 {
            let insert = query("INSERT INTO sample VALUES (1, ?, 'mount/a/1', zeroblob(50000))");
            insert.bind(time).execute(&mut *connection).await.unwrap();
        }
        store.compact(START + 50, store.bytes().await.unwrap() / 2).await.unwrap();
        let hours = store.samples("chunk/7", START - 100 * 3_600..START, 3_600, START).await.unwrap();
        assert_eq!(hours.points.len(), 100);
    });
}

#[test]
fn a_follower_misses_no_event_and_a_hanging_call_is_kept_once() {
    with_store("records", async |store, _| {
        let event = |number| Event { message: format!("Number {number}"), ..Event::default() };
        let trace = |duration_ns| Trace { source: "mount/a/1".into(), duration_ns, ..Trace::default() };
        let events = (1..=5).map(event).collect();
        store
            .write(&Batch { events, traces: [1, 9, 5].map(trace).into(), ..Batch::default() })
            .await
            .unwrap();
        for (after, text, expected) in [
            (None, "", &["4", "5"][..]),
            (Some(1), "", &["2", "3"]),
            (None, "number 3", &["3"]),
            (None, "%", &[]),
        ] {
            let filter =
                EventFilter { after, text: Some(text.into()), limit: Some(2), ..EventFilter::default() };
            assert_eq!(
                Vec::from_iter(store.events(&filter).await.unwrap().into_iter().map(|event| event.id)),
                expected
            );
        }
        let traces = store.traces(&TraceFilter::default()).await.unwrap();
        assert_eq!(Vec::from_iter(traces.iter().map(|trace| trace.duration_ns)), [9]);
    });
}

#[test]
fn a_locked_or_damaged_file_gives_one_line_and_keeps_its_contents() {
    with_store("locked", async |store, path| {
        store.write(&second(START, 1, 1)).await.unwrap();
        let lock = store.pool.begin_with("BEGIN IMMEDIATE").await.unwrap();
        let line = store.write(&second(START + 1, 1, 1)).await.unwrap_err().to_string();
        assert_eq!(line, "history: database is locked; end the program that holds it");
        assert_eq!(counts(&store, 1, START + 9).await, [(0, 1)]);
        lock.rollback().await.unwrap();
        let damaged = path.with_extension("damaged");
        fs::write(&damaged, [7; 8_192]).unwrap();
        let line = Store::open(&damaged).await.err().unwrap().to_string();
        assert!(line.starts_with("history: file is not a database; check"), "{line}");
        assert_eq!(fs::read(&damaged).unwrap(), [7; 8_192]);
    });
}
