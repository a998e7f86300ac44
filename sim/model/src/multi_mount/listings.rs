//! Checks paged listings of changing directories. An entry that exists throughout the listing must appear
//! exactly once. An entry that never existed during the listing must not appear.

use super::candidates::{Candidates, Names};
use crate::Expected;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Name;
use std::collections::{BTreeMap, BTreeSet};

struct TrackedListing {
    directory: InodeId,
    always_present: BTreeSet<Name>,
    /// The inodes that each name referred to during the listing. `None` is an unknown id.
    ever_present: BTreeMap<Name, BTreeSet<Option<InodeId>>>,
    listed: BTreeSet<Name>,
    /// The directory may have been deleted, so any result is accepted.
    gone: bool,
}

impl TrackedListing {
    fn update(&mut self, names: Vec<Option<Names>>) {
        for names in names {
            let Some(names) = names else {
                self.gone = true;
                continue;
            };
            self.always_present.retain(|name| names.iter().any(|(there, _)| there == name));
            for (name, inode) in names {
                self.ever_present.entry(name).or_default().insert(inode);
            }
        }
    }
}

/// By mount and handle.
#[derive(Default)]
pub(super) struct Listings(BTreeMap<(usize, u64), TrackedListing>);

impl Listings {
    pub(super) fn begin(&mut self, listing: (usize, u64), directory: InodeId, candidates: &Candidates) {
        let names = candidates.names_in(directory);
        let first = names.iter().flatten().next();
        let always_present = first.into_iter().flatten().map(|(name, _)| name.clone()).collect();
        let (ever_present, listed) = (BTreeMap::new(), BTreeSet::new());
        let mut begun = TrackedListing { directory, always_present, ever_present, listed, gone: false };
        begun.update(names);
        self.0.insert(listing, begun);
    }

    /// Updates all open listings after a possible namespace change.
    pub(super) fn refresh(&mut self, candidates: &Candidates) {
        for listing in self.0.values_mut() {
            listing.update(candidates.names_in(listing.directory));
        }
    }

    pub(super) fn lines(&mut self, listing: (usize, u64), lines: &[(Name, InodeId)]) -> Result<(), Expected> {
        let Some(listing) = self.0.get_mut(&listing).filter(|listing| !listing.gone) else {
            return Ok(());
        };
        if lines.is_empty()
            && let Some(missing) = listing.always_present.iter().find(|name| !listing.listed.contains(*name))
        {
            return Err(Expected::Reply(format!("{missing:?}, which existed throughout the listing")));
        }
        for (name, inode) in lines {
            let inodes = listing.ever_present.get(name);
            let fits =
                |inodes: &BTreeSet<Option<InodeId>>| inodes.contains(&None) || inodes.contains(&Some(*inode));
            if !inodes.is_some_and(fits) {
                return Err(Expected::Reply(format!(
                    "no entry {name:?} for {inode:?}: the name referred to {inodes:?}"
                )));
            }
            if !listing.listed.insert(name.clone()) && listing.always_present.contains(name) {
                return Err(Expected::Reply(format!("{name:?} only once")));
            }
        }
        Ok(())
    }

    pub(super) fn end(&mut self, listing: (usize, u64)) {
        self.0.remove(&listing);
    }

    pub(super) fn forget(&mut self, mount: usize) {
        self.0.retain(|(of, _), _| *of != mount);
    }
}
