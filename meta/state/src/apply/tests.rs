//! Tests of `apply`: scripts, individual cases, and random operations checked against a naive model.

mod access_time;
mod acl;
mod bounds;
mod data;
mod expected;
mod flags;
mod lock;
mod model;
mod permission;
mod posix;
mod quota;
mod random;
mod script;
mod server_mode;
mod session;
mod transcript;
mod xattr;

use super::apply;
use crate::command::{Applied, Command, CommandKind, Reply};
use crate::{State, StateConfig, check};
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::{Caller, Op, Outcome};
use mooseng_core::time::{Stamp, WallTime};

/// A state with one session that sends requests sequentially.
#[derive(Clone)]
struct Shard {
    state: State,
    session: SessionId,
    sequence: u64,
    /// Max extents deleted per command.
    deleted_max: u32,
    /// The inode that a script last opened.
    opened: Option<InodeId>,
}

impl Shard {
    fn new(config: StateConfig) -> Self {
        let mut state = State::new(config);
        let applied =
            apply(&mut state, 1, &command(0, CommandKind::OpenSession { nonce: [1; 16], caches: false }));
        let Reply::Session { session } = applied.reply else { panic!("expected a session: {applied:?}") };
        Self { state, session, sequence: 0, deleted_max: u32::MAX, opened: None }
    }

    /// Applies the command at the next index.
    fn apply(&mut self, time: i64, kind: CommandKind) -> Applied {
        let index = self.state.applied() + 1;
        let command = Command { deleted_max: self.deleted_max, ..command(time, kind) };
        apply(&mut self.state, index, &command)
    }

    /// Collects all orphans, as if no client had them open.
    fn collect(&mut self) {
        let orphans = self.state.namespace.orphans_from(None).collect();
        assert_eq!(self.apply(0, CommandKind::Collect { orphans }).reply, Reply::Done);
        assert_eq!((check(&self.state), self.state.namespace.orphans_from(None).next()), (Ok(()), None));
    }

    /// Applies a new request as root, without checking the invariants.
    fn run_unchecked(&mut self, time: i64, op: Op) {
        self.sequence += 1;
        let (session, sequence, slot, caller) = (self.session, self.sequence, op.slot(), Caller::ROOT);
        self.apply(
            time,
            CommandKind::Mutate { session, sequence, low_water: sequence, slot, op, caller, plan: None },
        );
    }

    /// Executes a new request as root.
    fn run(&mut self, time: i64, op: Op) -> Outcome {
        self.run_as(&Caller::ROOT, time, op)
    }

    /// Executes a new request. Checks the invariants, and that a refusal leaves the namespace unchanged.
    fn run_as(&mut self, caller: &Caller, time: i64, op: Op) -> Outcome {
        self.sequence += 1;
        let (session, sequence) = (self.session, self.sequence);
        let tree = |state: &State| {
            (state.namespace.inodes.sum(), state.namespace.entries.sum(), state.namespace.counters.sum())
        };
        let before = tree(&self.state);
        let (slot, caller) = (op.slot(), caller.clone());
        let kind =
            CommandKind::Mutate { session, sequence, low_water: sequence, slot, op, caller, plan: None };
        let mut applied = self.apply(time, kind.clone());
        while applied.reply == Reply::HasToWait {
            assert_eq!(self.apply(time, CommandKind::DeleteCut { first: None }).reply, Reply::Done);
            applied = self.apply(time, kind.clone());
        }
        let Reply::Outcome { outcome, index } = applied.reply else {
            panic!("expected an outcome: {applied:?}")
        };
        assert_eq!(index, self.state.applied());
        if outcome.is_err() {
            assert_eq!(before, tree(&self.state), "a refusal changed something");
        }
        assert_eq!(check(&self.state), Ok(()));
        outcome
    }
}

fn command(time: i64, kind: CommandKind) -> Command {
    Command {
        time: WallTime(time),
        elapsed: Default::default(),
        stamp: Stamp(time.unsigned_abs()),
        region: 0,
        deleted_max: u32::MAX,
        kind,
    }
}
