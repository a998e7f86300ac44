//! The catalog's commands, when they come late or twice, and at its limits.

use super::*;
use crate::command::Reply;
use crate::fixtures::{apply_next, name};
use crate::image::{image, restore};
use crate::{State, StateConfig, check};
use mooseng_core::history::SnapshotNumber;
use mooseng_core::id::{IdKind, InodeId, Slot};
use mooseng_core::namespace::Refusal;
use mooseng_core::time::WallTime;

const CONFLICT: Reply = Reply::Refused(Refusal::Conflict);

fn begin(state: &mut State, after: u32, last: u32) -> Reply {
    apply_next(
        state,
        SnapshotCommand::Begin { after: SnapshotNumber(after), last: SnapshotNumber(last) }.into(),
    )
}

fn record(root: u64, text: &str) -> SnapshotRecord {
    let root = InodeId::new(0, IdKind::Directory, Slot::default(), root).unwrap();
    let request = SnapshotRequest { root, name: name(text), path: "/".into(), is_scheduled: false, nonce: 1 };
    SnapshotRecord { request, time: WallTime(1), ancestors: Default::default() }
}

fn commit(state: &mut State, number: u32, record: SnapshotRecord) -> Reply {
    apply_next(
        state,
        SnapshotCommand::Commit { number: SnapshotNumber(number), record: record.into() }.into(),
    )
}

#[test]
fn an_aborted_number_never_gets_a_snapshot() {
    let state = &mut State::new(StateConfig::default());
    assert_eq!([begin(state, 0, 2), begin(state, 0, 2)], [Reply::Done, CONFLICT]);
    let barrier = SnapshotCommand::Barrier(SnapshotNumber(2));
    assert_eq!([(); 2].map(|()| apply_next(state, barrier.clone().into())), [Reply::Done, CONFLICT]);
    assert_eq!(commit(state, 1, record(1, "one")), Reply::Done);
    assert_eq!(state.snapshots.catalog().status(None, SnapshotNumber(2)), SnapshotStatus::NotYetKnown);

    assert_eq!(begin(state, 2, 3), Reply::Done);
    *state = restore(image(state)).unwrap();
    assert_eq!(state.snapshots.catalog().status(None, SnapshotNumber(2)), SnapshotStatus::Ended);
    assert_eq!(commit(state, 2, record(1, "late")), CONFLICT);
    assert_eq!(apply_next(state, SnapshotCommand::Decide(SnapshotNumber(2)).into()), CONFLICT);
    assert_eq!(commit(state, 3, record(1, "one")), Reply::Refused(Refusal::Exists));
    assert_eq!(commit(state, 3, record(2, "one")), Reply::Done);
    assert_eq!(check(state), Ok(()));
}

#[test]
fn a_removal_frees_a_place_at_either_limit() {
    for (count, roots) in [(ROOT_SNAPSHOTS_MAX as u32, 1), (SNAPSHOTS_MAX as u32, 100)] {
        let state = &mut State::new(StateConfig::default());
        begin(state, 0, count + 1);
        for number in 1..=count {
            state
                .snapshots
                .add(SnapshotNumber(number), record(1 + u64::from(number) % roots, &number.to_string()));
        }
        assert_eq!(commit(state, count + 1, record(1, "more")), Reply::Refused(Refusal::NoSpace));
        apply_next(state, SnapshotCommand::Remove(SnapshotNumber(1)).into());
        assert_eq!(commit(state, count + 1, record(1, "more")), Reply::Done);
    }
}

#[test]
fn a_late_request_does_not_retake_a_removed_snapshot() {
    let state = &mut State::new(StateConfig::default());
    let last = catalog::ENDED_REQUESTS_MAX as u32 + 2;
    let with_nonce = |nonce: u32| {
        let mut record = record(1, "nightly");
        record.request.nonce = nonce.into();
        record
    };
    begin(state, 0, last + 1);
    for number in 1..=last {
        assert_eq!(commit(state, number, with_nonce(number)), Reply::Done);
        apply_next(state, SnapshotCommand::Remove(SnapshotNumber(number)).into());
    }
    *state = restore(image(state)).unwrap();
    assert_eq!(state.snapshots.ended_requests.len(), catalog::ENDED_REQUESTS_MAX);
    for nonce in [3, last] {
        assert_eq!(commit(state, last + 1, with_nonce(nonce)), Reply::Refused(Refusal::Exists));
    }
}
