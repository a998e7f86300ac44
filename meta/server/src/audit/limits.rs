//! Remembers which tenants have met a limit lately. It has no text that a client has chosen. Pure.

use mooseng_core::identity::Principal;
use mooseng_core::namespace::Refusal;
use mooseng_core::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

const SHOWN_FOR: Duration = Duration::from_secs(600);
const LISTED_MAX: usize = 16;

/// The last user of each principal at each limit, if the request has named one.
#[derive(Default)]
pub(super) struct Limits(BTreeMap<(Principal, Refusal), (Option<u32>, Instant)>);

impl Limits {
    pub(super) fn add(&mut self, principal: &Principal, refusal: Refusal, uid: Option<u32>, now: Instant) {
        if self.0.insert((principal.clone(), refusal), (uid, now)).is_none() {
            self.0.retain(|_, (_, at)| now < *at + SHOWN_FOR);
        }
    }

    pub(super) fn lines(&self, now: Instant) -> Vec<String> {
        let recent = self.0.iter().filter(|(_, (_, at))| now < *at + SHOWN_FOR).take(LISTED_MAX);
        let lines = recent.map(|((principal, why), (uid, _))| match uid {
            Some(uid) => format!("user {uid} of {principal} was refused: {why}"),
            None => format!("a writer of {principal} was refused: {why}"),
        });
        lines.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_shown_for_ten_minutes() {
        let mut limits = Limits::default();
        limits.add(&"mount/anna.1".parse().unwrap(), Refusal::QuotaExceeded, Some(7), Instant::ZERO);
        let line = "user 7 of mount/anna.1 was refused: the quota of a directory is exceeded";
        assert_eq!(limits.lines(Instant::ZERO + SHOWN_FOR / 2), [line]);
        assert!(limits.lines(Instant::ZERO + SHOWN_FOR).is_empty());
    }
}
