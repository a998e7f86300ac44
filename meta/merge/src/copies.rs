//! M9: a conflict copy has the permissions and the place with which its writer left it.
//!
//! A region that has not heard of the fork still takes the copy's versions for those of another file. The last version
//! that was written so is the copy's *anchor*. The copy follows what such regions do to that version.

use crate::Result;
use crate::attributes::{is_permissions, without_privilege};
use crate::order::Dot;
use crate::pass::Pass;
use crate::table::Table;
use crate::versions::Written;
use bytes::Bytes;
use mooseng_core::id::InodeId;
use mooseng_core::{fields, plant};
use mooseng_volume::{Attribute, Place, TreeEdit, Vector, Version};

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

/// The two sources of a conflict copy's permissions.
#[derive(Default)]
pub(crate) struct CopyPermissions {
    /// Those of its anchor.
    left: Option<(Dot, Attribute)>,
    /// The latest that a program gave the copy itself, and what that change knew.
    pub(crate) own: Option<(Vector, Attribute)>,
}

fields!(struct CopyPermissions { left, own });

impl CopyPermissions {
    /// Only a change that knew how the writer left the copy can open it further.
    fn shown(&self) -> Option<Attribute> {
        match (&self.left, &self.own) {
            (Some((dot, left)), Some((seen, own))) if !seen.has(dot.id()) => Some(narrowed(left, own)),
            (_, Some((_, value))) | (Some((_, value)), None) => Some(value.clone()),
            (None, None) => None,
        }
    }
}

/// What both allow. If their modes alone cannot say that, only the owner of `left` keeps access.
fn narrowed(left: &Attribute, own: &Attribute) -> Attribute {
    let mut value = left.clone();
    if let Attribute::Permissions { uid, gid, mode, access_acl, .. } = &mut value
        && let Attribute::Permissions {
            uid: own_uid, gid: own_gid, mode: own_mode, access_acl: own_acl, ..
        } = own
    {
        *mode &= own_mode;
        if (*uid, *gid) != (*own_uid, *own_gid) || !access_acl.is_empty() || !own_acl.is_empty() {
            *mode &= 0o700;
            *access_acl = Bytes::new();
        }
    }
    value
}

impl Pass<'_> {
    /// Notes the new value of a register, and returns what the tree shows for it. They differ only for a copy.
    pub(crate) fn limit_permissions(&mut self, inode: InodeId, value: Attribute) -> Result<Attribute> {
        if self.context.keeps_history
            && is_permissions(&value)
            && let Some(mut copy) = self.find_file(inode)?
            && let Some((_, own)) = &mut copy.permissions.own
        {
            own.clone_from(&value);
            self.put(&Table::Files.of(inode), &copy);
            return Ok(copy.permissions.shown().unwrap_or(value));
        }
        Ok(value)
    }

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

    /// Sets the permissions of a copy, and moves the link with which it began.
    pub(crate) fn decide_access(&mut self, copy: InodeId) -> Result<()> {
        let mut file = self.file(copy)?;
        let Some(anchor) = file.anchor else { return Ok(()) };
        // The anchor may still lose, and other members may still show the copy in a former directory.
        self.keep_fork(self.written(copy)?.event.dot);
        let mut anchor = self.written(anchor)?;
        anchor.access.remove(&copy);
        let access = anchor.access.into_values().fold(Access::default(), Access::join);
        file.permissions.left =
            access.permissions.map(|(dot, value)| (dot, without_privilege(&value).unwrap_or(value)));
        self.put(&Table::Files.of(copy), &file);
        if let Some(value) = plant!("copy-keeps-first-permissions", file.permissions.shown(), None) {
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

#[cfg(test)]
mod tests {
    use super::{Attribute, Bytes, narrowed};

    fn permissions(uid: u32, gid: u32, mode: u16, acl: &'static str) -> Attribute {
        Attribute::Permissions { uid, gid, mode, access_acl: Bytes::from(acl), default_acl: Bytes::new() }
    }

    #[test]
    fn modes_for_different_users_leave_only_the_owner() {
        let plain = permissions(1, 1, 0o664, "");
        for (uid, gid, acl) in [(2, 1, ""), (1, 2, ""), (1, 1, "acl")] {
            let other = permissions(uid, gid, 0o664, acl);
            assert_eq!(narrowed(&plain, &other), permissions(1, 1, 0o600, ""));
            assert_eq!(narrowed(&other, &plain), permissions(uid, gid, 0o600, ""));
        }
    }
}
