//! M4: of several versions with the same base, the one begun last stays the file. Each other becomes a copy.

use crate::copies::Access;
use crate::forgetting::Due;
use crate::links::{File, Link};
use crate::order::{Dot, Event};
use crate::pass::Pass;
use crate::table::{Key, Table};
use crate::{Result, malformed, require};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Name;
use mooseng_core::{fields, plant};
use mooseng_volume::{Attribute, Change, Effect, FileWrite, Place, TreeEdit, Version};
use std::collections::{BTreeMap, BTreeSet};

/// A version above the horizon, with all that a conflict copy would begin with.
pub(crate) struct Written {
    pub(crate) event: Event,
    /// The file that the writer wrote to.
    pub(crate) named: InodeId,
    /// The file that shows this version. Valid only while no version is based on it.
    pub(crate) owner: InodeId,
    base: Version,
    /// The change that wrote `base`. It may be stable before a removal that did not know it.
    base_written: Dot,
    rank: Rank,
    pub(crate) place: Option<Place>,
    /// The attributes that the same change gave the file.
    pub(crate) attributes: Vec<Attribute>,
    /// For each file that a change took it for.
    pub(crate) access: BTreeMap<InodeId, Access>,
}

fields!(struct Written { event, named, owner, base, base_written, rank, place, attributes, access });

/// A version's position in its run: versions that were merged on top of each other without a fork.
#[derive(Clone, Copy)]
struct Rank {
    run: Version,
    index: u64,
}

fields!(closed struct Rank { run, index });

impl Rank {
    fn exit_key(self) -> Key {
        Table::RunExits.of(self.run).number(self.index)
    }
}

/// The versions that follow a base in its file. If there is none, `last` is the base.
struct Branch {
    first: Option<Version>,
    last: Version,
    count: u32,
}

impl Pass<'_> {
    pub(crate) fn add_version(
        &mut self,
        change: &Change,
        write: &FileWrite,
        base: Version,
        place: Option<&Place>,
    ) -> Result<()> {
        let version = write.version;
        let dot = self.event.dot;
        let is_used = self.has(&Table::Versions.of(version)) || self.has(&Table::Files.of(version));
        require(!is_used, "a new version exists already")?;
        let named = self.alter_file(write.file, |_| {})?;
        let branch = self.branch_after(base)?;
        let last = branch.last;
        let owner = if named.version == last { write.file } else { self.written(last)?.owner };
        let current = self.file(owner)?;
        require(current.version == last, "the base of a write")?;

        let attributes = change.effects.iter().filter_map(|effect| match effect {
            Effect::Set { inode, value, .. } if *inode == write.file => Some(value.clone()),
            _ => None,
        });
        let mut written = Written {
            event: self.event.clone(),
            named: write.file,
            owner,
            base,
            base_written: current.written,
            rank: Rank { run: version, index: 0 },
            place: place.cloned(),
            attributes: attributes.collect(),
            access: BTreeMap::new(),
        };
        if let Some(rival) = branch.first {
            let other = self.written(rival)?;
            written.base_written = other.base_written;
            if plant!("oldest-version-stays", dot > other.event.dot, dot < other.event.dot) {
                self.pending.undone_from = Some(other.event.dot);
                self.fork(owner, rival, &other)?;
                self.set_anchor(rival, last)?;
                if other.named != owner {
                    self.set_anchor(owner, base)?;
                }
                let moved = Written { owner: rival, ..self.written(last)? };
                self.put(&Table::Versions.of(last), &moved);
            } else {
                self.fork(owner, version, &written)?;
                written.owner = version;
            }
            self.pending.edits.push(TreeEdit::Undo {
                file: written.owner,
                version: last,
                count: branch.count,
            });
        }
        let file = written.owner;
        if file != write.file {
            self.set_anchor(file, version)?;
        }
        self.alter_file(file, |record| {
            record.version = version;
            record.written = dot;
            record.is_version_deleted = false;
        })?;
        self.pending.files.insert(file);
        if !self.is_local {
            self.pending.edits.push(TreeEdit::Write(FileWrite { file, ..write.clone() }));
        }
        if self.context.keeps_history { self.keep_version(version, written, named.original) } else { Ok(()) }
    }

    fn keep_version(&mut self, version: Version, mut written: Written, original: InodeId) -> Result<()> {
        let dot = self.event.dot;
        if written.owner != version {
            let successor = Table::Successors.of(written.base);
            match self.get::<Written>(&Table::Versions.of(written.base))? {
                Some(base) if self.has(&successor) => self.put(&base.rank.exit_key(), &written.base),
                Some(base) => {
                    self.delete(&base.rank.exit_key());
                    written.rank = Rank { index: base.rank.index.saturating_add(1), ..base.rank };
                }
                None => {}
            }
            self.put(&successor, &version);
        }
        self.put(&written.rank.exit_key(), &version);
        self.put(&Table::Versions.of(version), &written);
        self.schedule(dot, Due::Version { version, original });
        if let Some(place) = &written.place {
            self.alter_directory(place.directory, |parent| parent.needed = parent.needed.max(dot))?;
        }
        self.revoke_privileges(original)
    }

    /// Makes a conflict copy with the present contents of `source`.
    fn fork(&mut self, source: InodeId, copy: InodeId, first: &Written) -> Result<()> {
        let node = self.node_of_copy(first)?;
        self.pending.edits.push(TreeEdit::Create { inode: copy, node });
        self.pending.edits.push(TreeEdit::Fork { source, copy });
        let record = File::copy_of(&self.file(source)?);
        self.put(&Table::Files.of(copy), &record);
        self.pending.files.insert(copy);
        let place = match &first.place {
            Some(place) => place.clone(),
            None => Place {
                directory: self.context.volume.root(),
                name: Name::new(b"unnamed".to_vec()).map_err(|_| malformed("name"))?,
            },
        };
        let link = Link { is_copy: true, ..Link::new(copy, copy, place, first.event.dot) };
        self.save_link(&link)
    }

    pub(crate) fn owner_of(&self, version: Version) -> Result<InodeId> {
        Ok(self.written(self.branch_after(version)?.last)?.owner)
    }

    pub(crate) fn written(&self, version: Version) -> Result<Written> {
        self.get::<Written>(&Table::Versions.of(version))?.ok_or_else(|| malformed("an unknown version"))
    }

    /// Jumps from run to run, so the length of the branch costs nothing.
    fn branch_after(&self, base: Version) -> Result<Branch> {
        let mut branch = Branch { first: None, last: base, count: 0 };
        let mut visited = BTreeSet::new();
        while let Some(next) = self.get::<Version>(&Table::Successors.of(branch.last))? {
            require(visited.insert(next), "versions form a cycle")?;
            let entry = self.written(next)?.rank;
            let exit = self.scan_from::<Version>(Table::RunExits.of(entry.run), entry.exit_key()).next();
            let last = exit.ok_or_else(|| malformed("a run of versions has no end"))??;
            let skipped = self.written(last)?.rank.index.saturating_sub(entry.index);
            let count = u32::try_from(skipped.saturating_add(u64::from(branch.count) + 1))
                .map_err(|_| malformed("the length of a branch"))?;
            branch = Branch { first: branch.first.or(Some(next)), last, count };
        }
        Ok(branch)
    }

    /// The versions of a file, newest first, down to the one that it had at `time`, or to the last stable one.
    pub(crate) fn versions_since(&self, file: &File, time: Dot) -> Result<Vec<(Dot, Version)>> {
        let mut found = Vec::new();
        let mut visited = BTreeSet::new();
        let mut version = file.version;
        let mut dot = file.written;
        while let Some(written) = self.get::<Written>(&Table::Versions.of(version))? {
            require(visited.insert(version), "versions form a cycle")?;
            found.push((written.event.dot, version));
            if written.event.dot <= time {
                return Ok(found);
            }
            version = written.base;
            dot = written.base_written;
        }
        found.extend([(dot, version), (Dot::default(), version)]);
        Ok(found)
    }

    /// Every later write knew a stable version, so none has the same base.
    pub(crate) fn forget_version(&mut self, version: Version) -> Result<()> {
        let written = self.written(version)?;
        self.delete(&written.rank.exit_key());
        let successor = Table::Successors.of(written.base);
        if self.get::<Version>(&successor)? == Some(version) {
            self.delete(&successor);
        }
        self.delete(&Table::Versions.of(version));
        Ok(())
    }
}
