//! The messages between the leaders of two groups.

use mooseng_core::id::{InodeId, Slot};
use mooseng_core::slot_table::Ownership;
use mooseng_core::time::Stamp;
use mooseng_meta_state::command::{Prepare, Resolution};
use mooseng_meta_state::{CallId, Evidence, IntentId, LoanReturn, TransactionId, fields};
use std::collections::BTreeMap;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Message {
    /// Asks for the parents from a directory upwards, as far as the group owns them. This locks nothing.
    Walk {
        call: CallId,
        directory: InodeId,
    },
    Parents {
        call: CallId,
        parents: BTreeMap<InodeId, InodeId>,
    },
    /// With `allocates`, the participant also reserves an id for a new directory.
    Prepare {
        prepare: Prepare,
        allocates: bool,
    },
    Prepared {
        call: CallId,
        evidence: Evidence,
        /// The latest time that the participant knows.
        stamp: Stamp,
    },
    /// Refuses a `Walk` or a `Prepare`.
    Declined {
        call: CallId,
        obstacle: Obstacle,
    },
    Resolve(Resolution),
    /// Precedes the refusal of a call about a slot that the group does not own.
    Moved {
        slot: Slot,
        owner: Ownership,
    },
    /// The participant has applied a commit record.
    Resolved(IntentId),
    /// Gives borrowed slices back to their lender.
    Return(Vec<LoanReturn>),
    /// The lender has accepted these returns.
    Returned(Vec<LoanReturn>),
    /// `query` names the evaluation of a read, which no reply to an earlier question may confirm.
    GetOutcome {
        transaction: TransactionId,
        intent: IntentId,
        query: Option<TransactionId>,
    },
    /// The transaction is pending if there is no resolution.
    Outcome {
        intent: IntentId,
        query: Option<TransactionId>,
        resolution: Option<Resolution>,
    },
}

/// Why a group does not take a request now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Obstacle {
    /// An older transaction is in the way, the plan is outdated, or the group is overloaded.
    Busy,
    /// The group must recall leases first. The transaction releases its intents meanwhile.
    Recalling,
    /// The group does not own an item's slot.
    WrongGroup,
    /// The operation would grow a state whose disk is full, or no inode id is left. The change ends.
    NoSpace,
}

fields!(enum Message {
    1 => Walk { call, directory },
    2 => Parents { call, parents },
    3 => Prepare { prepare, allocates },
    4 => Prepared { call, evidence, stamp },
    5 => Declined { call, obstacle },
    6 => Resolve(resolution),
    7 => Resolved(intent),
    152 => Return(returns),
    153 => Returned(returns),
    20 => Moved { slot, owner },
    8 => GetOutcome { transaction, intent, query },
    9 => Outcome { intent, query, resolution },
});
fields!(enum Obstacle { 1 => Busy, 2 => Recalling, 3 => WrongGroup, 4 => NoSpace, });

impl Message {
    /// Must the receiver confirm its leadership first, as for a linearizable read?
    ///
    /// A read may trust an abort only if the intent still stands. A deposed leader cannot know that: its successor may
    /// have applied the commit, whose record the coordinator has then deleted.
    pub fn needs_confirmed_leader(&self) -> bool {
        match self {
            Self::GetOutcome { .. } => true,
            Self::Outcome { query: Some(_), resolution: Some(resolution), .. } => resolution.commit.is_none(),
            _ => false,
        }
    }

    /// The reply of a group that is removed. It had no slot, no intent and no commit record, so this is certain.
    pub fn reply_of_removed_group(&self) -> Option<Self> {
        match *self {
            Self::Walk { call, .. } | Self::Prepare { prepare: Prepare { call, .. }, .. } => {
                Some(Self::Declined { call, obstacle: Obstacle::WrongGroup })
            }
            Self::Resolve(Resolution { intent, commit: Some(_), .. }) => Some(Self::Resolved(intent)),
            Self::GetOutcome { transaction, intent, query } => {
                let resolution = Some(Resolution { transaction, intent, commit: None });
                Some(Self::Outcome { intent, query, resolution })
            }
            _ => None,
        }
    }
}
