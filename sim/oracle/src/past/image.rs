//! A whole tree, as queries show it. It does not know which view or which client answers them.

use super::origins::Origins;
use bytes::Bytes;
use futures::FutureExt;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{
    Answer, Attr, FileExtent, FileKind, Name, Outcome, Query, Refusal, Target, XattrName,
};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::future::ready;

/// Small, so that listings resume at cookies.
const PAGE_ENTRIES: u32 = 7;

pub type Path = Vec<Name>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Image {
    pub root: InodeId,
    pub nodes: BTreeMap<InodeId, Node>,
}

/// An inode with all that belongs to it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Node {
    pub attr: Attr,
    /// Sorted.
    pub entries: Vec<(Name, InodeId)>,
    /// With the ACLs.
    pub xattrs: BTreeMap<XattrName, Bytes>,
    pub target: Option<Target>,
    pub extents: Vec<FileExtent>,
}

impl Image {
    pub async fn read<E, F>(root: InodeId, ask: impl Fn(Query) -> F) -> Result<Self, E>
    where
        F: Future<Output = Result<Answer, E>>,
    {
        let mut nodes = BTreeMap::new();
        let mut left = vec![root];
        while let Some(inode) = left.pop() {
            if nodes.contains_key(&inode) {
                continue;
            }
            let node = Node::read(inode, &ask).await?;
            left.extend(node.entries.iter().map(|(_, child)| *child));
            nodes.insert(inode, node);
        }
        Ok(Self { root, nodes })
    }

    pub fn of(root: InodeId, ask: impl Fn(&Query) -> Outcome) -> Result<Self, Refusal> {
        Self::read(root, |query| ready(ask(&query))).now_or_never().expect("no query waits")
    }

    /// The root has the empty path.
    pub fn paths(&self) -> BTreeMap<Path, &Node> {
        let mut paths = BTreeMap::new();
        let mut left = vec![(Path::new(), self.root)];
        while let Some((path, inode)) = left.pop() {
            assert!(path.len() <= self.nodes.len(), "the tree has a cycle");
            let node = &self.nodes[&inode];
            let below = |name: &Name| path.iter().chain([name]).cloned().collect();
            left.extend(node.entries.iter().map(|(name, child)| (below(name), *child)));
            paths.insert(path, node);
        }
        paths
    }

    /// Requires the same inodes with the same values, apart from access times.
    pub fn compare(&self, found: &Self, origins: &Origins) -> Result<(), String> {
        // If an inode is missing or extra, a directory of both trees differs.
        let mut pairs = self.nodes.iter().filter_map(|(inode, node)| Some((node, found.nodes.get(inode)?)));
        pairs.try_for_each(|(node, found)| node.compare(found, origins))
    }
}

impl Node {
    pub async fn read<E, F>(inode: InodeId, ask: &impl Fn(Query) -> F) -> Result<Self, E>
    where
        F: Future<Output = Result<Answer, E>>,
    {
        let Answer::Attr(attr) = ask(Query::GetAttr { inode }).await? else { panic!("no attributes") };
        let mut node = Self { attr, entries: vec![], xattrs: BTreeMap::new(), target: None, extents: vec![] };
        let mut left = match attr.kind {
            FileKind::Directory => vec![listing(inode, 0)],
            FileKind::Regular => vec![map(inode, 0)],
            FileKind::Symlink => vec![Query::ReadLink { inode }],
            _ => vec![],
        };
        left.push(Query::ListXattr { inode });
        while let Some(query) = left.pop() {
            let answer = ask(query.clone()).await?;
            node.add(query, answer, &mut left);
        }
        node.entries.retain(|(_, child)| *child != InodeId::UNUSED);
        node.entries.sort();
        Ok(node)
    }

    pub fn of(inode: InodeId, ask: impl Fn(&Query) -> Outcome) -> Result<Self, Refusal> {
        Self::read(inode, &|query| ready(ask(&query))).now_or_never().expect("no query waits")
    }

    /// Takes an answer, and adds the queries that follow from it.
    fn add(&mut self, query: Query, answer: Answer, left: &mut Vec<Query>) {
        let inode = query.inode();
        match (query, answer) {
            (_, Answer::Entries { entries, end }) => {
                if !end {
                    left.push(listing(inode, entries.last().expect("only the last page is empty").cookie));
                }
                self.entries.extend(entries.owned().map(|entry| (entry.name, entry.inode)));
            }
            (Query::Map { offset, .. }, Answer::Map { extents, end, .. }) => {
                if end < self.attr.size {
                    assert!(end > offset, "a map covers nothing");
                    left.push(map(inode, end));
                }
                self.extents.extend(extents);
            }
            (_, Answer::Target(target)) => self.target = Some(target),
            (_, Answer::XattrNames(names)) => {
                left.extend(names.into_iter().map(|name| Query::GetXattr { inode, name }))
            }
            (Query::GetXattr { name, .. }, Answer::Value(value)) => _ = self.xattrs.insert(name, value),
            (query, answer) => panic!("{query:?} is answered with {answer:?}"),
        }
    }

    /// Requires the same values, apart from the access time.
    pub fn compare(&self, found: &Self, origins: &Origins) -> Result<(), String> {
        self.same("names", &self.entries, &found.entries)?;
        self.same("attributes", &self.attr, &Attr { atime: self.attr.atime, ..found.attr })?;
        self.compare_contents(found, origins)
    }

    /// Requires the same data and properties.
    pub fn compare_contents(&self, found: &Self, origins: &Origins) -> Result<(), String> {
        self.compare_properties(found)?;
        self.same("data", &origins.resolve(&self.extents), &origins.resolve(&found.extents))
    }

    /// Compares what a removal and a copy keep, apart from names and data.
    pub fn compare_properties(&self, found: &Self) -> Result<(), String> {
        let kept = |Attr { kind, mode, uid, gid, rdev, class, size, mtime, .. }| {
            // No call sets the class of other inodes.
            let class = matches!(kind, FileKind::Regular | FileKind::Directory).then_some(class);
            (kind, mode, uid, gid, rdev, class, (kind != FileKind::Directory).then_some((size, mtime)))
        };
        self.same("attributes", &kept(self.attr), &kept(found.attr))?;
        self.same("extended attributes", &self.xattrs, &found.xattrs)?;
        self.same("target", &self.target, &found.target)
    }

    fn same<T: PartialEq + Debug>(&self, what: &str, expected: &T, found: &T) -> Result<(), String> {
        if expected == found {
            return Ok(());
        }
        Err(format!("{:?} has the {what} {found:?}, not {expected:?}", self.attr.inode))
    }
}

fn listing(directory: InodeId, cookie: u64) -> Query {
    Query::ReadDir { directory, cookie, limit: PAGE_ENTRIES }
}

fn map(inode: InodeId, offset: u64) -> Query {
    Query::Map { inode, offset, length: u64::MAX - offset }
}
