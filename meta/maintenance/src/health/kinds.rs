//! Counts slices by their storage class and by the losses that they can still bear. Pure.

use mooseng_net::proto::admin::{SliceKind, SliceKindCount};
use std::collections::BTreeMap;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KindCounts(BTreeMap<(u32, i32), SliceKindCount>);

impl KindCounts {
    pub(super) fn add(&mut self, kind: SliceKind, slices: u64, bytes: u64) {
        let count = self.0.entry((kind.class, kind.bearable_losses)).or_default();
        count.kind = Some(kind);
        count.slices = count.slices.saturating_add(slices);
        count.bytes = count.bytes.saturating_add(bytes);
    }

    pub fn into_sorted(self) -> Vec<SliceKindCount> {
        self.0.into_values().collect()
    }
}
