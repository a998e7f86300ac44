//! The slot that a record belongs to, by its key.

use crate::locks::records::LockKey;
use crate::{EntryKey, ExtentKey, XattrKey};
use mooseng_core::id::{InodeId, SliceId, Slot};

pub trait SlotKey: Ord + Clone {
    fn slot(&self) -> Slot;
}

macro_rules! slot_keys {
    ($($name:ty: |$key:ident| $slot:expr;)*) => {$(
        impl SlotKey for $name {
            #[inline]
            fn slot(&self) -> Slot {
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
    EntryKey: |key| key.directory.slot();
    XattrKey: |key| key.inode.slot();
    LockKey: |key| key.inode.slot();
    ExtentKey: |key| key.inode.slot();
}

impl<A: SlotKey, B: Ord + Clone> SlotKey for (A, B) {
    fn slot(&self) -> Slot {
        self.0.slot()
    }
}
