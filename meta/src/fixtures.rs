//! Set-up that the tests of the leader's tables and planners share.

use crate::apply::apply;
use crate::command::{Command, CommandKind, Reply};
use crate::state::State;
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::{Answer, Caller, Name, Op, Outcome};
pub(crate) use mooseng_core::plant::with_bug;
use mooseng_core::time::{Instant, Stamp, WallTime};
use std::time::Duration;

pub(crate) fn at_second(seconds: u64) -> Instant {
    Instant::ZERO + Duration::from_secs(seconds)
}

pub(crate) fn name(text: &str) -> Name {
    Name::new(text.as_bytes().to_vec()).unwrap()
}

/// Applies a command at the next log index.
pub(crate) fn apply_next(state: &mut State, kind: CommandKind) -> Reply {
    let index = state.applied() + 1;
    let command = Command { time: WallTime(1), stamp: Stamp(index), region: 1, deleted_max: u32::MAX, kind };
    apply(state, index, &command).reply
}

/// Applies a new request of a session, as root.
pub(crate) fn mutate(state: &mut State, session: SessionId, op: Op) -> Outcome {
    let (sequence, slot, caller) = (state.applied() + 1, op.slot(), Caller::ROOT);
    match apply_next(
        state,
        CommandKind::Mutate { session, sequence, low_water: sequence, slot, op, caller, plan: None },
    ) {
        Reply::Outcome { outcome, .. } => outcome,
        other => panic!("an outcome, not {other:?}"),
    }
}

/// Creates a file in session 1.
pub(crate) fn create(state: &mut State, parent: InodeId, file: &str) -> InodeId {
    let op = Op::Create { parent, name: name(file), mode: 0o644, umasked: 0, uid: 0, gid: 0 };
    let Ok(Answer::Attr(attr)) = mutate(state, SessionId(1), op) else { panic!("{file} is not created") };
    attr.inode
}
