//! The reference file system: small, slow and easy to verify. It shares only the namespace types with the
//! real system, and no data structures or logic.
//!
//! Link counts and parents are recomputed from the directory entries on demand, so they cannot drift. The
//! system chooses three kinds of values, which the model checks only for consistency.
//!
//! Inode numbers are learned from the first reply that contains them, and must never be reused. The model
//! counts them per slot, because they can run out.
//!
//! Listing cookies are learned the same way. They must ascend, and stay fixed while their entry exists.
//!
//! A change must increase the version, and makes the affected times unknown until they are next observed.
//! Unaffected values must stay the same. Directory sizes are not compared.
//!
//! If several errors apply, the model accepts any of them, as POSIX does. Only a lookup must check search
//! permission first.

pub mod acl;
mod class;
mod condition;
pub mod contents;
mod data;
mod listing;
pub mod locks;
pub mod multi_mount;
mod observed;
mod orphan;
mod permission;
mod quota;
mod remote;
mod rules;
pub mod testing;
mod tree;
mod xattr;

pub use xattr::xattr_charge;

#[cfg(test)]
mod tests;

pub use tree::{TreeDump, TreeEntry};

use bytes::Bytes;
use data::{Layer, Slices};
use mooseng_core::class::FileClass;
use mooseng_core::history::Retention;
use mooseng_core::id::{InodeId, SessionId, Slot};
use mooseng_core::namespace::{
    Answer, Caller, FileKind, Name, Op, Outcome, Query, QuotaLimits, Refusal, Target, XattrName,
};
use observed::Observed;
use quota::Verdict;
use std::collections::BTreeMap;
use std::fmt;

/// Identifies an inode by the number of the operation that created it. Unlike the inode id, this is known
/// without a reply. The root is 0.
pub type NodeKey = u64;

const ROOT: NodeKey = 0;
/// Applications use signed file offsets.
const SIZE_MAX: u64 = i64::MAX as u64;
/// The mode bits stored in an inode.
const MODE_MASK: u16 = 0o7777;

/// What the model expected instead of the system's reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Expected {
    /// A refusal for one of these reasons.
    Refused(Vec<Refusal>),
    Success,
    /// A reply with different contents, as described.
    Reply(String),
}

/// Fails a check. `expected` describes the right reply.
fn wrong(expected: String) -> Result<(), Expected> {
    Err(Expected::Reply(expected))
}

impl fmt::Display for Expected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Expected::Refused(reasons) => {
                let reasons: Vec<String> = reasons.iter().map(Refusal::to_string).collect();
                write!(f, "a refusal ({})", reasons.join(", or "))
            }
            Expected::Success => f.write_str("success"),
            Expected::Reply(what) => f.write_str(what),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct ModelEntry {
    child: NodeKey,
    cookie: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct ModelNode {
    /// Unknown until it appears in a reply.
    id: Option<InodeId>,
    kind: FileKind,
    mode: u16,
    uid: u32,
    gid: u32,
    /// Devices only.
    rdev: u32,
    size: u64,
    class: FileClass,
    immutable: bool,
    append_only: bool,
    /// Symbolic links only.
    target: Option<Target>,
    observed: Observed,
    /// Directories only.
    entries: BTreeMap<Name, ModelEntry>,
    /// Regular files only, oldest first.
    layers: Vec<Layer>,
    xattrs: BTreeMap<XattrName, Bytes>,
    /// Directories only.
    limits: QuotaLimits,
    /// Unknown until it is set here, or inherited from where it was.
    retention: Option<Retention>,
    /// The directory for whose quotas an orphan counts: its last one, or the nearest above that still exists.
    orphaned_in: Option<NodeKey>,
    /// It was created without a name, and has not had one since.
    awaits_name: bool,
}

/// The state of the reference file system.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Model {
    nodes: BTreeMap<NodeKey, ModelNode>,
    /// The orphans that are gone for programs. In the trash, they may still be compacted.
    hidden: BTreeMap<NodeKey, ModelNode>,
    /// Every id observed so far, including those of deleted inodes.
    ids: BTreeMap<InodeId, NodeKey>,
    limits: ModelLimits,
    /// Inode numbers allocated per slot, including those of deleted inodes.
    numbers: BTreeMap<Slot, u64>,
    slices: Slices,
    /// Only later orphans count for quotas.
    has_had_quota: bool,
}

/// Resource limits of the file system.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ModelLimits {
    /// Max link count of an inode.
    pub links_max: u32,
    /// Max inode numbers per slot.
    pub numbers_max: u64,
}

/// A link limit with unlimited inode numbers.
impl From<u32> for ModelLimits {
    fn from(links_max: u32) -> Self {
        Self { links_max, numbers_max: u64::MAX }
    }
}

impl Model {
    /// Creates a file system with an empty root directory owned by root.
    pub fn new(limits: impl Into<ModelLimits>) -> Self {
        let (nodes, ids, numbers) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        let mut model = Self {
            nodes,
            hidden: BTreeMap::new(),
            ids,
            limits: limits.into(),
            numbers,
            slices: Slices::default(),
            has_had_quota: false,
        };
        model.nodes.insert(ROOT, ModelNode::new(FileKind::Directory, 0o755, 0, 0));
        model.assign_id(ROOT, InodeId::ROOT);
        model
    }

    /// Applies an operation as root, without checking session ownership.
    ///
    /// `observed` is the system's reply, if one arrived. The model is unusable after an error.
    pub fn apply(
        &mut self,
        key: NodeKey,
        operation: &Op,
        observed: Option<&Outcome>,
    ) -> Result<(), Expected> {
        self.apply_as(None, &Caller::ROOT, key, operation, observed)
    }

    /// Like [`Self::apply`], for a given session and caller.
    pub fn apply_as(
        &mut self,
        session: Option<SessionId>,
        caller: &Caller,
        key: NodeKey,
        operation: &Op,
        observed: Option<&Outcome>,
    ) -> Result<(), Expected> {
        assert!(!self.nodes.contains_key(&key), "operation {key} is applied twice");
        if let Some(result) = self.compact_undo_file(session, operation, observed) {
            return result;
        }
        if let Some(file) = self.unhide_for_compaction(operation, observed) {
            let result = self.apply_as(session, caller, key, operation, observed);
            self.hide(file);
            return result;
        }
        let reasons = self.refusals(session, caller, operation);
        if self.accept_deleted_orphan(&operation.inodes(), &reasons, observed) {
            return Ok(());
        }
        // The oracle `drains` checks that a server of the slice is retired.
        if observed == Some(&Err(Refusal::ServerRetired)) {
            return Ok(());
        }
        if !reasons.is_empty() {
            return match observed {
                None => Ok(()),
                Some(Err(reason)) if reasons.contains(reason) => Ok(()),
                Some(_) => Err(Expected::Refused(reasons)),
            };
        }
        if let Op::Lock { inode, .. } | Op::Unlock { inode, .. } = operation {
            return self.observe_locked(*inode, observed);
        }
        if observed == Some(&Err(Refusal::NotPending)) && self.may_be_committed(operation) {
            return Ok(());
        }
        if observed == Some(&Err(Refusal::Conflict))
            && (self.may_conflict(operation) || self.meets_condition(operation).is_none())
        {
            return Ok(());
        }
        match (self.quota_verdict(key, caller, operation), observed) {
            (Verdict::Refused, None) => return Ok(()),
            (Verdict::Refused | Verdict::Uncertain, Some(Err(Refusal::QuotaExceeded))) => {
                return Ok(());
            }
            (Verdict::Refused, _) => return Err(Expected::Refused(vec![Refusal::QuotaExceeded])),
            (Verdict::Allowed | Verdict::Uncertain, _) => {}
        }
        let named = operation.inodes().into_iter().flatten().filter_map(|inode| self.find(inode));
        let unseen = observed.is_none() && named.into_iter().any(|node| self.is_orphan(node));
        let before = unseen.then(|| self.slices.clone());
        let replied_node = self.change(key, caller, operation);
        if let Some(before) = before {
            self.mark_slices_uncertain(operation, &before);
        }
        if let Op::GrantSlices { inode, count } = operation {
            return match observed {
                None => Ok(()),
                Some(Ok(Answer::Slices { first, count: granted })) if granted == count => {
                    self.observe_granted(session, *inode, (*first, *count))
                }
                Some(_) => Err(Expected::Reply(format!("{count} slices"))),
            };
        }
        match (observed, replied_node) {
            (None, _) | (Some(Ok(Answer::Done)), None) => Ok(()),
            (Some(Err(_)), _) => Err(Expected::Success),
            (Some(Ok(Answer::Attr(attr))), Some(node)) => self.observe(node, attr),
            (Some(Ok(_)), _) => Err(Expected::Reply("a reply type that matches the operation".to_owned())),
        }
    }

    /// Checks the reply to a query by root against the current state.
    pub fn check_query(&mut self, query: &Query, observed: &Outcome) -> Result<(), Expected> {
        self.check_query_as(&Caller::ROOT, query, observed)
    }

    /// Like [`Self::check_query`], for a given caller.
    pub fn check_query_as(
        &mut self,
        caller: &Caller,
        query: &Query,
        observed: &Outcome,
    ) -> Result<(), Expected> {
        let reasons = self.refusals_of_query(caller, query);
        if self.accept_deleted_orphan(&[Some(query.inode())], &reasons, Some(observed)) {
            return Ok(());
        }
        if !reasons.is_empty() {
            return match observed {
                Err(reason) if reasons.contains(reason) => Ok(()),
                _ => Err(Expected::Refused(reasons)),
            };
        }
        match (query, observed) {
            (_, Err(_)) => Err(Expected::Success),
            (Query::Lookup { parent, name }, Ok(Answer::Attr(attr))) => {
                let child = self.child(self.live(*parent), name);
                self.observe(child.expect("a missing name is refused"), attr)
            }
            (Query::Lookup { parent, name }, Ok(Answer::Elsewhere { inode, kind })) => {
                let child = self.child(self.live(*parent), name).expect("a missing name is refused");
                match self.nodes[&child].kind {
                    known if known == *kind => self.observe_id(child, *inode),
                    known => wrong(format!("kind {known:?}, not {kind:?}")),
                }
            }
            (Query::GetAttr { inode } | Query::Access { inode, .. }, Ok(Answer::Attr(attr))) => {
                self.observe(self.live(*inode), attr)
            }
            (Query::Parent { directory }, Ok(Answer::Parent(parent))) => {
                // The root has no name, and is its own parent.
                let known = self.parent(self.live(*directory)).unwrap_or(ROOT);
                self.observe_id(known, *parent)
            }
            (Query::ReadLink { inode }, Ok(Answer::Target(target))) => {
                match &self.nodes[&self.live(*inode)].target {
                    Some(expected) if expected == target => Ok(()),
                    expected => Err(Expected::Reply(format!("{expected:?}"))),
                }
            }
            (Query::ReadDir { directory, cookie, limit }, Ok(Answer::Entries { entries, end })) => {
                self.list(self.live(*directory), *cookie, *limit, &entries.to_vec(), *end)
            }
            (Query::GetXattr { inode, name }, Ok(Answer::Value(value))) => {
                self.observe_xattr(self.live(*inode), name, value)
            }
            (Query::ListXattr { inode }, Ok(Answer::XattrNames(names))) => {
                self.observe_xattr_names(caller, self.live(*inode), names)
            }
            (Query::Usage { directory }, Ok(Answer::Usage { totals, quota, retention })) => {
                if let Some(set) = self.nodes[&self.live(*directory)].retention.filter(|set| set != retention)
                {
                    return wrong(format!("{set:?}"));
                }
                self.observe_usage(*directory, *totals, *quota)
            }
            (Query::Space { inode }, Ok(Answer::Space { bytes, inodes })) => {
                self.observe_space(*inode, [*bytes, *inodes])
            }
            // The lock oracle checks lock holders.
            (Query::GetLock { .. }, Ok(Answer::Lock(_))) => Ok(()),
            (Query::Map { inode, offset, length }, Ok(Answer::Map { attr, extents, slices, end })) => {
                self.observe_map((*inode, *offset, *length), attr, (extents, slices, *end))
            }
            _ => Err(Expected::Reply("a reply type that matches the query".to_owned())),
        }
    }

    /// Checks that a lock leaves the file unchanged. The lock oracle checks for conflicts.
    fn observe_locked(&mut self, inode: InodeId, observed: Option<&Outcome>) -> Result<(), Expected> {
        match observed {
            None | Some(Ok(Answer::Done) | Err(Refusal::Locked | Refusal::TooManyLocks)) => Ok(()),
            Some(Ok(Answer::Attr(attr))) => self.observe(self.live(inode), attr),
            Some(_) => Err(Expected::Reply("success or a lock conflict".to_owned())),
        }
    }

    /// Adds a directory that existed before the history began, without linking it to a parent.
    pub fn adopt(&mut self, key: NodeKey, operation: &Op, observed: &Outcome) -> Result<(), Expected> {
        let (Op::Mkdir { .. }, Ok(Answer::Attr(attr))) = (operation, observed) else {
            return Err(Expected::Reply("a successful mkdir".to_owned()));
        };
        let node = ModelNode::new(FileKind::Directory, attr.mode, attr.uid, attr.gid);
        // Class, group and mode depend on the parent, which is not modeled here.
        self.nodes.insert(key, ModelNode { class: attr.class, ..node });
        self.observe(key, attr)
    }

    /// A 128-bit hash of the whole state. Searches use it to detect visited states.
    pub fn fingerprint(&self) -> u128 {
        struct Feed(blake3::Hasher);
        impl std::hash::Hasher for Feed {
            fn write(&mut self, bytes: &[u8]) {
                self.0.update(bytes);
            }
            fn finish(&self) -> u64 {
                unreachable!("only the full hash is used")
            }
        }
        let mut feed = Feed(blake3::Hasher::new());
        std::hash::Hash::hash(self, &mut feed);
        let hash = feed.0.finalize();
        u128::from_le_bytes(std::array::from_fn(|index| hash.as_bytes()[index]))
    }

    /// Looks up an existing inode by id.
    fn find(&self, id: InodeId) -> Option<NodeKey> {
        self.ids.get(&id).copied().filter(|key| self.nodes.contains_key(key))
    }

    fn live(&self, id: InodeId) -> NodeKey {
        self.find(id).expect("a missing inode is refused earlier")
    }

    fn child(&self, directory: NodeKey, name: &Name) -> Option<NodeKey> {
        self.nodes[&directory].entries.get(name).map(|entry| entry.child)
    }

    fn kind_of(&self, id: InodeId) -> Option<FileKind> {
        self.find(id).map(|node| self.nodes[&node].kind)
    }

    fn is_directory(&self, node: NodeKey) -> bool {
        self.nodes[&node].kind == FileKind::Directory
    }

    /// The link count. For a directory: its own `.`, its name in the parent, and each subdirectory's `..`.
    fn links(&self, node: NodeKey) -> u32 {
        let count = if self.is_directory(node) {
            2 + self.nodes[&node].entries.values().filter(|entry| self.is_directory(entry.child)).count()
        } else {
            let everywhere = self.nodes.values().flat_map(|other| other.entries.values());
            everywhere.filter(|entry| entry.child == node).count()
        };
        u32::try_from(count).expect("a model holds few names")
    }

    fn parent(&self, node: NodeKey) -> Option<NodeKey> {
        let holds = |other: &ModelNode| other.entries.values().any(|entry| entry.child == node);
        self.nodes.iter().find(|(_, other)| holds(other)).map(|(key, _)| *key)
    }

    /// Is `node` equal to `above` or one of its descendants?
    fn is_in_subtree(&self, node: NodeKey, above: NodeKey) -> bool {
        std::iter::successors(Some(node), |node| self.parent(*node)).any(|node| node == above)
    }

    fn assign_id(&mut self, node: NodeKey, id: InodeId) {
        let before = self.ids.insert(id, node);
        assert!(before.is_none(), "{id:?} was allocated twice");
        self.nodes.get_mut(&node).expect("the node exists").id = Some(id);
    }
}

impl ModelNode {
    fn new(kind: FileKind, mode: u16, uid: u32, gid: u32) -> Self {
        Self {
            id: None,
            kind,
            mode: mode & MODE_MASK,
            uid,
            gid,
            rdev: 0,
            size: 0,
            class: class::TWO_COPIES.into(),
            immutable: false,
            append_only: false,
            target: None,
            observed: Observed::default(),
            entries: BTreeMap::new(),
            layers: Vec::new(),
            xattrs: BTreeMap::new(),
            limits: QuotaLimits::default(),
            retention: None,
            orphaned_in: None,
            awaits_name: false,
        }
    }
}
