//! Checks a page of a directory listing against the model.

use crate::{Expected, Model, NodeKey, wrong};
use mooseng_core::namespace::{DirEntry, Name};

impl Model {
    /// Checks the page of entries after `cookie`.
    ///
    /// The system chooses cookies, so the model checks only that they ascend, that each entry keeps its
    /// cookie, and that the page omits no entry within its range.
    pub(super) fn list(
        &mut self,
        directory: NodeKey,
        cookie: u64,
        limit: u32,
        entries: &[DirEntry],
        end: bool,
    ) -> Result<(), Expected> {
        if entries.len() > limit as usize {
            return wrong(format!("at most {limit} entries, not {}", entries.len()));
        }
        if entries.is_empty() && !end && limit > 0 {
            return wrong("a page with an entry, or the end".to_owned());
        }
        let mut last = cookie;
        for entry in entries {
            if entry.cookie <= last {
                return wrong(format!("cookies that ascend, not {} after {last}", entry.cookie));
            }
            last = entry.cookie;
            self.observe_entry(directory, entry)?;
        }
        let covered_to = if end { u64::MAX } else { last };
        let listed = |name: &Name| entries.iter().any(|entry| entry.name == *name);
        for (name, entry) in &self.nodes[&directory].entries {
            let between = match entry.cookie {
                Some(known) => known > cookie && known <= covered_to,
                None => cookie == 0 && end,
            };
            if between && !listed(name) {
                return wrong(format!("the entry {name:?} in the listing"));
            }
        }
        Ok(())
    }

    fn observe_entry(&mut self, directory: NodeKey, observed: &DirEntry) -> Result<(), Expected> {
        let Some(entry) = self.nodes[&directory].entries.get(&observed.name) else {
            return wrong(format!("no entry {:?} in the listing", observed.name));
        };
        let (child, known) = (entry.child, entry.cookie);
        if known.is_some_and(|known| known != observed.cookie) {
            return wrong(format!(
                "the cookie of {:?} as it was, {known:?}, not {}",
                observed.name, observed.cookie
            ));
        }
        let kind = self.nodes[&child].kind;
        if kind != observed.kind {
            return wrong(format!("that {:?} is listed as {kind:?}, not {:?}", observed.name, observed.kind));
        }
        self.observe_id(child, observed.inode)?;
        let entry = self.node(directory).entries.get_mut(&observed.name).expect("looked up above");
        entry.cookie = Some(observed.cookie);
        Ok(())
    }
}
