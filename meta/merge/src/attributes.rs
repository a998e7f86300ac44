//! M8: attributes are last-writer-wins registers. Set-ID bits and file capabilities do not survive a concurrent write.

use crate::forgetting::Due;
use crate::order::Dot;
use crate::pass::Pass;
use crate::table::{self, Key, Table};
use crate::versions::Written;
use crate::{Result, require};
use bytes::Bytes;
use crdts::LWWReg;
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{FileKind, SET_GID, SET_UID, XattrName};
use mooseng_core::time::WallTime;
use mooseng_core::{fields, plant};
use mooseng_volume::{Attribute, Node, TreeEdit, Vector};
use std::collections::BTreeSet;

/// One value of a register. The value from before the history has the default dot.
struct Assignment {
    register: Bytes,
    dot: Dot,
    value: Option<Attribute>,
}

fields!(struct Assignment { register, dot, value });

/// Times keep no former values: a conflict copy takes them from its write.
#[derive(Default)]
struct Times {
    mtime: Dot,
    ctime: Dot,
}

fields!(struct Times { mtime, ctime });

/// The writes to a file and to its conflict copies.
#[derive(Default)]
struct Writers {
    last: Dot,
    all: Vector,
}

fields!(struct Writers { last, all });

/// An attribute that a write without knowledge of `dot` replaces with `revoked`.
struct Privilege {
    inode: InodeId,
    dot: Dot,
    revoked: Attribute,
}

fields!(struct Privilege { inode, dot, revoked });

/// Names the register of a value. No result is a prefix of another.
pub(crate) fn register_of(value: &Attribute) -> Bytes {
    match value {
        Attribute::Permissions { .. } => Bytes::from_static(&[1]),
        Attribute::Flags(_) => Bytes::from_static(&[2]),
        Attribute::Quota(_) => Bytes::from_static(&[3]),
        Attribute::Mtime(_) => Bytes::from_static(&[4]),
        Attribute::Ctime(_) => Bytes::from_static(&[5]),
        Attribute::Xattr { name, .. } => Bytes::from(Key(vec![6]).bytes(name.as_bytes()).bytes(&[0]).0),
    }
}

pub(crate) fn is_permissions(value: &Attribute) -> bool {
    matches!(value, Attribute::Permissions { .. })
}

pub(crate) fn set_attribute(node: &mut Node, value: &Attribute) {
    set_register(node, &register_of(value), Some(value));
}

fn set_register(node: &mut Node, register: &Bytes, value: Option<&Attribute>) {
    node.attributes.retain(|old| register_of(old) != *register);
    node.attributes
        .extend(value.filter(|value| !matches!(value, Attribute::Xattr { value: None, .. })).cloned());
    node.attributes.sort_by_cached_key(register_of);
}

/// Returns `None` if the value grants no privilege.
pub(crate) fn without_privilege(value: &Attribute) -> Option<Attribute> {
    let mut revoked = value.clone();
    match &mut revoked {
        Attribute::Permissions { mode, .. } => *mode &= !(SET_UID | SET_GID),
        Attribute::Xattr { name, value } if *name == XattrName::file_capabilities() => *value = None,
        _ => {}
    }
    (revoked != *value).then_some(revoked)
}

fn privilege_key(original: InodeId, inode: InodeId, register: &[u8]) -> Key {
    Table::Privileges.of(original).inode(inode).bytes(register)
}

impl Pass<'_> {
    pub(crate) fn assign(
        &mut self,
        inode: InodeId,
        value: &Attribute,
        before: Option<&Attribute>,
    ) -> Result<()> {
        let original = match inode.kind() {
            IdKind::File => self.find_file(inode)?.map(|file| file.original),
            IdKind::Directory => self.find_directory(inode)?.and(Some(inode)),
        };
        let Some(original) = original else { return Ok(()) };
        if !self.context.keeps_history {
            return self.show_attribute(inode, value.clone());
        }
        let is_time = matches!(value, Attribute::Mtime(_) | Attribute::Ctime(_));
        let marker = if is_time {
            self.log_time(inode, value)?
        } else {
            self.log_value(inode, original, value, before)?
        };
        let mut register = LWWReg { val: None, marker };
        register.update(Some(value), self.event.dot);
        let Some(value) = plant!("attribute-by-arrival", register.val, Some(value)) else { return Ok(()) };
        if inode.kind() == IdKind::Directory && is_permissions(value) {
            let last = Some((self.event.dot, value.clone()));
            self.alter_directory(inode, |directory| directory.last_permissions = last)?;
            if self.union_of(inode)?.len() > 1 {
                let host = self.directory(inode)?.host;
                self.pending.permissions.extend(host);
            }
        }
        if inode != original && is_permissions(value) {
            let mut copy = self.file(inode)?;
            copy.permissions.own = Some((self.event.seen.clone(), value.clone()));
            self.put(&Table::Files.of(inode), &copy);
        }
        if !is_time && inode.kind() == IdKind::File {
            let key = privilege_key(original, inode, &register_of(value));
            self.delete(&key);
            if let Some(revoked) = without_privilege(value) {
                let writers = self.get::<Writers>(&Table::Writers.of(original))?.unwrap_or_default();
                if !self.event.knew_all(&writers.all) {
                    return self.show_attribute(inode, revoked);
                }
                let privilege = Privilege { inode, dot: self.event.dot, revoked };
                self.put(&key, &privilege);
            }
        }
        self.show_attribute(inode, value.clone())
    }

    /// A union shows the permissions that any of its directories got last. Else it would undo a `chmod`.
    pub(crate) fn decide_permissions(&mut self, inode: InodeId) -> Result<()> {
        let directory = self.directory(inode)?;
        let mut assigned = Vec::from_iter(directory.last_permissions);
        for other in directory.hosted {
            assigned.extend(self.directory(other)?.last_permissions);
        }
        let latest = assigned.into_iter().max_by_key(|(dot, _)| *dot).map(|(_, value)| value);
        let Some(value) = latest.or(directory.first_permissions) else { return Ok(()) };
        if self.has(&Table::RemovedNodes.of(inode)) {
            return self.show_attribute(inode, value);
        }
        if !self.edited_node(inode)?.attributes.contains(&value) {
            self.pending.edits.push(TreeEdit::Set { inode, value, before: None });
        }
        Ok(())
    }

    /// Returns the register's marker before the present change.
    fn log_time(&mut self, inode: InodeId, value: &Attribute) -> Result<Dot> {
        let dot = self.event.dot;
        let mut times = self.get::<Times>(&Table::Times.of(inode))?.unwrap_or_default();
        let last = times.mtime.max(times.ctime);
        let marker = if matches!(value, Attribute::Mtime(_)) { &mut times.mtime } else { &mut times.ctime };
        let before = *marker;
        *marker = before.max(dot);
        self.put(&Table::Times.of(inode), &times);
        if dot > last {
            self.delete(&Due::Times(inode).key(last));
            self.schedule(dot, Due::Times(inode));
        }
        Ok(before)
    }

    /// Returns the register's marker before the present change.
    fn log_value(
        &mut self,
        inode: InodeId,
        original: InodeId,
        value: &Attribute,
        before: Option<&Attribute>,
    ) -> Result<Dot> {
        let dot = self.event.dot;
        let register = register_of(value);
        let prefix = Table::Registers.of(inode).bytes(&register);
        let marker = self.first::<Assignment>(&prefix)?.map(|newest| newest.dot);
        if marker.is_none() {
            // The maker knew no assignment that this member lacks, so it replaced the stable value.
            let stable =
                Assignment { register: register.clone(), dot: Dot::default(), value: before.cloned() };
            self.put(&prefix.clone().newest_first(stable.dot), &stable);
        }
        self.put(
            &prefix.newest_first(dot),
            &Assignment { register: register.clone(), dot, value: Some(value.clone()) },
        );
        self.schedule(dot, Due::Register { inode, original, register });
        Ok(marker.unwrap_or_default())
    }

    fn show_attribute(&mut self, inode: InodeId, value: Attribute) -> Result<()> {
        let value = self.limit_permissions(inode, value)?;
        let key = Table::RemovedNodes.of(inode);
        if let Some(mut node) = self.get::<Node>(&key)? {
            set_attribute(&mut node, &value);
            self.put(&key, &node);
        } else if !self.is_local {
            self.pending.edits.push(TreeEdit::Set { inode, value, before: None });
        }
        Ok(())
    }

    /// The present change writes. Its bytes may end up in the original or in any copy.
    pub(crate) fn revoke_privileges(&mut self, original: InodeId) -> Result<()> {
        let mut writers = self.get::<Writers>(&Table::Writers.of(original))?.unwrap_or_default();
        writers.last = writers.last.max(self.event.dot);
        writers.all.advance(self.event.dot.id());
        self.put(&Table::Writers.of(original), &writers);
        for privilege in self.all::<Privilege>(Table::Privileges.of(original))? {
            if !self.event.knew(privilege.dot) && self.find_file(privilege.inode)?.is_some() {
                self.delete(&privilege_key(original, privilege.inode, &register_of(&privilege.revoked)));
                self.show_attribute(privilege.inode, privilege.revoked)?;
            }
        }
        Ok(())
    }

    /// A conflict copy begins with the attributes that its writer knew, without privileges.
    pub(crate) fn node_of_copy(&self, first: &Written) -> Result<Node> {
        let mut node = self.edited_node(first.named)?;
        require(node.kind == FileKind::Regular, "a write needs a regular file")?;
        let mut decided = BTreeSet::new();
        for assignment in self.scan::<Assignment>(Table::Registers.of(first.named)) {
            let assignment = assignment?;
            if first.event.knew(assignment.dot) && decided.insert(assignment.register.clone()) {
                set_register(&mut node, &assignment.register, assignment.value.as_ref());
            }
        }
        let time = WallTime(first.event.dot.stamp.millis().cast_signed().saturating_mul(1_000_000));
        for value in [Attribute::Mtime(time), Attribute::Ctime(time)].iter().chain(&first.attributes) {
            set_attribute(&mut node, value);
        }
        let revoked: Vec<Attribute> = node.attributes.iter().filter_map(without_privilege).collect();
        for value in &revoked {
            set_attribute(&mut node, value);
        }
        Ok(node)
    }

    pub(crate) fn forget_writers(&mut self, original: InodeId, stable: Dot) -> Result<()> {
        let key = Table::Writers.of(original);
        if self.get::<Writers>(&key)?.is_some_and(|writers| writers.last <= stable) {
            self.delete(&key);
        }
        Ok(())
    }

    /// A merged write that did not know a stable assignment can still become a copy, so the older values wait for it.
    pub(crate) fn forget_privilege(
        &mut self,
        inode: InodeId,
        original: InodeId,
        register: Bytes,
        stable: Dot,
    ) -> Result<()> {
        let key = privilege_key(original, inode, &register);
        if self.get::<Privilege>(&key)?.is_some_and(|privilege| privilege.dot <= stable) {
            self.delete(&key);
        }
        let writers = self.get::<Writers>(&Table::Writers.of(original))?.unwrap_or_default();
        self.schedule(writers.last.max(stable), Due::Values { inode, register, assigned: stable });
        Ok(())
    }

    /// Drops the values before an assignment that all writers knew. If it is the newest, the tree has it.
    pub(crate) fn forget_values(&mut self, inode: InodeId, register: &[u8], assigned: Dot) -> Result<()> {
        let prefix = Table::Registers.of(inode).bytes(register);
        let mut start = prefix.clone().newest_first(assigned);
        if !self.has(&start) {
            return Ok(());
        }
        if self.first::<Assignment>(&prefix)?.is_some_and(|newest| newest.dot > assigned) {
            start = start.successor();
        }
        while let Some((key, _)) = table::seek::<Assignment>(self.records(), &prefix, &start)? {
            self.delete(&key);
        }
        Ok(())
    }
}
