//! Decides which replica is wrong when state hashes differ. Pure.
//!
//! A difference does not show who diverged: the leader may have a flipped bit or another build. So each
//! replica that learns of a difference asks all voters for their hash at that index, and judges only itself.
//! It is wrong if a majority agrees on another hash. Without a majority, all replicas keep their data.

use super::members::Members;
use mooseng_core::id::ReplicaId;
use std::collections::BTreeMap;

/// What an operator can do about a difference that no majority decides.
pub const TIE_REMEDY: &str = "start the voters that are down. If they are lost for good, copy the data directories \
    and restart the servers; if the states still differ, stop the servers and run `mooseng cluster recover` on the \
    one to keep";

/// A replica's state hash after a log index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HashReport {
    pub replica: ReplicaId,
    pub index: u64,
    pub hash: u128,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HashVerdict {
    Undecided,
    Confirmed,
    Outvoted,
}

#[derive(Clone, Debug)]
pub struct HashVote {
    pub own: HashReport,
    hashes: BTreeMap<ReplicaId, u128>,
}

impl HashVote {
    pub fn new(own: HashReport) -> Self {
        Self { own, hashes: BTreeMap::from([(own.replica, own.hash)]) }
    }

    pub fn record(&mut self, report: HashReport) {
        if report.index == self.own.index && report.replica != self.own.replica {
            self.hashes.insert(report.replica, report.hash);
        }
    }

    pub fn verdict(&self, members: &Members) -> HashVerdict {
        let has_majority = |hash: &&u128| {
            members.quorum(|voter| self.hashes.get(&voter).filter(|other| other == hash)).is_some()
        };
        match self.hashes.values().find(has_majority) {
            None => HashVerdict::Undecided,
            Some(hash) if *hash == self.own.hash => HashVerdict::Confirmed,
            Some(_) => HashVerdict::Outvoted,
        }
    }

    /// Another replica's hash, if one differs.
    pub fn differing_hash(&self) -> Option<&u128> {
        self.hashes.values().find(|hash| **hash != self.own.hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::members;

    /// The verdict of voter 1 of 3, whose hash at index 7 is 10, after these (replica, index, hash).
    fn verdict(reports: &[(u64, u64, u128)]) -> HashVerdict {
        let report = |(replica, index, hash)| HashReport { replica: ReplicaId(replica), index, hash };
        let mut vote = HashVote::new(report((1, 7, 10)));
        reports.iter().for_each(|next| vote.record(report(*next)));
        vote.verdict(&members(&[1, 2, 3]))
    }

    #[test]
    fn only_a_majority_of_equal_hashes_decides() {
        assert_eq!(verdict(&[(2, 7, 11), (3, 7, 10)]), HashVerdict::Confirmed);
        assert_eq!(verdict(&[(2, 7, 11), (3, 7, 11)]), HashVerdict::Outvoted);
        assert_eq!(verdict(&[(2, 7, 11), (3, 7, 12)]), HashVerdict::Undecided);
        assert_eq!(verdict(&[(2, 7, 11), (3, 8, 11)]), HashVerdict::Undecided, "another index");
        assert_eq!(verdict(&[(2, 7, 11), (4, 7, 11)]), HashVerdict::Undecided, "4 is not a voter");
    }
}
