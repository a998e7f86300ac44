//! The invariants of the trash. A removed name needs neither its inode nor its directory.

use super::records::bucket;
use crate::{BySlot, Inode, State};
use mooseng_core::id::{IdKind, Slot};
use mooseng_meta_store::tree::Tree;

impl State {
    pub(crate) fn check_trash(&self) -> Result<(), String> {
        for (key, name) in self.trash.removed_names.iter() {
            let cookies = bucket(name.entry.name());
            let older = self.trash.removed_in(key.directory, key.cookie + 1..=*cookies.end()).next();
            if !cookies.contains(&key.cookie) || older.is_some_and(|(_, older)| older.time >= name.time) {
                return Err(format!("a removed name in {} has the wrong cookie", key.directory));
            }
        }
        for (&(id, directory), trashed) in self.trash.trashed_inodes.iter() {
            let record = self.namespace.inodes().get(&id);
            let is_kept = match &trashed.directory {
                Some(removed) => {
                    id.kind() == IdKind::Directory && removed.inode.key == id && record.is_none()
                }
                None => id.kind() == IdKind::File && record.is_some(),
            };
            if !is_kept {
                return Err(format!("{id} is in the trash, but its inode is missing or in use"));
            }
            let counted =
                record.filter(|record| record.is_hidden() && self.trash.removed_from(id) == Some(directory));
            if trashed.bytes != counted.map(Inode::covered) {
                return Err(format!("the trash counts the wrong size for {id}"));
            }
        }
        let mut hidden = self.namespace.inodes().iter().filter(|(_, record)| record.is_hidden());
        if let Some((id, _)) =
            hidden.find(|(id, _)| self.trash.is_trashed(**id) == self.namespace.is_orphan(**id))
        {
            return Err(format!("the hidden file {id} must be either in the trash or an orphan"));
        }
        let mut rebuilt = self.clone();
        rebuilt.trash.rebuild_indexes();
        let is_indexed = keys(&self.trash.trash_queues).eq(keys(&rebuilt.trash.trash_queues))
            && keys(&self.trash.trash_heads).eq(keys(&rebuilt.trash.trash_heads))
            && self.trash.trash_totals == rebuilt.trash.trash_totals;
        if is_indexed { Ok(()) } else { Err("the indexes of the trash differ from its records".into()) }
    }
}

fn keys<K: Ord + Clone>(index: &BySlot<Tree<K, ()>>) -> impl Iterator<Item = (Slot, &K)> {
    index.partitions().flat_map(|(slot, keys)| keys.iter().map(move |(key, ())| (slot, key)))
}
