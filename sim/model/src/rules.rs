//! POSIX namespace rules: `refusals` validates an operation and `change` applies it.

use crate::{Model, ModelEntry, ModelNode, NodeKey, SIZE_MAX};
use mooseng_core::id::{IdKind, InodeId, SessionId, Slot};
use mooseng_core::namespace::{AttrChange, Caller, FileKind, Name, NewTime, Op, Query, Refusal, RenameMode};

/// Source or target of a rename. The parent exists, but the entry may not.
struct Side {
    parent: NodeKey,
    child: Option<NodeKey>,
}

fn has_whiteout(mode: RenameMode) -> bool {
    [RenameMode::Whiteout, RenameMode::KeepWhiteout].contains(&mode)
}

impl Model {
    /// Every reason to refuse this operation. Empty if it must succeed.
    pub(super) fn refusals(
        &self,
        session: Option<SessionId>,
        caller: &Caller,
        operation: &Op,
    ) -> Vec<Refusal> {
        let reasons = self.rule_refusals(session, caller, operation);
        if reasons.is_empty() && self.meets_condition(operation) == Some(false) {
            return vec![Refusal::Conflict];
        }
        reasons
    }

    fn rule_refusals(&self, session: Option<SessionId>, caller: &Caller, operation: &Op) -> Vec<Refusal> {
        let mut reasons = match operation {
            Op::Mkdir { parent, name, uid, gid, .. }
            | Op::Create { parent, name, uid, gid, .. }
            | Op::Symlink { parent, name, uid, gid, .. }
            | Op::Mknod { parent, name, uid, gid, .. } => {
                self.create_refusals(caller, operation, *parent, Some(name), (*uid, *gid))
            }
            Op::CreateUnnamed { parent, uid, gid, .. } => {
                self.create_refusals(caller, operation, *parent, None, (*uid, *gid))
            }
            Op::Unlink { parent, name, .. } => self.unlink_refusals(caller, *parent, name, |child| {
                if self.is_directory(child) { vec![Refusal::IsDirectory] } else { vec![] }
            }),
            Op::Rmdir { parent, name } => {
                self.unlink_refusals(caller, *parent, name, |child| match &self.nodes[&child] {
                    node if node.kind != FileKind::Directory => vec![Refusal::NotDirectory],
                    node if !node.entries.is_empty() => vec![Refusal::NotEmpty],
                    _ => vec![],
                })
            }
            Op::Rename { source_parent, source_name, target_parent, target_name, mode, .. } => {
                let mut reasons = self.directory_refusals(*source_parent, |_| vec![]);
                reasons.extend(self.directory_refusals(*target_parent, |_| vec![]));
                if reasons.is_empty() {
                    let source = self.side(*source_parent, source_name);
                    let target = self.side(*target_parent, target_name);
                    reasons = self.rename_refusals(&source, &target, *mode);
                    reasons.extend(self.rename_denials(caller, &source, &target, *mode));
                    let creates = has_whiteout(*mode) && source.child != target.child;
                    reasons.extend(
                        (creates && self.is_out_of_numbers(target_parent.slot())).then_some(Refusal::NoSpace),
                    );
                } else {
                    for parent in [source_parent, target_parent].into_iter().filter_map(|id| self.find(*id)) {
                        reasons.extend(self.search_refusals(caller, parent));
                    }
                }
                reasons
            }
            Op::Link { inode, parent, name } => self.link_refusals(caller, *inode, *parent, name),
            Op::SetAttr { inode, change } => self.inode_refusals(*inode, |node| {
                let mut reasons = self.change_refusals(caller, node, change);
                match (change.size, self.nodes[&node].kind) {
                    (None, _) | (Some(..=SIZE_MAX), FileKind::Regular) => {}
                    (Some(_), FileKind::Directory) => {
                        reasons.extend([Refusal::IsDirectory, Refusal::Invalid])
                    }
                    (Some(_), _) => reasons.push(Refusal::Invalid),
                }
                reasons
            }),
            Op::SetXattr { inode, .. } | Op::RemoveXattr { inode, .. } => {
                self.inode_refusals(*inode, |node| self.xattr_refusals(caller, node, operation))
            }
            Op::SetFlags { inode, flags } => {
                self.inode_refusals(*inode, |node| self.set_flags_refusals(caller, node, flags.bits()))
            }
            Op::SetQuota { directory, limits } => {
                self.directory_refusals(*directory, |_| Self::set_quota_refusals(caller, limits))
            }
            Op::SetRetention { directory, .. } => self.directory_refusals(*directory, |_| {
                Vec::from_iter((caller.uid != 0).then_some(Refusal::NotPermitted))
            }),
            Op::PurgeTrash { .. } => Vec::from_iter((caller.uid != 0).then_some(Refusal::NotPermitted)),
            data => [self.data_refusals(session, data), self.owner_refusals(caller, data)].concat(),
        };
        reasons.extend(self.flag_refusals(operation));
        reasons.sort();
        reasons.dedup();
        reasons
    }

    pub(super) fn refusals_of_query(&self, caller: &Caller, query: &Query) -> Vec<Refusal> {
        match query {
            Query::Lookup { parent, name } => self.directory_refusals(*parent, |parent| {
                // Without search permission, the reply must not reveal whether the name exists.
                let denied = self.search_refusals(caller, parent);
                let is_missing = denied.is_empty() && self.child(parent, name).is_none();
                if is_missing { vec![Refusal::NotFound] } else { denied }
            }),
            Query::ReadDir { directory, .. } | Query::Usage { directory } => {
                self.directory_refusals(*directory, |directory| self.list_refusals(caller, directory))
            }
            Query::Parent { directory } => {
                self.directory_refusals(*directory, |directory| self.search_refusals(caller, directory))
            }
            Query::Access { inode, access } => {
                self.inode_refusals(*inode, |node| self.unless_granted(caller, node, access.bits().into()))
            }
            Query::ReadLink { inode } => self.inode_refusals(*inode, |node| {
                if self.nodes[&node].target.is_none() { vec![Refusal::Invalid] } else { vec![] }
            }),
            Query::Map { inode, .. } => self.file_refusals(*inode),
            Query::GetXattr { inode, name } => {
                self.inode_refusals(*inode, |node| self.get_xattr_refusals(caller, node, name))
            }
            Query::GetAttr { inode }
            | Query::ListXattr { inode }
            | Query::GetLock { inode, .. }
            | Query::Space { inode } => self.inode_refusals(*inode, |_| vec![]),
        }
    }

    /// Requires `id` to exist, then calls `reasons`.
    fn inode_refusals(&self, id: InodeId, reasons: impl FnOnce(NodeKey) -> Vec<Refusal>) -> Vec<Refusal> {
        self.find(id).map_or(vec![Refusal::Stale], reasons)
    }

    /// Reasons to refuse creating an inode of any kind.
    fn create_refusals(
        &self,
        caller: &Caller,
        operation: &Op,
        parent: InodeId,
        name: Option<&Name>,
        (uid, gid): (u32, u32),
    ) -> Vec<Refusal> {
        let slot = parent.slot();
        let has_own_op = |kind: &FileKind| matches!(kind, FileKind::Directory | FileKind::Symlink);
        let mut reasons = self.directory_refusals(parent, |parent| {
            let mut reasons = self.add_refusals(caller, parent);
            reasons.extend(Self::new_owner_refusals(caller, uid, gid));
            if name.is_some_and(|name| self.child(parent, name).is_some()) {
                reasons.push(Refusal::Exists);
            }
            let directory = matches!(operation, Op::Mkdir { .. });
            if directory && self.links(parent) >= self.limits.links_max {
                reasons.push(Refusal::TooManyLinks);
            }
            if self.is_out_of_numbers(slot) {
                reasons.push(Refusal::NoSpace);
            }
            reasons
        });
        if matches!(operation, Op::Mknod { kind, .. } if has_own_op(kind)) {
            reasons.push(Refusal::Invalid);
        }
        reasons
    }

    fn is_out_of_numbers(&self, slot: Slot) -> bool {
        self.numbers.get(&slot).copied().unwrap_or(0) >= self.limits.numbers_max
    }

    /// Reasons to refuse an unlink or rmdir.
    fn unlink_refusals(
        &self,
        caller: &Caller,
        parent: InodeId,
        name: &Name,
        reasons: impl FnOnce(NodeKey) -> Vec<Refusal>,
    ) -> Vec<Refusal> {
        self.directory_refusals(parent, |parent| match self.child(parent, name) {
            None => [vec![Refusal::NotFound], self.search_refusals(caller, parent)].concat(),
            Some(child) => [self.remove_refusals(caller, parent, child), reasons(child)].concat(),
        })
    }

    fn rename_denials(
        &self,
        caller: &Caller,
        source: &Side,
        target: &Side,
        mode: RenameMode,
    ) -> Vec<Refusal> {
        let mut reasons = self.search_refusals(caller, source.parent);
        reasons.extend(self.search_refusals(caller, target.parent));
        let Some(moved) = source.child.filter(|moved| target.child != Some(*moved)) else { return reasons };
        reasons.extend(self.remove_refusals(caller, source.parent, moved));
        match target.child {
            Some(existing) => reasons.extend(self.remove_refusals(caller, target.parent, existing)),
            None => reasons.extend(self.add_refusals(caller, target.parent)),
        }
        if self.nodes[&source.parent].class != self.nodes[&target.parent].class {
            reasons.extend(self.class_refusal(caller, moved, target.parent));
            if let (RenameMode::Exchange, Some(existing)) = (mode, target.child) {
                reasons.extend(self.class_refusal(caller, existing, source.parent));
            }
        }
        if source.parent != target.parent {
            reasons.extend(self.move_refusals(caller, moved));
            if let (RenameMode::Exchange, Some(existing)) = (mode, target.child) {
                reasons.extend(self.move_refusals(caller, existing));
            }
        }
        reasons
    }

    /// Requires `id` to be an existing directory, then calls `reasons`. The id of a deleted inode still
    /// encodes its kind.
    fn directory_refusals(&self, id: InodeId, reasons: impl FnOnce(NodeKey) -> Vec<Refusal>) -> Vec<Refusal> {
        match self.find(id) {
            None if id.kind() == IdKind::File => vec![Refusal::Stale, Refusal::NotDirectory],
            None => vec![Refusal::Stale],
            Some(node) if !self.is_directory(node) => vec![Refusal::NotDirectory],
            Some(node) => reasons(node),
        }
    }

    fn side(&self, parent: InodeId, name: &Name) -> Side {
        let parent = self.live(parent);
        Side { parent, child: self.child(parent, name) }
    }

    fn rename_refusals(&self, source: &Side, target: &Side, mode: RenameMode) -> Vec<Refusal> {
        let Some(moved) = source.child else { return vec![Refusal::NotFound] };
        let mut reasons = Vec::new();
        match (mode, target.child) {
            (RenameMode::Keep | RenameMode::KeepWhiteout, Some(_)) => reasons.push(Refusal::Exists),
            (RenameMode::Exchange, None) => reasons.push(Refusal::NotFound),
            // Both names link to the same inode, so rename(2) does nothing.
            (_, Some(existing)) if existing == moved => return vec![],
            (RenameMode::Replace | RenameMode::Whiteout, Some(existing)) => {
                reasons.extend(self.replace_refusals(moved, existing))
            }
            (_, None) | (RenameMode::Exchange, Some(_)) => {}
        }
        if self.is_in_subtree(target.parent, moved) {
            reasons.push(Refusal::Invalid);
        }
        if let Some(existing) = target.child
            && self.is_in_subtree(source.parent, existing)
        {
            // The target is an ancestor of the source, so it is not empty.
            let exchange = mode == RenameMode::Exchange;
            reasons.push(if exchange { Refusal::Invalid } else { Refusal::NotEmpty });
        }
        if self.moves_too_many_directories(source, target, mode) {
            reasons.push(Refusal::TooManyLinks);
        }
        reasons
    }

    fn replace_refusals(&self, moved: NodeKey, existing: NodeKey) -> Vec<Refusal> {
        match (self.is_directory(moved), self.is_directory(existing)) {
            (true, false) => vec![Refusal::NotDirectory],
            (false, true) => vec![Refusal::IsDirectory],
            (true, true) if !self.nodes[&existing].entries.is_empty() => vec![Refusal::NotEmpty],
            _ => vec![],
        }
    }

    /// Would the `..` of a moved directory exceed its new parent's link limit?
    fn moves_too_many_directories(&self, source: &Side, target: &Side, mode: RenameMode) -> bool {
        if source.parent == target.parent {
            return false;
        }
        let directory = |child: Option<NodeKey>| child.is_some_and(|child| self.is_directory(child));
        let grows = |parent: NodeKey, comes: bool, goes: bool| {
            comes && !goes && self.links(parent) >= self.limits.links_max
        };
        let (moved, existing) = (directory(source.child), directory(target.child));
        grows(target.parent, moved, existing)
            || (mode == RenameMode::Exchange && grows(source.parent, existing, moved))
    }

    fn link_refusals(&self, caller: &Caller, inode: InodeId, parent: InodeId, name: &Name) -> Vec<Refusal> {
        let mut reasons = self.directory_refusals(parent, |parent| {
            let taken = self.child(parent, name).map(|_| Refusal::Exists);
            let class = self.find(inode).and_then(|node| self.class_refusal(caller, node, parent));
            self.add_refusals(caller, parent).into_iter().chain(taken).chain(class).collect()
        });
        match self.find(inode) {
            None if inode.kind() == IdKind::Directory => {
                reasons.extend([Refusal::Stale, Refusal::NotPermitted]);
            }
            None => reasons.push(Refusal::Stale),
            Some(node) if self.is_directory(node) => reasons.push(Refusal::NotPermitted),
            Some(node) if self.links(node) == 0 && !self.nodes[&node].awaits_name => {
                reasons.push(Refusal::NotFound)
            }
            Some(node) if self.links(node) >= self.limits.links_max => reasons.push(Refusal::TooManyLinks),
            Some(_) => {}
        }
        reasons
    }

    /// Applies a valid operation. Returns the inode whose attributes the reply must contain.
    pub(super) fn change(&mut self, key: NodeKey, caller: &Caller, operation: &Op) -> Option<NodeKey> {
        match operation {
            Op::Mkdir { parent, name, mode, umasked, uid, gid } => {
                let node = ModelNode::new(FileKind::Directory, *mode, *uid, *gid);
                Some(self.create(key, caller, *parent, name, (node, *umasked)))
            }
            Op::Create { parent, name, mode, umasked, uid, gid } => {
                let node = ModelNode::new(FileKind::Regular, *mode, *uid, *gid);
                Some(self.create(key, caller, *parent, name, (node, *umasked)))
            }
            Op::CreateUnnamed { parent, mode, umasked, uid, gid } => {
                let orphaned_in = self.has_had_quota.then_some(self.live(*parent));
                let node = ModelNode::new(FileKind::Regular, *mode, *uid, *gid);
                self.add_node(
                    key,
                    caller,
                    *parent,
                    ModelNode { orphaned_in, awaits_name: true, ..node },
                    *umasked,
                );
                Some(key)
            }
            Op::Symlink { parent, name, target, uid, gid } => {
                let size = target.as_bytes().len() as u64;
                let link = ModelNode::new(FileKind::Symlink, 0o777, *uid, *gid);
                let link = ModelNode { size, target: Some(target.clone()), ..link };
                Some(self.create(key, caller, *parent, name, (link, 0)))
            }
            Op::Mknod { parent, name, kind, mode, umasked, rdev, uid, gid } => {
                let device = matches!(kind, FileKind::CharDevice | FileKind::BlockDevice);
                let node = ModelNode::new(*kind, *mode, *uid, *gid);
                let node = ModelNode { rdev: if device { *rdev } else { 0 }, ..node };
                Some(self.create(key, caller, *parent, name, (node, *umasked)))
            }
            Op::Unlink { parent, name, .. } | Op::Rmdir { parent, name } => {
                let parent = self.live(*parent);
                let child = self.remove_entry(parent, name).child;
                self.drop_name(parent, child);
                None
            }
            Op::Rename { source_parent, source_name, target_parent, target_name, mode, .. } => {
                let source = self.side(*source_parent, source_name);
                let target = self.side(*target_parent, target_name);
                if source.child != target.child {
                    let cookie = self.nodes[&source.parent].entries[source_name].cookie;
                    self.rename(&source, source_name, &target, target_name, *mode);
                    if has_whiteout(*mode) {
                        self.add_whiteout(key, caller, source.parent, target_parent.slot());
                        self.insert_entry(source.parent, source_name, key, cookie);
                    }
                }
                None
            }
            Op::Link { inode, parent, name } => {
                let (node, parent) = (self.live(*inode), self.live(*parent));
                self.insert_entry(parent, name, node, None);
                self.node(node).awaits_name = false;
                self.node(node).orphaned_in = None;
                self.node(node).observed.attributes_change();
                Some(node)
            }
            _ => self.change_inode(caller, operation),
        }
    }

    /// Like [`Self::change`], for an operation that changes no name.
    fn change_inode(&mut self, caller: &Caller, operation: &Op) -> Option<NodeKey> {
        self.drop_capabilities(operation);
        match operation {
            Op::SetAttr { inode, change } => {
                let node = self.live(*inode);
                if let Some(size) = change.size {
                    self.truncate(node, size);
                }
                self.set_attributes(caller, node, change);
                Some(node)
            }
            Op::SetXattr { inode, .. } | Op::RemoveXattr { inode, .. } => {
                self.change_xattr(caller, self.live(*inode), operation);
                None
            }
            Op::SetFlags { inode, flags } => {
                let key = self.live(*inode);
                let node = self.node(key);
                (node.immutable, node.append_only) = (flags.bits() & 1 != 0, flags.bits() & 2 != 0);
                node.observed.attributes_change();
                Some(key)
            }
            Op::SetQuota { directory, limits } => {
                self.node(self.live(*directory)).limits = *limits;
                self.has_had_quota |= !limits.is_unlimited();
                None
            }
            Op::SetRetention { directory, retention } => {
                self.node(self.live(*directory)).retention = Some(*retention);
                Some(self.live(*directory))
            }
            Op::PurgeTrash { .. } => None,
            data => {
                self.clear_set_id_on_write(caller, data);
                self.change_data(data)
            }
        }
    }

    fn create(
        &mut self,
        key: NodeKey,
        caller: &Caller,
        parent: InodeId,
        name: &Name,
        (node, umasked): (ModelNode, u16),
    ) -> NodeKey {
        self.add_node(key, caller, parent, node, umasked);
        self.insert_entry(self.live(parent), name, key, None);
        key
    }

    fn add_whiteout(&mut self, key: NodeKey, caller: &Caller, directory: NodeKey, slot: Slot) {
        *self.numbers.entry(slot).or_default() += 1;
        let mut node = ModelNode::new(FileKind::CharDevice, 0, caller.uid, caller.gid);
        self.inherit(caller, directory, &mut node);
        self.nodes.insert(key, node);
    }

    fn add_node(
        &mut self,
        key: NodeKey,
        caller: &Caller,
        parent: InodeId,
        mut node: ModelNode,
        umasked: u16,
    ) {
        *self.numbers.entry(parent.slot()).or_default() += 1;
        let parent = self.live(parent);
        node.class = self.nodes[&parent].class;
        node.retention = self.nodes[&parent].retention;
        self.inherit_with_acl(caller, parent, &mut node, umasked);
        self.nodes.insert(key, node);
    }

    fn rename(
        &mut self,
        source: &Side,
        source_name: &Name,
        target: &Side,
        target_name: &Name,
        mode: RenameMode,
    ) {
        let from = self.remove_entry(source.parent, source_name);
        let replaced = target.child.map(|_| self.remove_entry(target.parent, target_name));
        let moved = from.child;
        // A replaced entry keeps its cookie, although its inode changes.
        let cookie = replaced.as_ref().and_then(|entry| entry.cookie);
        self.insert_entry(target.parent, target_name, moved, cookie);
        self.node(moved).observed.attributes_may_change();
        match (mode, replaced) {
            (RenameMode::Exchange, Some(ModelEntry { child: existing, .. })) => {
                self.insert_entry(source.parent, source_name, existing, from.cookie);
                self.node(existing).observed.attributes_may_change();
            }
            (_, Some(existing)) => self.drop_name(target.parent, existing.child),
            (_, None) => {}
        }
    }

    fn insert_entry(&mut self, parent: NodeKey, name: &Name, child: NodeKey, cookie: Option<u64>) {
        let directory = self.node(parent);
        directory.observed.content_changes();
        let before = directory.entries.insert(name.clone(), ModelEntry { child, cookie });
        assert!(before.is_none(), "duplicate directory entry");
    }

    fn remove_entry(&mut self, parent: NodeKey, name: &Name) -> ModelEntry {
        let directory = self.node(parent);
        directory.observed.content_changes();
        directory.entries.remove(name).expect("a missing name is refused")
    }

    /// Handles the loss of a link. Deletes a directory, but keeps other inodes because they may be open.
    fn drop_name(&mut self, parent: NodeKey, node: NodeKey) {
        if self.is_directory(node) {
            let gone = self.nodes.remove(&node).expect("the node exists");
            assert!(gone.entries.is_empty(), "removed a non-empty directory");
            for orphan in self.nodes.values_mut().filter(|orphan| orphan.orphaned_in == Some(node)) {
                orphan.orphaned_in = Some(parent);
            }
        } else {
            self.node(node).observed.attributes_change();
            self.node(node).orphaned_in = (self.has_had_quota && self.is_orphan(node)).then_some(parent);
        }
    }

    fn set_attributes(&mut self, caller: &Caller, node: NodeKey, change: &AttrChange) {
        let node = self.node(node);
        let before = (node.mode, node.uid, node.gid, node.size);
        node.mode = Self::mode_after(node, caller, change);
        node.chmod_acl();
        node.uid = change.uid.unwrap_or(node.uid);
        node.gid = change.gid.unwrap_or(node.gid);
        node.size = change.size.unwrap_or(node.size);
        if before == (node.mode, node.uid, node.gid, node.size) {
            node.observed.attributes_may_change();
        } else {
            node.observed.attributes_change();
        }
        if change.size.is_some() {
            node.observed.content_changes();
        }
        // The server's clock is not known here.
        let set = |time: Option<NewTime>, known| match time {
            Some(NewTime::At(time)) => Some(time),
            Some(NewTime::Now) => None,
            None => known,
        };
        node.observed.mtime = set(change.mtime, node.observed.mtime);
        if change.atime.is_some() {
            node.observed.set_atime(set(change.atime, None));
        }
    }

    pub(super) fn node(&mut self, node: NodeKey) -> &mut ModelNode {
        self.nodes.get_mut(&node).expect("the node exists")
    }
}
