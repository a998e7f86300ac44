//! Lets the `Resolve` of a removed file share the sync of the group's next entry.
//!
//! In a series of removals, that entry is the next `Prepare`. It would otherwise wait for the sync of the `Resolve`, and
//! then for its own. The intent protects the file meanwhile.

use super::{Context, TransactionLeader};
use mooseng_core::time::Instant;
use mooseng_meta_state::CommitRecord;
use mooseng_meta_state::command::{GroupCommand, Resolution};
use std::time::Duration;

/// How long a `Resolve` waits for another entry.
const DELAY_MAX: Duration = Duration::from_millis(2);

/// The committed removals whose `Resolve` is not proposed yet.
#[derive(Default)]
pub(super) struct DelayedRemovals {
    resolutions: Vec<Resolution>,
    until: Option<Instant>,
}

impl TransactionLeader {
    /// Delays only a removal. After any other change, the program is likely to use the locked inodes at once.
    pub(super) fn propose_or_delay(&mut self, cx: &mut Context<'_>, resolution: Resolution) {
        let has_one_item = cx.state.transactions.intent_items(resolution.intent).len() == 1;
        if has_one_item && resolution.commit.as_ref().is_some_and(CommitRecord::unlinks) {
            self.removals.resolutions.push(resolution);
            self.removals.until.get_or_insert(cx.now + DELAY_MAX);
        } else {
            cx.propose(GroupCommand::Resolve(resolution));
        }
    }

    /// Ends the delay. The driver calls this before it appends other entries to the log.
    pub fn propose_removals(&mut self, cx: &mut Context<'_>) {
        for resolution in std::mem::take(&mut self.removals).resolutions {
            cx.propose(GroupCommand::Resolve(resolution));
        }
    }

    /// The removals are due at once if any request waits for an intent.
    pub(super) fn removals_due(&self) -> Option<Instant> {
        let until = self.removals.until?;
        let is_awaited = !self.reads.is_empty() || self.has_blocked_change() || self.has_blocked_prepare();
        Some(if is_awaited { Instant::ZERO } else { until })
    }

    pub(super) fn tick_removals(&mut self, cx: &mut Context<'_>) {
        if self.removals_due().is_some_and(|due| due <= cx.now) {
            self.propose_removals(cx);
        }
    }
}
