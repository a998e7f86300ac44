//! Decides whether a change that a quota has refused is tried again. Pure.
//!
//! Bytes that another group has freed still count for a short time, and a refused write-back loses its data. A
//! removed file also counts until the leader has collected it.

use mooseng_core::id::Slot;
use mooseng_core::namespace::{ContentChange, Op, Outcome, Refusal, Subject};
use mooseng_core::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Well below a lease, because a recall may wait for the change.
const WAIT_MAX: Duration = Duration::from_millis(1_500);
/// After a vain wait, refusals are final for this long. Otherwise a copy into a full quota would wait for each file.
const FINAL_FOR: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct QuotaRetries {
    /// When the last vain wait in each slot ended, unless this mount has freed or renamed anything since.
    gave_up: BTreeMap<Slot, Instant>,
}

impl QuotaRetries {
    /// `refused` keeps the time of this change's first refusal.
    pub(super) fn is_due(
        &mut self,
        op: &Op,
        outcome: &Outcome,
        refused: &mut Option<Instant>,
        now: Instant,
    ) -> bool {
        match (outcome, op.shape().subject) {
            (Err(Refusal::QuotaExceeded | Refusal::OwnerQuotaExceeded), _)
                if refused.is_some()
                    || self.gave_up.get(&op.slot()).is_none_or(|at| now >= *at + FINAL_FOR) =>
            {
                if now < *refused.get_or_insert(now) + WAIT_MAX {
                    return true;
                }
                self.gave_up.insert(op.slot(), now);
            }
            (Ok(_), Subject::Rename | Subject::Removal | Subject::Contents(ContentChange::Resize(_))) => {
                self.gave_up.clear()
            }
            _ => {}
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::InodeId;
    use mooseng_core::namespace::{Answer, Name};

    #[test]
    fn a_full_quota_delays_one_change_until_space_may_be_free() {
        let (mut retries, mut now) = (QuotaRetries::default(), Instant::ZERO);
        let mut count = |op: &Op, outcome: Outcome, idle: Duration| {
            let (mut refused, mut count) = (None, 0);
            now = now + idle;
            while retries.is_due(op, &outcome, &mut refused, now) {
                (now, count) = (now + RETRY_PAUSE, count + 1);
            }
            count
        };
        let grow = &Op::Lengthen { inode: InodeId::ROOT, size: 1 };
        let counts =
            [RETRY_PAUSE, RETRY_PAUSE, FINAL_FOR].map(|idle| count(grow, Err(Refusal::QuotaExceeded), idle));
        assert_eq!(counts, [15, 0, 15]);
        count(
            &Op::Unlink { parent: InodeId::ROOT, name: Name::new("a").unwrap(), expected: None },
            Ok(Answer::Done),
            RETRY_PAUSE,
        );
        assert_eq!(count(grow, Err(Refusal::QuotaExceeded), RETRY_PAUSE), 15);
    }
}
