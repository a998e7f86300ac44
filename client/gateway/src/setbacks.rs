//! Remembers why a member's resync does not advance. Pure.

use mooseng_core::time::Instant;
use mooseng_volume::Mode;
use std::time::Duration;

/// Longer than one attempt, so a lasting obstacle shows without a gap.
const SHOWN_FOR: Duration = Duration::from_secs(15);
/// Each attempt keeps the files of the one before, so a resync that can end needs few.
const RESTARTS_MAX: u32 = 5;
/// A shorter burst of writes needs no operator.
const RESTART_FOR: Duration = Duration::from_secs(600);

pub(crate) const OUTRUN: &str = "its source drops changes faster than this region copies them; raise `--backlog` and \
                                 `--held` there with `mooseng volume set`";

#[derive(Default)]
pub(crate) struct Setbacks {
    failure: Option<(Instant, String)>,
    /// The resyncs that have begun for dropped changes since the last successful pull.
    restarts: u32,
    first_restart_at: Instant,
}

impl Setbacks {
    pub(crate) fn on_failure(&mut self, now: Instant, why: String) {
        self.failure = Some((now, why));
    }

    pub(crate) fn on_progress(&mut self) {
        self.failure = None;
    }

    pub(crate) fn on_restart(&mut self, now: Instant) {
        if self.restarts == 0 {
            self.first_restart_at = now;
        }
        self.restarts = self.restarts.saturating_add(1);
    }

    /// A voter never gives up, because the majority may need it at any time.
    pub(crate) fn gives_up(&self, now: Instant, mode: Mode) -> bool {
        mode != Mode::Strong
            && self.restarts >= RESTARTS_MAX
            && now.since(self.first_restart_at) >= RESTART_FOR
    }

    /// What `mooseng status` shows.
    pub(crate) fn obstacle(&self, now: Instant) -> Option<String> {
        match &self.failure {
            Some((at, why)) if now.since(*at) < SHOWN_FOR => Some(why.clone()),
            _ => (self.restarts > 1).then(|| OUTRUN.to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::tests::at;

    #[test]
    fn only_many_restarts_over_a_long_time_end_a_resync() {
        let mut setbacks = Setbacks::default();
        let late = at(1_000) + RESTART_FOR;
        for _ in 0..RESTARTS_MAX {
            assert!(!setbacks.gives_up(late, Mode::Home));
            setbacks.on_restart(at(1_000));
            setbacks.on_progress();
        }
        assert_eq!(setbacks.obstacle(late).as_deref(), Some(OUTRUN));
        assert!(!setbacks.gives_up(at(0) + RESTART_FOR, Mode::Home));
        assert!(setbacks.gives_up(late, Mode::Home) && !setbacks.gives_up(late, Mode::Strong));
    }

    #[test]
    fn an_obstacle_shows_only_while_it_lasts() {
        let mut setbacks = Setbacks::default();
        setbacks.on_failure(at(0), "no source".to_owned());
        assert_eq!(setbacks.obstacle(at(1_000)).as_deref(), Some("no source"));
        assert_eq!(setbacks.obstacle(at(0) + SHOWN_FOR), None);
        setbacks.on_progress();
        assert_eq!(setbacks.obstacle(at(1_000)), None);
    }
}
