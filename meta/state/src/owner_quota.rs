//! Quotas of users and groups. Each metadata group has a *cap* for each such owner: the quota, and the owner's use in
//! all other groups. The root group's caps define the quotas, and its leader keeps all caps current.

mod cap;
mod enforce;
mod reports;

#[cfg(test)]
mod tests;

pub use cap::{CapUpdate, OwnerCap};
pub use reports::{CapReport, CapReporter, CapRow, OwnerPage, ReportId};

use crate::command::{CommandKind, GroupCommand};
use crate::namespace::inode_table::{Charge, OwnerSums};
use crate::subject::subject;
use crate::{Result, SmallTable, State, StateTable, fields};
use mooseng_core::id::GroupId;
use mooseng_core::namespace::{Quota, QuotaLimits, Refusal};
use mooseng_core::owner::{OWNER_QUOTAS_MAX, Owner, OwnerUse};
use mooseng_meta_store::keyed_records;
use mooseng_meta_store::tree::Tree;

subject! {
    /// The quotas of users and groups.
    pub struct OwnerQuotas {
        tables {
            owner_caps: StateTable<OwnerCap>,
            owner_quotas_used: SmallTable<OwnerQuotasUsed>,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OwnerCommand {
    /// Replaces or removes a quota in the root group. As on Linux, this restarts a grace period.
    SetQuota {
        owner: Owner,
        limits: QuotaLimits,
    },
    UpdateCaps(Vec<CapUpdate>),
}

/// The log index of the last `SetQuota`. Without this record, no group has a cap, and the leader asks none.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct OwnerQuotasUsed(u64);

fields!(enum OwnerCommand {
    1 => SetQuota { owner, limits },
    2 => UpdateCaps(updates),
});
fields!(struct OwnerQuotasUsed { 0 });
keyed_records! {
    236 => OwnerCap: Owner,
    237 => OwnerQuotasUsed: (),
}

impl From<OwnerCommand> for CommandKind {
    fn from(command: OwnerCommand) -> Self {
        Self::Groups(GroupCommand::Owners(command))
    }
}

impl OwnerQuotas {
    pub fn has_had_any(&self) -> bool {
        !self.owner_quotas_used.is_empty()
    }

    pub fn cap(&self, owner: Owner) -> Option<OwnerCap> {
        self.owner_caps.get(&owner).copied()
    }

    pub fn caps(&self) -> impl Iterator<Item = (Owner, OwnerCap)> {
        self.owner_caps.iter().map(|(owner, cap)| (*owner, *cap))
    }
}

impl State {
    /// How many owners exceed a soft limit or have reached a hard one.
    pub fn owners_over_limit(&self) -> usize {
        let caps = self.owner_quotas.caps();
        caps.filter(|(owner, cap)| cap.is_over_limit(self.namespace.owner_use(*owner))).count()
    }

    pub(crate) fn apply_owners(&mut self, command: &OwnerCommand) -> Result<()> {
        match command {
            OwnerCommand::SetQuota { owner, limits } => return self.set_owner_quota(*owner, *limits),
            OwnerCommand::UpdateCaps(updates) => {
                for update in updates {
                    if update.replaces(self.owner_quotas.cap(update.owner)) {
                        self.set_cap(update.owner, update.cap);
                    }
                }
            }
        }
        Ok(())
    }

    fn set_owner_quota(&mut self, owner: Owner, limits: QuotaLimits) -> Result<()> {
        if self.layout.group() != GroupId::ROOT || !limits.is_valid() {
            return Err(Refusal::Invalid);
        }
        if limits.is_unlimited() {
            self.set_cap(owner, None);
            return Ok(());
        }
        let old = self.owner_quotas.cap(owner);
        if old.is_none() && self.owner_quotas.owner_caps.len() >= OWNER_QUOTAS_MAX {
            return Err(Refusal::NoSpace);
        }
        self.owner_quotas.owner_quotas_used.insert((), OwnerQuotasUsed(self.applied()));
        let quota = Quota { limits, ..Quota::default() };
        self.set_cap(owner, Some(OwnerCap { quota, ..old.unwrap_or_default() }));
        Ok(())
    }

    fn set_cap(&mut self, owner: Owner, cap: Option<OwnerCap>) {
        match cap {
            Some(cap) => self.owner_quotas.owner_caps.insert(owner, cap),
            None => self.owner_quotas.owner_caps.remove(&owner),
        };
        self.namespace.set_threshold(owner, cap.map(OwnerCap::threshold));
    }

    pub(crate) fn rebuild_owner_thresholds(&mut self) {
        for (owner, cap) in self.owner_quotas.owner_caps.iter() {
            self.namespace.set_threshold(*owner, Some(cap.threshold()));
        }
    }

    /// Corrects the use elsewhere by the sums of a slot that has come or gone, so that its inodes still count once.
    pub(crate) fn shift_caps(
        &mut self,
        sums: &Tree<Owner, OwnerUse>,
        shift: fn(OwnerUse, OwnerUse) -> OwnerUse,
    ) {
        if self.owner_quotas.owner_caps.is_empty() {
            return;
        }
        for (owner, moved) in sums.iter() {
            if let Some(cap) = self.owner_quotas.cap(*owner) {
                self.set_cap(*owner, Some(OwnerCap { elsewhere: shift(cap.elsewhere, *moved), ..cap }));
            }
        }
    }

    pub(crate) fn check_owner_sums(&self) -> Result<(), String> {
        self.namespace.inodes().owner_sums.check()?;
        let mut sums = OwnerSums::default();
        for (id, inode) in self.namespace.inodes().iter() {
            if let Some(charge) = Charge::of(*id, inode) {
                charge.owners.into_iter().for_each(|owner| sums.add(id.slot(), owner, charge.used()));
            }
        }
        if sums != self.namespace.inodes().owner_sums {
            return Err("the sums of the owners differ from their inodes".into());
        }
        let mut rebuilt = self.clone();
        rebuilt.rebuild_owner_thresholds();
        if !rebuilt.namespace.inodes().near_limit().iter().eq(self.namespace.inodes().near_limit().iter()) {
            return Err("the index of the owners near a limit differs from their caps".into());
        }
        Ok(())
    }
}

/// Gives the groups of a new generation exact caps. The root group comes first.
pub(crate) fn renew_caps(states: &mut [State]) {
    for (owner, cap) in Vec::from_iter(states[0].owner_quotas.caps()) {
        let uses = states.iter().map(|state| state.namespace.owner_use(owner));
        let total = uses.fold(OwnerUse::default(), OwnerUse::saturating_add);
        for state in states.iter_mut() {
            let elsewhere = total.saturating_sub(state.namespace.owner_use(owner));
            state.set_cap(owner, Some(OwnerCap { elsewhere, ..cap }));
        }
    }
}
