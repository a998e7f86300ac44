//! The rules for inline data, on random commits: their durability, and the memory that they take.

use super::support::{Draw, same};
use crate::{Checked, Trial};
use bytes::Bytes;
use mooseng_core::class::StorageClass;
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::{CommitTerms, Op, SliceInfo};
use mooseng_core::random::Rng;
use mooseng_core::time::WallTime;
use mooseng_meta_state::INLINE_RECORD_BYTES;
use mooseng_meta_state::data::inline_budget::{drop_bytes, fits_uncertain_commit, inline_memory, is_safe};

pub(super) fn play(Trial { rng, log, .. }: &mut Trial) -> Checked {
    let (mut slices, mut memory, mut losses) = (Vec::new(), 0, 0);
    let voters = rng.index(7) + 1;
    for slice in (1..5).filter_map(SliceId::from_raw) {
        let (parity, strict, length) = (rng.index(4), rng.one_in(2), rng.index(100) + 1);
        let class = StorageClass::new(rng.between(1, 2) as u8, parity as u8, strict).expect("a valid class");
        let mut info = SliceInfo::stored(slice, class, length as u32, vec![None; class.parts().into()]);
        if rng.one_in(2) {
            (info.parts, info.inline) = (Vec::new(), vec![1; length].into());
            memory += length as u64 + INLINE_RECORD_BYTES;
            losses = losses.max(if strict { parity } else { parity.min(1) });
        }
        log.step(|| format!("{voters} voters, a further slice {info:?}"));
        slices.push(info);
        let mut op = commit(slices.clone());
        // The lost servers must not be a majority, which may have the only copies.
        same("is safe", is_safe(voters, &op), 2 * losses <= voters)?;
        same("memory", inline_memory(&op), memory)?;
        drop_bytes(&mut op);
        let stripped = slices.iter().map(|info| SliceInfo { inline: Bytes::new(), ..info.clone() });
        same("without its bytes", op, commit(stripped.collect()))?;
    }
    let budget = rng.below(128) << 20;
    let most = (2 * budget).max(budget + (64 << 20));
    same(
        ("fits", budget),
        [most, most + 1].map(|wanted| fits_uncertain_commit(wanted, budget)),
        [true, false],
    )
}

fn commit(slices: Vec<SliceInfo>) -> Op {
    let (extents, terms) = (Vec::new(), CommitTerms::default());
    Op::Commit { inode: InodeId::UNUSED, slices, extents, mtime: WallTime(0), terms }
}
