//! The unused ids of tenures that have ended. A mount that commits its queue late gives them to its new files, because
//! programs know those files by them.
//!
//! An id leaves its record when a file gets it, so none is used twice. A file whose id is not here gets a new one.

use crate::store::field::keyed_records;
use crate::{State, fields};
use mooseng_core::delegation::{IdRange, LateTerms};
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::limit;

/// Max ended tenures that a group remembers. Dead mounts never come back for theirs.
const ENDED_TENURES_MAX: usize = 256;

/// The log index at which a tenure has ended, and its number.
type EndedKey = (u64, u64);

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct EndedTenure {
    /// The principal of its session.
    owner: u64,
    /// No range is empty.
    ids: Vec<IdRange>,
}

fields!(struct EndedTenure { owner, ids });
keyed_records! { 212 => EndedTenure: EndedKey, }

impl State {
    /// Call this while the session and its delegations exist.
    pub(super) fn keep_unused_ids(&mut self, session: SessionId) {
        let held = self.delegations_of(session).filter_map(|directory| self.delegations.get(&directory));
        let ids = Vec::from_iter(held.flat_map(|delegation| delegation.ids.iter().copied()));
        let Some(owner) = self.session_owner(session).filter(|_| !ids.is_empty()) else { return };
        self.ended_tenures
            .insert((self.applied(), self.tenure(session)), EndedTenure { owner: owner.0, ids });
        if self.ended_tenures.len() > limit!(ENDED_TENURES_MAX, 1)
            && let Some((&oldest, _)) = self.ended_tenures.first()
        {
            self.ended_tenures.remove(&oldest);
        }
    }

    /// The id that a late change may give to a new file in `parent`.
    pub(crate) fn late_id(&self, session: SessionId, terms: &LateTerms, parent: InodeId) -> Option<InodeId> {
        let id = terms.created?;
        let (_, ended) = self.ended_tenure(terms.tenure)?;
        let is_own = self.session_rule(session).is_none()
            || self.session_owner(session).is_some_and(|owner| owner.0 == ended.owner);
        // A resync may have set back the counter of a volume.
        let is_reserved = ended.ids.iter().any(|range| range.after(id).is_some())
            && self.next_id(0, id.kind(), id.slot()).is_none_or(|next| id.counter() < next.counter())
            && self.reserving_directory(id).is_none()
            && !self.inodes.contains(&id);
        (is_own && is_reserved && self.owns(id) && id.volume() == parent.volume()).then_some(id)
    }

    /// Forgets an id that a file has got, and the earlier ones of its range.
    pub(crate) fn take_late_id(&mut self, tenure: u64, id: InodeId) {
        let Some((&key, _)) = self.ended_tenure(tenure) else { return };
        self.ended_tenures.change(&key, |ended| {
            ended.ids.iter_mut().for_each(|range| *range = range.after(id).unwrap_or(*range));
            ended.ids.retain(|range| range.count > 0);
        });
    }

    fn ended_tenure(&self, tenure: u64) -> Option<(&EndedKey, &EndedTenure)> {
        self.ended_tenures.iter_from(&(tenure, 0)).find(|((_, number), _)| *number == tenure)
    }
}
