//! Tests what is asked of the servers, and what counts as lost.

use super::*;
use mooseng_core::time::WallTime;

const TWO: GroupId = GroupId(2);

struct Logger {
    fetch: Fetch,
    archived: Progress,
    removed: Vec<u32>,
}

fn at(seconds: u64) -> Instant {
    Instant::ZERO + Duration::from_secs(seconds)
}

/// A replica of group 2.
fn replica(applied: u64, entries: &[u64]) -> GroupLog {
    let entries = entries.iter().map(|index| LogEntry { index: *index, ..LogEntry::default() }).collect();
    GroupLog { group: 2, applied, entries, ..GroupLog::default() }
}

impl Logger {
    /// Has the root group up to 10, and knows nothing of group 2.
    fn new() -> Self {
        let archived =
            Progress { cluster: 7, positions: [(GroupId::ROOT, 10)].into(), ..Progress::default() };
        let mut logger =
            Self { fetch: Fetch::new(7, 0, Duration::from_secs(5), at(0)), archived, removed: vec![] };
        logger.call("a", 0, None);
        logger
    }

    fn call(&mut self, server: &str, seconds: u64, log: Option<GroupLog>) -> Fetched {
        let server = Address::new(server);
        let request = self.fetch.request(&server, &self.archived);
        let root = GroupLog { group: 1, applied: 10, ..GroupLog::default() };
        let reply = ReadLogReply {
            groups: [root].into_iter().chain(log).collect(),
            last_group: 2,
            removed_groups: self.removed.clone(),
            ..ReadLogReply::default()
        };
        let fetched = self.fetch.accept(&server, &request, reply, &self.archived, at(seconds));
        fetched.records.iter().for_each(|record| self.archived.apply(record));
        self.fetch.stored(&server, at(seconds), &self.archived);
        fetched
    }

    fn wants(&self, server: &str) -> bool {
        self.fetch.request(&Address::new(server), &self.archived).groups[1].wants_entries
    }
}

#[test]
fn each_entry_is_stored_once_and_none_after_a_hole() {
    let mut logger = Logger::new();
    assert!(logger.call("a", 1, Some(replica(9, &[2, 3]))).has_more);
    assert_eq!(logger.call("b", 1, Some(replica(9, &[5, 6]))).records, []);
    let records = logger.call("b", 1, Some(replica(9, &[2, 3, 4, 6]))).records;
    assert!(matches!(&records[..], [Record::Entries { entries, .. }] if entries.len() == 1));
    assert_eq!(logger.archived.positions[&TWO], 4);
}

#[test]
fn a_follower_is_asked_only_while_it_is_ahead_and_its_lead_is_lag() {
    let mut logger = Logger::new();
    logger.call("leader", 1, Some(GroupLog { leads: true, ..replica(2, &[2]) }));
    logger.call("follower", 2, Some(replica(2, &[])));
    assert!(logger.wants("leader") && !logger.wants("follower"));
    logger.call("follower", 3, Some(replica(3, &[])));
    logger.call("stale", 4, Some(replica(2, &[])));
    assert!(logger.wants("follower"));
    assert_eq!(logger.fetch.complete_at, at(2));
    logger.call("follower", 5, Some(replica(3, &[3])));
    assert_eq!(logger.fetch.complete_at, at(5));
}

#[test]
fn entries_are_lost_only_if_no_other_replica_sends_them_in_time() {
    let mut logger = Logger::new();
    let compacted = || Some(GroupLog { is_compacted: true, ..replica(9, &[]) });
    assert_eq!(logger.call("a", 1, compacted()).loss, None);
    logger.call("b", 5, Some(replica(9, &[2])));
    assert_eq!(logger.call("a", 7, compacted()).loss, None);
    assert!(logger.call("a", 12, compacted()).loss.is_some());
}

#[test]
fn a_removed_group_ends_without_a_gap_only_if_a_replica_has_shown_its_end() {
    for (log, is_complete) in [(Some(replica(2, &[])), true), (Some(replica(3, &[])), false), (None, false)] {
        let mut logger = Logger::new();
        logger.call("a", 1, Some(replica(2, &[2])));
        logger.removed = vec![2];
        assert_eq!(logger.call("a", 2, log.clone()), Fetched::default());
        let fetched = logger.call("a", 7, log);
        assert_eq!(fetched.records == [Record::Removed(TWO)], is_complete);
        assert_eq!(fetched.loss.is_none(), is_complete);
    }
}

#[test]
fn only_a_later_generation_of_the_same_cluster_is_followed() {
    let Logger { mut fetch, mut archived, .. } = Logger::new();
    let reply =
        |cluster, generation| ReadLogReply { cluster, generation, last_group: 1, ..ReadLogReply::default() };
    let origins = [reply(8, 9), reply(7, 5), reply(7, 0)].map(|reply| fetch.origin(&reply));
    assert_eq!(origins, [Origin::OtherCluster, Origin::Current, Origin::EarlierGeneration]);
    assert!(fetch.plan_backup(&archived, true).is_none(), "no server keeps entries yet");

    let server = Address::new("a");
    let request = fetch.request(&server, &archived);
    assert_eq!((request.generation, request.groups.len()), (5, 0));
    assert!(fetch.accept(&server, &request, reply(7, 5), &archived, at(1)).loss.is_some());
    let plan = fetch.plan_backup(&archived, true).unwrap();
    let gap = Gap { backup: 2, time: WallTime(0), reason: String::new() };
    let records = fetch.begin_anew(&plan, [(GroupId::ROOT, 4)].into(), gap.clone(), &archived);
    records.iter().for_each(|record| archived.apply(record));
    assert_eq!(records[0], Record::Gap(gap));
    assert_eq!((archived.generation, archived.gaps, archived.positions[&GroupId::ROOT]), (5, 1, 4));
}
