//! The commands of clients and operators. New parts go to random servers, so that the planners have work.

use super::{draw_weights, one_in, pick_any};
use mooseng_core::class::{CHUNK_BYTES, StorageClass};
use mooseng_core::id::{GroupId, InodeId, ServerId, SessionId, SliceId};
use mooseng_core::namespace::{Answer, Caller, FileExtent, Name, Op, SliceInfo};
use mooseng_core::random::Rng;
use mooseng_core::setting::Drain;
use mooseng_core::time::{Stamp, WallTime};
use mooseng_meta_state::apply::apply;
use mooseng_meta_state::command::{
    Command, CommandKind, GroupCommand, ModeChange, RebalanceChange, Reply, SlotCommand,
};
use mooseng_meta_state::fixtures::slots::edits;
use mooseng_meta_state::{Departure, MoveId, MoveOutcome, SlotSet, State, StateConfig};
use rand_chacha::ChaCha8Rng;

/// A bare state, or a running server.
pub(super) trait Log {
    const TAKES_INLINE_DATA: bool;

    fn commit(&mut self, kind: CommandKind) -> Reply;
}

impl Log for State {
    const TAKES_INLINE_DATA: bool = true;

    fn commit(&mut self, kind: CommandKind) -> Reply {
        let index = self.applied() + 1;
        let command = Command {
            time: WallTime(1),
            elapsed: Default::default(),
            stamp: Stamp(index),
            region: 0,
            deleted_max: u32::MAX,
            kind,
        };
        apply(self, index, &command).reply
    }
}

pub(super) struct Workload {
    session: SessionId,
    sequence: u64,
    /// One file per slot.
    files: Vec<InodeId>,
    /// The file and the offset of each slice that was not deleted.
    written: Vec<(InodeId, u64)>,
    pub(super) granted: Vec<SliceId>,
    pub(super) servers: Vec<ServerId>,
    /// Only this many servers get new parts.
    filled: usize,
    weights: [u32; 8],
}

impl Workload {
    pub(super) fn new(log: &mut impl Log, rng: &mut ChaCha8Rng, servers: u64) -> Self {
        let opened = log.commit(CommandKind::OpenSession { nonce: [1; 16], caches: false });
        let Reply::Session { session } = opened else { panic!("no session: {opened:?}") };
        let (files, written, granted) = Default::default();
        let (filled, servers) =
            (servers.min(rng.between(2, 9)) as usize, (1..=servers).map(ServerId).collect());
        let weights = draw_weights(rng, [8, 8, 3, 6, 6, 1, 6, 1]);
        let mut workload = Self { session, sequence: 0, files, written, granted, servers, filled, weights };
        let name = |text: &str| Name::new(text.as_bytes().to_vec()).expect("a valid name");
        let (mut parent, mode, umasked, uid, gid) = (InodeId::ROOT, 0o755, 0, 0, 0);
        for _ in 0..rng.between(1, 3) {
            let file =
                workload.create(log, Op::Create { parent, name: name("file"), mode, umasked, uid, gid });
            workload.files.push(file);
            parent = workload.create(log, Op::Mkdir { parent, name: name("next"), mode, umasked, uid, gid });
        }
        workload
    }

    /// Returns the state of a group other than the root, which has received the files.
    pub(super) fn move_to_group(&mut self, root: State, groups: u16) -> State {
        let mut state = first_state(GroupId(2), groups);
        self.files.retain(|file| !state.layout.owns(*file));
        let slots = self.files.iter().map(|file| file.slot()).collect();
        gain_slots(&mut state, &slots, edits(None, &root, &slots));
        let (session, nonce) = (self.session, [1; 16]);
        state.commit(CommandKind::Groups(GroupCommand::RegisterSession {
            session,
            nonce,
            caches: false,
            map_index: 1,
        }));
        state
    }

    pub(super) fn step(&mut self, log: &mut impl Log, rng: &mut ChaCha8Rng) {
        let server = *rng.pick(&self.servers);
        let mode = |change| CommandKind::ServerMode { server, change };
        let command = match rng.weighted(&self.weights) {
            0 => return self.write(log, rng),
            1 => return self.delete(log, rng),
            2 => {
                self.grant(log, rng);
                return;
            }
            3 => mode(ModeChange::Drain(*rng.pick(&[
                Drain::Off,
                Drain::Off,
                Drain::KeepSpread,
                Drain::IgnoreRacks,
            ]))),
            4 => mode(ModeChange::Maintain { duration_ms: *rng.pick(&[0, 0, 1_000, 7_000]) }),
            5 => mode(ModeChange::RetireByForce),
            6 => start_rebalance(rng),
            _ => CommandKind::Rebalance(RebalanceChange::Stop),
        };
        log.commit(command);
    }

    /// Commits a slice. It stays pending if it has too few parts, or one on a retired server.
    pub(super) fn write<L: Log>(&mut self, log: &mut L, rng: &mut ChaCha8Rng) {
        let (inode, slice) = self.grant(log, rng);
        let count = rng.between(1, self.filled.min(6) as u64) as u8;
        let data = rng.between(1, count.min(4).into()) as u8;
        let class = StorageClass::new(data, count - data, false).expect("a valid class");
        let mut parts: Vec<_> = self.servers[..self.filled].iter().copied().map(Some).collect();
        parts.extend(one_in(rng, 4).then_some(None));
        rng.shuffle(&mut parts);
        parts.truncate(count.into());
        let length = (*rng.pick(&[1, 1, 2, 5]) << 20) * u32::from(data) + u32::from(one_in(rng, 6));
        let mut info = SliceInfo::stored(slice, class, length, parts);
        if L::TAKES_INLINE_DATA && one_in(rng, 20) {
            info = SliceInfo::inline(slice, class.into(), vec![0].into());
        }
        let offset = self.sequence * CHUNK_BYTES;
        let extents = vec![FileExtent { offset, length: info.length, slice, slice_offset: 0 }];
        let commit =
            Op::Commit { inode, slices: vec![info], extents, mtime: WallTime(1), terms: Default::default() };
        if self.mutate(log, commit).is_some() {
            self.written.push((inode, offset));
        }
    }

    fn delete(&mut self, log: &mut impl Log, rng: &mut ChaCha8Rng) {
        for _ in 0..*rng.pick(&[1, 1, 1, 4]) {
            let Some(at) = pick_any(rng, 0..self.written.len()) else { return };
            let (inode, offset) = self.written.swap_remove(at);
            self.mutate(log, Op::Punch { inode, offset, length: CHUNK_BYTES });
        }
    }

    fn grant(&mut self, log: &mut impl Log, rng: &mut ChaCha8Rng) -> (InodeId, SliceId) {
        let inode = *rng.pick(&self.files);
        let answer = self.mutate(log, Op::GrantSlices { inode, count: 1 });
        let Some(Answer::Slices { first, .. }) = answer else { panic!("no slice is granted") };
        self.granted.push(first);
        (inode, first)
    }

    fn create(&mut self, log: &mut impl Log, op: Op) -> InodeId {
        let Some(Answer::Attr(attr)) = self.mutate(log, op) else { panic!("no inode is created") };
        attr.inode
    }

    fn mutate(&mut self, log: &mut impl Log, op: Op) -> Option<Answer> {
        self.sequence += 1;
        let (session, sequence, slot, caller) = (self.session, self.sequence, op.slot(), Caller::ROOT);
        match log.commit(CommandKind::Mutate {
            session,
            sequence,
            low_water: sequence,
            slot,
            op,
            caller,
            plan: None,
        }) {
            Reply::Outcome { outcome, .. } => outcome.ok(),
            other => panic!("a change is not executed: {other:?}"),
        }
    }
}

pub(super) fn start_rebalance(rng: &mut ChaCha8Rng) -> CommandKind {
    CommandKind::Rebalance(RebalanceChange::Start { threshold_percent: *rng.pick(&[1, 5, 25, 50, 100]) })
}

pub(super) fn first_state(group: GroupId, groups: u16) -> State {
    State::of_group(StateConfig::default(), group, groups)
}

/// Moves slots with these records to the group.
pub(super) fn gain_slots(state: &mut State, slots: &SlotSet, edits: Vec<u8>) {
    let id = MoveId { source: GroupId(3), index: state.applied() + 1 };
    let level = state.level();
    let staged = state.commit(SlotCommand::Stage { id, level, number: 0, edits: edits.into() }.into());
    let Reply::Staged(hash) = staged else { panic!("the slots are not staged: {staged:?}") };
    let epochs = slots.iter().map(|slot| (*slot, 2)).collect();
    let outcome = MoveOutcome::Released { hash, sessions: None };
    state.commit(
        SlotCommand::Finish(Departure {
            id,
            target: state.layout.group(),
            epochs,
            level,
            is_frozen: false,
            quota_version: 0,
            snapshot_numbers: Default::default(),
            clock: Default::default(),
            outcome,
        })
        .into(),
    );
}
