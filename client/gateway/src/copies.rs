//! Decides when a voter of a strong volume may resync. No election can use its copy meanwhile. Pure.

use crate::election::voters;
use crate::members::Observations;
use mooseng_volume::{MemberStatus, Mode};

/// Whether the safe changes of this member survive the loss of any minority without its copy.
pub(crate) fn is_dispensable(own: &MemberStatus, home: &MemberStatus, heard: &Observations) -> bool {
    let voters = voters(home);
    if own.mode != Mode::Strong || !voters.contains_key(&own.progress.member) {
        return true;
    }
    // As in an election, a voter with at least this position has all that this member has helped to make safe.
    // The order is strict, so no two voters rely on each other, and an old report is as good as a new one.
    let rank = (own.progress.position, own.region);
    let ahead = heard.iter().filter(|(region, seen)| {
        **region != home.region
            && voters.get(&seen.progress.member) == Some(*region)
            && seen.progress.phase.takes_part()
            && !seen.progress.lacks_data
            && (seen.progress.position, **region) > rank
    });
    let copies = 1 + ahead.count();
    2 * copies >= voters.len() || lacks_safe_change(own, home)
}

/// A majority without this member has such a change, and all before it.
fn lacks_safe_change(own: &MemberStatus, home: &MemberStatus) -> bool {
    let position = own.progress.position;
    let home = &home.progress;
    home.safe > position.number || (home.safe == home.position.number && home.position > position)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::tests::{at, heard, member, status};
    use mooseng_volume::Phase;

    fn voter(region: u8, epoch: u64, number: u64) -> MemberStatus {
        let mut voter = status(Mode::Strong, region);
        voter.progress.position.epoch.number = epoch;
        voter.progress.position.number = number;
        voter
    }

    #[test]
    fn a_deposed_home_keeps_its_copy_until_the_third_voter_has_caught_up() {
        let own = voter(1, 1, 9);
        let home = voter(0, 2, 6);
        let may_resync = |third: &MemberStatus| is_dispensable(&own, &home, &heard(at(0), &[&home, third]));
        assert!(!may_resync(&voter(2, 1, 4)));
        let mut third = voter(2, 2, 6);
        assert!(may_resync(&third));
        third.progress.phase = Phase::Filling;
        assert!(!may_resync(&third));
    }

    #[test]
    fn a_silent_voter_counts_only_through_a_safe_change_that_this_member_lacks() {
        for (safe, last, expected) in [(5, 6, false), (6, 6, true), (9, 12, false), (10, 12, true)] {
            let mut home = voter(0, 2, last);
            home.progress.safe = safe;
            assert_eq!(is_dispensable(&voter(1, 1, 9), &home, &Observations::new()), expected);
        }
    }

    #[test]
    fn exactly_one_of_two_diverged_voters_goes_first() {
        let home = voter(0, 2, 6);
        let one = voter(1, 1, 9);
        for number in [8, 9, 10] {
            let other = voter(2, 1, number);
            assert_eq!(is_dispensable(&one, &home, &heard(at(0), &[&other])), number >= 9);
            assert_eq!(is_dispensable(&other, &home, &heard(at(0), &[&one])), number < 9);
        }
    }

    #[test]
    fn the_removal_of_this_voter_or_the_silent_one_ends_the_wait() {
        for removed in [1, 2] {
            let mut home = voter(0, 2, 6);
            home.members.remove(&member(removed));
            assert!(is_dispensable(&voter(1, 1, 9), &home, &Observations::new()));
        }
    }
}
