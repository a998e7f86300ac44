//! Draws scenes in which several users set, inherit and meet ACLs.

use super::steps::xattr_name;
use crate::{Action, StepPath};
use mooseng_core::namespace::{Access, AttrChange, Caller, FileKind, Op, Query, RenameMode, XattrMode};
use mooseng_core::random::Rng;
use mooseng_sim_model::acl::{self, ACCESS, DEFAULT};
use rand_chacha::ChaCha8Rng;

/// The users and groups that ACLs name.
const IDS: [u32; 3] = [1_000, 1_001, 1_002];

/// Permissions, more often many than few.
fn bits(rng: &mut impl Rng) -> u64 {
    *rng.pick(&[0, 1, 2, 3, 4, 4, 5, 5, 6, 6, 7, 7, 7, 7])
}

/// Sets or removes an ACL that names some of `ids`. A few are invalid.
pub fn change<Node>(inode: Node, ids: &[u32], rng: &mut impl Rng) -> Op<Node> {
    let name = acl::name(rng.pick::<&str>(&[ACCESS, ACCESS, DEFAULT]));
    if rng.chance(120_000) {
        return Op::RemoveXattr { inode, name };
    }
    let (named_ppm, mut entries) = (*rng.pick(&[0, 300_000, 300_000, 600_000]), Vec::new());
    for tag in ["u", "g"] {
        entries.push(format!("{tag}::{}", bits(rng)));
        for id in ids {
            entries.extend(rng.chance(named_ppm).then(|| format!("{tag}:{id}:{}", bits(rng))));
        }
    }
    if entries.len() > 2 || rng.chance(200_000) {
        entries.push(format!("m::{}", bits(rng)));
    }
    entries.push(format!("o::{}", bits(rng)));
    if rng.chance(50_000) {
        entries.remove(rng.below(entries.len() as u64) as usize);
    }
    let value = acl::parse(&entries.join(",")).expect("drawn entries are well formed");
    Op::SetXattr {
        inode,
        name,
        value,
        mode: *rng.pick(&[XattrMode::Set, XattrMode::Create, XattrMode::Replace]),
    }
}

/// A user with one of the named groups or none, who may or may not list further groups.
fn user(rng: &mut impl Rng) -> Caller {
    let groups = rng.pick(&[vec![], vec![], vec![7], vec![1_001], vec![1_000, 1_002]]).clone();
    Caller { uid: *rng.pick(&[1_000, 1_001, 1_002, 1_003]), gid: *rng.pick(&[7, 7, 1_000, 1_001]), groups }
}

/// Creates an inode under a umask.
fn create(at: StepPath, rng: &mut impl Rng) -> Action {
    let (wanted, umask) = (*rng.pick(&[0o777, 0o777, 0o666, 0o2775]), *rng.pick(&[0, 0o022, 0o077]));
    let (mode, umasked, uid, gid) = (wanted & !umask, wanted & umask, 0, 0);
    Action::on_entry(at, |parent, name| match rng.below(5) {
        0 | 1 => Op::Mkdir { parent, name, mode, umasked, uid, gid },
        2 | 3 => Op::Create { parent, name, mode, umasked, uid, gid },
        _ => Op::Mknod { parent, name, kind: FileKind::Fifo, mode, umasked, rdev: 0, uid, gid },
    })
}

/// A step on an inode, by a user unless it changes permissions.
fn step(inode: &StepPath, rng: &mut ChaCha8Rng) -> (Caller, Action) {
    let (inode, entry) = (inode.clone(), inode.clone().join(rng.pick::<&str>(&["x", "y"])));
    let choice = rng.below(20);
    let action = match choice {
        0..3 => Action::Change(change(inode, &IDS, rng)),
        3 => {
            let mode = Some(*rng.pick(&[0o777, 0o2777, 0o2757, 0o707, 0o750]));
            Action::setattr(inode, AttrChange { mode, ..AttrChange::default() })
        }
        4..9 => {
            let access = Access::new(*rng.pick(&[1, 2, 4, 4, 6])).expect("three bits");
            Action::Query(Query::Access { inode, access })
        }
        9..12 => Action::Query(Query::GetXattr {
            inode,
            name: acl::name(rng.pick::<&str>(&[ACCESS, ACCESS, DEFAULT])),
        }),
        12 => Action::Query(Query::GetXattr { inode, name: xattr_name(1, rng) }),
        13 => Action::Query(Query::ListXattr { inode }),
        14 => Action::getattr(inode),
        15 | 16 => create(entry, rng),
        17 => Action::lookup(entry),
        18 => Action::rename(entry, inode.join("y"), RenameMode::Replace),
        _ => Action::unlink(entry),
    };
    (if choice <= 3 && rng.chance(500_000) { Caller::ROOT } else { user(rng) }, action)
}

/// Root gives a directory ACLs and creates an inode in it. Then users work on one of the two, and root may remove the
/// inode.
pub(super) fn scene(directory: &StepPath, rng: &mut ChaCha8Rng) -> Vec<(Caller, Action)> {
    let entry = directory.clone().join(rng.pick::<&str>(&["x", "y", "z"]));
    let mut actions = vec![Action::mkdir_with_mode(directory.clone(), 0o777)];
    actions.extend([(); 2].map(|()| Action::Change(change(directory.clone(), &IDS, rng))));
    actions.extend([create(entry.clone(), rng), Action::Query(Query::ListXattr { inode: entry.clone() })]);
    // The creator has a lease on the new inode, so it caches the ACL across a chmod.
    let get = Action::Query(Query::GetXattr { inode: entry.clone(), name: acl::name(ACCESS) });
    let chmod = AttrChange { mode: Some(0o775), ..AttrChange::default() };
    actions.extend([get.clone(), Action::setattr(entry.clone(), chmod), get]);
    let inode = if rng.chance(500_000) { directory.clone() } else { entry.clone() };
    if rng.chance(500_000) {
        let (mode, uid, gid) = (Some(0o2777), Some(*rng.pick(&IDS)), Some(*rng.pick(&IDS)));
        actions.push(Action::setattr(inode.clone(), AttrChange { uid, gid, ..AttrChange::default() }));
        actions.push(Action::setattr(inode.clone(), AttrChange { mode, ..AttrChange::default() }));
    }
    let mut steps: Vec<_> = actions.into_iter().map(|action| (Caller::ROOT, action)).collect();
    steps.extend((0..rng.between(6, 14)).map(|_| step(&inode, rng)));
    if rng.chance(700_000) {
        steps.push((Caller::ROOT, Action::unlink(entry.clone())));
        steps.push((Caller::ROOT, Action::on_entry(entry, |parent, name| Op::Rmdir { parent, name })));
    }
    steps
}
