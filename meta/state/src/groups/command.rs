//! The commands by which groups work together.

use crate::command::{CommandKind, SlotCommand};
use crate::delegations::BatchTerms;
use crate::exports::AccessKeys;
use crate::{
    Age, CallId, CommitRecord, Evidence, Fact, IntentId, Item, LayoutCommand, Nonce, TransactionId, fields,
};
use mooseng_core::delegation::LateTerms;
use mooseng_core::id::{GroupId, InodeId, SessionId};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GroupCommand {
    /// Copies a session of the root group, as the cluster map at the root group's log index `map_index` has it.
    ///
    /// Refused with `Conflict` if this group has ended sessions by a newer map, or has an earlier session with this
    /// nonce. That one has ended at the root group.
    RegisterSession {
        session: SessionId,
        nonce: Nonce,
        caches: bool,
        map_index: u64,
    },
    /// Removes sessions that have ended according to the cluster map at `map_index`.
    EndSessions {
        sessions: Vec<SessionId>,
        map_index: u64,
    },
    /// Copies the root group's keys of tags and capabilities.
    CopyKeys(AccessKeys),
    CopyExport(Box<crate::exports::ExportCopy>),
    /// Repeats a revocation that the root group has logged by `map_index`.
    RevokeExport {
        principal: u64,
        map_index: u64,
    },
    /// The leader pauses after this entry. The group holds its slices for `backup`.
    Barrier {
        backup: Option<u64>,
    },
    /// Stops holding slices for the backups that have ended.
    EndBackups(crate::HeldBackups),
    Layout(crate::LayoutCommand),
    /// Makes a group that has nothing left refuse slots for ever.
    Close,
    /// Carries totals and allowances between groups.
    Borders(crate::quota::BorderCommand),
    Owners(crate::owner_quota::OwnerCommand),
    Prepare(Prepare),
    Resolve(Resolution),
    /// Ends the loans that a group has returned, unless they were reserved or renewed since.
    EndLoans {
        sender: GroupId,
        returns: Vec<crate::LoanReturn>,
    },
    /// Deletes the returns that their lenders have accepted.
    ForgetReturns(Vec<crate::LoanReturn>),
    Slots(SlotCommand),
    Snapshots(crate::snapshots::SnapshotCommand),
    /// Deletes the commit records of intents that are resolved.
    Forget {
        intents: Vec<IntentId>,
    },
}

/// Locks all items or none. With a name it also locks the name's inode, if this group owns that.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Prepare {
    pub call: CallId,
    pub age: Age,
    /// The requester. Its own directory delegations are recalled, but never revoked.
    pub session: SessionId,
    pub items: Vec<Item>,
    /// An id to reserve and lock for a new directory. The participant's leader chooses it.
    pub new_inode: Option<InodeId>,
}

/// The final outcome of a transaction for one intent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Resolution {
    pub transaction: TransactionId,
    pub intent: IntentId,
    /// `None` if the transaction was aborted or refused, or changes nothing under this intent.
    pub commit: Option<CommitRecord>,
}

/// What the leader adds to a client's change if the group's own state does not suffice.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Plan {
    /// The id of a new directory. It determines the directory's group.
    pub new_inode: Option<InodeId>,
    /// The transaction that this entry decides. Evidence needs one.
    pub transaction: Option<TransactionId>,
    pub evidence: Vec<Evidence>,
    /// The parents of directories in other groups. A move relies on one only if the evidence has its pin.
    pub parents: BTreeMap<InodeId, InodeId>,
    /// The inodes of a volume that the leader has recalled, beyond those of the operation.
    pub recalled: BTreeSet<InodeId>,
    /// The counts of replacements that the inodes of the operation must still have, in their order.
    pub replacements: Vec<u32>,
    /// The session's lock epoch in the volume, as far as its client knows it.
    pub lock_epoch: u64,
    /// For a batch. `None` stands for the default terms.
    pub batch: Option<BatchTerms>,
    pub late: Option<LateTerms>,
}

impl Plan {
    pub(crate) fn facts(&self) -> BTreeMap<&Item, (IntentId, &Fact)> {
        let facts = self.evidence.iter().flat_map(|one| one.facts.iter().map(|fact| (one.intent, fact)));
        facts.map(|(intent, fact)| (&fact.item, (intent, fact))).collect()
    }
}

fields!(enum GroupCommand {
    1 => RegisterSession { session, nonce, caches, map_index },
    2 => EndSessions { sessions, map_index },
    60 => CopyKeys(keys),
    61 => CopyExport(copy),
    62 => RevokeExport { principal, map_index },
    40 => Layout(command),
    188 => Close,
    6 => Borders(command),
    236 => Owners(command),
    7 => Barrier { backup },
    8 => EndBackups(held),
    3 => Prepare(prepare),
    4 => Resolve(resolution),
    152 => EndLoans { sender, returns },
    153 => ForgetReturns(returns),
    20 => Slots(command),
    223 => Snapshots(command),
    5 => Forget { intents },
});
fields!(struct Plan { new_inode, transaction, evidence, parents, recalled, replacements, lock_epoch, batch, late });
fields!(struct Prepare { call, age, session, items, new_inode });
fields!(struct Resolution { transaction, intent, commit });

impl From<LayoutCommand> for CommandKind {
    fn from(command: LayoutCommand) -> Self {
        Self::Groups(GroupCommand::Layout(command))
    }
}
