//! Checks the invariants of delegations and tenures.

use crate::State;
use mooseng_core::id::IdKind;

impl State {
    pub(crate) fn check_delegations(&self) -> Result<(), String> {
        for (&session, tenure) in self.tenures.iter() {
            let count = self.delegations_of(session).count();
            if !self.has_session(session) || count == 0 || count != tenure.count as usize {
                return Err(format!("{session} has {count} delegations and {tenure:?}, or does not exist"));
            }
        }
        for (&directory, delegation) in self.delegations.iter() {
            let session = delegation.session;
            let mut entries_left = usize::MAX;
            let is_alone = if delegation.is_spare {
                self.owns(directory) && !self.may_allocate(directory) && !self.inodes.contains(&directory)
            } else {
                self.coverable(session, directory, &mut entries_left).is_some()
            };
            if self.tenure(session) == 0 || !is_alone {
                return Err(format!("{directory} is delegated to {session}, which does not have it alone"));
            }
            for range in &delegation.ids {
                let slot = range.first.slot();
                let end = range.first.counter() + u64::from(range.count);
                let is_reserved =
                    self.next_id(0, IdKind::File, slot).is_none_or(|next| end <= next.counter());
                if range.count == 0
                    || !is_reserved
                    || !self.owns_slot(slot)
                    || self.inodes.contains(&range.first)
                {
                    return Err(format!("{directory} has ids that are not reserved for it: {range:?}"));
                }
            }
        }
        let mut rebuilt = self.clone();
        rebuilt.rebuild_delegation_indexes();
        if rebuilt.budgets() != self.budgets()
            || !rebuilt.delegated_to.iter().eq(self.delegated_to.iter())
            || !rebuilt.reserved_ids.iter().eq(self.reserved_ids.iter())
            || !rebuilt.ended_directories.iter().eq(self.ended_directories.iter())
        {
            return Err("the indexes of delegations differ from their records".into());
        }
        Ok(())
    }
}
