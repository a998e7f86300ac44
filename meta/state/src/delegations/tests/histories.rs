//! Compares predictions with `apply` on random histories.

use super::{HOLDER, mkdir, set_quota, with_directory};
use crate::apply::apply;
use crate::command::{Command, CommandKind, Reply};
use crate::exports::ExportCommand;
use crate::fixtures::batches::{batch, delegate, local, request, spare};
use crate::fixtures::{apply_next, mutate, name};
use crate::{State, check};
use bytes::Bytes;
use mooseng_core::capability::{Key, PrincipalId};
use mooseng_core::delegation::{LocalAction, LocalAppend, LocalChange};
use mooseng_core::export::{Export, ExportRule};
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::rules::predict;
use mooseng_core::namespace::{
    AclKind, AttrChange, Caller, FileKind, Limit, NewTime, Op, RenameMode, Target, XattrMode, XattrName,
};
use mooseng_core::random::{Rng, stream};
use mooseng_core::time::{Stamp, WallTime};
use rand_chacha::ChaCha8Rng;

const NAMES: [&str; 4] = ["a", "b", "c", "sub"];
const STEPS: i64 = 1_000;

/// An ACL with random permissions, perhaps with an entry for user 7.
fn acl(rng: &mut ChaCha8Rng) -> Bytes {
    let tags: &[u8] = if rng.chance(700_000) { &[1, 2, 4, 0x10, 0x20] } else { &[1, 4, 0x20] };
    let entries = tags.iter().flat_map(|tag| [*tag, 0, rng.below(8) as u8, 0, 7, 0, 0, 0]);
    [2, 0, 0, 0].into_iter().chain(entries).collect()
}

fn attr_change(rng: &mut ChaCha8Rng) -> AttrChange {
    AttrChange {
        mode: rng.chance(500_000).then(|| rng.below(0o10000) as u16),
        uid: rng.chance(200_000).then_some(7),
        gid: rng.chance(200_000).then_some(8),
        size: rng.chance(300_000).then_some(0),
        atime: rng.chance(300_000).then_some(NewTime::Now),
        mtime: rng.chance(300_000).then_some(NewTime::At(WallTime(5))),
        ..AttrChange::default()
    }
}

fn draw(state: &State, session: SessionId, rng: &mut ChaCha8Rng, time: WallTime) -> LocalChange {
    let directories = Vec::from_iter(
        state.delegations.of_session(session).filter(|held| !state.delegations.is_spare(*held)),
    );
    let [parent, target_parent] = [(); 2].map(|()| *rng.pick(&directories));
    let [name, target_name] = [(); 2].map(|()| name(NAMES[rng.below(4) as usize]));
    let inode = state.find(parent, &name).map_or(parent, |(_, inode)| inode);
    let uid: u32 = *rng.pick(&[0, 0, 7, 8]);
    let gid = uid;
    let mode = rng.below(0o10000) as u16;
    let umasked = 0o022 & !mode;
    let caller = Caller { uid, gid, groups: vec![gid] };
    let xattrs: [XattrName; 4] = [
        AclKind::Access.into(),
        AclKind::Default.into(),
        XattrName::new("user.a").unwrap(),
        XattrName::file_capabilities(),
    ];
    let xattr = rng.pick(&xattrs).clone();
    let op = match rng.below(15) {
        0 | 1 => Op::Create { parent, name, mode, umasked, uid, gid },
        2 => Op::Symlink { parent, name, target: Target::new("target").unwrap(), uid, gid },
        3 => {
            let kind = *rng.pick(&[FileKind::Regular, FileKind::Fifo, FileKind::BlockDevice]);
            Op::Mknod { parent, name, kind, mode, umasked, rdev: 3, uid, gid }
        }
        4 | 5 => Op::Unlink { parent, name, expected: None },
        6 => Op::Rmdir { parent, name },
        7 => Op::Link { inode, parent: target_parent, name: target_name },
        8 | 9 => {
            let mode = *rng.pick(&[RenameMode::Replace, RenameMode::Keep]);
            Op::Rename {
                source_parent: parent,
                source_name: name,
                target_parent,
                target_name,
                mode,
                expected: None,
            }
        }
        10 => Op::SetAttr { inode, change: attr_change(rng) },
        11 => Op::SetXattr { inode, name: xattr, value: acl(rng), mode: XattrMode::Create },
        12 => Op::RemoveXattr { inode, name: xattr },
        _ => {
            let append = LocalAppend {
                inode,
                offset: state.attr(inode).unwrap().size,
                bytes: vec![1_u8; rng.below(700) as usize].into(),
                slices: Vec::new(),
                mtime: WallTime(time.0 - rng.below(20) as i64),
                clear_set_id: rng.chance(500_000),
                key: None,
            };
            return LocalChange { caller, time, action: LocalAction::Append(append) };
        }
    };
    let creates = matches!(op, Op::Create { .. } | Op::Symlink { .. } | Op::Mknod { .. });
    let created = creates.then(|| state.delegations.records.get(&parent).unwrap().ids[0].first);
    LocalChange { caller, time, action: LocalAction::Op { op, created } }
}

/// Makes random changes below `top`. Exactly the predicted ones must take effect, each with its predicted result.
pub(crate) fn compare(state: &mut State, session: SessionId, top: InodeId, seed: u64) {
    let rng = &mut stream(seed, "predictions", 0, 0);
    let limits = delegate(state, session, top).limits;
    let mut predicted = 0;
    for step in 1..=STEPS {
        let mut change = draw(state, session, rng, WallTime(step));
        if step % 10 == 1 {
            let unused = state.delegations.of_session(session).find(|held| state.delegations.is_spare(*held));
            let made = unused.unwrap_or_else(|| spare(state, session).directory);
            change.action = local(mkdir(top, "sub"), Some(made)).action;
            change.caller = Caller::ROOT;
            assert_eq!(check(state), Ok(()));
        }
        let prediction = predict(&*state, state.session_rule(session).as_ref(), &limits, &change);
        let kind = request(state, session, Op::Batch(Box::new(batch(state, session, vec![change.clone()]))));
        let index = state.applied() + 1;
        let command = Command {
            time: WallTime(step + 1),
            elapsed: Default::default(),
            stamp: Stamp(index),
            region: 1,
            deleted_max: 1,
            kind,
        };
        let reply = apply(state, index, &command).reply;
        let answer = state.last_batch().first().map(|applied| &applied.answer);
        assert_eq!(answer, prediction.as_ref().map(|prediction| &prediction.answer), "{change:?}: {reply:?}");
        let Some(prediction) = prediction else { continue };
        predicted += 1;
        for attr in prediction.attrs {
            assert_eq!(state.attr(attr.inode), Some(attr), "{change:?}");
        }
        for (parent, name, inode) in prediction.entries {
            assert_eq!(state.find(parent, &name).ok().map(|(_, inode)| inode), inode, "{change:?}");
        }
        assert_eq!(prediction.removed.and_then(|directory| state.attr(directory)), None);
    }
    assert!(predicted > STEPS / 10, "only {predicted} changes were local");
    assert_eq!(check(state), Ok(()));
}

#[test]
fn predictions_are_exact_with_and_without_a_quota() {
    for seed in 0..6 {
        let (mut state, directory) = with_directory();
        let hard = (seed >= 3).then_some(100_000);
        mutate(&mut state, HOLDER, set_quota(InodeId::ROOT, Limit { soft: None, hard })).unwrap();
        compare(&mut state, HOLDER, directory, seed);
    }
}

#[test]
fn predictions_are_exact_for_a_squashed_export() {
    let (mut state, directory) = with_directory();
    let rule = ExportRule { writable: true, ..ExportRule::default() };
    let export = Export {
        principal: "mount/a.1".parse().unwrap(),
        root: InodeId::ROOT,
        path: "/".into(),
        rule,
        classes: Vec::new(),
        broker: None,
    };
    let nonce = (u128::from(PrincipalId::of(&export.principal).0) << 64).to_be_bytes();
    for command in [ExportCommand::RotateKeys { epoch: 1, key: Key([1; 32]) }, ExportCommand::Grant(export)] {
        apply_next(&mut state, CommandKind::Export(command));
    }
    let opened = apply_next(&mut state, CommandKind::OpenSession { nonce, caches: true });
    let Reply::Session { session } = opened else { panic!("{opened:?}") };
    assert_eq!(delegate(&mut state, session, InodeId::ROOT).tenure, 0, "only root may write there");
    compare(&mut state, session, directory, 1);
    assert_eq!(state.namespace.attrs().filter(|attr| attr.uid == 0).count(), 2, "root owns nothing new");
}
