//! The event files on a simulated disk: power cuts, a full disk, expiry and damage.

use super::*;
use crate::feed::event::{Event, EventOp};
use mooseng_core::env::Env;
use mooseng_core::time::WallTime;
use mooseng_sim_machine::{
    Fault, FileEdit, MachineConfig, NodeConfig, NodeId, OperationKind, Sim, Timing, Trigger,
};
use serde_json::json;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

/// A round has about 2 KiB, so each file has two.
const SMALL: EventsConfig = EventsConfig { keep: Duration::from_secs(86_400), bytes_max: 24_000 };
const ROUND_EVENTS: u64 = 16;

struct Host {
    sim: Sim,
    node: NodeId,
}

impl Host {
    fn new(seed: u64) -> Self {
        let mut sim = Sim::new(seed, MachineConfig::calm());
        let node = sim.add_node("a", NodeConfig::default());
        sim.boot_idle(node);
        Self { sim, node }
    }

    /// Opens the store anew. `None`: the host has crashed.
    fn with_store<F>(&mut self, task: impl FnOnce(EventStore) -> F + Send + 'static) -> Option<F::Output>
    where
        F: Future<Output: Send + 'static> + Send,
    {
        let env: Env = self.sim.env(self.node);
        self.sim.run(self.node, Duration::from_secs(60), async move {
            task(EventStore::open(&env, SMALL).await.unwrap()).await
        })
    }

    fn append(&mut self, rounds: Range<u64>) -> Option<Cursor> {
        self.with_store(|store| async move {
            for round in rounds {
                let event = |number: u64| Event {
                    path: Some(b"/a".to_vec()),
                    ..Event::new((round * ROUND_EVENTS + number).to_string(), WallTime(0), EventOp::Create)
                };
                let lines = Vec::from_iter((0..ROUND_EVENTS).map(|number| event(number).to_json()));
                store.append(&lines, &json!(round + 1)).await.unwrap();
            }
            store.head().cursor
        })
    }

    /// The numbers of all events after the cursor. A gap is `None`.
    fn read(&mut self, after: Option<Cursor>) -> Vec<Option<u64>> {
        let read = self.with_store(move |store| async move {
            let mut cursor = after.unwrap_or(store.oldest());
            let mut numbers = Vec::new();
            while cursor != store.head().cursor {
                let events;
                (events, cursor) = store.read_filtered(cursor, &Filter::default()).await.unwrap();
                numbers.extend(
                    events.iter().map(|line| Event::parse(line.as_bytes()).unwrap().id.parse::<u64>().ok()),
                );
            }
            numbers
        });
        read.unwrap()
    }

    fn paths(&self) -> Vec<String> {
        self.sim.files(self.node, "events").into_keys().collect()
    }
}

fn events_of(rounds: Range<u64>) -> Vec<Option<u64>> {
    (rounds.start * ROUND_EVENTS..rounds.end * ROUND_EVENTS).map(Some).collect()
}

#[test]
fn a_power_cut_keeps_whole_rounds_and_the_chain() {
    let mut kept = BTreeSet::new();
    for seed in 0..200 {
        let mut host = Host::new(seed);
        let first = host.append(0..1).unwrap();
        let faults = vec![Fault::Crash { node: "a".into(), restart_ms: Some(10) }];
        // The first sync is that of the recovery.
        let count = 2 + seed as u32 % 3;
        let kind = OperationKind::Sync;
        let timing = Timing::During;
        host.sim
            .arm(Trigger { node: "a".into(), kind, count, timing, prefix: "events/0".into(), faults })
            .unwrap();
        assert_eq!(host.append(1..5), None);
        let positions = host.with_store(|store| async move { store.positions() }).unwrap();
        let rounds = positions.unwrap().as_u64().unwrap();
        kept.insert(rounds + 1 - u64::from(count));
        host.append(rounds..6).unwrap();
        assert_eq!(host.read(Some(first)), events_of(1..6), "seed {seed}");
        let mut chain = Chain::default();
        let mut previous = [0; 32];
        for file in host.sim.files(host.node, "events").values() {
            for round in file.bytes.split_inclusive(|byte| *byte == b'\n').filter_map(|line| chain.push(line))
            {
                assert!(round.intact && round.previous == previous, "seed {seed}");
                previous = round.hash;
            }
        }
    }
    assert_eq!(kept, [0, 1].into(), "the round in flight is sometimes lost, and no other");
}

#[test]
fn an_expired_or_foreign_cursor_yields_a_gap() {
    let mut host = Host::new(1);
    let first = host.append(0..1).unwrap();
    let last = host.append(1..40).unwrap();
    let kept = host.read(None);
    assert!(events_of(28..40).ends_with(&kept) && kept.ends_with(&events_of(32..40)), "{kept:?}");
    assert_eq!(host.read(Some(first)), [vec![None], kept].concat());
    for offset in [last.offset - 1, last.offset + 1] {
        assert_eq!(host.read(Some(Cursor { offset, ..last })), [None]);
    }
    assert_eq!(host.read(Some(Cursor { feed: last.feed ^ 1, ..last })), [None]);
    assert_eq!(host.read(Some(last)), []);

    host.sim.apply(&Fault::WallStep { node: "a".into(), by_ms: 26 * 3_600_000 }).unwrap();
    let (paths, env) = (host.paths(), host.sim.env(host.node));
    host.with_store(|store| async move { store.expire().await.unwrap() }).unwrap();
    assert_eq!(host.paths(), paths);
    let wait = async move {
        let store = EventStore::open(&env, SMALL).await.unwrap();
        store.expire().await.unwrap();
        mooseng_core::env::sleep(&env, Duration::from_secs(26 * 3_600)).await;
        store.expire().await.unwrap();
    };
    host.sim.run(host.node, Duration::from_secs(27 * 3_600), wait).unwrap();
    assert_eq!(host.paths().len(), 1);
}

#[test]
fn the_oldest_events_give_way_on_a_full_disk() {
    let mut host = Host::new(1);
    let first = host.append(0..1).unwrap();
    let middle = host.append(1..8).unwrap();
    host.sim.apply(&Fault::DiskFull { node: "a".into(), free_bytes: 0, for_ms: None }).unwrap();
    host.append(8..10).unwrap();
    assert_eq!(host.read(Some(middle)), events_of(8..10));
    assert_eq!(host.read(Some(first))[0], None);
}

#[test]
fn any_damage_that_loses_an_event_yields_a_gap() {
    let zeros = |offset| FileEdit::Write { offset, bytes: vec![0; 8] };
    for edit in [FileEdit::Remove, FileEdit::Resize(0), FileEdit::Resize(700), zeros(0), zeros(60)] {
        let mut host = Host::new(1);
        host.append(0..6).unwrap();
        host.sim.edit_file(host.node, &host.paths()[1], &edit);
        let read = host.read(None);
        assert!(read.starts_with(&events_of(0..2)) && read.ends_with(&events_of(4..6)), "{read:?}");
        assert!(read.contains(&None), "{read:?}");
        assert!(read.windows(2).all(|pair| pair[0].zip(pair[1]).is_none_or(|(one, next)| next == one + 1)));
    }
}

#[test]
fn a_name_outlasts_a_restart_until_it_is_forgotten() {
    let mut host = Host::new(1);
    let behind = host.append(0..1).unwrap();
    let newest = host.append(1..2).unwrap();
    host.with_store(move |store| async move {
        for (name, cursor) in [("a", Some(behind)), ("b", Some(newest)), ("c", Some(newest)), ("c", None)] {
            store.set_cursor(name.to_owned(), cursor).await.unwrap();
        }
    });
    let listed = host.with_store(|store| async move { store.named_cursors().await }).unwrap();
    let listed = Vec::from_iter(listed.iter().map(|one| (&*one.name, one.cursor.parse(), one.lag_ms > 0)));
    assert_eq!(listed, [("a", Ok(behind), true), ("b", Ok(newest), false)]);
}
