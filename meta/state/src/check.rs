//! Checks the invariants of a shard's state (guarantee G8), for oracles, tests and operators. It scans
//! everything, so it is too slow for the request path.

mod across_groups;
mod data;
pub(crate) mod union;

pub use across_groups::CrossCheck;
pub(crate) use across_groups::directories_on_cycles;
pub use union::union;

use crate::namespace::entry;
use crate::{EntryKey, EntryRecord, Inode, State, SymlinkTarget, volumes};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::FileKind;
use std::collections::{BTreeMap, BTreeSet};

/// Max defects listed.
const DEFECTS_MAX: usize = 100_000;

/// Checks every invariant:
///
/// - every entry refers to an inode of the recorded kind, is in an existing directory, and has a cookie
///   that matches its hash; no directory has duplicate names;
/// - a file has as many links as names, and is an orphan or in the trash if it has none; every directory except the root
///   has one name, in its recorded parent; a directory has two more links than subdirectories;
/// - a symlink's size is the length of its target, and only symlinks have targets;
/// - every directory is reachable from the root exactly once: no cycles, no orphans;
/// - extents belong to regular files, fit in the file and the slice, and do not overlap;
///   every slice is live, pending (for an existing session), garbage or forgotten; a live slice counts
///   its extents and loans, or is held for a backup; an inline slice has its data in the state;
/// - a slot has borrowed exactly the slices of other slots that it refers to;
/// - the undo records of an inode serve distinct numbers; each saved value, range and extent belongs to one;
/// - each ACL belongs to an inode, whose summary matches it;
/// - the totals of each directory match its entries; a grace period runs exactly while its soft limit is exceeded;
/// - locks that conflict have one owner; their inode and their session exist;
/// - the files of a delegated directory have no other directory, no intent and no lock of another session;
/// - no counter will reuse an id; every cached reply belongs to a session and is within its window;
/// - the incremental hash equals the recomputed hash.
///
/// A name and its inode may be in different groups. [`union`] checks what no single state shows.
pub fn check(state: &State) -> Result<(), String> {
    defects(state).into_iter().next().map_or(Ok(()), |defect| Err(defect.text))
}

/// A broken invariant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Defect {
    /// The inode that it affects. For an entry, this is its directory.
    pub inode: Option<InodeId>,
    pub text: String,
}

#[derive(Default)]
struct Defects(Vec<Defect>);

impl Defects {
    fn add(&mut self, inode: impl Into<Option<InodeId>>, result: Result<(), String>) {
        if let (Err(text), true) = (result, self.0.len() < DEFECTS_MAX) {
            self.0.push(Defect { inode: inode.into(), text });
        }
    }
}

/// Like [`check`], but goes on after a defect. It lists each broken entry, inode and extent, and the first defect of
/// every other kind.
pub fn defects(state: &State) -> Vec<Defect> {
    let mut defects = Defects::default();
    defects.add(None, state.check_tables());
    if !defects.0.is_empty() {
        return defects.0;
    }
    defects.add(None, state.snapshots.check_catalog(&state.layout));
    defects.add(None, state.last_moves.check_last_moves(&state.trash, &state.namespace));
    if state.hash() != state.hash_from_scratch() {
        defects.add(None, Err("the incremental hash differs from the recomputed hash".into()));
    }
    check_namespace(state, &mut defects);
    for check in [check_owners, check_locks, check_targets, check_reachable, check_counters, check_sessions] {
        defects.add(None, check(state));
    }
    defects.add(None, state.namespace.check_acls());
    defects.add(None, state.check_trash());
    defects.add(None, state.transactions.check_intents(&state.layout));
    defects.add(None, state.check_slot_records());
    data::check_extents(state, &mut defects);
    defects.add(None, data::check_inline(state));
    defects.add(None, data::check_slices(state));
    defects.add(None, state.data.check_loans(&state.transactions));
    defects.add(None, state.check_undo());
    defects.add(None, state.check_volumes());
    defects.add(None, state.check_delegations());
    defects.add(None, state.check_owner_sums());
    // Any other defect of the tree would show here again.
    if defects.0.is_empty() {
        defects.add(None, state.check_totals());
    }
    defects.0
}

fn check_namespace(state: &State, defects: &mut Defects) {
    let counts = check_entries(state, defects);
    for (id, record) in state.namespace.inodes().iter() {
        defects.add(*id, check_inode(state, *id, record, counts.get(id).unwrap_or(&LinkCounts::default())));
    }
}

/// Checks that orphans and extended attributes have an inode.
fn check_owners(state: &State) -> Result<(), String> {
    let inodes = state.namespace.inodes();
    if let Some((id, _)) = state.namespace.orphans().iter().find(|(id, _)| !inodes.contains(id)) {
        return Err(format!("the orphan {id} does not exist"));
    }
    if let Some((key, _)) = state.namespace.xattrs().iter().find(|(key, _)| !inodes.contains(&key.inode)) {
        return Err(format!("{:?} has an extended attribute and does not exist", key.inode));
    }
    let is_unmarked = |inode| inodes.get(&inode).is_some_and(|record| !record.may_have_xattrs());
    if let Some((key, _)) = state.namespace.xattrs().iter().find(|(key, _)| is_unmarked(key.inode)) {
        return Err(format!("{:?} has an extended attribute and no mark for it", key.inode));
    }
    let has_attributes = |record: &Inode| record.may_have_xattrs() || record.acls.kinds().next().is_some();
    for (id, record) in inodes.iter().filter(|(_, record)| has_attributes(record)) {
        if record.xattr_kib != state.namespace.count_xattr_kib(*id) {
            return Err(format!("{id}: its extended attributes are miscounted"));
        }
    }
    Ok(())
}

/// An inode's links, as counted from the directory entries.
#[derive(Default)]
struct LinkCounts {
    names: u32,
    /// The directory of its last name.
    parent: Option<InodeId>,
    subdirectories: u32,
}

fn check_entries(state: &State, defects: &mut Defects) -> BTreeMap<InodeId, LinkCounts> {
    let mut counts: BTreeMap<InodeId, LinkCounts> = BTreeMap::new();
    let mut names = BTreeSet::new();
    let mut count_entry = |EntryKey { directory, cookie }: EntryKey, entry: &EntryRecord| {
        let name = String::from_utf8_lossy(entry.name());
        let error = |what: &str| Err(format!("{name:?} in {directory}: {what}"));
        // The entries of a directory are adjacent.
        if names.first().is_some_and(|(other, _)| *other != directory) {
            names.clear();
        }
        if !names.insert((directory, entry.name().to_vec())) {
            return error("duplicate name");
        }
        if !entry::bucket(entry.name(), state.config.name_hash_bits).contains(&cookie) {
            return error("the cookie does not match the name's hash");
        }
        let Some(parent) = state.namespace.inodes().get(&directory) else {
            return error("the directory does not exist");
        };
        if !parent.is_directory() {
            return error("not a directory");
        }
        let inode = entry.inode();
        match state.namespace.inodes().get(&inode) {
            None if state.layout.owns(inode) => return error("dangling entry"),
            Some(record) if record.kind != entry.kind() => return error("the kind differs from the inode's"),
            _ => {}
        }
        let count = counts.entry(inode).or_default();
        count.names += 1;
        count.parent = Some(directory);
        counts.entry(directory).or_default().subdirectories += u32::from(entry.kind() == FileKind::Directory);
        Ok(())
    };
    for (key, entry) in state.namespace.entries().iter() {
        defects.add(key.directory, count_entry(*key, entry));
    }
    counts
}

/// Has this group always owned every slot?
fn has_all_names(state: &State) -> bool {
    state.layout.slot_table().is_single() && state.layout.owns(InodeId::ROOT)
}

fn check_inode(state: &State, id: InodeId, record: &Inode, count: &LinkCounts) -> Result<(), String> {
    let names = count.names;
    let links = u32::from(record.links).saturating_add(state.surplus_links(id));
    if !state.layout.owns(id) {
        return Err(format!("{id} belongs to another group"));
    }
    if names == 0 && volumes::is_held_file(id) {
        return Ok(());
    }
    // Other groups may have further names.
    let may_be_part_of = |expected: u32| !has_all_names(state) && names <= expected;
    if !record.is_directory() {
        let is_removed = state.namespace.is_orphan(id) || record.is_hidden();
        if (names != links && !may_be_part_of(links)) || (links == 0) != is_removed {
            return Err(format!("{id}: a file with {names} names has {links} links"));
        }
        return Ok(());
    }
    if id == InodeId::ROOT {
        if names != 0 || record.parent() != InodeId::ROOT {
            return Err(format!("the root directory has {names} names, parent {:?}", record.parent()));
        }
    } else if volumes::is_unplaced(id, record) {
        if names != 0 {
            return Err(format!("{id} is its own parent, but has {names} names"));
        }
    } else if (names != 1 || count.parent != Some(record.parent())) && !may_be_part_of(1) {
        let parent = record.parent();
        let place = count.parent.map_or("no directory".to_owned(), |directory| directory.to_string());
        return Err(format!("{id}: a directory with {names} names, in {place}, has parent {parent}"));
    }
    if links != 2 + count.subdirectories {
        return Err(format!("{id}: {} subdirectories, but {links} links", count.subdirectories));
    }
    Ok(())
}

/// Checks that no two owners hold conflicting locks, and that each lock's inode and session exist.
fn check_locks(state: &State) -> Result<(), String> {
    for (inode, session, lock) in state.locks.all() {
        let is_foreign = inode.volume().is_some() && volumes::is_foreign(session);
        if !state.namespace.inodes().contains(&inode) || !(is_foreign || state.sessions.contains(session)) {
            return Err(format!("{inode} is locked by {session}, and one of them does not exist"));
        }
        if let Some((other, _)) = state.locks.conflicting_lock(inode, session, &lock) {
            return Err(format!("{inode} is locked by {session} and {other}, and their locks conflict"));
        }
    }
    Ok(())
}

/// Checks that every symlink has a target as long as its size, and that no other inode has one.
fn check_targets(state: &State) -> Result<(), String> {
    let symlinks = || state.namespace.inodes().iter().filter(|(_, record)| record.kind == FileKind::Symlink);
    for (id, record) in symlinks() {
        if state.namespace.targets().get(id).map(SymlinkTarget::len) != Some(record.size()) {
            return Err(format!("{id}: the symlink's size differs from its target's length"));
        }
    }
    let links = symlinks().count();
    if links != state.namespace.targets().len() {
        return Err(format!("{} targets for {links} symbolic links", state.namespace.targets().len()));
    }
    Ok(())
}

fn check_reachable(state: &State) -> Result<(), String> {
    if !has_all_names(state) {
        return Ok(());
    }
    let directories = state.namespace.inodes().iter().filter(|(_, record)| record.is_directory()).count();
    let unplaced = state.namespace.inodes().iter().filter(|(id, record)| volumes::is_unplaced(**id, record));
    let mut stack = Vec::from_iter(unplaced.map(|(id, _)| *id).chain([InodeId::ROOT]));
    let mut reached = BTreeSet::from_iter(stack.iter().copied());
    while let Some(directory) = stack.pop() {
        for (_, entry) in state.namespace.entries_after(directory, 0) {
            let inode = entry.inode();
            if state.namespace.inodes().get(&inode).is_some_and(|record| record.is_directory()) {
                if !reached.insert(inode) {
                    return Err(format!("{inode} is reached twice"));
                }
                stack.push(inode);
            }
        }
    }
    if reached.len() != directories {
        return Err(format!("{directories} directories, but {} are reachable from the root", reached.len()));
    }
    Ok(())
}

fn check_counters(state: &State) -> Result<(), String> {
    let members = state.volumes.ids().into_iter().filter_map(|volume| state.volume_member(volume));
    let regions = BTreeMap::from_iter(members.map(|member| (member.volume.id, member.region.get())));
    let ids = state.namespace.inodes().iter().map(|(id, _)| *id);
    for id in ids.filter(|id| *id != InodeId::ROOT && state.layout.owns_slot(id.birth_slot())) {
        let counter = state.namespace.counters().get(&id.birth_slot().get());
        let next = counter.map_or(state.config.first_counter, |counter| counter.0);
        // Each region has its own counter for a volume.
        let is_own = |volume| regions.get(&volume) == Some(&id.region());
        if id.counter() >= next && id.volume().is_none_or(is_own) {
            return Err(format!("{id} exists, but its slot's next counter is {next}"));
        }
    }
    if let Some((server, record)) =
        state.layout.replicas().iter().find(|(_, record)| record.replica.0 >= state.scalars.next_replica)
    {
        return Err(format!("{server} has {:?}, which will be allocated again", record.replica));
    }
    Ok(())
}

fn check_sessions(state: &State) -> Result<(), String> {
    let sessions = &state.sessions;
    if sessions.records().len() != sessions.nonces().len() {
        return Err("a session without its nonce, or a nonce without its session".into());
    }
    for (id, session) in sessions.records().iter() {
        if id.0 >= state.scalars.next_session {
            return Err(format!("{id} exists, and will be allocated again"));
        }
        if sessions.nonces().get(&session.nonce) != Some(id) {
            return Err(format!("{id} is missing from the nonce index"));
        }
    }
    if let Some((id, _)) =
        sessions.caching_table().iter().find(|(id, _)| sessions.records().get(id).is_none())
    {
        return Err(format!("{id} is marked as caching but does not exist"));
    }
    if let Some((key, _)) = sessions.volume_windows().iter().find(|(key, _)| !sessions.contains(key.0)) {
        return Err(format!("{:?} has a window for a volume but does not exist", key.0));
    }
    for (key, cached) in sessions.answers().iter() {
        let Some(low_water) = sessions.low_water(key.session, key.sequence) else {
            return Err(format!("a cached reply of {:?}, which does not exist", key.session));
        };
        let within = key.sequence.checked_sub(low_water);
        if within.is_none_or(|ahead| ahead >= state.config.session_window) {
            return Err(format!("{:?} caches reply {} outside its window", key.session, key.sequence));
        }
        if cached.index > state.scalars.applied {
            return Err(format!("{:?} has a cached reply beyond the applied index", key.session));
        }
    }
    Ok(())
}
