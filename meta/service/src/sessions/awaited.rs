//! Measures for how long the leaders of all groups have waited for each session's list of open files. Pure.
//!
//! Such a leader collects no orphan, so the root group evicts a session that stays alive but never reports. Time counts
//! only while the session can report: the root's leader sends it to the group, and the group's leader is working.

use mooseng_core::id::{GroupId, SessionId};
use mooseng_core::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// How much longer than its lifetime a session may take. One that is merely disconnected expires first.
pub const ATTACH_GRACE: Duration = Duration::from_secs(30);
/// After this long without news from a group, its sessions get their full time again.
const GAP_MAX: Duration = Duration::from_secs(10);

/// The sessions that a leader waits for.
pub(crate) struct AwaitedList {
    pub(crate) group: GroupId,
    /// Changes with every election and slot move, after which sessions must report again.
    pub(crate) round: u64,
    pub(crate) sessions: Vec<SessionId>,
}

#[derive(Default)]
struct GroupTimers {
    round: u64,
    updated: Instant,
    since: BTreeMap<SessionId, Instant>,
}

#[derive(Default)]
pub(crate) struct AwaitedSessions(BTreeMap<GroupId, GroupTimers>);

impl AwaitedSessions {
    /// Takes a current list. Returns the sessions that have been on it for `wait_max`.
    pub(crate) fn update(&mut self, list: AwaitedList, wait_max: Duration, now: Instant) -> Vec<SessionId> {
        let timers = self.0.entry(list.group).or_default();
        if timers.round != list.round || now > timers.updated + GAP_MAX {
            timers.since.clear();
        }
        let since = |session| (session, timers.since.get(&session).copied().unwrap_or(now));
        *timers = GroupTimers {
            round: list.round,
            updated: now,
            since: list.sessions.into_iter().map(since).collect(),
        };
        let overdue = timers.since.iter().filter(|(_, since)| now.since(**since) >= wait_max);
        overdue.map(|(session, _)| *session).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_meta_state::fixtures::at_second;

    #[test]
    fn an_outage_or_a_new_round_restarts_the_time() {
        let mut awaited = AwaitedSessions::default();
        let mut is_overdue = |round, second| {
            let list = AwaitedList { group: GroupId(2), round, sessions: vec![SessionId(1)] };
            !awaited.update(list, Duration::from_secs(8), at_second(second)).is_empty()
        };
        assert!(!is_overdue(1, 0) && !is_overdue(1, 100) && !is_overdue(1, 107));
        assert!(!is_overdue(2, 108) && is_overdue(2, 116));
    }
}
