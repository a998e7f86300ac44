//! Decides whether a server accepts a permit to restart. Pure: the time is an argument.
//!
//! A leader surveys all servers before it sends a permit. That survey voids the permits of all earlier ones, of any
//! leader. So it either finds a server that has accepted such a permit, or no server ever will. No log entry is
//! needed, which lets builds restart each other at any format level.

use mooseng_core::level::LevelRange;
use mooseng_core::time::Instant;
use std::time::Duration;

/// A permit is void this long after its survey, because other servers may have failed since.
pub const PERMIT_WINDOW: Duration = Duration::from_millis(700);
/// How long a survey outranks earlier ones. It must end, because the terms of a restored cluster begin anew.
const SURVEY_MEMORY: Duration = Duration::from_secs(10);

/// A survey's term and number.
type SurveyOrder = (u64, u64);

#[derive(Debug, Default)]
pub(super) struct RestartGate {
    /// The levels of the build that will start, if a restart is requested.
    pub(super) next: Option<LevelRange>,
    /// The latest survey, and when it arrived.
    survey: Option<(SurveyOrder, Instant)>,
    /// The latest survey has seen the current request.
    is_reported: bool,
    pub(super) is_permitted: bool,
}

impl RestartGate {
    pub(super) fn force(&mut self) {
        self.is_permitted = true;
    }

    pub(super) fn request(&mut self, next: Option<LevelRange>) {
        (self.next, self.is_reported) = (next, false);
    }

    /// Returns false if the survey is outdated, and must get no report.
    pub(super) fn on_survey(&mut self, survey: SurveyOrder, now: Instant) -> bool {
        if self.survey.is_some_and(|(latest, at)| survey <= latest && now < at + SURVEY_MEMORY) {
            return false;
        }
        (self.survey, self.is_reported) = (Some((survey, now)), self.next.is_some());
        true
    }

    /// Returns whether the server restarts.
    pub(super) fn on_permit(&mut self, survey: SurveyOrder, now: Instant) -> bool {
        let is_current = self.survey.is_some_and(|(latest, at)| survey == latest && now < at + PERMIT_WINDOW);
        self.is_permitted |= is_current && self.is_reported;
        self.is_permitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Instant = Instant::ZERO;

    fn surveyed() -> RestartGate {
        let mut gate = RestartGate::default();
        gate.request(Some(LevelRange::default()));
        assert!(gate.on_survey((2, 5), START));
        gate
    }

    #[test]
    fn only_a_prompt_permit_of_the_latest_survey_counts() {
        assert!(surveyed().on_permit((2, 5), START));
        assert!(!surveyed().on_permit((2, 5), START + PERMIT_WINDOW));
        let mut gate = surveyed();
        assert!(gate.on_survey((3, 1), START));
        assert!(!gate.on_survey((2, 6), START), "a deposed leader learns nothing");
        assert!(!gate.on_permit((2, 5), START) && !gate.on_permit((2, 6), START));
        assert!(gate.on_survey((1, 1), START + SURVEY_MEMORY));
    }

    #[test]
    fn a_permit_covers_only_the_request_that_its_survey_saw() {
        let mut gate = surveyed();
        gate.request(Some(LevelRange::default()));
        assert!(!gate.on_permit((2, 5), START));
        let mut idle = RestartGate::default();
        assert!(idle.on_survey((2, 5), START) && !idle.on_permit((2, 5), START));
    }
}
