//! Draws, comparisons and set-up that the scenarios of sessions share.

pub(super) use crate::same;

use crate::{Checked, Trial};
use mooseng_core::id::{IdKind, InodeId, SessionId, Slot};
use mooseng_core::namespace::{
    Answer, Caller, FileLock, HeldRange, LockKind, LockOwner, LockRange, Name, Op, Outcome,
};
use mooseng_core::random::Rng;
use mooseng_core::time::{Stamp, WallTime};
use mooseng_meta_state::apply::apply;
use mooseng_meta_state::command::{Applied, Command, CommandKind, Reply};
use mooseng_meta_state::{State, StateConfig};
use rand_chacha::ChaCha8Rng;
use std::time::Duration;

/// Drawn locks lie within this many bytes.
pub(super) const LOCKED_BYTES: u64 = 3;

/// The name of a kind of step, its usual weight, and its code.
pub(super) type Action<D> = (&'static str, u32, fn(&mut D, &mut ChaCha8Rng) -> Checked);

/// Takes random steps in a mix that differs between seeds, and checks the driver after each.
pub(super) fn drive<D>(
    trial: &mut Trial,
    mut driver: D,
    actions: &[Action<D>],
    check: fn(&mut D, &mut ChaCha8Rng) -> Checked,
) -> Checked {
    let weights = trial.rng.mix(actions.iter().map(|(_, weight, _)| *weight));
    for _ in 0..600 {
        let (name, _, act) = actions[trial.rng.weighted(&weights)];
        trial.log.step(|| name.to_owned());
        act(&mut driver, &mut trial.rng)?;
        check(&mut driver, &mut trial.rng)?;
    }
    Ok(())
}

pub(super) trait Draw: Rng {
    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    fn index(&mut self, length: usize) -> usize {
        self.below(length as u64) as usize
    }

    /// Makes some of the weights much larger than others.
    fn mix(&mut self, weights: impl IntoIterator<Item = u32>) -> Vec<u32> {
        weights.into_iter().map(|weight| weight * self.pick(&[1, 8, 8, 24])).collect()
    }

    fn subset<T>(&mut self, items: impl IntoIterator<Item = T>) -> Vec<T> {
        let share = self.between(1, 4);
        items.into_iter().filter(|_| self.one_in(share)).collect()
    }

    fn remove_any<T>(&mut self, items: &mut Vec<T>) -> Option<T> {
        (!items.is_empty()).then(|| items.remove(self.index(items.len())))
    }

    fn millis(&mut self, choices: &[u64]) -> Duration {
        Duration::from_millis(*self.pick(choices))
    }

    fn session(&mut self) -> SessionId {
        *self.pick(&SESSIONS)
    }

    fn file_lock(&mut self, owner: LockOwner) -> FileLock {
        let first = self.below(LOCKED_BYTES);
        let range = LockRange::new(first, self.between(first, LOCKED_BYTES - 1));
        let range = range.filter(|_| owner.kind == LockKind::Fcntl).unwrap_or(LockRange::ALL);
        FileLock { owner, held: HeldRange { range, exclusive: !self.one_in(3), pid: 1 } }
    }
}

impl Draw for ChaCha8Rng {}

pub(super) const SESSIONS: [SessionId; 3] = [SessionId(1), SessionId(2), SessionId(3)];

/// Could two different owners not hold these locks together?
pub(super) fn collide(one: &FileLock, other: &FileLock) -> bool {
    one.owner.kind == other.owner.kind
        && (one.held.exclusive || other.held.exclusive)
        && (0..LOCKED_BYTES).any(|byte| covers(one.held.range, byte) && covers(other.held.range, byte))
}

pub(super) fn covers(range: LockRange, byte: u64) -> bool {
    (range.first()..=range.last()).contains(&byte)
}

/// Ids of files, which alternate between two slots.
pub(super) fn file_ids(count: usize) -> Vec<InodeId> {
    let id = |number: usize| InodeId::new(0, IdKind::File, Slot::new(number as u16 % 2)?, number as u64 + 2);
    (0..count).filter_map(id).collect()
}

pub(super) fn name(number: usize) -> Name {
    Name::new(format!("n{number}")).expect("a valid name")
}

pub(super) fn create(parent: InodeId, number: usize) -> Op {
    Op::Create { parent, name: name(number), mode: 0o644, umasked: 0, uid: 0, gid: 0 }
}

pub(super) fn mkdir(parent: InodeId, number: usize) -> Op {
    Op::Mkdir { parent, name: name(number), mode: 0o755, umasked: 0, uid: 0, gid: 0 }
}

pub(super) fn inode_of(outcome: &Outcome) -> Option<InodeId> {
    if let Ok(Answer::Attr(attr)) = outcome { Some(attr.inode) } else { None }
}

/// A state in which [`SESSIONS`] are open.
pub(super) fn state_with_sessions() -> State {
    let mut state = State::new(StateConfig::default());
    for session in SESSIONS {
        apply_next(&mut state, CommandKind::OpenSession { nonce: [session.0 as u8; 16], caches: false });
    }
    state
}

pub(super) fn apply_next(state: &mut State, kind: CommandKind) -> Applied {
    let index = state.applied() + 1;
    let time = WallTime(index as i64);
    apply(
        state,
        index,
        &Command {
            time,
            elapsed: Default::default(),
            stamp: Stamp(index),
            region: 0,
            deleted_max: u32::MAX,
            kind,
        },
    )
}

pub(super) fn request(session: SessionId, sequence: u64, low_water: u64, op: Op) -> CommandKind {
    CommandKind::Mutate {
        session,
        sequence,
        low_water,
        slot: op.slot(),
        op,
        caller: Caller::ROOT,
        plan: None,
    }
}

/// Applies a new request of an open session.
pub(super) fn mutate(state: &mut State, session: SessionId, op: Op) -> Outcome {
    let sequence = state.applied() + 1;
    match apply_next(state, request(session, sequence, sequence, op)).reply {
        Reply::Outcome { outcome, .. } => outcome,
        other => panic!("a new request got {other:?}"),
    }
}

pub(super) fn new_inode(state: &mut State, op: Op) -> InodeId {
    inode_of(&mutate(state, SESSIONS[0], op)).expect("the name is new")
}
