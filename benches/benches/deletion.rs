//! Measures how long one command blocks a replica that removes, truncates or overwrites a file of a million
//! extents. Compares unbounded deletion with a few thousand extents per command.

#![allow(clippy::disallowed_methods, reason = "benchmarks use the real clock")]

use mooseng_core::class::{CHUNK_BYTES, StorageClass};
use mooseng_core::id::{InodeId, ServerId, SessionId, SliceId};
use mooseng_core::namespace::{Answer, AttrChange, Caller, CommitTerms, FileExtent, Name, NewSlice, Op};
use mooseng_core::time::{Stamp, WallTime};
use mooseng_meta_state::apply::apply;
use mooseng_meta_state::command::{Command, CommandKind, Reply};
use mooseng_meta_state::{State, StateConfig};
use std::time::{Duration, Instant};

const PAGE: u32 = 4_096;
/// Every sixteenth page is written.
const STRIDE: u64 = 16 * PAGE as u64;
const EXTENTS_PER_COMMIT: u64 = 1_024;

#[derive(Clone)]
struct TimedState {
    state: State,
    sequence: u64,
    deleted_max: u32,
    longest: Duration,
    commands: u32,
}

impl TimedState {
    fn apply(&mut self, kind: CommandKind) -> Reply {
        let index = self.state.applied() + 1;
        let (time, stamp, deleted_max) = (WallTime(index as i64), Stamp(index), self.deleted_max);
        let command = Command { time, stamp, region: 0, deleted_max, kind };
        let start = Instant::now();
        let applied = apply(&mut self.state, index, &command);
        self.longest = self.longest.max(start.elapsed());
        self.commands += 1;
        applied.reply
    }

    fn mutate(&mut self, op: Op) -> Answer {
        self.sequence += 1;
        let (sequence, slot, session, caller) = (self.sequence, op.slot(), SessionId(1), Caller::ROOT);
        match self.apply(CommandKind::Mutate {
            session,
            sequence,
            low_water: sequence,
            slot,
            op,
            caller,
            plan: None,
        }) {
            Reply::Outcome { outcome: Ok(answer), .. } => answer,
            other => panic!("unexpected reply: {other:?}"),
        }
    }

    fn grant(&mut self, inode: InodeId, count: u32) -> SliceId {
        let Answer::Slices { first, .. } = self.mutate(Op::GrantSlices { inode, count }) else {
            panic!("expected slices")
        };
        first
    }

    fn commit(&mut self, inode: InodeId, slices: Vec<(SliceId, u32)>, extents: Vec<FileExtent>) {
        let parts = vec![Some(ServerId(1)), Some(ServerId(2))];
        let stored = |(slice, length)| {
            let (class, parts) = (StorageClass::default(), parts.clone());
            NewSlice::stored(slice, class, length, parts)
        };
        let slices = slices.into_iter().map(stored).collect();
        self.mutate(Op::Commit { inode, slices, extents, mtime: WallTime(1), terms: CommitTerms::default() });
    }
}

fn name() -> Name {
    Name::new(&b"scattered"[..]).expect("valid name")
}

fn scattered(extents: u64) -> (TimedState, InodeId) {
    let state = State::new(StateConfig::default());
    let mut timed =
        TimedState { state, sequence: 0, deleted_max: u32::MAX, longest: Duration::ZERO, commands: 0 };
    timed.apply(CommandKind::OpenSession { nonce: [1; 16], caches: false });
    let create = Op::Create { parent: InodeId::ROOT, name: name(), mode: 0o644, umasked: 0, uid: 1, gid: 1 };
    let Answer::Attr(attr) = timed.mutate(create) else { panic!("expected attributes") };
    for first in (0..extents).step_by(EXTENTS_PER_COMMIT as usize) {
        let slice = timed.grant(attr.inode, 1);
        let extent = |number| FileExtent {
            offset: (first + number) * STRIDE,
            length: PAGE,
            slice,
            slice_offset: number as u32 * PAGE,
        };
        let all = (0..EXTENTS_PER_COMMIT).map(extent).collect();
        timed.commit(attr.inode, vec![(slice, EXTENTS_PER_COMMIT as u32 * PAGE)], all);
    }
    (timed, attr.inode)
}

fn remove(timed: &mut TimedState, inode: InodeId) {
    timed.mutate(Op::Unlink { parent: InodeId::ROOT, name: name() });
    timed.apply(CommandKind::Collect { orphans: vec![inode] });
}

fn truncate(timed: &mut TimedState, inode: InodeId, size: u64) {
    let change = AttrChange { size: Some(size), ..Default::default() };
    timed.mutate(Op::SetAttr { inode, change });
}

/// Commits the max number of full slices at once: 16 GiB.
fn overwrite(timed: &mut TimedState, inode: InodeId) {
    let first = timed.grant(inode, 256);
    let slices: Vec<SliceId> = (0..256).filter_map(|ahead| first.plus(ahead)).collect();
    let length = CHUNK_BYTES as u32;
    let extents = (0..).zip(&slices);
    let extents = extents.map(|(chunk, slice)| FileExtent {
        offset: chunk * CHUNK_BYTES,
        length,
        slice: *slice,
        slice_offset: 0,
    });
    let extents = extents.collect();
    timed.commit(inode, slices.into_iter().map(|slice| (slice, length)).collect(), extents);
}

fn report(what: &str, base: &TimedState, deleted_max: u32, change: impl Fn(&mut TimedState)) {
    let mut timed = base.clone();
    (timed.deleted_max, timed.longest, timed.commands) = (deleted_max, Duration::ZERO, 0);
    let start = Instant::now();
    change(&mut timed);
    let visible = start.elapsed();
    while timed.state.has_cuts() {
        timed.apply(CommandKind::DeleteCut { first: None });
    }
    let (longest, commands, all) = (timed.longest, timed.commands, start.elapsed());
    let left = timed.state.extents_count();
    println!(
        "  {what:<24} longest {longest:>10.2?}, visible in {visible:>10.2?}, {commands:>4} commands in {all:.2?}, {left} left"
    );
}

fn main() {
    // Use a small file when `cargo test` runs this as a smoke test.
    let measured = std::env::args().any(|argument| argument == "--bench");
    let extents = if measured { 1 << 20 } else { 1 << 14 };
    let (timed, inode) = scattered(extents);
    println!("a file of {} extents", timed.state.extents_count());
    for deleted_max in [u32::MAX, 4_096] {
        println!("at most {deleted_max} deleted by one command");
        report("removed", &timed, deleted_max, |timed| remove(timed, inode));
        report("truncated to zero", &timed, deleted_max, |timed| truncate(timed, inode, 0));
        report("truncated to a tenth", &timed, deleted_max, |timed| {
            truncate(timed, inode, extents / 10 * STRIDE);
        });
        report("16 GiB overwritten", &timed, deleted_max, |timed| overwrite(timed, inode));
    }
}
