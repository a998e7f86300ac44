//! G8: no unreferenced data leaks. Compaction finds dead data through each slice's live byte count, so the
//! count must equal the total length of the extents in the slice's slot. A loan counts as the whole slice.

use crate::{FinalReplica, FinalState, Oracle, Promise, Violation};
use mooseng_core::id::SliceId;
use std::collections::BTreeMap;

pub struct LiveBytes;

impl Oracle for LiveBytes {
    fn identity(&self) -> (&'static str, Promise) {
        ("live-bytes", Promise(8))
    }

    fn finish(&mut self, end: &FinalState<'_>) -> Result<(), Violation> {
        match end.replicas.iter().find_map(miscounted) {
            None => Ok(()),
            Some(what) => Err(self.violation(end.at, what)),
        }
    }
}

fn miscounted(replica: &FinalReplica) -> Option<String> {
    let mut referred: BTreeMap<SliceId, u64> = BTreeMap::new();
    let own = replica.tree.extents.iter().filter(|(inode, extent)| inode.slot() == extent.slice.slot());
    let loans = replica.tree.loans.iter().map(|((slice, _), length)| (*slice, *length));
    let visible = own.map(|(_, extent)| (extent.slice, extent.length));
    // Hidden extents count until they are deleted.
    for (slice, length) in visible.chain(replica.tree.hidden.iter().copied()).chain(loans) {
        *referred.entry(slice).or_default() += u64::from(length);
    }
    replica.referred.iter().find_map(|(slice, counted)| {
        let actual = referred.get(slice).copied().unwrap_or(0);
        let node = replica.node;
        // A saturated counter is not exact.
        let wrong = *counted != u32::MAX && u64::from(*counted) != actual;
        wrong.then(|| format!("{node} counts {counted} live bytes of {slice:?}, but there are {actual}"))
    })
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, verdict};
    use super::*;
    use mooseng_core::namespace::FileExtent;
    use mooseng_sim_model::TreeDump;
    use mooseng_sim_model::testing::{file, root_tree};

    #[test]
    fn a_wrong_count_is_found() {
        let slice = SliceId::new(0, file(1).slot(), 1).unwrap();
        let mut tree = root_tree();
        let extent = |offset| FileExtent { offset, length: 10, slice, slice_offset: 0 };
        tree.extents = [0, 50].map(|offset| (file(1), extent(offset))).into();
        let script = Script::new();
        let found = |tree: &TreeDump, counted| {
            let replica =
                FinalReplica { referred: vec![(slice, counted)], ..script.replica(1, tree.clone()) };
            verdict(LiveBytes, &script, &[replica]).map(|violation| violation.what)
        };
        assert_eq!((found(&tree, 20), found(&tree, u32::MAX)), (None, None));
        assert!(found(&tree, 30).unwrap().ends_with("but there are 20"));
        tree.hidden = vec![(slice, 5)];
        assert_eq!(found(&tree, 25), None, "hidden extents count until they are deleted");
    }
}
