//! The membership of a group, while replicas join, fail and catch up, and an operator changes the servers.
//!
//! At each step, all three planners propose a change, and [`rules`] judges them. The group follows one planner.

mod group;
mod rules;

use crate::{Checked, Component, Trial, ensure};
use group::Group;
use mooseng_core::env::Address;
use mooseng_core::id::{ReplicaId, ServerId};
use mooseng_core::random::Rng;
use mooseng_meta_raft::members::ReplicaLiveness::{self, Alive, Dead, Silent};
use mooseng_meta_raft::members::{
    ADDRESS_BYTES_MAX, MemberChange, Members, Newcomer, Roster, RosterEntry, Template,
};
use mooseng_sim_machine::MachineConfig;
use mooseng_sim_oracle::Promise;
use raft::eraftpb::ConfChangeTransition::{Auto, Explicit};
use rand_chacha::ChaCha8Rng;
use rules::View;

pub(super) const ALL: &[Component] =
    &[Component { name: "member-changes", promise: Promise(9), machine: |_| MachineConfig::calm(), play }];

/// The rules try all subsets of the replicas.
const REPLICAS_MAX: usize = 10;

#[derive(PartialEq, Debug)]
struct Replica {
    id: ReplicaId,
    server: ServerId,
    address: Address,
    auto_promote: bool,
    role: Role,
    liveness: ReplicaLiveness,
    is_caught_up: bool,
}

/// The role in the incoming configuration.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Role {
    Voter,
    Learner,
    Removed,
}

impl Replica {
    fn new(Newcomer { replica, server, address, auto_promote }: Newcomer, role: Role) -> Self {
        Self { id: replica, server, address, auto_promote, role, liveness: Alive, is_caught_up: true }
    }
}

fn draw_newcomer(rng: &mut ChaCha8Rng, replica: ReplicaId, server: ServerId) -> Newcomer {
    let address = if rng.chance(5_000) {
        "x".repeat(ADDRESS_BYTES_MAX)
    } else {
        format!("{server:?}:{}", rng.below(3))
    };
    Newcomer { replica, server, address: Address::new(address), auto_promote: rng.chance(700_000) }
}

struct Driver<'a> {
    trial: &'a mut Trial,
    group: Group,
    servers: u64,
    racks: usize,
    /// How often a replica is unhealthy, and how often a server is leaving.
    failure_ppm: u32,
    leaving_ppm: u32,
    roster: Roster,
    template: Option<Template>,
}

/// Runs several short-lived groups, because the planners soon repair an unusual initial state.
fn play(trial: &mut Trial) -> Checked {
    for _ in 0..8 {
        let rng = &mut trial.rng;
        let (servers, planner) = (rng.between(1, 9), rng.below(3) as usize);
        let voters = (1..=rng.between(1, 7).min(servers)).map(|server| {
            let id = ReplicaId(10 * rng.below(2) + server);
            Replica {
                auto_promote: false,
                ..Replica::new(draw_newcomer(rng, id, ServerId(server)), Role::Voter)
            }
        });
        let mut driver = Driver {
            group: Group::new(voters.collect())?,
            servers,
            racks: rng.between(1, 5) as usize,
            failure_ppm: *rng.pick(&[0, 100_000, 400_000]),
            leaving_ppm: *rng.pick(&[0, 150_000, 400_000]),
            roster: Roster::default(),
            template: None,
            trial: &mut *trial,
        };
        for _ in 0..40 {
            driver.step(planner)?;
        }
    }
    group::check_limits(&mut trial.rng)
}

impl Driver<'_> {
    fn step(&mut self, planner: usize) -> Checked {
        self.draw_conditions();
        self.group.check(&mut self.trial.rng)?;
        group::check_validation(&mut self.trial.rng)?;
        let (proposals, admission) = (self.propose()?, self.admit()?);
        let rng = &mut self.trial.rng;
        let one = rng.pick(&self.group.replicas);
        let (member, votes) = (draw_newcomer(rng, one.id, one.server), one.role == Role::Voter);
        let change = match rng.below(12) {
            _ if !self.group.outgoing.is_empty() => Some(MemberChange::LeaveJoint),
            0 => Some(MemberChange::Move { member, votes }),
            1 if !self.group.members.is_sole_voter(one.id) => Some(MemberChange::Remove(one.id)),
            2..7 if self.group.replicas.len() < REPLICAS_MAX => admission,
            _ => proposals[planner].clone(),
        };
        let Some(change) = change else { return Ok(()) };
        let leave = if change != MemberChange::LeaveJoint && rng.chance(50_000) { Explicit } else { Auto };
        self.trial.log.step(|| format!("{change:?}, {leave:?}"));
        self.group.apply(&change, leave)
    }

    fn draw_conditions(&mut self) {
        let rng = &mut self.trial.rng;
        for one in &mut self.group.replicas {
            one.liveness = if rng.chance(self.failure_ppm) { *rng.pick(&[Silent, Dead]) } else { Alive };
            one.is_caught_up = !rng.chance(self.failure_ppm);
        }
        let servers = (1..=self.servers).map(ServerId);
        if rng.chance(500_000) {
            let voters_max = *rng.pick(&[None, None, Some(3), Some(5)]);
            self.roster = Roster { is_large: rng.chance(400_000), voters_max, ..Roster::default() };
            for server in servers.clone() {
                let is_leaving = rng.chance(self.leaving_ppm);
                let entry = RosterEntry {
                    rack: (*rng.pick(&["a", "b", "c", "", "d"][..self.racks])).into(),
                    is_leaving,
                    is_needed: rng.chance(400_000),
                    is_in_maintenance: rng.chance(200_000),
                    successor: (is_leaving && rng.chance(600_000))
                        .then(|| ServerId(rng.between(1, self.servers))),
                };
                self.roster.servers.extend(rng.chance(930_000).then_some((server, entry)));
            }
        }
        // Otherwise the template stays, and may be out of date.
        if rng.chance(700_000) {
            let own = self.group.members.clone();
            let servers =
                servers.filter(|one| rng.chance(if own.is_on(*one) { 800_000 } else { 100_000 })).collect();
            self.template =
                rng.chance(900_000).then_some(Template { root: Members::default(), servers, own });
        }
    }

    /// Returns the change that each planner proposes, if the rules allow it.
    fn propose(&mut self) -> Checked<[Option<MemberChange>; 3]> {
        let Group { members, replicas, outgoing, .. } = &self.group;
        let leader = *self.trial.rng.pick(&self.group.ids(|one| self.group.votes(one)));
        let replica = |id: ReplicaId| replicas.iter().find(|one| one.id == id).expect("a member");
        let (caught_up, liveness) = (|id| replica(id).is_caught_up, |id| replica(id).liveness);
        let (view, roster, template) = (View { replicas, leader }, &self.roster, self.template.as_ref());
        let wanted = template.filter(|template| template.own == *members).map(|template| &template.servers);
        let mut proposals = [
            members.next_change(leader, caught_up, liveness),
            members.next_change_for(roster, leader, caught_up, liveness),
            members.next_change_like(template, leader, caught_up, liveness),
        ];
        let allowed = if outgoing.is_empty() {
            [view.unmanaged(), view.by_roster(roster), view.by_template(wanted)]
        } else {
            [(); 3].map(|()| vec![MemberChange::LeaveJoint])
        };
        for ((proposal, allowed), planner) in
            proposals.iter_mut().zip(allowed).zip(["unmanaged", "roster", "template"])
        {
            if let Some(MemberChange::Reconfigure { promoted, .. }) = proposal {
                promoted.sort_unstable();
            }
            ensure!(
                proposal.as_ref().map_or(allowed.is_empty(), |change| allowed.contains(change)),
                "{planner}: {leader} proposes {proposal:?}, expected one of {allowed:?}; {replicas:?}, {roster:?}, {wanted:?}"
            );
        }
        Ok(proposals)
    }

    /// A request to join may be a repeated one, or a late one from an older replica.
    fn admit(&mut self) -> Checked<Option<MemberChange>> {
        let (rng, group) = (&mut self.trial.rng, &self.group);
        let newest = group.replicas.last().map_or(0, |one| one.id.0);
        let id = ReplicaId(if rng.chance(800_000) { newest + 1 } else { rng.between(1, newest) });
        let choices = [(); 3].map(|()| ServerId(rng.between(1, self.servers)));
        let server = choices.into_iter().find(|server| !group.members.is_on(*server)).unwrap_or(choices[0]);
        let newcomer = draw_newcomer(rng, id, server);
        let found = group.members.admit(newcomer.clone());
        let stale_learners = group.ids(|one| one.server == server && !group.votes(one));
        let is_new = group.replicas.iter().all(|one| one.id != id);
        let expected = is_new.then_some(MemberChange::Admit { newcomer, stale_learners });
        ensure!(found == expected, "the admission is {found:?}, expected {expected:?}");
        Ok(found)
    }
}
