//! M9: a conflict copy has the permissions and the place with which its writer left it.
//!
//! A region that has not heard of the fork still takes the copy's versions for those of another file. The last version
//! that was written so is the copy's *anchor*. The copy follows what such regions do to that version.

use crate::Result;
use crate::attributes::without_privilege;
use crate::order::Dot;
use crate::pass::Pass;
use crate::table::Table;
use crate::versions::Written;
use mooseng_core::id::InodeId;
use mooseng_core::{fields, plant};
use mooseng_volume::{Attribute, Place, TreeEdit, Version};

/// What the latest changes have given a version, as that of one file.
#[derive(Default)]
pub(crate) struct Access {
    permissions: Option<(Dot, Attribute)>,
    place: Option<(Dot, Place)>,
}

fields!(struct Access { permissions, place });

impl Access {
    fn join(self, other: Self) -> Self {
        Self {
            permissions: later(self.permissions, other.permissions),
            place: later(self.place, other.place),
        }
    }
}

fn later<T>(one: Option<(Dot, T)>, other: Option<(Dot, T)>) -> Option<(Dot, T)> {
    one.into_iter().chain(other).max_by_key(|(dot, _)| *dot)
}

impl Pass<'_> {
    pub(crate) fn note_access(
        &mut self,
        named: InodeId,
        version: Version,
        permissions: Option<&Attribute>,
        place: Option<&Place>,
    ) -> Result<()> {
        let key = Table::Versions.of(version);
        // If the version is forgotten, the maker knew its file.
        let Some(mut written) = self.get::<Written>(&key)? else { return Ok(()) };
        let dot = self.event.dot;
        let new = Access {
            permissions: permissions.map(|value| (dot, value.clone())),
            place: place.map(|place| (dot, place.clone())),
        };
        let old = written.access.remove(&named).unwrap_or_default();
        written.access.insert(named, old.join(new));
        self.put(&key, &written);
        if let Some(place) = place {
            self.alter_directory(place.directory, |parent| parent.needed = parent.needed.max(dot))?;
        }
        let owner = if written.event.dot == dot { written.owner } else { self.owner_of(version)? };
        if owner != named {
            self.pending.copies.insert(owner);
        }
        Ok(())
    }

    pub(crate) fn set_anchor(&mut self, copy: InodeId, anchor: Version) -> Result<()> {
        self.pending.copies.insert(copy);
        self.alter_file(copy, |record| record.anchor = Some(anchor)).map(drop)
    }

    /// Moves a copy and sets its permissions, unless a region that has the copy has done so.
    pub(crate) fn decide_access(&mut self, copy: InodeId) -> Result<()> {
        let file = self.file(copy)?;
        let Some(anchor) = file.anchor else { return Ok(()) };
        // The anchor may still lose, and other members may still show the copy in a former directory.
        self.keep_fork(self.written(copy)?.event.dot);
        let mut anchor = self.written(anchor)?;
        anchor.access.remove(&copy);
        let access = anchor.access.into_values().fold(Access::default(), Access::join);
        if let Some((_, value)) = access.permissions
            && plant!("copy-keeps-first-permissions", !file.has_own_permissions, false)
        {
            let value = without_privilege(&value).unwrap_or(value);
            self.pending.edits.push(TreeEdit::Set { inode: copy, value, before: None });
        }
        if let Some(place) = access.place.map(|(_, place)| place).or(anchor.place)
            && let Some(mut link) = self.link(copy, copy)?
            && plant!("copy-keeps-first-place", link.id.place != place, false)
        {
            self.retract_claim(&link.id)?;
            link.id.place = place;
            self.save_link(&link)?;
        }
        Ok(())
    }
}
