//! Which commits may bring their bytes along, instead of storing them on chunk servers first. Pure.
//!
//! A majority of the metadata servers has what is committed. That has to survive as many losses as the storage class
//! asks for at a commit: with 3 servers one, with 5 servers two.

use crate::state::INLINE_RECORD_BYTES;
use bytes::Bytes;
use mooseng_core::extent::{COMMIT_SLICES_MAX, INLINE_BYTES_MAX, SliceInfo};
use mooseng_core::namespace::Op;
use mooseng_core::plant;

/// The most that one commit takes of the budget.
pub const COMMIT_MEMORY_MAX: u64 = INLINE_BYTES_MAX as u64 + COMMIT_SLICES_MAX as u64 * INLINE_RECORD_BYTES;

/// Commits in doubt are taken beyond the budget, but not beyond twice as much, or so much more.
const IN_DOUBT_MEMORY_MIN: u64 = 64 << 20;

/// Is there memory for the bytes of a commit in doubt, which would make it so much in all?
pub fn has_memory_in_doubt(wanted: u64, budget: u64) -> bool {
    wanted <= budget.saturating_add(budget.max(IN_DOUBT_MEMORY_MIN))
}

/// Takes its bytes from a commit. It still tells what became of an earlier attempt. If that was not carried out, neither is
/// this one: it is refused as invalid, and the client stores the bytes on chunk servers.
pub fn drop_bytes(op: &mut Op) {
    if let Op::Commit { slices, .. } = op {
        slices.iter_mut().filter(|info| info.is_inline()).for_each(|info| info.inline = Bytes::new());
    }
}

/// What a change takes of the budget for inline slices.
pub fn inline_memory(op: &Op) -> u64 {
    let Op::Commit { slices, .. } = op else { return 0 };
    let inline = slices.iter().filter(|info| info.is_inline());
    inline.map(|info| info.inline.len() as u64 + INLINE_RECORD_BYTES).sum()
}

/// Are inline slices as safe on so many voters as their storage classes ask for?
pub fn is_safe(voters: usize, op: &Op) -> bool {
    let Op::Commit { slices, .. } = op else { return true };
    let copies = voters / 2 + 1;
    let survives = |info: &SliceInfo| copies > usize::from(info.class.losses_at_commit());
    plant!("inline-ignores-class", slices.iter().filter(|info| info.is_inline()).all(survives), true)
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
    fn a_majority_has_to_survive_what_the_class_asks_for() {
        let classes = ["copies=1", "copies=2", "copies=3", "ec=4+2", "copies=3,strict", "copies=4,strict"];
        let safe = |voters| classes.map(|class| is_safe(voters, &commit(class)));
        assert_eq!(safe(1), [true, false, false, false, false, false]);
        assert_eq!(safe(3), [true, true, true, true, false, false]);
        assert_eq!(safe(5), [true, true, true, true, true, false]);
    }

    #[test]
    fn a_class_that_is_not_looked_at_is_seen() {
        mooseng_core::plant::activate(Some("inline-ignores-class"));
        let safe = is_safe(3, &commit("copies=3,strict"));
        mooseng_core::plant::activate(None);
        assert!(safe && !is_safe(3, &commit("copies=3,strict")));
    }

    #[test]
    fn a_commit_in_doubt_takes_only_so_much_more_than_the_budget() {
        let has = |wanted: u64, budget: u64| has_memory_in_doubt(wanted << 20, budget << 20);
        assert_eq!(
            [has(64, 0), has(65, 0), has(164, 100), has(200, 100), has(201, 100)],
            [true, false, true, true, false]
        );
        let mut op = commit("copies=2");
        drop_bytes(&mut op);
        assert_eq!(inline_memory(&op), INLINE_RECORD_BYTES);
    }

    #[test]
    fn only_inline_slices_take_of_the_budget() {
        assert_eq!(inline_memory(&commit("copies=2")), 5 + INLINE_RECORD_BYTES);
        let Op::Commit { inode, mut slices, extents, mtime, terms } = commit("copies=2") else {
            panic!("a commit")
        };
        slices[0].parts = vec![None; 2];
        assert_eq!(inline_memory(&Op::Commit { inode, slices, extents, mtime, terms }), 0);
    }
}
