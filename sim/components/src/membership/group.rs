//! Applies each change to a real membership, through its configuration entry and raft-rs, and to a list of replicas.

use super::{Replica, Role};
use crate::{Checked, ensure};
use mooseng_core::id::{ReplicaId, ServerId};
use mooseng_core::random::Rng;
use mooseng_meta_raft::members::{MEMBERS_MAX, MemberChange, Members, decode_newcomers, validate};
use raft::eraftpb::{ConfChangeTransition, ConfChangeV2, ConfState};
use raft::{Changer, ProgressTracker};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeSet;

pub(super) struct Group {
    pub(super) members: Members,
    tracker: ProgressTracker,
    /// The model, sorted by id.
    pub(super) replicas: Vec<Replica>,
    /// The voters before the change, while the configuration is joint.
    pub(super) outgoing: Vec<ReplicaId>,
}

impl Group {
    pub(super) fn new(mut replicas: Vec<Replica>) -> Checked<Self> {
        replicas.sort_by_key(|one| one.id);
        let voters: Vec<_> = replicas.iter().map(|one| (one.id, one.server, one.address.clone())).collect();
        let (members, tracker) = (Members::genesis(&voters), ProgressTracker::new(1));
        let mut group = Self { members, tracker, replicas, outgoing: Vec::new() };
        for (learner, ..) in voters {
            let change = MemberChange::Promote { learner, replaced: Vec::new() };
            group.apply_to_raft(&change.conf_change(ConfChangeTransition::Auto))?;
        }
        Ok(group)
    }

    pub(super) fn ids(&self, holds: impl Fn(&Replica) -> bool) -> Vec<ReplicaId> {
        self.replicas.iter().filter(|one| holds(one)).map(|one| one.id).collect()
    }

    pub(super) fn votes(&self, one: &Replica) -> bool {
        one.role == Role::Voter || self.outgoing.contains(&one.id)
    }

    fn apply_to_raft(&mut self, entry: &ConfChangeV2) -> Checked<ConfState> {
        let mut changer = Changer::new(&self.tracker);
        let changed = match entry.enter_joint() {
            _ if entry.leave_joint() => changer.leave_joint(),
            Some(auto_leave) => changer.enter_joint(auto_leave, &entry.changes),
            None => changer.simple(&entry.changes),
        };
        let (conf, changes) = changed.map_err(|error| format!("Raft refuses {entry:?}: {error}"))?;
        let mut state = conf.to_conf_state();
        for list in
            [&mut state.voters, &mut state.voters_outgoing, &mut state.learners, &mut state.learners_next]
        {
            list.sort_unstable();
        }
        self.tracker.apply_conf(conf, changes, 1);
        Ok(state)
    }

    pub(super) fn apply(&mut self, change: &MemberChange, leave: ConfChangeTransition) -> Checked {
        let entry = change.conf_change(leave);
        ensure!(entry.transition == leave, "the entry has the wrong transition");
        let conf = self.apply_to_raft(&entry)?;
        let newcomers = decode_newcomers(entry.context.clone()).map_err(|error| error.to_string())?;
        let after = self.members.after(&conf, &newcomers).ok_or("a valid change is refused")?;
        ensure!(after.conf_state() == conf, "{after:?} differs from Raft's {conf:?}");
        let mut merged = std::mem::replace(&mut self.members, after);
        let voters: BTreeSet<_> = merged.all_voters().into_iter().chain(self.members.all_voters()).collect();
        merged.add_voters_of(&self.members);
        ensure!(merged.all_voters().iter().eq(&voters), "{merged:?} must have the voters {voters:?}");
        self.outgoing = self.ids(|one| one.role == Role::Voter && entry.enter_joint().is_some());
        self.apply_to_model(change);
        Ok(())
    }

    fn apply_to_model(&mut self, change: &MemberChange) {
        let mut set = |ids: &[ReplicaId], role| {
            self.replicas.iter_mut().filter(|one| ids.contains(&one.id)).for_each(|one| one.role = role);
        };
        match change {
            MemberChange::Admit { newcomer, stale_learners } => {
                set(stale_learners, Role::Removed);
                self.replicas.push(Replica::new(newcomer.clone(), Role::Learner));
            }
            MemberChange::Promote { learner, replaced } => {
                set(&[*learner], Role::Voter);
                set(replaced, Role::Removed);
            }
            MemberChange::Reconfigure { promoted, demoted, removed } => {
                set(promoted, Role::Voter);
                set(demoted, Role::Learner);
                set(removed, Role::Removed);
            }
            MemberChange::Move { member, .. } => {
                let moved = self.replicas.iter_mut().filter(|one| one.id == member.replica);
                moved.for_each(|one| *one = Replica::new(member.clone(), one.role));
            }
            MemberChange::Remove(replica) => set(&[*replica], Role::Removed),
            MemberChange::LeaveJoint => {}
        }
        self.replicas.retain(|one| one.role != Role::Removed || self.outgoing.contains(&one.id));
        self.replicas.sort_by_key(|one| one.id);
    }

    /// Compares each query of the membership with the model.
    pub(super) fn check(&self, rng: &mut ChaCha8Rng) -> Checked {
        let Self { members, replicas, outgoing, .. } = self;
        let (voters, all_voters) = (self.ids(|one| one.role == Role::Voter), self.ids(|one| self.votes(one)));
        let places = || replicas.iter().map(|one| (one.id, one.server, one.address.clone()));
        let has_places = |members: &Members| {
            members.iter().map(|(id, one)| (id, one.server, one.address.clone())).eq(places())
        };
        let has_role = |one: &Replica| {
            members.votes(one.id) == self.votes(one)
                && members.get(one.id).is_some_and(|member| member.is_learner() != self.votes(one))
                && members.is_sole_voter(one.id) == (all_voters == [one.id])
        };
        let addresses: BTreeSet<_> = replicas.iter().map(|one| one.address.to_string()).collect();
        let voting: BTreeSet<_> =
            replicas.iter().filter(|one| self.votes(one)).map(|one| one.server).collect();
        let (server, bare) = (ServerId(rng.below(9)), members.without_roles());
        let values = [(); 32].map(|()| rng.below(5).checked_sub(1));
        let reached = |id: ReplicaId| values[id.0 as usize % values.len()];
        let agrees = |ids: &[ReplicaId], value| {
            ids.is_empty() || 2 * ids.iter().filter(|id| reached(**id) >= Some(value)).count() > ids.len()
        };
        let quorum = (0..4).rfind(|value| agrees(&voters, *value) && agrees(outgoing, *value));
        for (what, holds) in [
            ("replicas", has_places(members) && members.addresses().iter().eq(&addresses)),
            ("voters", members.voters() == voters && members.all_voters() == all_voters),
            ("learners", members.learners() == self.ids(|one| one.role == Role::Learner)),
            ("roles", replicas.iter().all(has_role) && members.is_joint() != outgoing.is_empty()),
            ("servers", members.is_on(server) == replicas.iter().any(|one| one.server == server)),
            ("voting servers", members.voting_servers() == voting),
            ("quorum", members.quorum(reached) == quorum && bare.quorum(reached).is_none()),
            ("copy without roles", has_places(&bare) && bare.conf_state() == ConfState::default()),
            (
                "encoding",
                [members, &bare].into_iter().all(|one| Members::decode(one.encode()).as_ref() == Ok(one)),
            ),
        ] {
            ensure!(holds, "wrong {what} in {members:?}; expected {replicas:?}, outgoing {outgoing:?}");
        }
        Ok(())
    }
}

/// Checks that exactly the configurations that Raft can reach are valid.
pub(super) fn check_validation(rng: &mut ChaCha8Rng) -> Checked {
    let lists = [(); 4].map(|()| Vec::from_iter((0..*rng.pick(&[0, 0, 1, 1, 2])).map(|_| rng.below(5))));
    let has_valid_roles = lists.iter().flatten().all(|id| {
        let roles = lists.each_ref().map(|list| list.iter().filter(|other| *other == id).count());
        *id != 0 && matches!(roles, [0 | 1, 0 | 1, 0, 0] | [0, 0, 1, 0] | [0, 1, 0, 1])
    });
    let ([voters, voters_outgoing, learners, learners_next], auto_leave) = (lists, rng.chance(300_000));
    let is_valid = has_valid_roles && !voters.is_empty() && (!auto_leave || !voters_outgoing.is_empty());
    let conf =
        ConfState { voters, voters_outgoing, learners, learners_next, auto_leave, ..ConfState::default() };
    ensure!(validate(&conf).is_ok() == (is_valid || conf == ConfState::default()), "{conf:?} is misjudged");
    Ok(())
}

/// Checks that the largest membership is accepted and survives a snapshot, unlike a larger one or an unknown replica.
pub(super) fn check_limits(rng: &mut ChaCha8Rng) -> Checked {
    let (count, known) = (MEMBERS_MAX as u64 + rng.below(2), MEMBERS_MAX as u64 - 1 + rng.below(3));
    let newcomers: Vec<_> =
        (1..=known).map(|id| super::draw_newcomer(rng, ReplicaId(id), ServerId(id))).collect();
    let voters: Vec<_> = (1..=count).collect();
    let conf = ConfState { voters_outgoing: voters.clone(), voters, ..ConfState::default() };
    let restored =
        Members::default().after(&conf, &newcomers).map(|one| Members::decode(one.encode()) == Ok(one));
    let expected = (count <= known.min(MEMBERS_MAX as u64)).then_some(true);
    ensure!(restored == expected, "{count} voters with {known} addresses are misjudged");
    Ok(())
}
