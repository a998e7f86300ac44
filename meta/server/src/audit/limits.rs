//! Remembers which tenants have met a limit lately. It has no text that a client has chosen. Pure.

use mooseng_core::identity::Principal;
use mooseng_core::time::Instant;
use mooseng_net::proto::metadata::TenantLimit;
use std::collections::BTreeMap;
use std::time::Duration;

const SHOWN_FOR: Duration = Duration::from_secs(600);
const LISTED_MAX: usize = 16;

/// The last user of each principal at each limit, if the request has named one.
#[derive(Default)]
pub(super) struct Limits(BTreeMap<(Principal, String), (Option<u32>, Instant)>);

impl Limits {
    pub(super) fn add(&mut self, principal: &Principal, why: String, uid: Option<u32>, now: Instant) {
        if self.0.insert((principal.clone(), why), (uid, now)).is_none() {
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

/// The action that a limit refuses, and the reason.
pub(super) fn describe(limit: TenantLimit) -> Option<(&'static str, &'static str)> {
    Some(match limit {
        TenantLimit::Unspecified => return None,
        TenantLimit::Locks => ("lock", "too many locks on its mount"),
        TenantLimit::OpenFiles => ("open", "too many open files on its mount"),
        TenantLimit::S3Memory => ("request", "it has its share of an S3 server's memory"),
        TenantLimit::S3Connections => ("request", "it has its share of an S3 server's connections"),
        TenantLimit::Uncommitted => ("write", "too much uncommitted data on a disk"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_shown_for_ten_minutes() {
        let mut limits = Limits::default();
        limits.add(&"mount/anna.1".parse().unwrap(), "too many locks".into(), Some(7), Instant::ZERO);
        let line = "user 7 of mount/anna.1 was refused: too many locks";
        assert_eq!(limits.lines(Instant::ZERO + SHOWN_FOR / 2), [line]);
        assert!(limits.lines(Instant::ZERO + SHOWN_FOR).is_empty());
    }
}
