//! Makes the members of a group follow those of the root group, which alone chooses the servers that vote.

use super::{MemberChange, Members, ReplicaLiveness};
use mooseng_core::id::{ReplicaId, ServerId};
use mooseng_core::plant;

/// The members of the root group, as its leader has just reported them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Template {
    pub root: Members,
    /// The group's own members from before it asked. A later one may be on a server that `root` does not have yet.
    pub own: Members,
}

impl Members {
    pub fn is_on(&self, server: ServerId) -> bool {
        self.iter().any(|(_, member)| member.server == server)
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
        let is_current =
            |template: &&Template| plant!("outdated-template-followed", template.own == *self, true);
        let root = template.filter(is_current).map(|template| &template.root);
        let is_needless = |(learner, server): &(ReplicaId, ServerId)| {
            all().any(|(newer, host)| host == *server && newer > *learner)
                || (root.is_some_and(|root| !root.is_on(*server)) && self.voter_on(*server).is_none())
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
        let root = plant!("voters-change-only-in-the-root-group", root, None)?;
        let replica_on =
            |server| self.voter_on(server).or_else(|| Some(ready().find(|(_, host)| *host == server)?.0));
        let wanted = root.iter().filter(|(_, member)| member.votes());
        let chosen: Vec<_> = wanted.map(|(_, member)| replica_on(member.server)).collect::<Option<_>>()?;
        let promoted: Vec<_> = chosen.iter().copied().filter(|replica| !self.votes(*replica)).collect();
        let dropped = |stays| -> Vec<_> {
            let dropped = all().filter(|(replica, _)| self.votes(*replica) && !chosen.contains(replica));
            dropped.filter(|(_, server)| root.is_on(*server) == stays).map(|(replica, _)| replica).collect()
        };
        let (demoted, removed) = (dropped(true), dropped(false));
        let has_quorum = 2 * chosen.iter().filter(|replica| is_alive(**replica)).count() > chosen.len();
        let is_changed = promoted.len() + demoted.len() + removed.len() > 0;
        (has_quorum && is_changed).then_some(MemberChange::Reconfigure { promoted, demoted, removed })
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

    fn next(own: &Members, template: &Template, dead: &[u64]) -> Option<MemberChange> {
        let liveness =
            |id: ReplicaId| if dead.contains(&id.0) { ReplicaLiveness::Dead } else { ReplicaLiveness::Alive };
        own.next_change_like(Some(template), ReplicaId(1), |_| true, liveness)
    }

    #[test]
    fn voters_change_in_one_step_once_all_new_ones_are_ready() {
        let own = members(&[1, 2, 3], &[4, 5]);
        let template = Template { root: members(&[1, 4, 5], &[2]), own: own.clone() };
        let [promoted, demoted, removed] =
            [&[4, 5][..], &[2], &[3]].map(|ids| ids.iter().copied().map(ReplicaId).collect());
        assert_eq!(
            next(&own, &template, &[3]),
            Some(MemberChange::Reconfigure { promoted, demoted, removed })
        );
        assert_eq!(next(&own, &template, &[5]), None);
        let without_quorum = Template { root: members(&[2], &[1, 3, 4, 5]), ..template };
        assert_eq!(next(&own, &without_quorum, &[2]), None);
    }

    #[test]
    fn a_learner_that_joined_after_the_template_stays() {
        let (before, own) = (members(&[1, 2, 3], &[]), members(&[1, 2, 3], &[4]));
        let template = Template { root: before.clone(), own: before };
        assert_eq!(next(&own, &template, &[]), None);
        plant::activate(Some("outdated-template-followed"));
        assert_eq!(next(&own, &template, &[]), Some(MemberChange::Remove(ReplicaId(4))));
    }
}
