//! An operator whose work puts bytes from inside and outside the exports into the same slices.

use super::SharedOracle;
use super::oracle::Area;
use super::setup::{name, session_config};
use mooseng_client::Session;
use mooseng_core::class::StorageClass;
use mooseng_core::env::{Env, sleep};
use mooseng_core::history::View;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, CommitTerms, FileExtent, Op, Query, RenameMode, SliceInfo};
use mooseng_core::random::Rng;
use mooseng_core::time::WallTime;
use mooseng_sim_machine::lock;
use std::time::Duration;

/// The length of each `note`, and of the range in each `excerpt`.
pub(super) const BYTES: u32 = 100;
const PAUSE: Duration = Duration::from_millis(150);

/// Gives each area a `note`, which a worker stores in one slice with the others, and an `excerpt`: a hole, and then a
/// range of a file outside the exports.
pub(super) async fn prepare(env: &Env, session: &Session, oracle: &SharedOracle) {
    let run = async |op| session.mutate(&op).await.expect("a calm cluster").outcome.expect("root may do it");
    let named = lock(oracle).named.clone();
    let (outside, source) = (named[&(Area::Outside, "")], named[&(Area::Outside, "open")]);
    // Files that share inline slices must be created in one directory.
    let create = async |area, text| {
        let op = Op::Create { parent: outside, name: name("new"), mode: 0o644, umasked: 0, uid: 0, gid: 0 };
        let Answer::Attr(attr) = run(op).await else { unreachable!("a create returns attributes") };
        let (source_name, target_name, mode) = (name("new"), name(text), RenameMode::Keep);
        run(Op::Rename {
            source_parent: outside,
            source_name,
            target_parent: named[&(area, "")],
            target_name,
            mode,
            expected: None,
        })
        .await;
        let oracle = &mut *lock(oracle);
        oracle.areas.insert(attr.inode, area);
        oracle.named.insert((area, text), attr.inode);
        attr.inode
    };
    let mut notes = Vec::new();
    for area in Area::ALL {
        let (inode, length) = (create(area, "excerpt").await, u64::from(BYTES));
        run(Op::CopyRange {
            source,
            source_view: View::Live,
            source_offset: 0,
            inode,
            offset: length,
            length,
        })
        .await;
        notes.push((create(area, "note").await, area));
    }
    for (inode, area) in &notes {
        write(session, *inode, 0, area.byte()).await.expect("a calm cluster");
    }
    for (inode, _) in notes {
        wait_until_stored(env, session, inode, 0).await;
    }
}

/// Waits until a worker has stored the inline slice at this offset.
pub(super) async fn wait_until_stored(env: &Env, session: &Session, inode: InodeId, offset: u64) {
    let map = Query::Map { inode, offset, length: 1 };
    while let Ok(Answer::Map { slices, .. }) = session.query(&map).await.expect("a calm cluster").outcome
        && slices[0].is_inline()
    {
        sleep(env, PAUSE).await;
    }
}

/// Writes to the notes outside and in the liars' area, and copies between them, until the cluster is calm.
pub(super) async fn work(env: Env, oracle: SharedOracle) {
    let [outside, shared] = [Area::Outside, Area::Shared].map(|area| lock(&oracle).named[&(area, "note")]);
    let (mut rng, bytes) = (env.rng("mixing", 0), u64::from(BYTES));
    let is_calm = || lock(&oracle).calm_since.is_some();
    while !is_calm() {
        let Ok(session) = Session::open(&env, session_config(&oracle)).await else { continue };
        while !is_calm() && !session.is_lost() {
            let (source, inode) = *rng.pick(&[(outside, shared), (outside, shared), (shared, outside)]);
            let (source_offset, offset) = (rng.below(8) * bytes, rng.below(8) * bytes);
            let length = *rng.pick(&[bytes, bytes / 2]);
            // Faults and the leader's limits may refuse either step.
            if write(&session, source, source_offset, 0).await.is_some() && rng.below(3) > 0 {
                let _ = session
                    .mutate(&Op::CopyRange {
                        source,
                        source_view: View::Live,
                        source_offset,
                        inode,
                        offset,
                        length,
                    })
                    .await;
            }
            sleep(&env, PAUSE).await;
        }
    }
}

/// Commits one inline slice.
pub(super) async fn write(session: &Session, inode: InodeId, offset: u64, byte: u8) -> Option<Answer> {
    let granted = session.mutate(&Op::GrantSlices { inode, count: 1 }).await.ok()?.outcome;
    let Ok(Answer::Slices { first: slice, .. }) = granted else { return None };
    let stored = SliceInfo::stored(slice, StorageClass::default(), BYTES, Vec::new());
    let slices = vec![SliceInfo { inline: vec![byte; BYTES as usize].into(), ..stored }];
    let extents = vec![FileExtent { offset, length: BYTES, slice, slice_offset: 0 }];
    let commit = Op::Commit { inode, slices, extents, mtime: WallTime(1), terms: CommitTerms::default() };
    session.mutate(&commit).await.ok()?.outcome.ok()
}
