//! Writes one slice: places its parts, replaces failed servers, and decides when enough parts are durable to
//! commit. Pure: results go in, placements come out.
//!
//! A part does not crowd a rack or a host while an emptier one is only late: the slice waits.

use super::error::DataError;
use super::table::{UploadTargets, with_neighbours};
use mooseng_core::class::StorageClass;
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::label::Label;
use mooseng_core::{plant, probe};
use std::collections::BTreeSet;

/// Why a server did not store a part.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PutFailure {
    /// The server did not reply, or could not serve the put.
    Unavailable,
    Full,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum UploadStatus {
    /// Puts are in flight.
    Waiting,
    /// Enough parts are durable. Holds each part's server, or `None` for a missing part.
    Durable(Vec<Option<ServerId>>),
    /// Too few parts are durable and no server is left to try. Start another round: a server may recover.
    Retry,
    Failed(DataError),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum PartPlacement {
    Unplaced,
    InFlight(ServerId),
    Durable(ServerId),
}

pub(super) struct SliceUpload {
    slice: SliceId,
    class: StorageClass,
    targets: UploadTargets,
    placements: Vec<PartPlacement>,
    failed: Vec<(ServerId, PutFailure)>,
    may_crowd: bool,
    /// A part is held back for an emptier rack or host.
    is_held_back: bool,
    /// That was so in the last round.
    tries_suspects: bool,
}

impl SliceUpload {
    pub(super) fn new(slice: SliceId, class: StorageClass, targets: UploadTargets) -> Self {
        let placements = vec![PartPlacement::Unplaced; usize::from(class.parts())];
        Self {
            slice,
            class,
            targets,
            placements,
            failed: Vec::new(),
            may_crowd: false,
            is_held_back: false,
            tries_suspects: false,
        }
    }

    /// Ends the wait for emptier racks and hosts.
    pub(super) fn allow_crowding(&mut self) {
        self.may_crowd = true;
    }

    /// The parts to send now, and where to.
    pub(super) fn sends(&mut self) -> Vec<(u8, ServerId)> {
        let mut sends = self.sends_into(self.targets.preferred);
        if self.targets.required != self.targets.preferred {
            sends.extend(self.sends_into(self.targets.required));
        }
        sends
    }

    fn sends_into(&mut self, pool: Option<Label>) -> Vec<(u8, ServerId)> {
        if !self.placements.contains(&PartPlacement::Unplaced) {
            return Vec::new();
        }
        let taken: Vec<ServerId> = self.placements.iter().filter_map(|place| place.server()).collect();
        let unavailable = self.unavailable();
        let targets = &self.targets;
        let is_usable = |disk: ServerId| {
            (targets.is_usable(disk, pool)
                || (self.tries_suspects && targets.is_worth_waiting_for(disk, pool)))
                && !unavailable.contains(&disk)
                && !self.failed.contains(&(disk, PutFailure::Full))
        };
        let is_absent = |disk| targets.stays_in(disk, pool) && !is_usable(disk);
        let is_late = |disk| {
            targets.is_worth_waiting_for(disk, pool)
                && !is_usable(disk)
                && !self.failed.contains(&(disk, PutFailure::Full))
        };
        let keeps_apart = plant!("failed-put-crowds-a-host", !self.may_crowd, false)
            && (!unavailable.is_empty() || targets.has_suspects());
        self.is_held_back = false;
        let mut held = taken.clone();
        let mut servers = targets.placer.place(self.slice, &taken, |disk| is_usable(disk.server));
        let mut sends = Vec::new();
        for (index, place) in self.placements.iter_mut().enumerate() {
            if *place == PartPlacement::Unplaced {
                let Some(server) = servers.next() else { break };
                if pool != targets.required && targets.placer.crowds_for_lack_of(server, &held, is_absent) {
                    break;
                }
                if keeps_apart && targets.placer.has_emptier_domain(server, &held, is_late) {
                    probe!("a part is held back for an emptier host");
                    self.is_held_back = true;
                    break;
                }
                held.push(server);
                *place = PartPlacement::InFlight(server);
                sends.push((index as u8, server));
            }
        }
        if !self.failed.is_empty() && !sends.is_empty() {
            probe!("part of a slice sent to another server");
        }
        sends
    }

    /// The disks that have not answered in this round, or probably would not.
    fn unavailable(&self) -> BTreeSet<ServerId> {
        let failed = self.failed.iter().filter(|(_, failure)| *failure == PutFailure::Unavailable);
        with_neighbours(&self.targets.servers, failed.map(|(server, _)| *server).collect())
    }

    /// Records that the part is durable on `server`.
    pub(super) fn stored(&mut self, index: u8, server: ServerId) {
        self.end_put(index, server, PartPlacement::Durable(server));
    }

    /// Records a failed put, so that the part goes to another server.
    pub(super) fn failed(&mut self, index: u8, server: ServerId, failure: PutFailure) {
        self.end_put(index, server, PartPlacement::Unplaced);
        self.failed.push((server, failure));
    }

    fn end_put(&mut self, index: u8, server: ServerId, placement: PartPlacement) {
        let before = std::mem::replace(&mut self.placements[usize::from(index)], placement);
        assert_eq!(before, PartPlacement::InFlight(server), "part {index} was sent there");
    }

    /// Only valid once [`SliceUpload::sends`] has returned all puts.
    pub(super) fn status(&self, timed_out: bool) -> UploadStatus {
        if self.placements.iter().any(|place| matches!(place, PartPlacement::InFlight(_))) {
            return UploadStatus::Waiting;
        }
        let stored =
            self.placements.iter().filter(|place| matches!(place, PartPlacement::Durable(_))).count();
        let needed = usize::from(self.class.parts_to_commit());
        if stored >= needed && (timed_out || !self.is_held_back) {
            let servers: Vec<_> = self.placements.iter().map(|place| place.server()).collect();
            if stored < self.placements.len() {
                probe!("slice committed under-replicated");
            }
            return UploadStatus::Durable(servers);
        }
        self.retry_or_fail(stored, needed, timed_out)
    }

    /// Handles too few durable parts. Full disks fail immediately. A shortage of servers may be brief, so it
    /// counts as lack of space only after the timeout.
    fn retry_or_fail(&self, stored: usize, needed: usize, timed_out: bool) -> UploadStatus {
        let count = |kind| self.failed.iter().filter(|(_, failure)| *failure == kind).count();
        let (full, unavailable) = (self.targets.full + count(PutFailure::Full), self.unavailable().len());
        if !timed_out && (full == 0 || unavailable > 0 || self.is_held_back) {
            return UploadStatus::Retry;
        }
        let limit = self.targets.required.map_or(String::new(), |label| format!(" in the pool `{label}`"));
        let what = format!(
            "{stored} of {} parts are durable and {needed} are needed{limit}; of {} servers {full} are full and {unavailable} unavailable",
            self.placements.len(),
            self.targets.servers.len(),
        );
        let slice = self.slice;
        let possible = stored + unavailable;
        let could_commit = possible >= needed;
        UploadStatus::Failed(if unavailable > 0 && could_commit {
            DataError::TimedOut { slice, what }
        } else {
            DataError::NoSpace { slice, what }
        })
    }

    pub(super) fn has_met_full_servers(&self) -> bool {
        self.targets.full > 0 || self.failed.iter().any(|(_, failure)| *failure == PutFailure::Full)
    }

    /// Starts a new round with fresh targets, including those that failed. Keeps the durable parts.
    pub(super) fn retry(&mut self, targets: UploadTargets) {
        plant!("upload-round-keeps-failed-servers", self.failed.clear(), ());
        self.targets = targets;
        self.tries_suspects = self.is_held_back;
    }
}

impl PartPlacement {
    fn server(self) -> Option<ServerId> {
        match self {
            PartPlacement::Unplaced => None,
            PartPlacement::InFlight(server) | PartPlacement::Durable(server) => Some(server),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::table::ListedServer;
    use crate::data::table::tests::{server, table_of};
    use mooseng_core::id::Slot;
    use mooseng_core::label::DiskKind;
    use mooseng_core::time::Instant;

    fn targets(servers: u64, free: u64) -> UploadTargets {
        let table = table_of((1..=servers).map(|number| ListedServer { free, ..server(number) }));
        table.targets(StorageClass::copies(1).unwrap(), None, Instant::ZERO)
    }

    fn upload(class: &str, servers: u64) -> SliceUpload {
        let slice = SliceId::new(0, Slot::default(), 9).unwrap();
        SliceUpload::new(slice, class.parse().unwrap(), targets(servers, 1 << 30))
    }

    fn lacks_space(status: &UploadStatus) -> bool {
        matches!(status, UploadStatus::Failed(DataError::NoSpace { .. }))
    }

    #[test]
    fn every_part_goes_to_a_server_of_its_own() {
        let mut upload = upload("ec=4+2", 8);
        let sends = upload.sends();
        let servers: BTreeSet<ServerId> = sends.iter().map(|(_, server)| *server).collect();
        assert_eq!((sends.len(), servers.len()), (6, 6));
        assert_eq!(upload.sends(), []);
        assert_eq!(upload.status(false), UploadStatus::Waiting);
        sends.iter().for_each(|(index, server)| upload.stored(*index, *server));
        let UploadStatus::Durable(placements) = upload.status(false) else { panic!("all are durable") };
        assert_eq!(placements, sends.iter().map(|(_, server)| Some(*server)).collect::<Vec<_>>());
    }

    #[test]
    fn a_server_that_fails_is_replaced_by_one_that_has_no_part() {
        let mut upload = upload("copies=2", 4);
        let mut tried: BTreeSet<ServerId> = BTreeSet::new();
        let first = upload.sends();
        upload.stored(first[1].0, first[1].1);
        tried.extend(first.iter().map(|(_, server)| *server));
        upload.failed(first[0].0, first[0].1, PutFailure::Unavailable);
        for _ in 0..2 {
            let [(index, server)] = upload.sends()[..] else { panic!("one part is to be sent") };
            assert!(tried.insert(server), "{server} was tried before");
            upload.failed(index, server, PutFailure::Full);
        }
        assert_eq!(upload.sends(), []);
        assert_eq!(upload.status(false), UploadStatus::Retry);
        assert!(matches!(upload.status(true), UploadStatus::Failed(DataError::TimedOut { .. })));
        // The next round finds a recovered server and does not resend the durable part.
        upload.retry(upload.targets.clone());
        let [(index, server)] = upload.sends()[..] else { panic!("one part is to be sent") };
        assert_ne!(server, first[1].1);
        upload.stored(index, server);
        assert!(matches!(upload.status(false), UploadStatus::Durable(_)));
    }

    #[test]
    fn only_a_non_strict_class_commits_with_missing_parts() {
        for (class, servers, enough) in [
            ("copies=3", 2, true),
            ("copies=3,strict", 2, false),
            ("copies=3", 1, false),
            ("ec=4+2", 5, true),
            ("ec=4+2", 4, false),
            ("ec=4+2,strict", 5, false),
            ("copies=1", 1, true),
        ] {
            let mut upload = upload(class, servers);
            for (index, server) in upload.sends() {
                upload.stored(index, server);
            }
            assert_eq!(upload.sends(), []);
            let status = upload.status(false);
            let is_durable = matches!(status, UploadStatus::Durable(_));
            assert_eq!(is_durable, enough, "{class} on {servers}: {status:?}");
            assert_eq!(lacks_space(&upload.status(true)), !enough);
        }
    }

    #[test]
    fn puts_to_full_disks_fail_without_retry() {
        let mut upload = upload("copies=2", 2);
        for (index, server) in upload.sends() {
            upload.failed(index, server, PutFailure::Full);
        }
        assert_eq!(upload.sends(), []);
        assert!(lacks_space(&upload.status(false)));
    }

    #[test]
    fn only_a_non_strict_class_leaves_a_full_pool() {
        let label: Label = "fast".parse().unwrap();
        let in_pool = |number, free| ListedServer { labels: label.into(), free, ..server(number) };
        for (class, free, inside, outside) in
            [("copies=2", 1 << 30, 2, 0), ("copies=2", 0, 1, 1), ("copies=2,strict", 0, 1, 0)]
        {
            let class: StorageClass = class.parse().unwrap();
            let table = table_of((3..30).map(server).chain([in_pool(1, 1 << 30), in_pool(2, free)]));
            let targets = table.targets(class, Some(label), Instant::ZERO);
            let mut upload = SliceUpload::new(SliceId::from_raw(9).unwrap(), class, targets);
            let sends = upload.sends();
            assert_eq!(sends.iter().filter(|(_, server)| server.0 <= 2).count(), inside);
            assert_eq!(sends.len(), inside + outside);
            sends.iter().for_each(|(index, server)| upload.stored(*index, *server));
            let has_failed = lacks_space(&upload.status(false));
            assert_eq!([has_failed, table.is_full(class, Some(label))], [class.strict(); 2]);
        }
    }

    /// Hosts 1 and 2 form the pool, and the tens of a disk's number are its host.
    #[test]
    fn a_dead_host_costs_two_tries_and_its_part_goes_to_a_third_host() {
        let disk = |number| {
            let kind = if number < 30 { DiskKind::Flash } else { DiskKind::Spinning };
            ListedServer { server: ServerId(number), kind, ..server(number / 10) }
        };
        let mut table = table_of((10..40).map(disk));
        let class = StorageClass::default();
        for expected in [&[1, 1, 2, 3][..], &[2, 3]] {
            let targets = table.targets(class, Some(Label::SSD), Instant::ZERO);
            let mut upload = SliceUpload::new(SliceId::from_raw(9).unwrap(), class, targets);
            let mut hosts = Vec::new();
            for _ in 0..9 {
                for (index, server) in upload.sends() {
                    hosts.push(server.0 / 10);
                    if server.0 < 20 {
                        upload.failed(index, server, PutFailure::Unavailable);
                        table.failed(server, Instant::ZERO);
                    }
                }
            }
            hosts.sort_unstable();
            assert_eq!(hosts, expected);
        }
    }

    /// Servers that report being full get no puts.
    #[test]
    fn upload_fails_immediately_if_disks_are_known_to_be_full() {
        let mut upload = upload("copies=2", 2);
        for (full, expected) in [(0, false), (2, true)] {
            upload.retry(targets(full, 0));
            assert_eq!(upload.sends(), []);
            assert_eq!(lacks_space(&upload.status(false)), expected, "{full} are full");
        }
    }
}
