//! Moves the members of a group to the servers that the root group has chosen for it.

use super::{MemberChange, Members, ReplicaLiveness};
use mooseng_core::id::{ReplicaId, ServerId};
use mooseng_core::plant;
use std::collections::BTreeSet;

/// What the root group's leader has just reported.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Template {
    pub root: Members,
    /// The servers on which the group is to vote.
    pub servers: BTreeSet<ServerId>,
    /// The group's own members from before it asked. A later one may be on a server that was chosen since.
    pub own: Members,
}

impl Members {
    pub fn is_on(&self, server: ServerId) -> bool {
        self.iter().any(|(_, member)| member.server == server)
    }

    pub fn voting_servers(&self) -> BTreeSet<ServerId> {
        self.iter().filter(|(_, member)| member.votes()).map(|(_, member)| member.server).collect()
    }

    fn voter_on(&self, server: ServerId) -> Option<ReplicaId> {
        self.iter().find(|(_, member)| member.server == server && member.votes()).map(|(replica, _)| replica)
    }

    /// Like [`Self::next_change`], for a group other than the root. Without a current template, the servers stay.
    pub fn next_change_like(
        &self,
        template: Option<&Template>,
        leader: ReplicaId,
        caught_up: impl Fn(ReplicaId) -> bool,
        liveness: impl Fn(ReplicaId) -> ReplicaLiveness,
    ) -> Option<MemberChange> {
        if self.is_joint() {
            return Some(MemberChange::LeaveJoint);
        }
        let is_alive = |replica| replica == leader || liveness(replica) == ReplicaLiveness::Alive;
        let all = || self.iter().map(|(replica, member)| (replica, member.server));
        let learners = || all().filter(|(replica, _)| !self.votes(*replica));
        let is_current = |template: &&Template| template.own == *self;
        let wanted = template.filter(is_current).map(|template| &template.servers);
        let is_needless = |(learner, server): &(ReplicaId, ServerId)| {
            all().any(|(newer, host)| host == *server && newer > *learner)
                || (wanted.is_some_and(|wanted| !wanted.contains(server)) && self.voter_on(*server).is_none())
        };
        if let Some((needless, _)) = learners().find(is_needless) {
            return Some(MemberChange::Remove(needless));
        }
        let ready = || learners().filter(|(learner, _)| is_alive(*learner) && caught_up(*learner));
        if let Some((learner, older)) =
            ready().find_map(|(learner, server)| Some((learner, self.voter_on(server)?)))
        {
            return Some(MemberChange::Promote { learner, replaced: vec![older] });
        }
        let wanted = plant!("voters-change-only-in-the-root-group", wanted, None)?;
        let replica_on =
            |server| self.voter_on(server).or_else(|| Some(ready().find(|(_, host)| *host == server)?.0));
        let chosen: Vec<_> = wanted.iter().copied().map(replica_on).collect::<Option<_>>()?;
        let promoted: Vec<_> = chosen.iter().copied().filter(|replica| !self.votes(*replica)).collect();
        let removed: Vec<_> = self.voters().into_iter().filter(|replica| !chosen.contains(replica)).collect();
        let has_quorum = 2 * chosen.iter().filter(|replica| is_alive(**replica)).count() > chosen.len();
        let is_changed = promoted.len() + removed.len() > 0;
        (has_quorum && is_changed).then_some(MemberChange::Reconfigure {
            promoted,
            demoted: Vec::new(),
            removed,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::{GroupMember, LEARNER, VOTER};
    use super::*;
    use mooseng_core::env::Address;

    /// Each replica has the number of its server.
    fn members(voters: &[u64], learners: &[u64]) -> Members {
        let member = |number: &u64| {
            let roles = if voters.contains(number) { VOTER } else { LEARNER };
            (ReplicaId(*number), GroupMember { server: ServerId(*number), address: Address::new("x"), roles })
        };
        Members { members: voters.iter().chain(learners).map(member).collect(), auto_leave: false }
    }

    fn toward(servers: &[u64], own: &Members) -> Template {
        let root = members(servers, &[]);
        Template { servers: root.voting_servers(), root, own: own.clone() }
    }

    fn next(own: &Members, template: &Template, dead: &[u64]) -> Option<MemberChange> {
        let liveness =
            |id: ReplicaId| if dead.contains(&id.0) { ReplicaLiveness::Dead } else { ReplicaLiveness::Alive };
        own.next_change_like(Some(template), ReplicaId(1), |_| true, liveness)
    }

    #[test]
    fn voters_change_in_one_step_once_all_new_ones_are_ready() {
        let own = members(&[1, 2, 3], &[4, 5]);
        let template = toward(&[1, 4, 5], &own);
        let [promoted, removed] = [[4, 5], [2, 3]].map(|ids| ids.map(ReplicaId).into());
        let swap = MemberChange::Reconfigure { promoted, demoted: Vec::new(), removed };
        assert_eq!(next(&own, &template, &[3]), Some(swap));
        assert_eq!(next(&own, &template, &[5]), None);
        let own = members(&[1, 2, 3], &[]);
        assert_eq!(next(&own, &toward(&[2], &own), &[2]), None);
    }

    #[test]
    fn a_learner_that_joined_after_the_template_stays() {
        let (before, own) = (members(&[1, 2, 3], &[]), members(&[1, 2, 3], &[4]));
        let template = toward(&[1, 2, 3], &before);
        assert_eq!(next(&own, &template, &[]), None);
    }
}
