//! POSIX permission checks. They return every applicable error, regardless of which one Linux reports first.

use crate::{MODE_MASK, Model, ModelNode, NodeKey};
use mooseng_core::class::StorageClass;
use mooseng_core::namespace::{AttrChange, Caller, FileKind, NewTime, Op, Refusal};

pub(super) const READ: u16 = 4;
pub(super) const WRITE: u16 = 2;
const SEARCH: u16 = 1;

/// Clears set-uid, and set-gid if the group may execute the file.
pub(super) fn with_set_id_cleared(mode: u16) -> u16 {
    mode & if mode & 0o0010 == 0 { !0o4000 } else { !0o6000 }
}

/// The same for a change that names its user. Set-gid then stays only for a member of the file's group.
pub(super) fn with_set_id_cleared_by(caller: &Caller, mode: u16, gid: u32) -> u16 {
    let is_member = caller.gid == gid || caller.groups.contains(&gid);
    with_set_id_cleared(mode) & if is_member { !0 } else { !0o2000 }
}

impl Model {
    fn grants(&self, caller: &Caller, node: NodeKey, wanted: u16) -> bool {
        let node = &self.nodes[&node];
        let class_bits = [node.mode >> 6 & 7, node.mode >> 3 & 7, node.mode & 7];
        if caller.uid == 0 {
            let executable =
                node.kind == FileKind::Directory || class_bits.iter().any(|class| class & SEARCH != 0);
            return wanted & SEARCH == 0 || executable;
        }
        if caller.uid != node.uid
            && let Some(granted) = node.acl_grants(caller, wanted)
        {
            return granted;
        }
        let class = match () {
            () if caller.uid == node.uid => 0,
            () if caller.gid == node.gid || caller.groups.contains(&node.gid) => 1,
            () => 2,
        };
        class_bits[class] & wanted == wanted
    }

    pub(super) fn unless_granted(&self, caller: &Caller, node: NodeKey, wanted: u16) -> Vec<Refusal> {
        let denied = (!self.grants(caller, node, wanted)).then_some(Refusal::AccessDenied);
        let immutable = (wanted & WRITE != 0 && self.nodes[&node].immutable).then_some(Refusal::NotPermitted);
        denied.into_iter().chain(immutable).collect()
    }

    pub(super) fn search_refusals(&self, caller: &Caller, directory: NodeKey) -> Vec<Refusal> {
        self.unless_granted(caller, directory, SEARCH)
    }

    pub(super) fn list_refusals(&self, caller: &Caller, directory: NodeKey) -> Vec<Refusal> {
        self.unless_granted(caller, directory, READ)
    }

    /// Checks permission to add an entry to the directory.
    pub(super) fn add_refusals(&self, caller: &Caller, directory: NodeKey) -> Vec<Refusal> {
        self.unless_granted(caller, directory, WRITE | SEARCH)
    }

    /// Checks permission to remove an entry for `child` from the directory.
    pub(super) fn remove_refusals(
        &self,
        caller: &Caller,
        directory: NodeKey,
        child: NodeKey,
    ) -> Vec<Refusal> {
        let mut reasons = self.add_refusals(caller, directory);
        let (parent, child) = (&self.nodes[&directory], &self.nodes[&child]);
        let sticky = parent.mode & 0o1000 != 0 && ![0, parent.uid, child.uid].contains(&caller.uid);
        if sticky || parent.append_only || child.append_only || child.immutable {
            reasons.push(Refusal::NotPermitted);
        }
        reasons
    }

    /// Moving a directory to another parent needs write permission, because its `..` changes.
    pub(super) fn move_refusals(&self, caller: &Caller, node: NodeKey) -> Vec<Refusal> {
        if self.is_directory(node) { self.unless_granted(caller, node, WRITE) } else { vec![] }
    }

    /// Checks that the caller may create an inode with this owner and group.
    pub(super) fn new_owner_refusals(caller: &Caller, uid: u32, gid: u32) -> Vec<Refusal> {
        let own = caller.uid == uid && (caller.gid == gid || caller.groups.contains(&gid));
        if caller.uid == 0 || own { vec![] } else { vec![Refusal::NotPermitted] }
    }

    pub(super) fn change_refusals(
        &self,
        caller: &Caller,
        node: NodeKey,
        change: &AttrChange,
    ) -> Vec<Refusal> {
        let mut reasons = Vec::new();
        let held = &self.nodes[&node];
        if caller.uid == 0 {
            return reasons;
        }
        let owner = caller.uid == held.uid;
        let times = [change.atime, change.mtime];
        let chosen = times.iter().any(|time| matches!(time, Some(NewTime::At(_))));
        let foreign_group = |gid: u32| gid != held.gid && caller.gid != gid && !caller.groups.contains(&gid);
        let owners_only = change.mode.is_some() || change.uid.is_some() || change.gid.is_some() || chosen;
        if (owners_only && !owner)
            || change.uid.is_some_and(|uid| uid != held.uid)
            || change.gid.is_some_and(foreign_group)
        {
            reasons.push(Refusal::NotPermitted);
        }
        let touched = times.contains(&Some(NewTime::Now)) && !owner;
        if (touched || change.size.is_some()) && !change.by_handle {
            reasons.extend(self.unless_granted(caller, node, WRITE));
        }
        reasons
    }

    /// Only root may set the storage class. The model has no exports.
    pub(super) fn owner_refusals(&self, caller: &Caller, operation: &Op) -> Vec<Refusal> {
        let Op::SetClass { inode, .. } = operation else { return vec![] };
        if caller.uid == 0 || self.find(*inode).is_none() { vec![] } else { vec![Refusal::NotPermitted] }
    }

    /// Only root may give a name to data that survive fewer losses than the directory demands, or may have another key.
    pub(super) fn class_refusal(
        &self,
        caller: &Caller,
        node: NodeKey,
        directory: NodeKey,
    ) -> Option<Refusal> {
        let [own, demanded] = [node, directory].map(|key| self.nodes[&key].class);
        let is_met = match (own.plain(), demanded.plain()) {
            (Some(own), Some(demanded)) => {
                let at_once =
                    |class: StorageClass| if class.strict() { class.parity() } else { class.parity().min(1) };
                own.parity() >= demanded.parity() && at_once(own) >= at_once(demanded)
            }
            _ => own == demanded,
        };
        let has_data = matches!(self.nodes[&node].kind, FileKind::Regular | FileKind::Directory);
        ((caller.uid != 0 || !caller.groups.is_empty()) && has_data && !is_met)
            .then_some(Refusal::CrossesClasses)
    }

    pub(super) fn set_flags_refusals(&self, caller: &Caller, node: NodeKey, bits: u8) -> Vec<Refusal> {
        let node = &self.nodes[&node];
        let (immutable, append_only) = (bits & 1 != 0, bits & 2 != 0);
        let same = (immutable, append_only) == (node.immutable, node.append_only);
        let permitted = match caller.uid {
            0 => same || !(immutable && node.immutable),
            uid => same && uid == node.uid,
        };
        let supported = matches!(node.kind, FileKind::Regular | FileKind::Directory);
        let reasons = [(!permitted, Refusal::NotPermitted), (!supported, Refusal::Unsupported)];
        reasons.into_iter().filter(|(applies, _)| *applies).map(|(_, reason)| reason).collect()
    }

    /// The refusals due to the flags of an inode that the operation changes by number.
    pub(super) fn flag_refusals(&self, operation: &Op) -> Vec<Refusal> {
        let (inode, counts_as_append) = match operation {
            Op::Commit { inode, .. } | Op::Lengthen { inode, .. } | Op::CopyRange { inode, .. } => {
                (inode, true)
            }
            Op::SetAttr { inode, change } => {
                let others = (change.mode, change.uid, change.gid, change.size) != (None, None, None, None);
                let times = (change.atime, change.mtime);
                (inode, !others && matches!(times, (None, None) | (Some(NewTime::Now), Some(NewTime::Now))))
            }
            Op::Link { inode, .. }
            | Op::Punch { inode, .. }
            | Op::SetClass { inode, .. }
            | Op::SetXattr { inode, .. }
            | Op::RemoveXattr { inode, .. } => (inode, false),
            _ => return vec![],
        };
        let node = self.find(*inode).map(|node| &self.nodes[&node]);
        match node.is_some_and(|node| node.immutable || (node.append_only && !counts_as_append)) {
            true if self.may_conflict(operation) => vec![Refusal::NotPermitted, Refusal::Conflict],
            true => vec![Refusal::NotPermitted],
            false => vec![],
        }
    }

    /// Data changes clear the set-id bits, unless the caller is root and does not request it.
    pub(super) fn clear_set_id_on_write(&mut self, caller: &Caller, operation: &Op) {
        let clears = matches!(operation, Op::Commit { terms, .. } if terms.clear_set_id);
        if let Op::Commit { inode, .. }
        | Op::Punch { inode, .. }
        | Op::Lengthen { inode, .. }
        | Op::CopyRange { inode, .. } = operation
            && (caller.uid != 0 || clears)
        {
            let node = self.live(*inode);
            let node = self.node(node);
            let mode = match operation {
                Op::Commit { .. } => with_set_id_cleared(node.mode),
                _ => with_set_id_cleared_by(caller, node.mode, node.gid),
            };
            if node.mode != mode {
                node.mode = mode;
                node.observed.attributes_change();
            }
        }
    }

    /// A file loses its capabilities with any change of its data, and with any chown.
    pub(super) fn drop_capabilities(&mut self, operation: &Op) {
        let inode = match operation {
            Op::SetAttr { change: AttrChange { size: None, uid: None, gid: None, .. }, .. } => return,
            Op::SetAttr { inode, .. }
            | Op::Commit { inode, .. }
            | Op::Punch { inode, .. }
            | Op::CopyRange { inode, .. } => inode,
            Op::Lengthen { inode, .. } if !self.is_long_enough(operation) => inode,
            _ => return,
        };
        let node = self.node(self.live(*inode));
        if node.kind != FileKind::Directory {
            node.xattrs.retain(|name, _| name.as_bytes() != b"security.capability");
        }
    }

    /// The mode after a permitted change.
    pub(super) fn mode_after(node: &ModelNode, caller: &Caller, change: &AttrChange) -> u16 {
        let mut mode = change.mode.unwrap_or(node.mode) & MODE_MASK;
        let gid = change.gid.unwrap_or(node.gid);
        let member = caller.uid == 0 || caller.gid == gid || caller.groups.contains(&gid);
        if change.mode.is_some() && !member {
            mode &= !0o2000;
        }
        let is_chown = change.uid.is_some() || change.gid.is_some();
        if is_chown && node.kind != FileKind::Directory {
            mode = with_set_id_cleared(mode);
        }
        if change.size.is_some() && caller.uid != 0 {
            mode = with_set_id_cleared_by(caller, mode, gid);
        }
        mode
    }

    /// An inode created in a set-gid directory inherits the directory's group.
    pub(super) fn inherit(&self, caller: &Caller, directory: NodeKey, created: &mut ModelNode) {
        let parent = &self.nodes[&directory];
        if parent.mode & 0o2000 == 0 {
            return;
        }
        created.gid = parent.gid;
        let member = caller.uid == 0 || caller.gid == created.gid || caller.groups.contains(&created.gid);
        if created.kind == FileKind::Directory {
            created.mode |= 0o2000;
        } else if !member && created.mode & 0o0010 != 0 {
            created.mode &= !0o2000;
        }
    }
}
