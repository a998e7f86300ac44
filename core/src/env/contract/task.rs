//! Contract for tasks, CPU-bound jobs, random streams and events.

use super::{Env, MILLISECOND, sleep};
use crate::event::Event;
use crate::random::Rng;
use futures::channel::{mpsc, oneshot};
use futures::future::join_all;
use futures::{SinkExt, StreamExt};
use std::collections::BTreeSet;

pub async fn a_spawned_task_runs(env: Env) {
    let (done, wait) = oneshot::channel();
    let inner = env.clone();
    env.spawn("outer", async move {
        let (inner_done, inner_wait) = oneshot::channel();
        inner.spawn("inner", async move {
            let _ = inner_done.send(6);
        });
        let _ = done.send(inner_wait.await.map(|six| 7 * six));
    });
    assert_eq!(wait.await, Ok(Ok(42)));
}

/// The tasks form a chain that would deadlock if they ran sequentially.
pub async fn spawned_tasks_run_concurrently(env: Env) {
    let count: u64 = 20;
    let (mut first, mut source) = mpsc::channel(0);
    for step in 0..count {
        let (mut target, next) = mpsc::channel(0);
        let env = env.clone();
        env.clone().spawn("link of a chain", async move {
            while let Some(sum) = source.next().await {
                sleep(&env, MILLISECOND).await;
                if target.send(sum + step).await.is_err() {
                    return;
                }
            }
        });
        source = next;
    }
    for sum in [0, 1_000] {
        first.send(sum).await.expect("the chain is running");
        assert_eq!(source.next().await, Some(sum + count * (count - 1) / 2));
    }
    drop(first);
    assert_eq!(source.next().await, None, "closing propagates through the chain");
}

pub async fn compute_returns_the_result(env: Env) {
    for bytes in [0, 1, 4_096, 16 << 20] {
        let owned = vec![3_u64; 100];
        assert_eq!(env.compute(bytes, move || owned.iter().sum::<u64>()).await, 300);
    }
    let jobs = (0..16).map(|job: usize| env.compute(1 << 20, move || job * job));
    let squares: Vec<usize> = (0..16).map(|job| job * job).collect();
    assert_eq!(join_all(jobs).await, squares, "every caller gets its own result");
}

pub async fn rng_streams_differ(env: Env) {
    let keys = [("one", 0), ("one", 1), ("two", 0), ("two", 1), ("one", u64::MAX)];
    let first: BTreeSet<u64> = keys.iter().map(|(purpose, key)| env.rng(purpose, *key).word()).collect();
    assert_eq!(first.len(), keys.len(), "two streams start with the same value");
    let mut stream = env.rng("long", 0);
    let words: BTreeSet<u64> = (0..1_000).map(|_| stream.word()).collect();
    assert_eq!(words.len(), 1_000, "a stream repeats itself");
}

pub async fn a_note_changes_nothing(env: Env) {
    let before = env.clock().now();
    env.note(Event::Note("the contract is being tested".to_owned()));
    assert!(env.clock().now() >= before);
}
