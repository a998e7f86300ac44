//! The last announcement of each metalogger. Pure.

use crate::Result;
use mooseng_core::identity::Principal;
use mooseng_core::time::Instant;
use mooseng_meta_raft::retention::READERS_MAX;
use mooseng_net::proto::metalogger::{MetaloggerReport, MetaloggerStatus};
use mooseng_net::rpc::Status;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const TEXT_BYTES_MAX: usize = 255;
const NAME_BYTES_MAX: usize = 64;
const PROBLEMS_MAX: usize = 8;
const CURSORS_MAX: usize = 256;
/// The leader checks this often that the root group has a record of a metalogger.
const RECORD_CHECK_PAUSE: Duration = Duration::from_secs(5);

pub(super) struct Announcements {
    start: Instant,
    latest: BTreeMap<Principal, Announcement>,
}

struct Announcement {
    report: MetaloggerReport,
    heard: Instant,
    next_check: Instant,
}

/// Bounds a report, and makes its texts safe for a terminal.
pub(super) fn checked(mut report: MetaloggerReport) -> Result<MetaloggerReport> {
    if report.address.len() > TEXT_BYTES_MAX || !report.address.bytes().all(|byte| byte.is_ascii_graphic()) {
        let why = format!("address: use at most {TEXT_BYTES_MAX} ASCII characters without spaces");
        return Err(Status::invalid(why));
    }
    report.problems = Vec::from_iter(report.problems.iter().take(PROBLEMS_MAX).cloned());
    report.cursors = Vec::from_iter(report.cursors.iter().take(CURSORS_MAX).cloned());
    for problem in &mut report.problems {
        problem.detail = one_line(&problem.detail, TEXT_BYTES_MAX);
    }
    for cursor in &mut report.cursors {
        cursor.name = one_line(&cursor.name, NAME_BYTES_MAX);
    }
    Ok(report)
}

fn one_line(text: &str, bytes_max: usize) -> String {
    text[..text.floor_char_boundary(bytes_max)].replace(char::is_control, " ")
}

impl Announcements {
    pub(super) fn new(start: Instant) -> Self {
        Self { start, latest: BTreeMap::new() }
    }

    /// Returns whether it is time to check the root group's record of the sender.
    pub(super) fn insert(&mut self, sender: &Principal, report: MetaloggerReport, now: Instant) -> bool {
        let planned = self.latest.remove(sender).map_or(now, |old| old.next_check);
        if self.latest.len() >= READERS_MAX {
            let oldest = self.latest.iter().min_by_key(|(_, other)| other.heard);
            let oldest = oldest.map(|(name, _)| name.clone()).expect("there are announcements");
            self.latest.remove(&oldest);
        }
        let is_due = now >= planned;
        let next_check = if is_due { now + RECORD_CHECK_PAUSE } else { planned };
        self.latest.insert(sender.clone(), Announcement { report, heard: now, next_check });
        is_due
    }

    /// Lists the `recorded` metaloggers and those that were heard.
    pub(super) fn list<'a>(
        &'a self,
        recorded: impl Iterator<Item = &'a Principal>,
        is_revoked: impl Fn(&Principal) -> bool,
        now: Instant,
    ) -> Vec<MetaloggerStatus> {
        let names = BTreeSet::from_iter(recorded.take(READERS_MAX).chain(self.latest.keys()));
        let status = |name: &Principal| {
            let latest = self.latest.get(name);
            MetaloggerStatus {
                name: name.name().to_owned(),
                silent_ms: now.since(latest.map_or(self.start, |latest| latest.heard)).as_millis() as u64,
                report: latest.map(|latest| latest.report.clone()),
            }
        };
        names.into_iter().filter(|name| !is_revoked(name)).map(status).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_net::proto::metalogger::MetaloggerProblem;

    #[test]
    fn a_metalogger_is_listed_until_it_is_revoked_even_if_this_server_never_heard_it() {
        let at = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        let [dead, live, revoked] = ["dead", "live", "revoked"]
            .map(|name| format!("metalogger/{name}").parse::<Principal>().unwrap());
        let mut announcements = Announcements::new(at(100));
        let checks = [101, 102, 106].map(|now| announcements.insert(&live, Default::default(), at(now)));
        assert_eq!(checks, [true, false, true]);
        announcements.insert(&revoked, Default::default(), at(106));
        let list = announcements.list([&dead, &live].into_iter(), |name| *name == revoked, at(107));
        let seen = Vec::from_iter(list.iter().map(|one| (&*one.name, one.silent_ms, one.report.is_some())));
        assert_eq!(seen, [("dead", 7_000, false), ("live", 1_000, true)]);
    }

    #[test]
    fn a_report_is_bounded_and_has_no_control_characters() {
        let problem = MetaloggerProblem { kind: 0, detail: format!("a\n{}", "é".repeat(200)) };
        let report = checked(MetaloggerReport { problems: vec![problem; 20], ..Default::default() }).unwrap();
        assert_eq!(report.problems.len(), PROBLEMS_MAX);
        assert_eq!(report.problems[0].detail, format!("a {}", "é".repeat(126)));
        assert!(checked(MetaloggerReport { address: "a b".into(), ..Default::default() }).is_err());
    }
}
