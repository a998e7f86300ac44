//! G9: a healed group finishes its membership changes. It keeps its number of voters, one on each server. Otherwise it
//! would serve, but tolerate fewer failures than its size suggests.

use crate::{FinalReplica, FinalState, Oracle, Promise, Violation};
use mooseng_core::id::ServerId;
use mooseng_meta_raft::Members;
use mooseng_sim_plan::NodeName;
use std::collections::BTreeSet;

pub struct Membership {
    pub voters_min: usize,
}

impl Oracle for Membership {
    fn identity(&self) -> (&'static str, Promise) {
        ("members", Promise(9))
    }

    fn finish(&mut self, end: &FinalState<'_>) -> Result<(), Violation> {
        let Some(replica) = end.newest_served() else { return Ok(()) };
        let voters = replica.members.voters().len();
        let too_few =
            (voters < self.voters_min).then(|| format!("has only {voters} of {} voters", self.voters_min));
        match unfinished_change(&replica.members, end.replicas).or(too_few) {
            None => Ok(()),
            Some(what) => Err(self.violation(end.at, format!("the group {what}"))),
        }
    }
}

/// Describes a membership change that has not finished. A learner whose server has died can never replace its voter.
pub fn unfinished_change(members: &Members, running: &[FinalReplica]) -> Option<String> {
    if members.is_joint() {
        return Some("is still in a joint configuration".to_owned());
    }
    let mut servers = BTreeSet::new();
    let runs =
        |server: ServerId| running.iter().any(|replica| replica.node == NodeName::Server(server.0 as u32));
    let mut counted = members.iter().filter(|(_, member)| member.votes() || runs(member.server));
    let (_, second) = counted.find(|(_, member)| !servers.insert(member.server))?;
    Some(format!("has two replicas on {}", second.server))
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, verdict};
    use super::*;
    use mooseng_core::env::Address;
    use mooseng_core::id::ReplicaId;
    use mooseng_sim_model::testing::root_tree;

    fn passes(servers: &[u64]) -> bool {
        let voter =
            |(replica, server): (u64, &u64)| (ReplicaId(replica), ServerId(*server), Address::new("x"));
        let members = Members::genesis(&(1..).zip(servers).map(voter).collect::<Vec<_>>());
        let script = Script::new();
        let replica = FinalReplica { members, ..script.replica(1, root_tree()) };
        verdict(Membership { voters_min: 3 }, &script, &[replica]).is_none()
    }

    #[test]
    fn a_missing_or_a_replaced_voter_is_found() {
        assert!(passes(&[1, 2, 3]) && passes(&[1, 2, 3, 4]));
        assert!(!passes(&[1, 2]) && !passes(&[1, 2, 3, 3]));
    }
}
