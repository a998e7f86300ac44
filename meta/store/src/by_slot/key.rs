//! The slot that a record belongs to, by its key.

use mooseng_core::id::{InodeId, SliceId, Slot};

pub trait SlotKey: Ord + Clone {
    fn slot(&self) -> Slot;
}

/// Implements [`SlotKey`].
#[macro_export]
macro_rules! slot_keys {
    ($($name:ty: |$key:ident| $slot:expr;)*) => {$(
        impl $crate::by_slot::SlotKey for $name {
            #[inline]
            fn slot(&self) -> mooseng_core::id::Slot {
                let $key = self;
                $slot
            }
        }
    )*};
}

slot_keys! {
    Slot: |key| *key;
    u16: |key| Slot::new(*key).unwrap_or_default();
    InodeId: |key| InodeId::slot(*key);
    SliceId: |key| SliceId::slot(*key);
}

impl<A: SlotKey, B: Ord + Clone> SlotKey for (A, B) {
    fn slot(&self) -> Slot {
        self.0.slot()
    }
}
