//! The inodes of views that the kernel has, and their numbers. Does no I/O.

use crate::numbers::{InodeNumbers, VIEWS_MIN};
use fuser::INodeNo;
use mooseng_core::history::View;
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::Attr;
use mooseng_core::random::mix;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Role {
    /// The inode's `.mooseng`.
    Views,
    /// Its `.mooseng/snapshots`.
    Snapshots,
    Inode(View),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Node {
    pub(super) role: Role,
    pub(super) inode: InodeId,
    /// For a directory, the number of the one whose `.mooseng` leads to it. The kernel allows a directory only one path.
    pub(super) origin: u64,
    /// Each region has its own trash and snapshots.
    pub(super) in_fallback: bool,
}

impl Node {
    /// Another inode of its view.
    pub(super) fn beside(self, inode: InodeId) -> Self {
        Self { inode, origin: if inode.kind() == IdKind::Directory { self.origin } else { 0 }, ..self }
    }

    fn hash(self) -> u64 {
        let role = match self.role {
            Role::Views => u64::MAX,
            Role::Snapshots => u64::MAX - 1,
            Role::Inode(view) => view.raw(),
        };
        [role, self.inode.raw(), self.origin, self.in_fallback.into()]
            .iter()
            .fold(0, |hash, word| mix(hash ^ word))
    }
}

#[derive(Clone, Copy)]
pub(super) struct Known {
    pub(super) node: Node,
    pub(super) parent: INodeNo,
    /// What the kernel has got last.
    pub(super) attr: Option<Attr>,
    lookups: u64,
}

pub(super) struct Nodes {
    numbers: Arc<InodeNumbers>,
    known: BTreeMap<u64, Known>,
    /// The nodes whose hash was the number of another.
    displaced: BTreeMap<Node, u64>,
}

impl Nodes {
    pub(super) fn new(numbers: Arc<InodeNumbers>) -> Self {
        Self { numbers, known: BTreeMap::new(), displaced: BTreeMap::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.known.len()
    }

    /// The numbers of a mounted snapshot need no table.
    pub(super) fn get(&self, number: INodeNo) -> Option<Known> {
        self.known.get(&number.0).copied().or_else(|| {
            let role = Role::Inode(View::Snapshot(self.numbers.snapshot?));
            let node = Node { role, inode: self.numbers.owner(number)?, origin: 0, in_fallback: false };
            Some(Known { node, parent: number, attr: None, lookups: 0 })
        })
    }

    pub(super) fn number(&self, node: Node) -> INodeNo {
        if self.numbers.snapshot.is_some() {
            return self.numbers.number(node.inode);
        }
        let mut number = self.displaced.get(&node).copied().unwrap_or(VIEWS_MIN | node.hash());
        while self.known.get(&number).is_some_and(|known| known.node != node) {
            number = VIEWS_MIN | number.wrapping_add(1);
        }
        INodeNo(number)
    }

    /// Counts a reference that the kernel will forget.
    pub(super) fn looked_up(&mut self, node: Node, parent: INodeNo, attr: Option<Attr>) -> INodeNo {
        let number = self.number(node);
        if number.0 >= VIEWS_MIN && number.0 != VIEWS_MIN | node.hash() {
            self.displaced.insert(node, number.0);
        }
        let known = self.known.entry(number.0).or_insert(Known { node, parent, attr, lookups: 0 });
        known.lookups += 1;
        known.attr = attr.or(known.attr);
        number
    }

    pub(super) fn update(&mut self, number: INodeNo, attr: Attr) {
        self.known.entry(number.0).and_modify(|known| known.attr = Some(attr));
    }

    pub(super) fn forget(&mut self, number: INodeNo, lookups: u64) {
        let Some(known) = self.known.get_mut(&number.0) else { return };
        known.lookups = known.lookups.saturating_sub(lookups);
        if known.lookups == 0 {
            self.displaced.remove(&known.node);
            self.known.remove(&number.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_with_one_hash_keep_their_own_numbers_until_the_last_forget() {
        let first = Node { role: Role::Views, inode: InodeId::ROOT, origin: 0, in_fallback: false };
        let begun = |role| mix(mix(role) ^ InodeId::ROOT.raw());
        let second = Node { role: Role::Snapshots, origin: begun(u64::MAX) ^ begun(u64::MAX - 1), ..first };
        assert_eq!(first.hash(), second.hash());
        let mut nodes = Nodes::new(Arc::new(InodeNumbers::new(InodeId::ROOT, None)));
        let [one, other, again] =
            [first, second, second].map(|node| nodes.looked_up(node, INodeNo::ROOT, None));
        assert!(one != other && other == again);
        nodes.forget(one, 1);
        nodes.forget(other, 1);
        assert_eq!((nodes.number(second), nodes.get(other).unwrap().node), (other, second));
        nodes.forget(other, 1);
        assert!(nodes.known.is_empty() && nodes.displaced.is_empty());
    }
}
