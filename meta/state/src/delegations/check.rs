//! Checks the invariants of delegations and tenures.

use crate::State;
use mooseng_core::id::IdKind;

impl State {
    pub(crate) fn check_delegations(&self) -> Result<(), String> {
        for (&session, tenure) in self.delegations.tenures.iter() {
            let count = self.delegations.of_session(session).count();
            if !self.sessions.contains(session) || count == 0 || count != tenure.count as usize {
                return Err(format!("{session} has {count} delegations and {tenure:?}, or does not exist"));
            }
        }
        for (&directory, delegation) in self.delegations.records.iter() {
            let session = delegation.session;
            let mut entries_left = usize::MAX;
            let is_alone = if delegation.is_spare {
                self.layout.owns(directory)
                    && !self.may_allocate(directory)
                    && !self.namespace.inodes().contains(&directory)
            } else {
                self.coverable(session, directory, &mut entries_left).is_some()
            };
            if self.delegations.tenure(session) == 0 || !is_alone {
                return Err(format!("{directory} is delegated to {session}, which does not have it alone"));
            }
            for range in &delegation.ids {
                let slot = range.first.slot();
                let end = range.first.counter() + u64::from(range.count);
                let is_reserved =
                    self.next_id(0, IdKind::File, slot).is_none_or(|next| end <= next.counter());
                let is_used = self.namespace.inodes().contains(&range.first);
                if range.count == 0 || !is_reserved || !self.layout.owns_slot(slot) || is_used {
                    return Err(format!("{directory} has ids that are not reserved for it: {range:?}"));
                }
            }
        }
        let mut rebuilt = self.clone();
        rebuilt.delegations.rebuild_indexes();
        if rebuilt.delegations.budgets() != self.delegations.budgets()
            || !rebuilt.delegations.delegated_to.iter().eq(self.delegations.delegated_to.iter())
            || !rebuilt.delegations.reserved_ids.iter().eq(self.delegations.reserved_ids.iter())
            || !rebuilt.delegations.ended_directories.iter().eq(self.delegations.ended_directories.iter())
        {
            return Err("the indexes of delegations differ from their records".into());
        }
        Ok(())
    }
}
