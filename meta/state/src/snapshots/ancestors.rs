//! Who could reach a snapshot's root when it was taken. A snapshot has no directory above its root, so its record keeps
//! what their permissions were.

use crate::volumes::is_root;
use crate::{Field, State, fields};
use bytes::Bytes;
use mooseng_core::history::View;
use mooseng_core::id::InodeId;
use mooseng_core::limit;
use mooseng_core::namespace::{Access, Acl, AclKind, AclSummary, Caller, FileKind, InodeFlags, Permissions};

/// Max levels and bytes in a record. Only root passes what is above them.
const LEVELS_MAX: usize = 256;
const BYTES_MAX: usize = 8 << 10;
/// A larger ACL that bars anybody lets only the owner pass.
const ACL_BYTES_MAX: usize = 1 << 10;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ancestor {
    pub inode: InodeId,
    /// `None` if everybody may search it.
    restriction: Option<Box<Restriction>>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Restriction {
    mode: u16,
    uid: u32,
    gid: u32,
    acl: Bytes,
}

/// A directory, and how to go on upwards from it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Level {
    pub directory: Ancestor,
    pub parent: Option<(View, InodeId)>,
}

/// From the root's parent up to the highest directory with a restriction.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Ancestors(Vec<Ancestor>);

fields!(struct Ancestor { inode, restriction });
fields!(struct Restriction { mode, uid, gid, acl });
fields!(struct Level { directory, parent });
fields!(struct Ancestors { 0 });

impl Restriction {
    fn admits(&self, caller: &Caller) -> bool {
        let Self { mode, uid, gid, ref acl } = *self;
        let acl = Acl::decode(acl).ok().flatten();
        let acls = AclSummary::of(acl.as_ref(), false);
        let permissions =
            Permissions { kind: FileKind::Directory, mode, uid, gid, flags: InodeFlags::default(), acls };
        permissions.may(caller, Access::EXECUTE, acl.as_ref()).is_ok()
    }
}

impl Ancestors {
    /// How many levels above a root are worth a question.
    pub const LEVELS_MAX: usize = LEVELS_MAX + 1;

    pub fn new(upwards: impl IntoIterator<Item = Ancestor>) -> Self {
        let mut all = Vec::from_iter(upwards.into_iter().take(Self::LEVELS_MAX));
        if let Some(beyond) = all.get_mut(LEVELS_MAX) {
            beyond.restriction = Some(Box::default());
        }
        all.truncate(all.iter().rposition(|above| above.restriction.is_some()).map_or(0, |last| last + 1));
        let mut bytes = 0;
        let excess = all.iter().position(|above| {
            bytes += above.to_bytes().len();
            bytes > limit!(BYTES_MAX, 512)
        });
        if let Some(excess) = excess {
            all.truncate(excess + 1);
            all[excess].restriction = Some(Box::default());
        }
        Self(all)
    }

    /// The lowest one that the caller could not search. Those above `top` do not count.
    pub fn closed_to(&self, caller: &Caller, top: Option<InodeId>) -> Option<InodeId> {
        let count =
            self.0.iter().position(|above| Some(above.inode) == top).map_or(self.0.len(), |at| at + 1);
        let is_closed =
            |above: &&Ancestor| above.restriction.as_ref().is_some_and(|rule| !rule.admits(caller));
        self.0[..count].iter().find(is_closed).map(|above| above.inode)
    }
}

impl State {
    /// `None` if another group owns the directory. Above a volume, the way goes on in the live tree.
    pub fn level_of(&self, view: View, directory: InodeId) -> Option<Level> {
        if !self.layout.owns(directory) {
            return None;
        }
        let past = match view {
            View::Snapshot(number) => self.state_at(number, directory).ok(),
            View::Live | View::Trash => None,
        };
        let state = past.as_ref().unwrap_or(self);
        let restriction = state.namespace.inodes().get(&directory).and_then(|record| {
            let acl = state.namespace.acl(directory, record, AclKind::Access);
            let acl = acl.map(|acl| acl.encode()).unwrap_or_default();
            // After its header, each entry has a tag, the permissions and an ID.
            let is_open =
                record.mode & 0o111 == 0o111 && acl.iter().skip(4 + 2).step_by(8).all(|bits| bits & 1 == 1);
            let (mode, acl) = match acl.len() {
                0..=ACL_BYTES_MAX => (record.mode, acl),
                _ => (record.mode & 0o700, Bytes::new()),
            };
            (!is_open).then(|| Box::new(Restriction { mode, uid: record.uid, gid: record.gid, acl }))
        });
        let parent = state.namespace.recorded_parent(directory).filter(|parent| *parent != directory);
        let parent = parent.map(|parent| (if is_root(directory) { View::Live } else { view }, parent));
        Some(Level { directory: Ancestor { inode: directory, restriction }, parent })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn above(number: u64, mode: Option<u16>) -> Ancestor {
        let restriction = mode.map(|mode| Box::new(Restriction { mode, uid: 7, ..Restriction::default() }));
        Ancestor { inode: InodeId::from_raw(number).unwrap(), restriction }
    }

    #[test]
    fn a_closed_ancestor_counts_unless_the_export_begins_below_it() {
        let inode = |number| above(number, None).inode;
        let user = |uid| Caller { uid, gid: uid, ..Caller::ROOT };
        let ancestors = Ancestors::new([above(2, None), above(3, Some(0o700)), above(4, None)]);
        assert_eq!(ancestors.0.len(), 2);
        let tops = [None, Some(inode(2)), Some(inode(3)), Some(inode(4))];
        assert_eq!(tops.map(|top| ancestors.closed_to(&user(8), top).is_some()), [true, false, true, true]);
        assert_eq!(ancestors.closed_to(&user(7), None), None);
    }

    #[test]
    fn only_root_passes_what_a_record_cannot_hold() {
        let ancestors = Ancestors::new((2..1_000).map(|number| above(number, None)));
        assert!(ancestors.closed_to(&Caller { uid: 7, ..Caller::ROOT }, None).is_some());
        assert_eq!(ancestors.closed_to(&Caller::ROOT, None), None);
    }
}
