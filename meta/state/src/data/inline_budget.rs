//! Decides which commits may carry their data inline, instead of storing it on chunk servers first. Pure.
//!
//! Committed data is on a majority of the metadata servers: with 3 servers it survives one loss, with 5
//! servers two. That must be at least what the storage class requires at commit time.

use crate::INLINE_RECORD_BYTES;
use bytes::Bytes;
use mooseng_core::extent::{COMMIT_SLICES_MAX, INLINE_BYTES_MAX, SliceInfo};
use mooseng_core::namespace::Op;
use mooseng_core::plant;

/// Max budget that one commit uses.
pub const COMMIT_MEMORY_MAX: u64 = INLINE_BYTES_MAX as u64 + COMMIT_SLICES_MAX as u64 * INLINE_RECORD_BYTES;

/// Uncertain commits may exceed the budget by the budget itself or by this amount, whichever is larger.
const UNCERTAIN_MEMORY_MIN: u64 = 64 << 20;

/// May an uncertain commit (an earlier attempt may have been applied) raise the total inline memory to
/// `wanted`?
pub fn fits_uncertain_commit(wanted: u64, budget: u64) -> bool {
    wanted <= budget.saturating_add(budget.max(UNCERTAIN_MEMORY_MIN))
}

/// Strips the inline data from a commit, which then still returns the outcome of an earlier attempt. If no
/// attempt was applied, the commit is refused as invalid, and the client stores the data on chunk servers.
pub fn drop_bytes(op: &mut Op) {
    if let Op::Commit { slices, .. } = op {
        slices.iter_mut().filter(|info| info.is_inline()).for_each(|info| info.inline = Bytes::new());
    }
}

/// How much of the inline budget an op uses.
pub fn inline_memory(op: &Op) -> u64 {
    if let Op::Batch(batch) = op {
        let inline = batch.appends().filter(|append| append.is_inline());
        return inline.map(|append| append.bytes.len() as u64 + INLINE_RECORD_BYTES).sum();
    }
    let Op::Commit { slices, .. } = op else { return 0 };
    let inline = slices.iter().filter(|info| info.is_inline());
    inline.map(|info| info.inline.len() as u64 + INLINE_RECORD_BYTES).sum()
}

/// Do this many voters make the op's inline slices as durable as their storage classes require?
pub fn is_safe(voters: usize, op: &Op) -> bool {
    let Op::Commit { slices, .. } = op else { return true };
    let copies = plant!("inline-counts-all-voters", voters / 2 + 1, voters);
    let survives = |info: &SliceInfo| copies > usize::from(info.class.losses_at_commit());
    slices.iter().filter(|info| info.is_inline()).all(survives)
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::{InodeId, SliceId};
    use mooseng_core::namespace::CommitTerms;
    use mooseng_core::time::WallTime;

    fn commit(class: &str) -> Op {
        let slice = SliceId::from_raw(1).unwrap();
        let info = SliceInfo::stored(slice, class.parse().unwrap(), 5, Vec::new());
        let slices = vec![SliceInfo { inline: b"bytes".to_vec().into(), ..info }];
        let (extents, terms) = (Vec::new(), CommitTerms::default());
        Op::Commit { inode: InodeId::default(), slices, extents, mtime: WallTime(0), terms }
    }

    #[test]
    fn majority_must_be_as_durable_as_the_class_requires() {
        let classes = ["copies=1", "copies=2", "copies=3", "ec=4+2", "copies=3,strict", "copies=4,strict"];
        let safe = |voters| classes.map(|class| is_safe(voters, &commit(class)));
        assert_eq!(safe(1), [true, false, false, false, false, false]);
        assert_eq!(safe(3), [true, true, true, true, false, false]);
        assert_eq!(safe(5), [true, true, true, true, true, false]);
    }

    #[test]
    fn uncertain_commit_exceeds_the_budget_by_a_bounded_amount() {
        let has = |wanted: u64, budget: u64| fits_uncertain_commit(wanted << 20, budget << 20);
        assert_eq!([has(64, 0), has(65, 0)], [true, false]);
        assert_eq!([has(164, 100), has(200, 100), has(201, 100)], [true, true, false]);
        let mut op = commit("copies=2");
        drop_bytes(&mut op);
        assert_eq!(inline_memory(&op), INLINE_RECORD_BYTES);
    }

    #[test]
    fn only_inline_slices_use_the_budget() {
        assert_eq!(inline_memory(&commit("copies=2")), 5 + INLINE_RECORD_BYTES);
        let Op::Commit { inode, mut slices, extents, mtime, terms } = commit("copies=2") else {
            panic!("a commit")
        };
        slices[0].parts = vec![None; 2];
        assert_eq!(inline_memory(&Op::Commit { inode, slices, extents, mtime, terms }), 0);
    }
}
