//! Clock contract: monotonic time, sleeps and their cancellation.

use super::{Env, MILLISECOND, QUIESCE_TIME, sleep};
use crate::env::{Elapsed, timeout, timeout_at};
use crate::time::Instant;
use futures::future::{Either, join_all, select};
use std::future::{pending, ready};
use std::pin::pin;
use std::time::Duration;

pub async fn time_is_monotonic(env: Env) {
    let start = env.clock().now();
    let mut last = start;
    for round in 0..50 {
        if round % 10 == 9 {
            sleep(&env, MILLISECOND).await;
        }
        let now = env.clock().now();
        assert!(now >= last, "time went back from {last:?} to {now:?}");
        last = now;
    }
    assert!(
        last.since(start) >= 5 * MILLISECOND,
        "five sleeps of a millisecond took {:?}",
        last.since(start)
    );
}

pub async fn a_sleep_ends_at_its_deadline_or_later(env: Env) {
    for micros in [1, 500, 1_000, 1_001, 7_300] {
        let deadline = env.clock().now() + Duration::from_micros(micros);
        env.clock().sleep_until(deadline).await;
        let now = env.clock().now();
        assert!(now >= deadline, "a sleep until {deadline:?} ended at {now:?}");
    }
}

pub async fn a_deadline_that_has_passed_does_not_wait(env: Env) {
    env.clock().sleep_until(Instant::ZERO).await;
    env.clock().sleep_until(env.clock().now()).await;
    let done = timeout(&env, Duration::ZERO, ready(5)).await;
    assert_eq!(done, Ok(5), "ready work wins over an expired deadline");
}

pub async fn sleeps_do_not_wait_for_each_other(env: Env) {
    let clock = env.clock();
    let start = clock.now();
    // If the machine stalls past several deadlines, those sleeps may end in any order.
    let sleeps = [5_u32, 1, 4, 2, 3].map(|rank| async move {
        let deadline = start + 20 * MILLISECOND * rank;
        clock.sleep_until(deadline).await;
        assert!(clock.now() >= deadline, "sleep {rank} ended early");
    });
    join_all(sleeps).await;
    let late = env.clock().sleep_until(env.clock().now() + Duration::from_secs(3_600));
    let is_short_first = matches!(select(pin!(late), pin!(sleep(&env, MILLISECOND))).await, Either::Right(_));
    assert!(is_short_first, "a short sleep waited for a long one that began earlier");
}

pub async fn a_dropped_sleep_is_cancelled(env: Env) {
    let start = env.clock().now();
    for _ in 0..100 {
        let result = timeout(&env, Duration::from_secs(3_600), ready(())).await;
        assert_eq!(result, Ok(()));
    }
    let result = timeout(&env, MILLISECOND, sleep(&env, Duration::from_secs(3_600))).await;
    assert_eq!(result, Err(Elapsed), "the timeout fires before the sleep ends");
    sleep(&env, QUIESCE_TIME).await;
    let passed = env.clock().now().since(start);
    assert!(passed >= QUIESCE_TIME, "a sleep ended early: {passed:?}");
    assert!(passed < Duration::from_secs(1_800), "a dropped sleep was waited for: {passed:?}");
}

pub async fn the_max_deadline_never_expires(env: Env) {
    assert_eq!(timeout_at(&env, Instant::MAX, ready(1)).await, Ok(1));
    let forever = timeout_at(&env, Instant::MAX, pending::<()>());
    assert_eq!(timeout(&env, MILLISECOND, forever).await, Err(Elapsed), "Instant::MAX expired");
}
