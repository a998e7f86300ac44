//! Model of extended attributes and their permissions.

use super::acl::is_acl;
use super::permission::{READ, WRITE};
use crate::{Expected, Model, NodeKey};
use bytes::Bytes;
use mooseng_core::namespace::{Caller, FileKind, Op, Refusal, XattrMode, XattrName};

/// Max total size of an inode's attributes: names, values, and one extra byte per name.
const TOTAL_MAX: usize = 131_072;
const VALUE_MAX: usize = 65_536;

fn has_prefix(name: &XattrName, prefix: &str) -> bool {
    name.as_bytes().starts_with(prefix.as_bytes())
}

/// What these attributes count in quotas: whole KiB beyond the first, with 32 more bytes for each attribute.
pub fn xattr_charge<'a>(lengths: impl Iterator<Item = (&'a XattrName, usize)>) -> u64 {
    let counted = lengths.filter(|(name, _)| !is_acl(name) && name.as_bytes() != b"security.capability");
    let bytes: usize = counted.map(|(name, length)| name.as_bytes().len() + length + 32).sum();
    bytes.div_ceil(1_024).saturating_sub(1).min(255) as u64 * 1_024
}

/// The value that an operation on an ACL sets. It is empty for a removal.
fn acl_change(operation: &Op) -> Option<(&XattrName, Bytes)> {
    match operation {
        Op::SetXattr { name, value, .. } if is_acl(name) => Some((name, value.clone())),
        Op::RemoveXattr { name, .. } if is_acl(name) => Some((name, Bytes::new())),
        _ => None,
    }
}

impl Model {
    fn holds_user_attributes(&self, node: NodeKey) -> bool {
        matches!(self.nodes[&node].kind, FileKind::Regular | FileKind::Directory)
    }

    pub(super) fn xattr_refusals(&self, caller: &Caller, node: NodeKey, operation: &Op) -> Vec<Refusal> {
        let (Op::SetXattr { name, .. } | Op::RemoveXattr { name, .. }) = operation else {
            unreachable!("{operation:?} is not an xattr operation")
        };
        if let Some((name, value)) = acl_change(operation) {
            return self.acl_refusals(caller, node, name, &value);
        }
        let held = &self.nodes[&node];
        let mut reasons = Vec::new();
        if has_prefix(name, "user.") {
            let sticky = held.kind == FileKind::Directory && held.mode & 0o1000 != 0;
            if !self.holds_user_attributes(node) || (sticky && ![0, held.uid].contains(&caller.uid)) {
                reasons.push(Refusal::NotPermitted);
            }
            reasons.extend(self.unless_granted(caller, node, WRITE));
        } else if caller.uid != 0 {
            reasons.push(Refusal::NotPermitted);
        }
        let existing = held.xattrs.get(name);
        match operation {
            Op::SetXattr { value, mode, .. } => {
                match mode {
                    XattrMode::Create if existing.is_some() => reasons.push(Refusal::Exists),
                    XattrMode::Replace if existing.is_none() => reasons.push(Refusal::NoAttribute),
                    _ => {}
                }
                let others = held.xattrs.iter().filter(|(other, _)| *other != name && !is_acl(other));
                let bytes = |(name, value): (&XattrName, &Bytes)| name.as_bytes().len() + 1 + value.len();
                let all: usize = others.map(bytes).sum();
                if value.len() > VALUE_MAX {
                    reasons.push(Refusal::TooBig);
                }
                if all + bytes((name, value)) > TOTAL_MAX {
                    reasons.push(Refusal::NoSpace);
                }
            }
            _ if existing.is_none() => reasons.push(Refusal::NoAttribute),
            _ => {}
        }
        reasons
    }

    pub(super) fn change_xattr(&mut self, caller: &Caller, node: NodeKey, operation: &Op) {
        let held = self.node(node);
        held.observed.attributes_change();
        if let Some((name, value)) = acl_change(operation) {
            return held.set_acl(caller, name, &value);
        }
        match operation {
            Op::SetXattr { name, value, .. } => held.xattrs.insert(name.clone(), value.clone()),
            Op::RemoveXattr { name, .. } => held.xattrs.remove(name),
            _ => unreachable!("{operation:?} is not an xattr operation"),
        };
    }

    pub(super) fn get_xattr_refusals(
        &self,
        caller: &Caller,
        node: NodeKey,
        name: &XattrName,
    ) -> Vec<Refusal> {
        let user = has_prefix(name, "user.");
        let known = match () {
            () if user => self.holds_user_attributes(node),
            () => caller.uid == 0 || !has_prefix(name, "trusted."),
        };
        let mut reasons = Vec::new();
        if !known || !self.nodes[&node].xattrs.contains_key(name) {
            reasons.push(Refusal::NoAttribute);
        }
        if user {
            reasons.extend(self.unless_granted(caller, node, READ));
        }
        reasons
    }

    pub(super) fn observe_xattr(
        &self,
        node: NodeKey,
        name: &XattrName,
        value: &Bytes,
    ) -> Result<(), Expected> {
        let held = self.nodes[&node].xattrs.get(name);
        if held == Some(value) { Ok(()) } else { Err(Expected::Reply(format!("{held:?}"))) }
    }

    pub(super) fn observe_xattr_names(
        &self,
        caller: &Caller,
        node: NodeKey,
        names: &[XattrName],
    ) -> Result<(), Expected> {
        let held = self.nodes[&node].xattrs.keys();
        let seen: Vec<&XattrName> =
            held.filter(|name| caller.uid == 0 || !has_prefix(name, "trusted.")).collect();
        if names.iter().collect::<Vec<_>>() == seen {
            Ok(())
        } else {
            Err(Expected::Reply(format!("the names {seen:?}")))
        }
    }
}
