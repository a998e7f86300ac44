//! The table of open handles. Numbers are never reused, so a late request cannot reach the wrong file.

use super::FsError;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Refusal;
use mooseng_core::share::{Holders, Tenant};
use mooseng_core::sync::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Identifies an open file or directory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct HandleId(pub u64);

pub(super) struct Handles<T> {
    table: Mutex<HandleTable<T>>,
    open_max: usize,
    first: u64,
}

struct HandleTable<T> {
    next: u64,
    open: BTreeMap<u64, Arc<T>>,
    /// The handles that are charged to a tenant, and how many of them each inode has.
    tenants: BTreeMap<u64, (Tenant, InodeId)>,
    inodes: BTreeMap<InodeId, u32>,
    holders: Holders,
}

impl<T> Handles<T> {
    pub(super) fn new(open_max: usize, first: u64) -> Self {
        let table = HandleTable {
            next: first,
            open: BTreeMap::new(),
            tenants: BTreeMap::new(),
            inodes: BTreeMap::new(),
            holders: Holders::default(),
        };
        Self { table: Mutex::new(table), open_max, first }
    }

    /// Fails for a handle of the mount that this one has replaced.
    pub(super) fn check_own(&self, handle: HandleId) -> Result<(), FsError> {
        if (1..self.first).contains(&handle.0) { Err(Refusal::Stale.into()) } else { Ok(()) }
    }

    pub(super) fn add(&self, value: T) -> Result<HandleId, FsError> {
        let table = &mut *self.table.lock();
        if table.open.len() >= self.open_max {
            return Err(FsError::TooManyHandles);
        }
        let number = table.next;
        table.next += 1;
        table.open.insert(number, Arc::new(value));
        Ok(HandleId(number))
    }

    pub(super) fn get(&self, handle: HandleId) -> Result<Arc<T>, FsError> {
        self.check_own(handle)?;
        self.table.lock().open.get(&handle.0).cloned().ok_or(FsError::BadHandle)
    }

    pub(super) fn remove(&self, handle: HandleId) -> Result<Arc<T>, FsError> {
        let table = &mut *self.table.lock();
        if let Some((tenant, inode)) = table.tenants.remove(&handle.0) {
            table.holders.remove(tenant, 1);
            if let Some(count @ 2..) = table.inodes.remove(&inode) {
                table.inodes.insert(inode, count - 1);
            }
        }
        table.open.remove(&handle.0).ok_or(FsError::BadHandle)
    }

    /// Fails if the tenant has its share of the handles, or of the inodes that may be open.
    pub(super) fn admit(&self, tenant: Tenant, inodes_max: usize) -> Result<(), FsError> {
        let table = self.table.lock();
        let free =
            self.open_max.saturating_sub(table.open.len()).min(inodes_max.saturating_sub(table.inodes.len()));
        if table.holders.left(tenant, free as u64) > 0 { Ok(()) } else { Err(FsError::TooManyHandles) }
    }

    pub(super) fn charge(&self, handle: HandleId, tenant: Tenant, inode: InodeId) {
        let table = &mut *self.table.lock();
        if table.open.contains_key(&handle.0) && table.tenants.insert(handle.0, (tenant, inode)).is_none() {
            *table.inodes.entry(inode).or_default() += 1;
            table.holders.add(tenant, 1);
        }
    }

    pub(super) fn tenant(&self, handle: HandleId) -> Tenant {
        self.table.lock().tenants.get(&handle.0).map(|(tenant, _)| *tenant).unwrap_or_default()
    }

    pub(super) fn count(&self) -> u64 {
        self.table.lock().open.len() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_handles_of_an_earlier_mount_are_stale() {
        let handles = Handles::new(2, 100);
        assert_eq!(handles.add(()), Ok(HandleId(100)));
        assert_eq!(handles.get(HandleId(1)), Err(FsError::Refused(Refusal::Stale)));
        assert_eq!(handles.get(HandleId(101)), Err(FsError::BadHandle));
    }

    #[test]
    fn handle_numbers_are_not_reused() {
        let handles = Handles::new(2, 1);
        let first = handles.add("a").unwrap();
        assert_eq!(*handles.remove(first).unwrap(), "a");
        let second = handles.add("b").unwrap();
        assert_ne!(first, second);
        assert_eq!(handles.get(first), Err(FsError::BadHandle));
        assert_eq!(handles.remove(first), Err(FsError::BadHandle));
    }

    #[test]
    fn a_tenant_leaves_handles_for_the_others() {
        let handles = Handles::new(900, 1);
        let [greedy, modest] = [1, 2].map(|claim| Tenant { claim, uid: 0 });
        while handles.admit(greedy, usize::MAX).is_ok() {
            handles.charge(handles.add(()).unwrap(), greedy, InodeId::ROOT);
        }
        assert_eq!((handles.count(), handles.admit(modest, 2)), (776, Ok(())));
        handles.remove(HandleId(1)).unwrap();
        assert_eq!(handles.admit(greedy, usize::MAX), Ok(()));
    }

    #[test]
    fn the_table_is_bounded() {
        let handles = Handles::new(2, 1);
        let first = handles.add(1).unwrap();
        handles.add(2).unwrap();
        assert_eq!(handles.add(3), Err(FsError::TooManyHandles));
        handles.remove(first).unwrap();
        assert!(handles.add(3).is_ok());
    }
}
