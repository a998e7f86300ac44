//! Counts slices by their storage class and by the losses that they can still bear. Pure.

use mooseng_core::class::StorageClass;
use mooseng_meta_state::ClassTotal;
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

    /// Counts the slices of a class that have not been added yet.
    pub(super) fn add_rest_as_complete(&mut self, class: StorageClass, mut total: ClassTotal) {
        for (_, count) in self.0.range((class.to_raw(), i32::MIN)..=(class.to_raw(), i32::MAX)) {
            total.slices = total.slices.saturating_sub(count.slices);
            total.bytes = total.bytes.saturating_sub(count.bytes);
        }
        if total.slices > 0 {
            let kind = SliceKind { class: class.to_raw(), bearable_losses: class.parity().into() };
            self.add(kind, total.slices, total.bytes);
        }
    }

    pub fn into_sorted(self) -> Vec<SliceKindCount> {
        self.0.into_values().collect()
    }
}
