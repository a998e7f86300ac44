//! The possible states of the namespace: one model, or several if changes are uncertain. An uncertain change
//! takes effect at most once, at any time.

use crate::{Expected, Model, ModelLimits, NodeKey};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Caller, FileKind, Name, Op, Outcome};
use std::collections::BTreeSet;

/// The model stops checking above this many candidate states.
const CANDIDATES_MAX: usize = 64;

/// A directory's entries, with their inode ids where known.
pub(super) type Names = Vec<(Name, Option<InodeId>)>;

#[derive(Clone)]
struct PossibleState {
    model: Model,
    /// Changes that may still take effect.
    in_flight: Vec<(NodeKey, Caller, Op)>,
}

impl PossibleState {
    /// Returns the states reached by applying any subset of the in-flight changes in any order. Stops once
    /// there are more than `CANDIDATES_MAX`.
    fn expand(&self) -> Vec<PossibleState> {
        let (mut all, mut known) = (vec![self.clone()], BTreeSet::from([self.fingerprint()]));
        let mut next = 0;
        while next < all.len() && all.len() <= CANDIDATES_MAX {
            for number in 0..all[next].in_flight.len() {
                let mut later = all[next].clone();
                let (key, caller, op) = later.in_flight.remove(number);
                // Cannot fail, because there is no reply to check.
                let _ = later.model.apply_as(None, &caller, key, &op, None);
                if known.insert(later.fingerprint()) {
                    all.push(later);
                }
            }
            next += 1;
        }
        all
    }

    fn fingerprint(&self) -> (u128, Vec<NodeKey>) {
        (self.model.fingerprint(), self.in_flight.iter().map(|(key, ..)| *key).collect())
    }
}

pub(super) struct Candidates {
    all: Vec<PossibleState>,
    last_key: NodeKey,
}

impl Candidates {
    pub(super) fn new(limits: ModelLimits) -> Self {
        Self { all: vec![PossibleState { model: Model::new(limits), in_flight: Vec::new() }], last_key: 0 }
    }

    pub(super) fn has_given_up(&self) -> bool {
        self.all.is_empty()
    }

    fn next_key(&mut self) -> NodeKey {
        self.last_key += 1;
        self.last_key
    }

    /// Applies a completed change, ordered before or after each in-flight change.
    pub(super) fn change(&mut self, caller: &Caller, op: &Op, observed: &Outcome) -> Result<(), Expected> {
        let key = self.next_key();
        let expanded = Self::expand(&self.all);
        self.retain_matching(expanded, |model| model.apply_as(None, caller, key, op, Some(observed)))
    }

    /// Clears a file's set-id bits, before or after each in-flight change. A buffered write names no caller.
    pub(super) fn clear_set_id(&mut self, file: InodeId, caller: Option<&Caller>) {
        if self.all.iter().all(|candidate| candidate.in_flight.is_empty()) {
            return self.all.iter_mut().for_each(|candidate| candidate.model.clear_set_id(file, caller));
        }
        let cleared = self.retain_matching(Self::expand(&self.all), |model| {
            model.clear_set_id(file, caller);
            Ok(())
        });
        assert_eq!(cleared, Ok(()), "there is no reply to check");
    }

    /// Checks the reply to a query. A candidate that predicts the whole reply leaves its changes in flight.
    /// One that learns a version or a time from the reply may also have learned the result of such a change.
    pub(super) fn check_query(
        &mut self,
        mut answer: impl FnMut(&mut Model) -> Result<(), Expected>,
    ) -> Result<(), Expected> {
        if let [PossibleState { model, in_flight }] = &mut self.all[..]
            && in_flight.is_empty()
        {
            return answer(model);
        }
        let (mut tried, mut left) = (Vec::new(), Vec::new());
        for candidate in &self.all {
            let mut model = candidate.model.clone();
            let predicted =
                answer(&mut model).is_ok() && model.fingerprint() == candidate.model.fingerprint();
            if predicted { &mut tried } else { &mut left }.push(candidate.clone());
        }
        let candidates = Self::expand(&left).map(|expanded| [tried, expanded].concat());
        self.retain_matching(candidates, answer)
    }

    /// Returns `None` if there are too many states.
    fn expand(candidates: &[PossibleState]) -> Option<Vec<PossibleState>> {
        let each: Vec<Vec<PossibleState>> = candidates.iter().map(PossibleState::expand).collect();
        let few = each.iter().all(|expanded| expanded.len() <= CANDIDATES_MAX);
        few.then(|| each.into_iter().flatten().collect())
    }

    /// Records a change that may take effect at any time, or never.
    pub(super) fn mark_uncertain(&mut self, caller: &Caller, op: &Op) {
        let key = self.next_key();
        self.all.iter_mut().for_each(|candidate| candidate.in_flight.push((key, caller.clone(), op.clone())));
    }

    fn retain_matching(
        &mut self,
        candidates: Option<Vec<PossibleState>>,
        mut check: impl FnMut(&mut Model) -> Result<(), Expected>,
    ) -> Result<(), Expected> {
        let Some(candidates) = candidates.filter(|_| !self.has_given_up()) else {
            self.all.clear();
            return Ok(());
        };
        let (mut kept, mut known, mut wrong) = (Vec::new(), BTreeSet::new(), None);
        for mut candidate in candidates {
            match check(&mut candidate.model) {
                Ok(()) if known.insert(candidate.fingerprint()) => kept.push(candidate),
                Ok(()) => {}
                Err(expected) => wrong = wrong.or(Some(expected)),
            }
        }
        if kept.is_empty() {
            return wrong.map_or(Ok(()), Err);
        }
        if kept.len() > CANDIDATES_MAX {
            kept.clear();
        }
        self.all = kept;
        Ok(())
    }

    pub(super) fn data_may_change(&mut self, file: InodeId) {
        self.all.iter_mut().for_each(|candidate| candidate.model.data_may_change(file));
    }

    pub(super) fn mark_set_id_uncertain(&mut self, file: InodeId) {
        self.all.iter_mut().for_each(|candidate| candidate.model.mark_set_id_uncertain(file));
    }

    /// Could this unknown id belong to an inode whose creation got no reply?
    pub(super) fn may_be_unobserved_inode(&self, inode: InodeId) -> bool {
        self.all.iter().any(|candidate| {
            let unknown = candidate.model.is_unknown(inode);
            unknown && candidate.expand().iter().any(|candidate| candidate.model.has_unobserved_inode())
        })
    }

    /// An inode has the same kind in all candidates.
    pub(super) fn kind_of(&self, inode: InodeId) -> Option<FileKind> {
        self.all.iter().find_map(|candidate| candidate.model.kind_of(inode))
    }

    /// The directory's entries in each reachable state. `None` for states in which it is deleted.
    pub(super) fn names_in(&self, directory: InodeId) -> Vec<Option<Names>> {
        let expanded = self.all.iter().flat_map(PossibleState::expand);
        expanded.map(|candidate| candidate.model.names_in(directory)).collect()
    }
}
