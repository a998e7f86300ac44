//! Finds out whether a directory is in an export, by climbing towards the export's root.
//!
//! With several groups, a climb may end at a directory of another group. The server then asks that group, and repeats
//! the request with the verdict. It remembers the good verdicts for [`REACH_LIFETIME`].

use super::residence::MoveTime;
use crate::{Result, State, fields};
use mooseng_core::capability::PrincipalId;
use mooseng_core::export::{Export, ExportRule};
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::namespace::rules::permission;
use mooseng_core::namespace::{Access, Acl, Caller, Refusal};
use mooseng_core::time::Instant;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A directory stays in reach for up to this long after another group has moved or closed an ancestor.
pub const REACH_LIFETIME: Duration = Duration::from_secs(1);
/// Max parents that one request may visit in a group. It bounds the time that a deep tree takes from the group's task.
pub const STEPS_MAX: u32 = 16_384;
/// Max directories that a server remembers for one export.
const REMEMBERED_MAX: usize = 1_024;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClimbEnd {
    ExportRoot,
    ClusterRoot,
    /// The directory does not exist, or is too deep.
    Nowhere,
    Undecided(Undecided),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Undecided {
    /// A transaction may have created, moved or removed a directory on the way.
    Locked,
    Border {
        directory: InodeId,
        owner: GroupId,
    },
    /// Since when has this directory been in the export?
    Residence(InodeId),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Climb {
    pub end: ClimbEnd,
    /// No user of the export may search one of the directories on the way.
    pub is_closed: bool,
}

fields!(enum ClimbEnd {
    1 => ExportRoot,
    2 => ClusterRoot,
    3 => Nowhere,
    4 => Undecided(why),
});
fields!(enum Undecided {
    1 => Locked,
    2 => Border { directory, owner },
    3 => Residence(directory),
});
fields!(struct Climb { end, is_closed });

impl Climb {
    /// Climbs as far as this state allows. Only the ancestors of `start` must be searchable.
    pub fn above(state: &State, export: &Export, start: InodeId, steps_left: &Cell<u32>) -> Self {
        Self::up_to(state, export, start, &BTreeSet::new(), steps_left)
    }

    /// Like [`Self::above`], but also succeeds at one of this group's directories that is known to be in reach.
    pub fn up_to(
        state: &State,
        export: &Export,
        start: InodeId,
        reached: &BTreeSet<InodeId>,
        steps_left: &Cell<u32>,
    ) -> Self {
        // An export follows its root into a union of directories.
        let root = state.alias_of(export.root).unwrap_or(export.root);
        let mut at = state.alias_of(start).unwrap_or(start);
        let mut is_closed = false;
        let end = loop {
            if at == InodeId::ROOT && at != root {
                break ClimbEnd::ClusterRoot;
            }
            // An export follows its root, wherever a transaction moves that.
            let is_own_root = at == root && state.attr(at).is_some();
            if let Some(why) = undecided(state, at).filter(|_| !is_own_root) {
                break ClimbEnd::Undecided(why);
            }
            if at == root || reached.contains(&at) {
                break ClimbEnd::ExportRoot;
            }
            let (Some(steps), Some(parent)) =
                (steps_left.get().checked_sub(1), state.namespace.recorded_parent(at))
            else {
                break ClimbEnd::Nowhere;
            };
            steps_left.set(steps);
            at = parent;
            is_closed = is_closed || may_use(state, &export.rule, at, Access::EXECUTE).is_err();
        };
        Self { end, is_closed }
    }

    /// Continues the climb of another group at one of this group's directories.
    pub fn through(state: &State, export: &Export, directory: InodeId) -> Self {
        let mut climb = Self::above(state, export, directory, &Cell::new(STEPS_MAX));
        if climb.end == ClimbEnd::ExportRoot && state.attr(directory).is_none() {
            climb.end = ClimbEnd::Nowhere;
        }
        climb.is_closed |= may_use(state, &export.rule, directory, Access::EXECUTE).is_err();
        climb
    }
}

fn undecided(state: &State, directory: InodeId) -> Option<Undecided> {
    if !state.layout.owns(directory) {
        return Some(Undecided::Border { directory, owner: state.layout.owner_of(directory) });
    }
    state.transactions.is_wholly_locked(directory).then_some(Undecided::Locked)
}

/// Could any user of this export open the file with `access`? Requests on open files name no user, and a
/// hostile mount skips the open. As with NFS, the owner always may, because it could change the mode.
pub fn may_use(state: &State, rule: &ExportRule, inode: InodeId, access: Access) -> Result<()> {
    let Ok(record) = state.namespace.inode_with_acl(inode) else { return Ok(()) };
    if rule.squash_uid(record.uid) == record.uid {
        return Ok(());
    }
    let is_denied = |(uid, gid)| {
        let caller = rule.squash_caller(&Caller { uid, gid, groups: vec![gid] });
        permission::may(&caller, record, access) == Err(Refusal::AccessDenied)
    };
    let by_mode = [(u32::MAX, record.gid), (record.uid, rule.gid)];
    let mut users = by_mode.into_iter().chain(record.acl.into_iter().flat_map(Acl::identities));
    if users.all(is_denied) { Err(Refusal::AccessDenied) } else { Ok(()) }
}

/// Directories that an export reaches and may search. All were found so after `since`.
#[derive(Clone, Debug, Default)]
pub struct Reached {
    since: Instant,
    directories: Arc<BTreeSet<InodeId>>,
}

impl Reached {
    pub fn contains(&self, directory: InodeId) -> bool {
        self.directories.contains(&directory)
    }
}

/// What one server remembers. All of it expires at once, because later verdicts rely on earlier ones.
#[derive(Default)]
pub struct ReachCache {
    since: Instant,
    exports: BTreeMap<PrincipalId, Arc<BTreeSet<InodeId>>>,
    residences: BTreeMap<(PrincipalId, InodeId), MoveTime>,
}

impl ReachCache {
    pub fn of(&mut self, principal: PrincipalId, now: Instant) -> Reached {
        if now >= self.since + REACH_LIFETIME {
            *self = Self { since: now, ..Self::default() };
        }
        Reached { since: self.since, directories: self.exports.get(&principal).cloned().unwrap_or_default() }
    }

    /// Call [`Self::of`] first.
    pub fn residence(&self, principal: PrincipalId, directory: InodeId) -> Option<MoveTime> {
        self.residences.get(&(principal, directory)).copied()
    }

    /// Adds the result of climbs that began with `known`, if the directory is in the export.
    pub fn add_residence(
        &mut self,
        principal: PrincipalId,
        known: &Reached,
        directory: InodeId,
        since: MoveTime,
    ) {
        if known.since == self.since && since != MoveTime::MAX && self.residences.len() < REMEMBERED_MAX {
            self.residences.insert((principal, directory), since);
        }
    }

    /// Adds the directories of a climb that began with `known`.
    pub fn add(&mut self, principal: PrincipalId, known: &Reached, directories: Vec<InodeId>) {
        if known.since == self.since {
            let all = self.exports.entry(principal).or_default();
            if all.len() < REMEMBERED_MAX {
                Arc::make_mut(all).extend(directories);
            }
        }
    }
}
