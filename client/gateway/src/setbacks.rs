//! Remembers why a member's resync does not advance. Pure.

use mooseng_core::time::Instant;
use std::time::Duration;

/// Longer than one attempt, so a lasting obstacle shows without a gap.
const SHOWN_FOR: Duration = Duration::from_secs(15);

const OUTRUN: &str = "its source drops changes faster than this region copies them; raise `--backlog` and \
                      `--held` there with `mooseng volume set`";

#[derive(Default)]
pub(crate) struct Setbacks {
    failure: Option<(Instant, String)>,
    /// The resyncs that have begun for dropped changes since the last successful pull.
    restarts: u32,
}

impl Setbacks {
    pub(crate) fn on_failure(&mut self, now: Instant, why: String) {
        self.failure = Some((now, why));
    }

    pub(crate) fn on_progress(&mut self) {
        self.failure = None;
    }

    pub(crate) fn on_restart(&mut self) {
        self.restarts = self.restarts.saturating_add(1);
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
    fn a_second_restart_shows_despite_progress() {
        let mut setbacks = Setbacks::default();
        for expected in [None, Some(OUTRUN)] {
            setbacks.on_restart();
            setbacks.on_progress();
            assert_eq!(setbacks.obstacle(at(0)).as_deref(), expected);
        }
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
