//! Task scheduling, virtual time and the process lifecycle.

use super::{A, LIMIT, alone, inject, millis, run_on, world};
use crate::{Fault, MachineConfig, MachineEvent, NodeConfig, Sim, SimEvent, Simulated};
use futures::StreamExt;
use futures::channel::mpsc;
use mooseng_core::env::sleep;
use mooseng_core::event::Event;
use mooseng_core::random::Rng;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Poll, Waker};
use std::time::Duration;

#[test]
fn the_seed_picks_the_next_task() {
    let order = |seed| {
        let mut sim = alone(seed);
        let order = Arc::new(Mutex::new(Vec::new()));
        for index in 0..6 {
            let order = order.clone();
            sim.spawn(A, "one", async move { order.lock().push(index) });
        }
        sim.run_for(millis(1));
        order.lock().clone()
    };
    assert_eq!(order(1), order(1));
    assert!((2..20).any(|seed| order(seed) != order(1)), "the order must depend on the seed");
}

#[test]
fn time_jumps_to_the_next_event() {
    let mut sim = alone(1);
    let env = sim.env(A);
    let slept = sim.run(A, 1_000_000 * millis(1_000), async move {
        sleep(&env, 500_000 * millis(1_000)).await;
    });
    assert_eq!(slept, Some(()));
    assert!(sim.stats().events < 10, "a long sleep takes few events: {:?}", sim.stats());
}

#[test]
fn a_crash_drops_all_tasks_of_that_node_only() {
    let (mut sim, nodes) = world(1, &["a", "b"]);
    let alive = Arc::new(());
    for node in &nodes {
        for _ in 0..3 {
            let (held, env) = (alive.clone(), sim.env(*node));
            sim.spawn(*node, "sleeper", async move {
                sleep(&env, LIMIT).await;
                drop(held);
            });
        }
    }
    sim.run_for(millis(10));
    assert_eq!(Arc::strong_count(&alive), 7);
    inject(&mut sim, Fault::Crash { node: "a".into(), restart_ms: None }, 10);
    assert_eq!(Arc::strong_count(&alive), 4);
    assert!(!sim.is_up(nodes[0]) && sim.is_up(nodes[1]));
}

#[test]
fn wakers_of_dead_tasks_are_inert() {
    let mut sim = alone(1);
    let kept: Arc<Mutex<Option<Waker>>> = Arc::default();
    let polls = Arc::new(AtomicU32::new(0));
    let (keep, count) = (kept.clone(), polls.clone());
    sim.spawn(
        A,
        "doomed",
        futures::future::poll_fn(move |context| {
            count.fetch_add(1, Ordering::Relaxed);
            *keep.lock() = Some(context.waker().clone());
            Poll::Pending
        }),
    );
    sim.run_for(millis(1));
    let waker = kept.lock().take().unwrap();
    waker.wake_by_ref();
    sim.run_for(millis(1));
    assert_eq!(polls.load(Ordering::Relaxed), 2, "a live task is woken");
    let again = kept.lock().take().unwrap();
    inject(&mut sim, Fault::Crash { node: "a".into(), restart_ms: Some(1) }, 5);
    waker.wake();
    again.wake();
    sim.run_for(millis(5));
    assert_eq!(polls.load(Ordering::Relaxed), 2, "a dead task is not woken");
}

/// After `halt`, the rest of the process's last poll has no effect.
#[test]
fn a_halted_server_does_nothing_more() {
    let mut sim = Sim::new(1, MachineConfig::calm());
    let node = sim.add_node("a", NodeConfig::default());
    let ran_after_halt = Arc::new(AtomicU32::new(0));
    let (seen, count) = (Arc::new(Mutex::new(Vec::new())), ran_after_halt.clone());
    let keep = seen.clone();
    sim.on_event(Box::new(move |observation, _| keep.lock().push(observation.event.clone())));
    sim.boot(node, move |env| {
        let count = count.clone();
        async move {
            let inner = count.clone();
            env.spawn("before halt", async move { inner.store(1, Ordering::Relaxed) });
            env.halt("a sync failed".into());
            env.note(Event::Note("after halt".into()));
            let inner = count.clone();
            env.spawn("after halt", async move { inner.store(1, Ordering::Relaxed) });
            sleep(&env, millis(1)).await;
            count.store(1, Ordering::Relaxed);
        }
    });
    sim.run_for(millis(100));
    assert_eq!(ran_after_halt.load(Ordering::Relaxed), 0);
    assert_eq!(sim.halted(node).as_deref(), Some("a sync failed"));
    let seen = seen.lock().clone();
    let halted = SimEvent::Machine(MachineEvent::Halted { reason: "a sync failed".into() });
    assert_eq!(seen, [SimEvent::Machine(MachineEvent::Booted { incarnation: 1 }), halted]);
    inject(&mut sim, Fault::Restart { node: "a".into() }, 1);
    assert_eq!(sim.stats().faults["restart"].struck, 1);
}

#[test]
fn a_restart_runs_the_same_process_again() {
    let mut sim = Sim::new(1, MachineConfig::calm());
    let node = sim.add_node("a", NodeConfig::default());
    let boots = Arc::new(AtomicU32::new(0));
    let count = boots.clone();
    sim.boot(node, move |env| {
        count.fetch_add(1, Ordering::Relaxed);
        async move { sleep(&env, LIMIT).await }
    });
    for _ in 0..3 {
        inject(&mut sim, Fault::Kill { node: "a".into(), restart_ms: Some(20) }, 19);
        assert!(!sim.is_up(node));
        sim.run_for(millis(2));
        assert!(sim.is_up(node));
    }
    assert_eq!(boots.load(Ordering::Relaxed), 4);
}

/// The second fault's restart delay replaces the first one's.
#[test]
fn a_second_fault_postpones_the_restart() {
    let mut sim = alone(1);
    inject(&mut sim, Fault::Kill { node: "a".into(), restart_ms: Some(100) }, 50);
    inject(&mut sim, Fault::Crash { node: "a".into(), restart_ms: Some(500) }, 499);
    assert!(!sim.is_up(A));
    sim.run_for(millis(2));
    assert!(sim.is_up(A));
}

#[test]
fn a_paused_node_runs_nothing_while_its_clock_advances() {
    let mut sim = alone(1);
    let env = sim.env(A);
    let (note, mut notes) = mpsc::unbounded();
    sim.spawn(A, "ticks", async move {
        loop {
            sleep(&env, millis(10)).await;
            let _ = note.unbounded_send(env.clock().now());
        }
    });
    sim.run_for(millis(100));
    inject(&mut sim, Fault::Pause { node: "a".into(), for_ms: Some(500) }, 1_000);
    let ticks: Vec<Instant> = std::iter::from_fn(|| notes.try_recv().ok()).collect();
    let gaps: Vec<u64> = ticks.windows(2).map(|pair| pair[1].since(pair[0]).as_millis() as u64).collect();
    assert_eq!(gaps.iter().filter(|gap| **gap > 20).count(), 1, "{gaps:?}");
    assert!(gaps.iter().any(|gap| (495..=515).contains(gap)), "{gaps:?}");
}

#[test]
fn a_spinning_task_is_named_in_the_panic() {
    let mut sim = alone(1);
    sim.spawn(
        A,
        "spinner",
        futures::future::poll_fn(|context| {
            context.waker().wake_by_ref();
            Poll::<()>::Pending
        }),
    );
    let run = std::panic::AssertUnwindSafe(|| sim.run_for(millis(1)));
    let panic = std::panic::catch_unwind(run).unwrap_err();
    let message = panic.downcast_ref::<String>().unwrap();
    assert!(message.contains("a/spinner"), "{message}");
}

#[test]
fn a_loop_of_expired_sleeps_panics() {
    let mut sim = alone(1);
    let env = sim.env(A);
    sim.spawn(A, "restless", async move {
        loop {
            sleep(&env, Duration::ZERO).await;
        }
    });
    let run = std::panic::AssertUnwindSafe(|| sim.run_for(millis(1)));
    assert!(std::panic::catch_unwind(run).is_err());
    assert_eq!(sim.polling(), Some((A, "restless")));
}

/// Third-party wakers and destructors can run at any point and must never find the lock held.
#[test]
fn dropping_tasks_does_not_deadlock() {
    let mut sim = alone(1);
    let env = sim.env(A);
    sim.spawn(A, "crowd", async move {
        let mut sleeps: futures::stream::FuturesUnordered<_> =
            (1..50_u64).map(|index| sleep(&env, millis(index))).collect();
        while sleeps.next().await.is_some() {}
    });
    sim.run_for(millis(20));
    inject(&mut sim, Fault::Crash { node: "a".into(), restart_ms: None }, 100);
    drop(sim);
}

#[test]
fn compute_takes_time_and_longer_on_a_slow_cpu() {
    let took = |slow: bool| {
        let mut sim = alone(1);
        if slow {
            sim.apply(&Fault::SlowCpu { node: "a".into(), factor: 10, for_ms: None }).unwrap();
        }
        assert_eq!(run_on(&mut sim, A, |env| async move { env.compute(1 << 20, || 42).await }), 42);
        sim.now().as_nanos()
    };
    let (fast, slow) = (took(false), took(true));
    assert!(slow > 9 * fast && slow < 11 * fast, "{fast} and {slow}");
}

#[test]
fn a_preempted_task_is_overtaken_by_one_that_woke_later() {
    let order = |wait_us| {
        let (mut sim, order) = (alone(1), Arc::new(Mutex::new(Vec::new())));
        sim.apply(&Fault::Preempt { node: "a".into(), wait_us, for_ms: None }).unwrap();
        for number in 1..=20 {
            let (env, order) = (sim.env(A), order.clone());
            sim.spawn(A, "sleeper", async move {
                sleep(&env, millis(number)).await;
                order.lock().push(number);
            });
        }
        sim.run_for(millis(31));
        order.lock().clone()
    };
    let (plain, preempted) = (order(0), order(5_000));
    assert!(plain.is_sorted() && !preempted.is_sorted() && preempted.len() == 20, "{preempted:?}");
}

#[test]
fn a_process_restarts_with_another_version_and_a_fresh_rng() {
    let mut sim = Sim::new(1, MachineConfig::calm());
    let node = sim.add_node("a", NodeConfig { wire_version: 3 });
    let seen = Arc::new(Mutex::new(Vec::new()));
    let keep = seen.clone();
    sim.boot(node, move |env| {
        keep.lock().push((env.wire_version(), env.rng("nonce", 0).word()));
        async move {}
    });
    let fault = Fault::Version { node: "a".into(), wire_version: 4, restart_ms: Some(1) };
    inject(&mut sim, fault, 5);
    let seen = seen.lock().clone();
    assert_eq!([seen[0].0, seen[1].0], [3, 4]);
    assert_ne!(seen[0].1, seen[1].1);
}

#[test]
fn two_calls_with_one_key_get_different_streams() {
    let mut sim = Sim::new(1, MachineConfig::calm());
    let node = sim.add_node("a", NodeConfig { wire_version: 3 });
    let seen = Arc::new(Mutex::new(Vec::new()));
    let keep = seen.clone();
    sim.boot(node, move |env| {
        keep.lock().extend([env.rng("nonce", 0).word(), env.rng("nonce", 0).word()]);
        async move {}
    });
    sim.run_for(Duration::from_millis(1));
    let seen = seen.lock().clone();
    assert_ne!(seen[0], seen[1]);
}

#[test]
fn a_simulation_can_be_moved_to_another_thread() {
    fn assert_send<T: Send>() {}
    assert_send::<Sim>();
}
