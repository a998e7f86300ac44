//! An export commits only slices that chunk servers have stored, and only in the class of their file.
//!
//! Otherwise a hostile client could commit data that lack parts for ever, and so hold up drains and upgrades. The gate
//! does not refuse such a change, because an earlier attempt may be in the log. It removes the slice's parts, and `apply`
//! refuses that. An honest mount meets this only if the class of an open file has changed.

use super::Gate;
use mooseng_core::class::FileClass;
use mooseng_core::delegation::LocalAction;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{NewSlice, Op};
use mooseng_core::{plant, probe};

impl Gate<'_> {
    /// Removes the parts of each new slice that fails a check.
    pub(super) fn check_new_slices(&self, op: &mut Op) {
        if self.export.is_none() {
            return;
        }
        let check = |inode: InodeId, directories: &[InodeId], slices: &mut [NewSlice]| {
            for info in slices.iter_mut().filter(|info| !info.is_inline()) {
                let has_receipts = plant!("commit-needs-no-receipts", self.has_receipts(info), true);
                let has_class = self.may_have_class(inode, directories, info.format.class)
                    && has_redundancy_of_class(info);
                if !has_receipts || !plant!("commit-chooses-any-class", has_class, true) {
                    probe!("an export commits a slice that is not stored as it must be");
                    info.parts.fill(None);
                }
            }
        };
        match op {
            Op::Commit { inode, slices, .. } => check(*inode, &[], slices),
            Op::Batch(batch) => {
                for change in &mut batch.changes {
                    if let LocalAction::Append(append) = &mut change.action {
                        check(append.inode, &batch.used, &mut append.slices);
                    }
                }
            }
            _ => {}
        }
    }

    fn has_receipts(&self, info: &NewSlice) -> bool {
        let expected = self.state.exports.keys().map(|keys| keys.receipt(info));
        expected.is_some() && expected == self.requester.receipts.get(&info.slice.raw()).copied()
    }

    /// A file that its batch creates gets the class of one of the batch's directories.
    fn may_have_class(&self, file: InodeId, directories: &[InodeId], class: FileClass) -> bool {
        let class_of = |inode| self.state.attr(inode).map(|attr| attr.class);
        match class_of(file) {
            Some(own) => own == class,
            None => directories.iter().any(|directory| class_of(*directory) == Some(class)),
        }
    }
}

/// An honest mount may still follow an earlier definition of a named class. A rewrite corrects such slices.
fn has_redundancy_of_class(info: &NewSlice) -> bool {
    info.format.class.plain().is_none_or(|class| info.class == class.for_length(info.length))
}
