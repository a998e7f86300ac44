//! Orphans: inodes without links. The model lets the system delete them at any time, and learns of it from
//! replies. An oracle checks that open files survive.

use crate::{Model, NodeKey, ROOT};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Attr, Op, Outcome, Refusal};

impl Model {
    pub(super) fn is_orphan(&self, node: NodeKey) -> bool {
        node != ROOT && !self.is_directory(node) && self.links(node) == 0
    }

    /// Returns true if the reply is `Stale` and only a deleted orphan explains it.
    ///
    /// Removes that orphan. If the request names several, the deleted one is unknown and all are kept.
    pub(super) fn accept_deleted_orphan(
        &mut self,
        named: &[Option<InodeId>],
        reasons: &[Refusal],
        observed: Option<&Outcome>,
    ) -> bool {
        let stale = Refusal::Stale;
        if observed != Some(&Err(stale)) || reasons.contains(&stale) {
            return false;
        }
        let named = named.iter().flatten().filter_map(|inode| self.find(*inode));
        let mut orphans: Vec<NodeKey> = named.filter(|node| self.is_orphan(*node)).collect();
        orphans.dedup();
        if let [orphan] = orphans[..] {
            self.hide(orphan);
        }
        !orphans.is_empty()
    }

    pub(super) fn hide(&mut self, orphan: NodeKey) {
        self.hidden.extend(self.nodes.remove_entry(&orphan));
    }

    /// Returns the hidden file that a step of compaction has found. One that has missed it shows that it is purged.
    pub(super) fn unhide_for_compaction(
        &mut self,
        operation: &Op,
        observed: Option<&Outcome>,
    ) -> Option<NodeKey> {
        let (Op::GrantSlices { inode, .. } | Op::Compact { inode, .. }) = operation else { return None };
        let (key, node) = self.hidden.remove_entry(self.ids.get(inode)?)?;
        if observed == Some(&Err(Refusal::Stale)) {
            return None;
        }
        self.nodes.insert(key, node);
        Some(key)
    }

    /// Finds an orphan that matches `attr`, even if its id was not yet known.
    pub(super) fn compare_orphan(&mut self, attr: &Attr) -> Option<NodeKey> {
        let orphans: Vec<NodeKey> = self.nodes.keys().copied().filter(|node| self.is_orphan(*node)).collect();
        orphans.into_iter().find(|orphan| {
            let known = self.nodes[orphan].id;
            known.is_none_or(|id| id == attr.inode) && {
                let mut copy = self.clone();
                let fits = copy.observe(*orphan, attr).is_ok();
                if fits {
                    *self = copy;
                }
                fits
            }
        })
    }
}
