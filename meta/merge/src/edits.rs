//! Orders the edits that take the visible tree to what a pass has decided.

use crate::attributes::set_attribute;
use crate::claims::Entry;
use crate::pass::Pass;
use crate::table::Table;
use crate::{Result, malformed, require};
use mooseng_core::id::InodeId;
use mooseng_volume::{Node, TreeEdit};
use std::collections::BTreeSet;
use std::mem::take;

impl Pass<'_> {
    /// All entries go before any is added, so no step finds its name taken or closes a cycle.
    pub(crate) fn take_edits(&mut self) -> Result<Vec<TreeEdit>> {
        while let Some(directory) = self.pending.permissions.pop_first() {
            self.decide_permissions(directory)?;
        }
        let mut edits = Vec::new();
        let mut aliases = Vec::new();
        let mut removals = Vec::new();
        for (id, altered) in take(&mut self.pending.altered) {
            let directory = self.directory(id)?;
            let is_present = directory.emptied.is_none();
            require(is_present == directory.host.is_some(), "a directory cannot be reached")?;
            let key = Table::RemovedNodes.of(id);
            match self.get::<Node>(&key)? {
                Some(node) if is_present => {
                    self.delete(&key);
                    edits.push(TreeEdit::Create { inode: id, node });
                }
                None if !is_present => {
                    let node = self.edited_node(id)?;
                    self.put(&key, &node);
                    removals.push(TreeEdit::RemoveDirectory { directory: id, node });
                }
                _ => {}
            }
            let before = altered.host_before.filter(|host| *host != id);
            let into = directory.host.filter(|host| *host != id);
            if before != into {
                edits.extend(before.is_some().then_some(TreeEdit::Alias { directory: id, into: None }));
                aliases.extend(into.is_some().then_some(TreeEdit::Alias { directory: id, into }));
            }
            let is_kept = is_present && !directory.removals.is_empty();
            self.set_contested(&Table::Contested.of(id), is_kept || into.is_some());
        }
        edits.append(&mut self.pending.edits);

        let shown: BTreeSet<Entry> = take(&mut self.pending.shown).into_values().collect();
        for entry in self.pending.vacated.difference(&shown) {
            if self.store.lookup(&entry.place) == Some(entry.inode) {
                edits.push(TreeEdit::Unlink { inode: entry.inode, place: entry.place.clone() });
            }
        }
        for Entry { place, inode } in shown {
            if self.store.lookup(&place) != Some(inode) {
                edits.push(TreeEdit::Link { inode, place });
            }
        }
        edits.extend(aliases);
        edits.extend(removals);
        Ok(edits)
    }

    /// An inode as it will be after the edits so far.
    pub(crate) fn edited_node(&self, id: InodeId) -> Result<Node> {
        let mut found = self.store.node(id);
        for edit in &self.pending.edits {
            match edit {
                TreeEdit::Create { inode, node } if *inode == id => found = Some(node.clone()),
                TreeEdit::Set { inode, value, .. } if *inode == id => {
                    if let Some(node) = &mut found {
                        set_attribute(node, value);
                    }
                }
                _ => {}
            }
        }
        found.ok_or_else(|| malformed("an unknown inode"))
    }
}
