//! Compares changes with the caps. Call these checks before those of directory quotas, which spend allowances.

use crate::namespace::inode_table::Charge;
use crate::{Inode, Namespace, OwnerQuotas, Payer, Result, State};
use mooseng_core::export::Squash;
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::{AttrChange, FileExtent, Refusal};
use mooseng_core::owner::{Owner, OwnerFilter};
use mooseng_core::time::WallTime;
use mooseng_core::{plant, probe};

/// Max extents that the search for holes visits in one write. Any further range counts as a hole.
const VISITED_MAX: usize = 4_096;

impl OwnerQuotas {
    fn check_charge(
        &self,
        namespace: &Namespace,
        before: Option<Charge>,
        after: Charge,
        time: WallTime,
    ) -> Result<()> {
        for owner in after.owners {
            let Some(cap) = self.cap(owner) else { continue };
            let counted = before.filter(|before| before.owners.contains(&owner)).map(Charge::used);
            let gain = after.used().saturating_sub(counted.unwrap_or_default());
            if cap.forbids(namespace.owner_use(owner), gain, time) {
                probe!("the quota of an owner refuses a change");
                return Err(Refusal::OwnerQuotaExceeded);
            }
        }
        Ok(())
    }

    /// For the answer to a batch.
    pub(crate) fn owners_near_limit(&self, namespace: &Namespace) -> Option<OwnerFilter> {
        (!self.owner_caps.is_empty())
            .then(|| namespace.inodes().near_limit().iter().map(|(owner, ())| *owner).collect())
    }
}

impl State {
    pub(crate) fn check_owners_of_new(&self, id: InodeId, inode: &Inode, time: WallTime) -> Result<()> {
        match Charge::of(id, inode) {
            Some(charge) if self.enforces_caps() && plant!("new-inode-ignores-owner-quota", true, false) => {
                self.owner_quotas.check_charge(&self.namespace, None, charge, time)
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn check_owners_of_change(
        &self,
        inode: InodeId,
        change: &AttrChange,
        time: WallTime,
    ) -> Result<()> {
        let Some(before) = self.enforced_charge(inode) else { return Ok(()) };
        let [user, group] = before.owners;
        let owners = [change.uid.map_or(user, Owner::User), change.gid.map_or(group, Owner::Group)];
        let bytes =
            change.size.map_or(before.bytes, |size| size.saturating_add(self.namespace.xattr_bytes(inode)));
        self.owner_quotas.check_charge(&self.namespace, Some(before), Charge { owners, bytes }, time)
    }

    pub(crate) fn check_owners_of_growth(&self, inode: InodeId, growth: u64, time: WallTime) -> Result<()> {
        let Some(before) = self.enforced_charge(inode) else { return Ok(()) };
        let after = Charge { bytes: before.bytes + growth, ..before };
        self.owner_quotas.check_charge(&self.namespace, Some(before), after, time)
    }

    /// Checks a write of `extents` that makes the file at least `end` bytes long.
    ///
    /// Each group can accept a `truncate` to the whole limit at the same time. So above a hard limit, holes stay empty.
    pub(crate) fn check_owners_of_write(
        &self,
        file: InodeId,
        extents: &[FileExtent],
        end: u64,
        time: WallTime,
    ) -> Result<()> {
        let Some(before) = self.enforced_charge(file) else { return Ok(()) };
        let bytes = before.bytes.max(end.saturating_add(self.namespace.xattr_bytes(file)));
        self.owner_quotas.check_charge(&self.namespace, Some(before), Charge { bytes, ..before }, time)?;
        let is_above = |owner| {
            self.owner_quotas
                .cap(owner)
                .is_some_and(|cap| cap.exceeds_hard_bytes(self.namespace.owner_use(owner)))
        };
        if before.owners.into_iter().any(is_above) && self.fills_hole(file, extents) {
            return Err(Refusal::OwnerQuotaExceeded);
        }
        Ok(())
    }

    fn enforces_caps(&self) -> bool {
        !self.owner_quotas.owner_caps.is_empty() && self.current.payer == Payer::AllQuotas
    }

    fn enforced_charge(&self, inode: InodeId) -> Option<Charge> {
        if self.enforces_caps() { Charge::of(inode, self.namespace.inodes().get(&inode)?) } else { None }
    }

    fn fills_hole(&self, file: InodeId, extents: &[FileExtent]) -> bool {
        if self.namespace.inodes().get(&file).is_some_and(|inode| inode.covered() == inode.size()) {
            return false;
        }
        let mut visits_left = VISITED_MAX;
        extents.iter().any(|new| {
            let mut covered_to = new.offset;
            for old in self.extents_in(file, new.offset, new.end()) {
                if old.offset > covered_to || visits_left == 0 {
                    break;
                }
                covered_to = old.end();
                visits_left -= 1;
            }
            covered_to < new.end()
        })
    }

    /// The owners to which an export squashes all users. Any other mount can claim any owner, so it must be trusted.
    pub(crate) fn forced_owners(&self, session: SessionId) -> Option<[Owner; 2]> {
        let rule = self.session_rule(session)?;
        (rule.squash == Squash::All).then(|| Owner::both(rule.uid, rule.gid))
    }

    /// Such a session gets no delegation and no refill.
    pub(crate) fn is_squashed_near_limit(&self, session: SessionId) -> bool {
        let near_limit = self.namespace.inodes().near_limit();
        !near_limit.is_empty()
            && self.forced_owners(session).iter().flatten().any(|owner| near_limit.contains(owner))
    }
}
