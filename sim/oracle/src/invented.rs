//! G4 for metadata: replies and final states contain only values that a client requested, even after data
//! loss. If a disk drops synced writes, an older state may reappear, but never a name or attribute that no
//! client set.

use crate::history::{CallInput, History};
use crate::{FinalState, Oracle, Promise, Violation};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Attr, FileExtent, Name, Op, Query};
use mooseng_sim_model::{TreeEntry, acl};
use std::collections::{BTreeMap, BTreeSet};

pub struct Invented;

/// All names and attribute values that clients requested.
#[derive(Default)]
struct RequestedValues<'a> {
    names: BTreeMap<InodeId, BTreeSet<&'a Name>>,
    modes: BTreeSet<u16>,
    /// The modes of new inodes before the umask, and the modes that ACLs stand for.
    unmasked_modes: BTreeSet<u16>,
    acl_modes: BTreeSet<u16>,
    owners: BTreeSet<u32>,
    sizes: BTreeSet<u64>,
    /// Files that were appended to. Their size depends on the order of operations.
    appended: BTreeSet<InodeId>,
}

/// Masks out the set-ID bits, which POSIX allows a system to clear or to inherit from the parent directory.
fn permissions(mode: u16) -> u16 {
    mode & 0o1777
}

impl<'a> RequestedValues<'a> {
    fn of(history: &'a History) -> Self {
        let mut requested = Self::default();
        // The attributes of the initial root directory.
        requested.modes.insert(0o755);
        requested.owners.insert(0);
        requested.sizes.insert(0);
        for operation in history.operations() {
            if let CallInput::Change(change) = &operation.input {
                requested.add(change);
                if matches!(change, Op::Rename { mode, .. } if mode.leaves_whiteout()) {
                    requested.modes.insert(0);
                    requested.owners.extend([operation.caller.uid, operation.caller.gid]);
                }
            }
        }
        requested
    }

    fn add(&mut self, change: &'a Op) {
        match change {
            Op::Mkdir { parent, mode, umasked, uid, gid, .. }
            | Op::Create { parent, mode, umasked, uid, gid, .. }
            | Op::CreateUnnamed { parent, mode, umasked, uid, gid }
            | Op::Mknod { parent, mode, umasked, uid, gid, .. } => {
                self.names.entry(*parent).or_default().extend(change.names()[0].map(|(_, name)| name));
                self.modes.insert(permissions(*mode));
                self.unmasked_modes.insert(permissions(*mode | *umasked));
                self.owners.extend([*uid, *gid]);
            }
            Op::Symlink { parent, name, target, uid, gid } => {
                self.names.entry(*parent).or_default().insert(name);
                self.modes.insert(0o777);
                self.owners.extend([*uid, *gid]);
                self.sizes.insert(target.as_bytes().len() as u64);
            }
            Op::Rename { source_parent, source_name, target_parent, target_name, .. } => {
                // An exchange recreates both names.
                self.names.entry(*source_parent).or_default().insert(source_name);
                self.names.entry(*target_parent).or_default().insert(target_name);
            }
            Op::Link { parent, name, .. } => {
                self.names.entry(*parent).or_default().insert(name);
            }
            Op::SetAttr { change, .. } => {
                self.modes.extend(change.mode.map(permissions));
                self.owners.extend(change.uid.into_iter().chain(change.gid));
                self.sizes.extend(change.size);
            }
            Op::SetXattr { name, value, .. } if acl::is_acl(name) => {
                self.acl_modes.extend(acl::mode_of(value))
            }
            Op::Lengthen { size, .. } => {
                self.sizes.insert(*size);
            }
            Op::CopyRange { offset, length, .. } => {
                self.sizes.insert(offset.saturating_add(*length));
            }
            Op::Commit { inode, terms, .. } if terms.append => {
                self.appended.insert(*inode);
            }
            // A write can extend the file to the end of any of its extents.
            Op::Commit { extents, .. } => {
                self.sizes.extend(extents.iter().map(FileExtent::end));
            }
            _ => {}
        }
    }

    /// Can an ACL have set this mode, or limited that of a new inode to it?
    fn is_mode_of_acl(&self, mode: u16) -> bool {
        let is_inherited =
            |acl: &u16| self.unmasked_modes.iter().any(|new| new & (acl | 0o1000) == permissions(mode));
        self.acl_modes.contains(&(mode & 0o777)) || self.acl_modes.iter().any(is_inherited)
    }

    fn check_attr(&self, attr: &Attr) -> Result<(), String> {
        let known = (self.modes.contains(&permissions(attr.mode)) || self.is_mode_of_acl(attr.mode))
            && self.owners.contains(&attr.uid)
            && self.owners.contains(&attr.gid)
            && (self.sizes.contains(&attr.size) || self.appended.contains(&attr.inode));
        if known { Ok(()) } else { Err(format!("{attr:?}, which no client set")) }
    }

    fn check_name(&self, parent: InodeId, name: &Name) -> Result<(), String> {
        if self.names.get(&parent).is_some_and(|names| names.contains(name)) {
            return Ok(());
        }
        Err(format!("the name {name:?} in {parent:?}, which no client created"))
    }

    fn check_answer(&self, input: &CallInput, answer: &Answer) -> Result<(), String> {
        match (input, answer) {
            (_, Answer::Attr(attr)) => self.check_attr(attr),
            (CallInput::Query(Query::ReadDir { directory, .. }), Answer::Entries { entries, .. }) => {
                entries.owned().try_for_each(|entry| self.check_name(*directory, &entry.name))
            }
            _ => Ok(()),
        }
    }
}

impl Oracle for Invented {
    fn identity(&self) -> (&'static str, Promise) {
        ("invented", Promise(4))
    }

    fn finish(&mut self, end: &FinalState<'_>) -> Result<(), Violation> {
        let requested = RequestedValues::of(end.history);
        for operation in end.history.operations() {
            let Some((_, Ok(answer), _)) = operation.answered() else { continue };
            if let Err(what) = requested.check_answer(&operation.input, answer) {
                let what = format!("{operation} returned {what}");
                return Err(self.violation(end.at, what).of_operation(operation.number));
            }
        }
        for replica in end.replicas {
            let held = |what| self.violation(end.at, format!("{} holds {what}", replica.node));
            replica.tree.inodes.iter().try_for_each(|attr| requested.check_attr(attr)).map_err(held)?;
            let name = |entry: &TreeEntry| requested.check_name(entry.parent, &entry.name);
            replica.tree.entries.iter().try_for_each(name).map_err(held)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, verdict};
    use super::*;
    use mooseng_sim_model::testing::{attr, entry, root_tree};

    #[test]
    fn partly_lost_state_passes() {
        let mut script = Script::new();
        script.mkdir(0, "a");
        let kept = script.mkdir(0, "b");
        let replica = script.replica(1, kept.tree());
        assert_eq!(verdict(Invented, &script, &[replica]), None);
        let older = script.replica(2, root_tree());
        assert_eq!(verdict(Invented, &script, &[older]), None);
    }

    #[test]
    fn a_name_that_no_client_created_is_found() {
        let mut script = Script::new();
        let mut tree = script.mkdir(0, "a").tree();
        tree.entries[0].name = entry(InodeId::ROOT, "A", InodeId::ROOT).name;
        let replica = script.replica(3, tree);
        let violation = verdict(Invented, &script, &[replica]).unwrap();
        assert_eq!((violation.oracle, violation.promise), ("invented", Promise(4)));
        assert!(violation.what.starts_with("meta-3 holds the name \"A\""), "{violation}");
    }

    #[test]
    fn a_size_that_no_client_set_is_found() {
        let mut script = Script::new();
        let wrong = Answer::Attr(Attr { size: 4_096, ..attr(InodeId::ROOT, 2, 1) });
        let number = script.query(0, Query::GetAttr { inode: InodeId::ROOT }, Ok(wrong), 1);
        let violation = verdict(Invented, &script, &[]).unwrap();
        assert_eq!(violation.operation, Some(number));
        assert!(violation.what.contains("which no client set"), "{violation}");
    }
}
