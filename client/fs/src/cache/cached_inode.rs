//! Cached metadata of one inode. The caller checks that the lease is still valid.

use super::directory::CachedDir;
use bytes::Bytes;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{
    Access, AccessTime, Acl, AclKind, AclSummary, Answer, Attr, Caller, Op, Outcome, Permissions, Refusal,
    Subject, Target, XattrName, XattrNamespace,
};
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use std::collections::BTreeMap;
use std::time::Duration;

/// Memory per inode with only attributes cached.
const INODE_BYTES: usize = 400;
/// Memory per extended attribute, excluding name and value.
const XATTR_BYTES: usize = 100;
/// Max age of cached attributes. Reads by other clients recall no lease, so the access time may be this
/// stale.
pub(super) const ATTR_AGE_MAX: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct CachedInode {
    /// Highest log index among the cached replies. The metadata has been valid since that index.
    pub(super) index: u64,
    attr: Option<Attr>,
    /// When the attributes were received, or slightly earlier.
    attr_since: Instant,
    /// Outlives `attr` during local changes that cannot affect permissions.
    permissions: Option<Permissions>,
    pub(super) directory: Option<Box<CachedDir>>,
    /// Directories only.
    pub(super) parent: Option<InodeId>,
    /// Files only: a directory in which the file has a name.
    pub(super) named_in: Option<InodeId>,
    target: Option<Target>,
    xattrs: Option<Box<Xattrs>>,
}

#[derive(Debug, Default)]
struct Xattrs {
    /// `None`: the attribute does not exist.
    values: BTreeMap<XattrName, Option<Bytes>>,
    /// The decoded value of the access ACL. Only `permissions` has the current mode.
    access_acl: Option<Acl>,
    /// All names, as root sees them.
    names: Option<Vec<XattrName>>,
    non_root_names: Option<Vec<XattrName>>,
    bytes: usize,
}

impl Xattrs {
    fn has(&self, name: &XattrName) -> bool {
        matches!(self.values.get(name), Some(Some(_)))
            || self.non_root_names.iter().any(|names| names.contains(name))
    }
}

impl CachedInode {
    pub(super) fn bytes(&self) -> usize {
        let target = self.target.as_ref().map_or(0, |target| target.as_bytes().len());
        let directory = self.directory.as_ref().map_or(0, |directory| directory.bytes());
        INODE_BYTES + target + directory + self.xattrs.as_ref().map_or(0, |xattrs| xattrs.bytes)
    }

    pub(super) fn attr(&self) -> Option<Attr> {
        self.attr
    }

    /// The attributes, unless their access time may be too old.
    pub(super) fn recent_attr(&self, now: Instant) -> Option<Attr> {
        self.attr.filter(|_| now.since(self.attr_since) < ATTR_AGE_MAX)
    }

    pub(super) fn insert_attr(&mut self, attr: &Attr, now: Instant) {
        (self.attr, self.permissions, self.attr_since) = (Some(*attr), Some(attr.into()), now);
    }

    /// Applies an access time that this client has reported to the service.
    pub(super) fn update_atime(&mut self, time: &AccessTime) {
        if let Some(attr) = self.attr.as_mut().filter(|attr| time.replaces(attr.version, attr.atime)) {
            attr.atime = time.atime;
        }
    }

    /// Checks the caller's permissions. `None` on a cache miss.
    pub(super) fn may(&self, caller: &Caller, access: Access) -> Option<Result<(), Refusal>> {
        match self.permissions {
            Some(permissions) if permissions.needs_acl(caller) => {
                probe!("a cached inode needs its ACL");
                Some(permissions.may(caller, access, Some(self.access_acl()?)))
            }
            Some(permissions) => Some(permissions.may(caller, access, None)),
            // Root has full access to any directory.
            None => {
                let is_directory = self.directory.is_some() || self.parent.is_some();
                (is_directory && caller.is_root()).then_some(Ok(()))
            }
        }
    }

    fn access_acl(&self) -> Option<&Acl> {
        self.xattrs.as_ref()?.access_acl.as_ref()
    }

    /// Drops the fields that `op` may change. Called before `op` is sent.
    pub(super) fn invalidate(&mut self, op: &Op) {
        self.attr = None;
        self.invalidate_capabilities();
        match op {
            Op::SetAttr { .. } => self.permissions = None,
            _ if op.acl_kind().is_some() => {
                self.permissions = None;
                self.xattrs = None;
            }
            _ if matches!(op.shape().subject, Subject::Xattr(_)) => self.xattrs = None,
            Op::SetClass { .. } => {}
            _ if op.written_file().is_some() || op.names()[0].is_some() || op.changes_nothing_cached() => {}
            // Safe for any other operation.
            _ => (self.permissions, self.xattrs) = (None, None),
        }
    }

    /// Many changes remove a file's capabilities.
    pub(super) fn invalidate_capabilities(&mut self) {
        self.xattrs.take_if(|xattrs| xattrs.has(&XattrName::file_capabilities()));
    }

    /// The sizes of all values but the ACLs. `None` unless all are cached.
    pub(super) fn xattr_sizes(&self) -> Option<Vec<(XattrName, usize)>> {
        let xattrs = self.xattrs.as_ref()?;
        let names = xattrs.names.as_ref()?.iter().filter(|name| name.acl_kind().is_none());
        names.map(|name| Some((name.clone(), xattrs.values.get(name)?.as_ref()?.len()))).collect()
    }

    pub(super) fn directory(&mut self) -> &mut CachedDir {
        self.directory.get_or_insert_default()
    }

    pub(super) fn target(&self) -> Option<Outcome> {
        self.target.clone().map(|target| Ok(Answer::Target(target)))
    }

    pub(super) fn insert_target(&mut self, target: &Target) {
        self.target = Some(target.clone());
    }

    /// Initializes a newly created inode: it has no directory entries, and no extended attributes but inherited ACLs.
    pub(super) fn init_created(&mut self, op: &Op, acls: AclSummary) {
        let names: Vec<XattrName> = acls.kinds().map(XattrName::from).collect();
        self.insert_xattr_names(&Caller::ROOT, &names);
        match op {
            Op::Mkdir { parent, .. } => {
                self.directory = Some(Box::new(CachedDir::empty()));
                self.parent = Some(*parent);
            }
            Op::Symlink { target, .. } => self.insert_target(target),
            _ => {}
        }
    }

    pub(super) fn insert_xattr(&mut self, caller: &Caller, name: &XattrName, value: Option<Bytes>) {
        // The service reports trusted attributes as missing to non-root callers.
        if name.space() == XattrNamespace::Trusted && !caller.is_root() {
            return;
        }
        let xattrs = self.xattrs.get_or_insert_default();
        let bytes = name.as_bytes().len() + value.as_ref().map_or(0, Bytes::len) + XATTR_BYTES;
        if name.acl_kind() == Some(AclKind::Access) {
            xattrs.access_acl = value.as_ref().and_then(|value| Acl::decode(value).ok()?);
        }
        if xattrs.values.insert(name.clone(), value).is_none() {
            xattrs.bytes += bytes;
        }
    }

    pub(super) fn insert_xattr_names(&mut self, caller: &Caller, names: &[XattrName]) {
        let xattrs = self.xattrs.get_or_insert_default();
        let bytes: usize = names.iter().map(|name| name.as_bytes().len() + XATTR_BYTES).sum();
        let others = names.iter().filter(|name| name.space() != XattrNamespace::Trusted).cloned().collect();
        if xattrs.names.is_none() && xattrs.non_root_names.is_none() {
            xattrs.bytes += 2 * bytes;
        }
        xattrs.non_root_names = Some(others);
        if plant!("xattr-names-of-a-user-cached-for-root", caller.is_root(), true) {
            xattrs.names = Some(names.to_vec());
        }
    }

    pub(super) fn xattr(&self, caller: &Caller, name: &XattrName) -> Option<Outcome> {
        let permissions = self.permissions?;
        let needs_acl = name.space() == XattrNamespace::User && permissions.needs_acl(caller);
        let acl = if needs_acl { Some(self.access_acl()?) } else { None };
        if let Err(refusal) = permissions.may_get_xattr(caller, name, acl) {
            return Some(Err(refusal));
        }
        match name.acl_kind() {
            Some(kind) if !permissions.acls.has(kind) => return Some(Err(Refusal::NoAttribute)),
            Some(AclKind::Access) => {
                let acl = self.access_acl()?;
                return Some(Ok(Answer::Value(acl.with_mode(permissions.mode).encode())));
            }
            None if self.attr.is_some_and(|attr| !attr.may_have_xattrs) => {
                return Some(Err(Refusal::NoAttribute));
            }
            Some(AclKind::Default) | None => {}
        }
        let xattrs = self.xattrs.as_ref()?;
        match xattrs.values.get(name) {
            Some(Some(value)) => Some(Ok(Answer::Value(value.clone()))),
            Some(None) => Some(Err(Refusal::NoAttribute)),
            None => {
                let names = match name.space() {
                    XattrNamespace::Trusted => &xattrs.names,
                    XattrNamespace::User | XattrNamespace::Security | XattrNamespace::System => {
                        &xattrs.non_root_names
                    }
                };
                let exists = names.as_ref()?.contains(name);
                (!exists).then_some(Err(Refusal::NoAttribute))
            }
        }
    }

    pub(super) fn xattr_names(&self, caller: &Caller) -> Option<Outcome> {
        if let Some(Attr { may_have_xattrs: false, acls, .. }) = self.attr {
            return Some(Ok(Answer::XattrNames(acls.kinds().map(XattrName::from).collect())));
        }
        let xattrs = self.xattrs.as_ref()?;
        let names = if caller.is_root() { &xattrs.names } else { &xattrs.non_root_names };
        Some(Ok(Answer::XattrNames(names.clone()?)))
    }
}
