//! Decides which changes may be local, and computes their results. It predicts only successes, and knows neither
//! delegations nor credit.

use super::effects::{self, MODE_MASK};
use super::links::{DIRECTORY_LINKS_MIN, NameChange, links_gained};
use super::permission::{self, WithAcl};
use crate::delegation::{BatchLimits, Cost, LocalAction, LocalAppend, LocalChange};
use crate::export::ExportRule;
use crate::extent::{INLINE_BYTES_MAX, SIZE_MAX};
use crate::id::{IdKind, InodeId};
use crate::namespace::{
    Acl, AclKind, AclSummary, Answer, Attr, AttrChange, Caller, FileKind, InodeFlags, Name, Op, Permissions,
    Refusal, RenameMode, XattrMode, XattrName,
};
use crate::plant;
use crate::time::WallTime;

/// What a cache or a state knows of the namespace. `None` always means "unknown".
pub trait Facts {
    fn attr(&self, inode: InodeId) -> Option<Attr>;

    /// `Some(None)` if the name does not exist.
    fn entry(&self, parent: InodeId, name: &Name) -> Option<Option<InodeId>>;

    /// An ACL as programs see it. Needed only if [`Attr::acls`] has it.
    fn acl(&self, inode: InodeId, kind: AclKind) -> Option<Acl>;

    /// The lengths of all values but ACLs. Needed only with [`Attr::may_have_xattrs`].
    fn xattr_sizes(&self, inode: InodeId) -> Option<Vec<(XattrName, usize)>>;

    /// The directory of one of the file's names.
    fn directory_of(&self, file: InodeId) -> Option<InodeId>;

    fn is_empty(&self, directory: InodeId) -> Option<bool>;
}

/// The result of a local change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Prediction {
    pub answer: Answer,
    /// All touched inodes afterwards, orphans too.
    pub attrs: Vec<Attr>,
    /// The changed names, each with its directory and its new inode.
    pub entries: Vec<(InodeId, Name, Option<InodeId>)>,
    /// The directory that a rmdir removes. It is not in `attrs`.
    pub removed: Option<InodeId>,
    /// The directories that must be delegated. The first one pays.
    pub directories: Vec<InodeId>,
    pub cost: Cost,
}

/// `None` if the change is not local, would be refused, or needs an unknown fact. `rule` is that of the mount's export.
pub fn predict(
    facts: &dyn Facts,
    rule: Option<&ExportRule>,
    limits: &BatchLimits,
    change: &LocalChange,
) -> Option<Prediction> {
    let change = change.confined(rule).ok()?;
    let predictor = Predictor { facts, rule, limits, change: &change };
    match &change.action {
        LocalAction::Op { op, .. } if !op.shape().may_be_local => None,
        LocalAction::Op { op, created: Some(id) } => predictor.create(op, *id),
        LocalAction::Op { op, created: None } => predictor.operation(op),
        LocalAction::Append(append) => predictor.append(append),
    }
}

struct Predictor<'a> {
    facts: &'a dyn Facts,
    rule: Option<&'a ExportRule>,
    limits: &'a BatchLimits,
    change: &'a LocalChange,
}

/// Credit pays for no ACL.
fn is_free(acl: Option<&Acl>) -> bool {
    acl.is_none_or(|acl| acl.charged_kib() == 0)
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

fn changed(attr: Attr, ctime: WallTime) -> Attr {
    Attr { ctime, version: attr.version.saturating_add(1), ..attr }
}

impl Predictor<'_> {
    fn operation(&self, op: &Op) -> Option<Prediction> {
        match op {
            Op::Unlink { parent, name, .. } => self.unlink(*parent, name),
            Op::Rmdir { parent, name } => self.rmdir(*parent, name),
            Op::Rename { .. } => self.rename(op),
            Op::Link { inode, parent, name } => self.link(*inode, *parent, name),
            Op::SetAttr { inode, change } => self.set_attr(*inode, change),
            Op::SetXattr { inode, name, value, mode } => match name.acl_kind() {
                Some(kind) => self.set_acl(*inode, kind, value),
                None => self.set_xattr(*inode, name, value, *mode),
            },
            Op::RemoveXattr { inode, name } => match name.acl_kind() {
                Some(kind) => self.set_acl(*inode, kind, &[]),
                // To the attributes, a removal is the same as a replacement by nothing.
                None => self.set_xattr(*inode, name, &[], XattrMode::Replace),
            },
            _ => None,
        }
    }

    fn create(&self, op: &Op, id: InodeId) -> Option<Prediction> {
        let (kind, mode, umasked, uid, gid) = match *op {
            Op::Mkdir { mode, umasked, uid, gid, .. } => (FileKind::Directory, mode, umasked, uid, gid),
            Op::Create { mode, umasked, uid, gid, .. } => (FileKind::Regular, mode, umasked, uid, gid),
            Op::Symlink { uid, gid, .. } => (FileKind::Symlink, 0o777, 0, uid, gid),
            Op::Mknod { kind: FileKind::Directory | FileKind::Symlink, .. } => return None,
            Op::Mknod { kind, mode, umasked, uid, gid, .. } => (kind, mode, umasked, uid, gid),
            _ => return None,
        };
        let (parent, name) = op.names()[0]?;
        let is_directory = kind == FileKind::Directory;
        require(is_directory == (id.kind() == IdKind::Directory) && id.volume() == parent.volume())?;
        let directory = self.directory_for_new_name(parent, name)?;
        require(!is_directory || directory.links < self.limits.links_max)?;
        let caller = &self.change.caller;
        permission::may_own(caller, uid, gid).ok()?;
        let default_acl = self.acl(&directory, AclKind::Default)?;
        require(is_free(default_acl.as_ref()))?;
        let default_acl = plant!("prediction-ignores-default-acl", default_acl.as_ref(), None);
        let flags = InodeFlags::NONE;
        let wanted = Permissions { kind, mode: mode & MODE_MASK, uid, gid, flags, acls: AclSummary::NONE };
        let Permissions { mode, gid, acls, .. } =
            effects::inherited(caller, Permissions::from(&directory), default_acl, wanted, umasked);
        let file = Attr {
            inode: id,
            kind,
            mode,
            links: if is_directory { DIRECTORY_LINKS_MIN.into() } else { 1 },
            uid,
            gid,
            size: if let Op::Symlink { target, .. } = op { target.as_bytes().len() as u64 } else { 0 },
            atime: self.change.time,
            mtime: self.change.time,
            ctime: self.change.time,
            version: 1,
            class: directory.class,
            blocks: 0,
            rdev: match *op {
                Op::Mknod { kind: FileKind::CharDevice | FileKind::BlockDevice, rdev, .. } => rdev,
                _ => 0,
            },
            flags,
            acls,
            may_have_xattrs: false,
            replacements: if is_directory || kind == FileKind::Regular { directory.replacements } else { 0 },
        };
        let entries = vec![(parent, name.clone(), Some(id))];
        let mut prediction = self.of_names(&[NameChange::added(parent, id)], vec![directory], entries, 0);
        prediction.attrs.push(file);
        prediction.directories.extend(is_directory.then_some(id));
        Some(Prediction { answer: Answer::Attr(file), ..prediction })
    }

    fn link(&self, inode: InodeId, parent: InodeId, name: &Name) -> Option<Prediction> {
        let file = self.file(inode)?;
        require(self.facts.directory_of(inode)? == parent && file.links < self.limits.links_max)?;
        let directory = self.directory_for_new_name(parent, name)?;
        require(file.class == directory.class && self.has_free_xattrs(&file)?)?;
        let entries = vec![(parent, name.clone(), Some(inode))];
        let names = [NameChange::added(parent, inode)];
        let prediction = self.of_names(&names, vec![directory, file], entries, file.size);
        Some(Prediction { answer: Answer::Attr(prediction.attrs[1]), ..prediction })
    }

    fn unlink(&self, parent: InodeId, name: &Name) -> Option<Prediction> {
        let directory = self.directory(parent)?;
        let file = self.file(self.facts.entry(parent, name)??)?;
        self.may_remove(&directory, &file)?;
        let entries = vec![(parent, name.clone(), None)];
        Some(self.of_names(&[NameChange::removed(parent, file.inode)], vec![directory, file], entries, 0))
    }

    fn rmdir(&self, parent: InodeId, name: &Name) -> Option<Prediction> {
        let directory = self.directory(parent)?;
        let child = self.facts.entry(parent, name)??;
        self.may_remove(&directory, &self.directory(child)?)?;
        require(child.volume() == parent.volume() && self.facts.is_empty(child)?)?;
        let entries = vec![(parent, name.clone(), None)];
        let prediction = self.of_names(&[NameChange::removed(parent, child)], vec![directory], entries, 0);
        Some(Prediction { removed: Some(child), directories: vec![parent, child], ..prediction })
    }

    fn rename(&self, op: &Op) -> Option<Prediction> {
        let Op::Rename { source_parent, source_name, target_parent, target_name, mode, .. } = op else {
            return None;
        };
        let source = self.directory(*source_parent)?;
        let target = self.directory(*target_parent)?;
        let file = self.file(self.facts.entry(*source_parent, source_name)??)?;
        self.may_remove(&source, &file)?;
        let inode = file.inode;
        let mut attrs = vec![target, file];
        let mut names =
            vec![NameChange::removed(source.inode, inode), NameChange::added(target.inode, inode)];
        if source_parent != target_parent {
            require(file.links == 1 && source_parent.volume() == target_parent.volume())?;
            require(source.class == target.class && self.has_free_xattrs(&file)?)?;
            attrs.push(source);
        }
        if let Some(replaced) = self.facts.entry(*target_parent, target_name)? {
            require(*mode == RenameMode::Replace && replaced != file.inode)?;
            require(self.rule.is_none_or(|rule| rule.permit_removal(replaced).is_ok()))?;
            let replaced = self.file(replaced)?;
            self.may_remove(&target, &replaced)?;
            attrs.push(replaced);
            names.push(NameChange::removed(target.inode, replaced.inode));
        } else {
            self.may_add(&target)?;
        }
        let entries =
            vec![(source.inode, source_name.clone(), None), (target.inode, target_name.clone(), Some(inode))];
        Some(self.of_names(&names, attrs, entries, file.size))
    }

    fn append(&self, append: &LocalAppend) -> Option<Prediction> {
        let file = self.file(append.inode)?;
        let size = file.size.saturating_add(append.length());
        require(file.kind == FileKind::Regular && file.links == 1 && file.blocks == file.size.div_ceil(512))?;
        require(append.offset == file.size && size > file.size)?;
        if append.is_inline() {
            // Only a strict first stage asks for more than the default. The mount checks that: it has the definition.
            let redundancy = file.class.plain().unwrap_or_default();
            require(self.limits.inline_copies > u32::from(redundancy.losses_at_commit()))?;
            require(size <= u64::from(INLINE_BYTES_MAX))?;
        } else {
            // No budget covers the backlog of a volume.
            require(append.inode.volume().is_none() && size <= SIZE_MAX)?;
        }
        let mode = effects::committed_mode(&self.change.caller, file.mode, append.clear_set_id);
        let ctime = effects::committed_ctime(append.mtime, file.ctime, self.change.time);
        let file =
            changed(Attr { size, blocks: size.div_ceil(512), mode, mtime: append.mtime, ..file }, ctime);
        self.of_one_inode(Answer::Attr(file), file)
    }

    fn set_attr(&self, inode: InodeId, change: &AttrChange) -> Option<Prediction> {
        require(!change.by_handle)?;
        let mut attr = self.attr(inode)?;
        let changes_permissions = change.mode.is_some() || change.uid.or(change.gid).is_some();
        require(!(changes_permissions && self.decides_reach(&attr)))?;
        self.check(&attr, |caller, inode| permission::may_change(caller, inode, change))?;
        let now = self.change.time;
        attr.mode = effects::changed_mode(&self.change.caller, Permissions::from(&attr), change);
        attr.uid = change.uid.unwrap_or(attr.uid);
        attr.gid = change.gid.unwrap_or(attr.gid);
        if change.size.is_some() {
            // The size bounds the work in a batch. In a volume, a truncation takes steps of its own.
            require(attr.kind == FileKind::Regular && attr.links == 1 && inode.volume().is_none())?;
            require(attr.size <= u64::from(INLINE_BYTES_MAX))?;
            attr = Attr { size: 0, blocks: 0, mtime: now, ..attr };
        }
        attr.atime = effects::changed_time(change.atime, attr.atime, now);
        attr.mtime = effects::changed_time(change.mtime, attr.mtime, now);
        let attr = changed(attr, now);
        self.of_one_inode(Answer::Attr(attr), attr)
    }

    fn set_acl(&self, inode: InodeId, kind: AclKind, value: &[u8]) -> Option<Prediction> {
        let attr = self.attr(inode)?;
        require(!self.decides_reach(&attr))?;
        let squashes = self.rule.is_some_and(ExportRule::squashes);
        let (mode, acl) =
            effects::changed_acl(&self.change.caller, Permissions::from(&attr), kind, value, squashes)
                .ok()?;
        require(is_free(acl.as_ref()))?;
        let acls = match kind {
            AclKind::Access => AclSummary::of(acl.as_ref(), attr.acls.has(AclKind::Default)),
            AclKind::Default => AclSummary::of(self.acl(&attr, AclKind::Access)?.as_ref(), acl.is_some()),
        };
        self.of_one_inode(Answer::Done, changed(Attr { mode, acls, ..attr }, self.change.time))
    }

    fn set_xattr(
        &self,
        inode: InodeId,
        name: &XattrName,
        value: &[u8],
        mode: XattrMode,
    ) -> Option<Prediction> {
        let attr = self.attr(inode)?;
        self.check(&attr, |caller, inode| permission::may_set_xattr(caller, inode, name))?;
        let sizes = self.xattr_sizes(&attr)?;
        let existing = sizes.iter().map(|(name, length)| (name.as_bytes(), *length));
        require(effects::check_xattr(existing, name, value, mode).ok()? == 0)?;
        self.of_one_inode(Answer::Done, changed(Attr { may_have_xattrs: true, ..attr }, self.change.time))
    }

    fn xattr_sizes(&self, attr: &Attr) -> Option<Vec<(XattrName, usize)>> {
        if attr.may_have_xattrs { self.facts.xattr_sizes(attr.inode) } else { Some(Vec::new()) }
    }

    /// Credit pays only for lengths.
    fn has_free_xattrs(&self, attr: &Attr) -> Option<bool> {
        let sizes = self.xattr_sizes(attr)?;
        require(is_free(self.acl(attr, AclKind::Access)?.as_ref()))?;
        Some(effects::charged_kib(sizes.iter().map(|(name, length)| (name.as_bytes(), *length))) == 0)
    }

    /// An inode that a local change may touch.
    fn attr(&self, inode: InodeId) -> Option<Attr> {
        let attr = self.facts.attr(inode)?;
        // Merges may exceed the limit. The inode then shows fewer links than it has.
        let is_counted = inode.volume().is_none() || attr.links <= self.limits.links_max;
        (attr.links > 0 && is_counted && attr.flags == InodeFlags::NONE).then_some(attr)
    }

    fn file(&self, inode: InodeId) -> Option<Attr> {
        self.attr(inode).filter(|attr| attr.kind != FileKind::Directory)
    }

    fn directory(&self, inode: InodeId) -> Option<Attr> {
        self.attr(inode).filter(|attr| attr.kind == FileKind::Directory)
    }

    fn directory_for_new_name(&self, parent: InodeId, name: &Name) -> Option<Attr> {
        let directory = self.directory(parent)?;
        self.may_add(&directory)?;
        self.facts.entry(parent, name)?.is_none().then_some(directory)
    }

    /// `Some(None)` if the inode has no such ACL.
    fn acl(&self, attr: &Attr, kind: AclKind) -> Option<Option<Acl>> {
        if attr.acls.has(kind) { self.facts.acl(attr.inode, kind).map(Some) } else { Some(None) }
    }

    /// The leader checks an export's reach before a batch, so no change in the batch may alter it.
    fn decides_reach(&self, attr: &Attr) -> bool {
        attr.kind == FileKind::Directory && self.rule.is_some_and(ExportRule::squashes)
    }

    fn check(
        &self,
        attr: &Attr,
        check: impl FnOnce(&Caller, WithAcl<'_>) -> Result<(), Refusal>,
    ) -> Option<()> {
        let caller = &self.change.caller;
        let permissions = Permissions::from(attr);
        let acl = if permissions.needs_acl(caller) { self.acl(attr, AclKind::Access)? } else { None };
        check(caller, WithAcl { permissions, acl: acl.as_ref() }).ok()
    }

    fn may_add(&self, directory: &Attr) -> Option<()> {
        self.check(directory, |caller, directory| permission::may_add(caller, directory))
    }

    fn may_remove(&self, directory: &Attr, inode: &Attr) -> Option<()> {
        self.check(directory, |caller, directory| permission::may_remove(caller, directory, inode))
    }

    fn of_one_inode(&self, answer: Answer, attr: Attr) -> Option<Prediction> {
        let directory = if attr.kind == FileKind::Directory {
            attr.inode
        } else {
            self.facts.directory_of(attr.inode)?
        };
        Some(Prediction {
            answer,
            attrs: vec![attr],
            entries: Vec::new(),
            removed: None,
            directories: vec![directory],
            cost: self.change.action.cost(attr.size),
        })
    }

    /// `attrs` has the parents and the files before the change. The first parent pays.
    fn of_names(
        &self,
        names: &[NameChange],
        mut attrs: Vec<Attr>,
        entries: Vec<(InodeId, Name, Option<InodeId>)>,
        file_bytes: u64,
    ) -> Prediction {
        let mut directories = Vec::new();
        for attr in &mut attrs {
            *attr = changed(*attr, self.change.time);
            attr.links = attr.links.saturating_add_signed(links_gained(names, attr.inode));
            if attr.kind == FileKind::Directory {
                attr.links = attr.links.max(DIRECTORY_LINKS_MIN.into());
                attr.mtime = attr.ctime;
                directories.push(attr.inode);
            }
        }
        let cost = self.change.action.cost(file_bytes);
        Prediction { answer: Answer::Done, attrs, entries, removed: None, directories, cost }
    }
}
