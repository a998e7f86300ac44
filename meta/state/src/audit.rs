//! The hashes of the metaloggers' event files, which the root group keeps for `mooseng security audit verify`.
//!
//! A metalogger can replace only its latest mark. Whatever it reports, the marks of its last 366 days stay.

use crate::subject::subject;
use crate::{Hosts, Result, SmallTable, fields};
use mooseng_core::capability::PrincipalId;
use mooseng_core::identity::Principal;
use mooseng_core::namespace::Refusal;
use mooseng_core::time::WallTime;
use mooseng_meta_store::keyed_records;
use std::collections::BTreeSet;

subject! {
    /// The hashes of the metaloggers' audit logs.
    pub struct Chains {
        tables {
            chains: SmallTable<crate::audit::ChainRecord>,
        }
    }
}

/// Max metaloggers with marks.
pub const CHAINS_MAX: usize = 16;
const DAYS_MAX: usize = 366;
const DAY_NANOS: i64 = 86_400 * 1_000_000_000;

/// The end of a round in a metalogger's event files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RoundHash {
    pub feed: u32,
    pub position: u64,
    pub hash: [u8; 32],
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChainReport {
    pub principal: String,
    pub round: RoundHash,
    /// The event files lack the round of the last report.
    pub is_broken: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Mark {
    pub time: WallTime,
    pub round: RoundHash,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ChainRecord {
    principal: String,
    /// At most two of each day: the first, and one that its metalogger has found missing.
    kept: Vec<Mark>,
    latest: Mark,
}

fields!(struct RoundHash { feed, position, hash });
fields!(struct ChainReport { principal, round, is_broken });
fields!(struct Mark { time, round });
fields!(struct ChainRecord { principal, kept, latest });
keyed_records! { 94 => ChainRecord: u64, }

impl Mark {
    fn day(&self) -> i64 {
        self.time.0.div_euclid(DAY_NANOS)
    }
}

impl ChainRecord {
    fn add(&mut self, mark: Mark, is_broken: bool) {
        let count_on = |kept: &[Mark], day| kept.iter().filter(|other| other.day() == day).count();
        if is_broken && !self.kept.contains(&self.latest) && count_on(&self.kept, self.latest.day()) < 2 {
            self.kept.push(self.latest);
        }
        if count_on(&self.kept, mark.day()) == 0 {
            self.kept.push(mark);
        }
        self.latest = mark;
        // It counts days with marks, so a clock that jumps ahead removes only one.
        let days = BTreeSet::from_iter(self.kept.iter().map(Mark::day));
        if let Some(first) = days.iter().nth_back(DAYS_MAX - 1) {
            self.kept.retain(|kept| kept.day() >= *first);
        }
    }
}

impl Chains {
    /// The marks of all metaloggers with their principals. Each one's latest comes last.
    pub fn chain_marks(&self) -> impl Iterator<Item = (&str, Mark)> {
        self.chains.iter().flat_map(|(_, chain)| {
            let earlier = chain.kept.iter().filter(|mark| **mark != chain.latest);
            earlier.chain([&chain.latest]).map(|mark| (chain.principal.as_str(), *mark))
        })
    }

    pub(crate) fn apply_chain(&mut self, hosts: &Hosts, time: WallTime, report: &ChainReport) -> Result<()> {
        let principal = report.principal.parse::<Principal>().map_err(|_| Refusal::Invalid)?;
        let key = PrincipalId::of(&principal).0;
        let mark = Mark { time, round: report.round };
        let known = self.chains.get(&key).cloned();
        if known.is_none() && self.chains.len() >= CHAINS_MAX {
            let unused = self.unused_chain(hosts, mark.day()).ok_or(Refusal::NoSpace)?;
            self.chains.remove(&unused);
        }
        let new = || ChainRecord { principal: report.principal.clone(), kept: Vec::new(), latest: mark };
        let mut chain = known.unwrap_or_else(new);
        chain.add(mark, report.is_broken);
        self.chains.insert(key, chain);
        Ok(())
    }

    /// The oldest chain whose metalogger is revoked, or has been silent for a year.
    fn unused_chain(&self, hosts: &Hosts, today: i64) -> Option<u64> {
        let unused = self.chains.iter().filter(|(_, chain)| {
            today - chain.latest.day() > DAYS_MAX as i64
                || hosts.revoked().any(|revoked| revoked.to_string() == chain.principal)
        });
        unused.min_by_key(|(_, chain)| chain.latest.time).map(|(key, _)| *key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Reply;
    use crate::image::{image, restore};
    use crate::{State, StateConfig};

    fn report(state: &mut State, name: usize, day: i64, position: u64, is_broken: bool) -> Reply {
        let round = RoundHash { feed: 1, position, hash: [7; 32] };
        let report = ChainReport { principal: format!("metalogger/m{name}"), round, is_broken };
        let result = state.audit.apply_chain(&state.hosts, WallTime(day * DAY_NANOS), &report);
        result.map_or_else(Reply::Refused, |()| Reply::Done)
    }

    fn positions(state: &State) -> Vec<u64> {
        state.audit.chain_marks().map(|(_, mark)| mark.round.position).collect()
    }

    #[test]
    fn the_first_of_each_day_stays_and_one_that_went_missing() {
        let mut state = State::new(StateConfig::default());
        let reports = [(0, false), (0, false), (1, false), (1, false), (1, true), (1, true), (1, true)];
        for (position, (day, is_broken)) in (1..).zip(reports) {
            report(&mut state, 0, day, position, is_broken);
        }
        assert_eq!(positions(&restore(image(&state)).unwrap()), [1, 3, 4, 7]);
        for day in 2..=366 {
            report(&mut state, 0, day, 100, false);
        }
        assert_eq!(positions(&state)[..3], [3, 4, 100]);
    }

    #[test]
    fn a_new_metalogger_displaces_no_recent_marks() {
        let mut state = State::new(StateConfig::default());
        for name in 0..CHAINS_MAX {
            assert_eq!(report(&mut state, name, 0, 1, false), Reply::Done);
        }
        assert_eq!(report(&mut state, CHAINS_MAX, 366, 1, false), Reply::Refused(Refusal::NoSpace));
        assert_eq!(report(&mut state, CHAINS_MAX, 367, 1, false), Reply::Done);
        assert_eq!(positions(&state).len(), CHAINS_MAX);
    }
}
