//! Decides whether a change that a quota has refused is tried again.
//!
//! Bytes that another group has freed still count for a short time, and a refused write-back loses its data. A
//! removed file also counts until the leader has collected it. With one group, a refusal is final at once if the
//! names alone leave no space for the change.

use super::sessions::MountSessions;
use mooseng_core::env::timeout;
use mooseng_core::id::{InodeId, Slot};
use mooseng_core::namespace::{Answer, Caller, ContentChange, Name, Op, Outcome, Query, Refusal, Subject};
use mooseng_core::time::Instant;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Well below a lease, because a recall may wait for the change.
const WAIT_MAX: Duration = Duration::from_millis(1_500);
/// After a vain wait, refusals are final for this long. Otherwise a copy into a full quota would wait for each file.
const FINAL_FOR: Duration = Duration::from_secs(10);
/// Max time to find out whether a refusal is final.
const ASK_MAX: Duration = Duration::from_millis(500);
const NAMES_MAX: usize = 256;

#[derive(Default)]
pub(super) struct QuotaRetries {
    /// When the last vain wait in each slot ended, unless this mount has freed or renamed anything since.
    gave_up: BTreeMap<Slot, Instant>,
    /// The entries that were last created or looked up, with their directories. No query tells a file's directory.
    names: VecDeque<(InodeId, InodeId, Name)>,
}

impl QuotaRetries {
    pub(super) fn note_name(&mut self, inode: InodeId, parent: InodeId, name: &Name) {
        self.names.truncate(NAMES_MAX - 1);
        self.names.push_front((inode, parent, name.clone()));
    }

    /// A change that may free space makes the next refusal worth a wait.
    pub(super) fn note_success(&mut self, op: &Op, answer: &Answer) {
        let shape = op.shape();
        if let (Answer::Attr(attr), [Some((parent, name)), None]) = (answer, shape.names) {
            self.note_name(attr.inode, parent, name);
        }
        if matches!(
            shape.subject,
            Subject::Rename | Subject::Removal | Subject::Contents(ContentChange::Resize(_))
        ) {
            self.gave_up.clear();
        }
    }

    /// `refused` keeps the time of this change's first refusal.
    pub(super) fn is_due(
        &mut self,
        op: &Op,
        outcome: &Outcome,
        refused: &mut Option<Instant>,
        now: Instant,
    ) -> bool {
        match outcome {
            Err(Refusal::QuotaExceeded | Refusal::OwnerQuotaExceeded)
                if refused.is_some()
                    || self.gave_up.get(&op.slot()).is_none_or(|at| now >= *at + FINAL_FOR) =>
            {
                if now < *refused.get_or_insert(now) + WAIT_MAX {
                    return true;
                }
                self.gave_up.insert(op.slot(), now);
            }
            Ok(answer) => self.note_success(op, answer),
            Err(_) => {}
        }
        false
    }
}

/// The least that a change adds to a file of this size.
fn growth(op: &Op, size: u64) -> Option<u64> {
    let end = match (op, op.shape().subject) {
        (Op::Lengthen { size: end, .. }, _) => *end,
        (_, Subject::Contents(ContentChange::Resize(end))) => end,
        (_, Subject::Contents(ContentChange::Write { extents, append: true })) => {
            return extents.iter().map(|extent| u64::from(extent.length)).max();
        }
        (_, Subject::Contents(ContentChange::Write { extents, append: false })) => {
            extents.iter().map(|extent| extent.end()).max()?
        }
        _ => return None,
    };
    end.checked_sub(size)
}

impl MountSessions {
    /// Would a hard limit refuse this change even if all removed files were collected? False if that is unknown.
    pub(super) async fn is_refusal_final(&self, op: &Op) -> bool {
        // Totals that other groups or regions add to are late.
        let is_exact = self.slots.map().slots.is_single() && op.slot().volume().is_none();
        is_exact && matches!(timeout(&self.env, ASK_MAX, self.quota_without_space(op)).await, Ok(Some(_)))
    }

    /// A directory whose names leave no space for the change.
    async fn quota_without_space(&self, op: &Op) -> Option<InodeId> {
        let (mut directory, bytes, inodes) = self.need_of(op).await?;
        let exceeds = |hard: Option<u64>, used: u64, added: u64| {
            hard.is_some_and(|hard| added > hard.saturating_sub(used))
        };
        loop {
            // This query follows the mount's queued removals.
            let usage = self.query(&Caller::ROOT, &Query::Usage { directory }).await.ok()?;
            if let Answer::Usage { totals, quota: Some(quota), .. } = usage
                && (exceeds(quota.limits.bytes.hard, totals.bytes, bytes)
                    || exceeds(quota.limits.inodes.hard, totals.inodes(), inodes))
            {
                return Some(directory);
            }
            let above = self.query(&Caller::ROOT, &Query::Parent { directory }).await.ok()?;
            match above {
                Answer::Parent(parent) if parent != directory => directory = parent,
                _ => return None,
            }
        }
    }

    /// A directory to which the change adds, with the least bytes and inodes that it adds.
    async fn need_of(&self, op: &Op) -> Option<(InodeId, u64, u64)> {
        let Some(file) = op.written_file() else {
            let shape = op.shape();
            let is_new = matches!(shape.subject, Subject::NewDirectory | Subject::NewFile);
            return shape.names[0].filter(|_| is_new).map(|(parent, _)| (parent, 0, 1));
        };
        let known = self.quota_retries().names.iter().find(|(inode, ..)| *inode == file).cloned();
        let (_, parent, name) = known?;
        let session = self.current().await.ok()?;
        let found = session.query_committed(&Caller::ROOT, &Query::Lookup { parent, name }).await.ok()?;
        match found {
            Ok(Answer::Attr(attr)) if attr.inode == file => Some((parent, growth(op, attr.size)?, 0)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
