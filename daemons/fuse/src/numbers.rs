//! The numbers by which the kernel knows inodes. Does no I/O.
//!
//! A number is the inode's id, with three exceptions:
//!
//! - FUSE requires the mounted directory to be inode 1, which is also a valid id, so these two are swapped.
//! - The kernel has one page cache for each number. So a file gets a spare number if it is opened beside handles of
//!   contents that another region has replaced. Its earlier numbers are stale until the kernel has forgotten them all.
//! - The inodes below `.mooseng` have hashes, in the upper half of the spare numbers.

use fuser::INodeNo;
use mooseng_client::mount::{FsError, ListEntry};
use mooseng_core::history::SnapshotNumber;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Refusal;
use mooseng_core::sync::Mutex;
use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

/// From here on, ids would be those of region 63, which no federation has.
const SPARE_MIN: u64 = 63 << 58;
pub(super) const VIEWS_MIN: u64 = SPARE_MIN | 1 << 57;

pub(super) struct InodeNumbers {
    pub(super) root: InodeId,
    /// The whole mount shows this snapshot.
    pub(super) snapshot: Option<SnapshotNumber>,
    spares: Mutex<Spares>,
}

#[derive(Default)]
struct Spares {
    last: u64,
    /// The last of each list is current.
    numbers: BTreeMap<InodeId, Vec<u64>>,
    files: BTreeMap<u64, InodeId>,
}

impl InodeNumbers {
    pub(super) fn new(root: InodeId, snapshot: Option<SnapshotNumber>) -> Self {
        // NFS clients keep numbers across a remount. Those must not name other files then.
        let last = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64;
        Self { root, snapshot, spares: Mutex::new(Spares { last, ..Spares::default() }) }
    }

    pub(super) fn number(&self, inode: InodeId) -> INodeNo {
        INodeNo(self.spare_of(inode).unwrap_or_else(|| self.swap_root(inode.raw())))
    }

    pub(super) fn is_view(&self, number: INodeNo) -> bool {
        number.0 >= VIEWS_MIN || self.snapshot.is_some()
    }

    /// The live inode. Every change asks for it, so none can reach one through a view.
    pub(super) fn inode(&self, number: INodeNo) -> Result<InodeId, FsError> {
        if self.is_view(number) {
            return Err(Refusal::ReadOnly.into());
        }
        self.owner(number)
            .filter(|inode| self.number(*inode) == number)
            .ok_or(FsError::Refused(Refusal::Stale))
    }

    /// Like [`Self::inode`], also for a stale number.
    pub(super) fn owner(&self, number: INodeNo) -> Option<InodeId> {
        if number.0 >= SPARE_MIN {
            return self.spares.lock().files.get(&number.0).copied();
        }
        InodeId::from_raw(self.swap_root(number.0))
    }

    /// The number of an entry in a listing of `directory`. The mounted directory is its own parent.
    pub(super) fn listed(&self, directory: INodeNo, entry: &ListEntry) -> INodeNo {
        if directory == INodeNo::ROOT && entry.name == ".." { directory } else { self.number(entry.inode) }
    }

    /// Gives a file of a volume the next spare number.
    pub(super) fn renumber(&self, file: InodeId) {
        let mut spares = self.spares.lock();
        spares.last += 1;
        let number = SPARE_MIN | spares.last;
        spares.numbers.entry(file).or_default().push(number);
        spares.files.insert(number, file);
    }

    /// Frees the spare numbers of a file that the kernel no longer has.
    pub(super) fn forget(&self, file: InodeId) {
        let mut spares = self.spares.lock();
        for number in spares.numbers.remove(&file).unwrap_or_default() {
            spares.files.remove(&number);
        }
    }

    fn spare_of(&self, inode: InodeId) -> Option<u64> {
        inode.volume()?;
        self.spares.lock().numbers.get(&inode)?.last().copied()
    }

    fn swap_root(&self, number: u64) -> u64 {
        match number {
            number if number == self.root.raw() => INodeNo::ROOT.0,
            number if number == INodeNo::ROOT.0 => self.root.raw(),
            number => number,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::{RegionId, VolumeId};

    #[test]
    fn any_root_maps_to_inode_one_without_collisions() {
        let inodes = [InodeId::ROOT, InodeId::from_raw(1).unwrap(), InodeId::from_raw(77).unwrap()];
        for root in inodes {
            let numbers = InodeNumbers::new(root, None);
            for inode in inodes {
                assert_eq!(numbers.inode(numbers.number(inode)), Ok(inode));
                assert_eq!(numbers.number(inode) == INodeNo::ROOT, inode == root);
            }
            assert_eq!(numbers.inode(INodeNo(0)), Err(FsError::Refused(Refusal::Stale)));
        }
    }

    #[test]
    fn only_the_last_number_of_a_file_is_valid() {
        let numbers = InodeNumbers::new(InodeId::ROOT, None);
        let file = VolumeId::new(1).unwrap().held_file();
        let earlier = [(); 2].map(|()| {
            let number = numbers.number(file);
            numbers.renumber(file);
            number
        });
        let last = numbers.number(file);
        assert_eq!(RegionId::new(InodeId::from_raw(SPARE_MIN + 1).unwrap().region()), None);
        assert_eq!(numbers.inode(last), Ok(file));
        for number in earlier {
            assert!(numbers.inode(number).is_err());
            assert_eq!(numbers.owner(number), Some(file));
        }
        numbers.forget(file);
        assert_eq!(numbers.number(file), earlier[0]);
        assert_eq!(numbers.owner(last), None);
    }
}
