//! Spreads the leaders of the groups evenly over the servers. Pure: it counts rounds, and knows no clock and no load.
//!
//! A leadership moves only to a server that leads at least two groups fewer. So each step lowers the sum of the squared
//! counts, and the steps end. The root group counts but stays, because all chunk servers would have to follow it.

use mooseng_core::id::GroupId;
use mooseng_net::proto::upgrade::{GroupSurvey, SurveyedVoter};
use std::collections::BTreeMap;

/// A group is not moved again for this many rounds, so a handover that fails or does not last is rare.
const REST_ROUNDS: u64 = 12;

#[derive(Default)]
pub struct LeaderBalancer {
    round: u64,
    /// The groups in the last round.
    before: Vec<GroupSurvey>,
    /// The round of each group's last move.
    moved: BTreeMap<u64, u64>,
}

impl LeaderBalancer {
    /// Counts a round without a complete survey. The next one only observes.
    pub fn interrupt(&mut self) {
        self.round += 1;
        self.before.clear();
    }

    /// Chooses up to `count_max` handovers. Their leaders and targets must have been fit in the last round, too.
    pub fn decide(
        &mut self,
        groups: Vec<GroupSurvey>,
        count_max: usize,
        is_placed: impl Fn(&GroupSurvey) -> bool,
    ) -> Vec<(GroupId, SurveyedVoter)> {
        self.round += 1;
        let before = std::mem::replace(&mut self.before, groups);
        let may_move = |(now, before): &(&GroupSurvey, &GroupSurvey)| {
            (now.group, now.term) == (before.group, before.term)
                && now.group != GroupId::ROOT.0
                && !now.changing_voters
                && !is_placed(now)
                && self.moved.get(&now.group).is_none_or(|round| self.round >= round + REST_ROUNDS)
        };
        let moves = self.before.iter().zip(&before).filter(may_move).flat_map(|(now, before)| {
            let targets = now.successors.iter().filter(|target| before.successors.contains(target));
            targets.map(|target| (now.group, now.leader, *target))
        });
        let (mut moves, mut led) = (Vec::from_iter(moves), BTreeMap::<u64, i64>::new());
        self.before.iter().for_each(|group| *led.entry(group.leader).or_default() += 1);
        let next = || {
            let gap = |(_, source, target): &(u64, u64, SurveyedVoter)| {
                led[source] - led.get(&target.server).unwrap_or(&0)
            };
            let (group, source, target) =
                moves.iter().copied().max_by_key(gap).filter(|one| gap(one) >= 2)?;
            moves.retain(|(other, ..)| *other != group);
            *led.entry(source).or_default() -= 1;
            *led.entry(target.server).or_default() += 1;
            self.moved.insert(group, self.round);
            Some((GroupId(group), target))
        };
        std::iter::from_fn(next).take(count_max).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survey(leaders: &[u64], running: &[u64]) -> Vec<GroupSurvey> {
        let group = |(group, &leader)| {
            let others = running.iter().filter(|server| **server != leader);
            let successors = others.map(|&server| SurveyedVoter { server, replica: server }).collect();
            GroupSurvey { group, leader, term: leader, successors, ..GroupSurvey::default() }
        };
        (1..).zip(leaders).map(group).collect()
    }

    /// Returns the number of moves in 50 rounds.
    fn balance(leaders: &mut [u64]) -> usize {
        let mut balancer = LeaderBalancer::default();
        let moves = (0..50).filter_map(|_| {
            let (group, target) = balancer.decide(survey(leaders, &[1, 2, 3]), 1, |_| false).pop()?;
            leaders[group.0 as usize - 1] = target.server;
            Some(())
        });
        moves.count()
    }

    #[test]
    fn every_distribution_becomes_even_and_stays() {
        for number in 0..3_u64.pow(5) {
            let mut leaders = [0, 1, 2, 3, 4].map(|digit| 1 + number / 3_u64.pow(digit) % 3);
            assert!(balance(&mut leaders) <= 3 && leaders[0] == 1 + number % 3);
            let led = [1, 2, 3].map(|server| leaders.iter().filter(|leader| **leader == server).count());
            assert!(led.iter().all(|count| (1..=2).contains(count)), "{leaders:?}");
        }
    }

    #[test]
    fn a_returning_server_and_a_failed_move_wait() {
        let mut balancer = LeaderBalancer::default();
        let moves = (0..20).filter(|round| {
            let running = if *round < 3 { &[1][..] } else { &[1, 2] };
            balancer.decide(survey(&[1, 1], running), 1, |_| false).pop().is_some()
        });
        assert_eq!(moves.collect::<Vec<_>>(), [4, 4 + REST_ROUNDS]);
    }
}
