//! Decides all names of a directory again, one at a time. So a pass can end after any of them.

use crate::pass::Pass;
use crate::table::{Key, Table};
use crate::{Result, malformed};
use bytes::Bytes;
use mooseng_core::fields;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Name;
use mooseng_volume::Place;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Sweep {
    /// The next name, and the directory in whose union it is decided.
    next: Place,
    /// The names follow this in the keys of their records.
    prefix: Bytes,
}

fields!(closed struct Sweep { next, prefix });

impl Pass<'_> {
    /// Has the names that a table has for `source` decided in the union of `target`.
    pub(crate) fn begin_sweep(&mut self, table: Table, source: InodeId, target: InodeId) -> Result<()> {
        let start = table.of(source);
        self.sweep_from(start.0.clone().into(), &start, target)
    }

    fn sweep_from(&mut self, prefix: Bytes, start: &Key, directory: InodeId) -> Result<()> {
        if let Some((key, _)) = self.records().record_from(&start.0)
            && let Some(rest) = key.strip_prefix(&prefix[..])
        {
            let name = Vec::from_iter(rest.iter().copied().take_while(|byte| *byte != 0));
            let name = Name::new(name).map_err(|_| malformed("the name in a key"))?;
            self.pending.sweeps.insert(Sweep { next: Place { directory, name }, prefix });
        }
        Ok(())
    }

    pub(crate) fn advance_sweep(&mut self, Sweep { next, prefix }: Sweep) -> Result<()> {
        // In a key, a zero byte ends the name.
        let behind = Key(prefix.to_vec()).bytes(next.name.as_bytes()).bytes(&[1]);
        self.sweep_from(prefix, &behind, next.directory)?;
        self.pending.names.insert(next);
        self.decide_names()
    }

    pub(crate) fn run_sweeps(&mut self) -> Result<()> {
        while !self.must_pause()
            && let Some(sweep) = self.pending.sweeps.pop_first()
        {
            self.advance_sweep(sweep)?;
        }
        Ok(())
    }
}
