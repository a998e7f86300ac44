//! A timer for the earliest deadline. If that deadline goes away, the timer fires spuriously instead of being
//! reset: deadlines change with every call, and a reset costs more than a check.

use futures::future::BoxFuture;
use mooseng_core::time::Instant;
use std::task::{Context, Poll};

pub(super) struct Alarm<'a> {
    armed_for: Instant,
    sleep: Option<BoxFuture<'a, ()>>,
}

impl<'a> Alarm<'a> {
    pub(super) fn new() -> Self {
        Self { armed_for: Instant::MAX, sleep: None }
    }

    /// Returns true if the timer has fired. Otherwise the task is woken no later than `due`.
    pub(super) fn poll_due(
        &mut self,
        due: Instant,
        sleep_until: impl FnOnce(Instant) -> BoxFuture<'a, ()>,
        context: &mut Context<'_>,
    ) -> bool {
        if due < self.armed_for {
            self.sleep = Some(sleep_until(due));
            self.armed_for = due;
        }
        match self.sleep.as_mut().map(|sleep| sleep.as_mut().poll(context)) {
            Some(Poll::Ready(())) => {
                self.sleep = None;
                self.armed_for = Instant::MAX;
                true
            }
            Some(Poll::Pending) | None => false,
        }
    }
}
