//! Measures the longest command of a replica that removes, truncates or overwrites a file of many extents.

#![allow(clippy::disallowed_methods, reason = "benchmarks use the real clock")]

use criterion::{Criterion, SamplingMode};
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
const EXTENTS: u64 = 1 << 16;
const DELETED_MAX: u32 = 4_096;

#[derive(Clone)]
struct TimedState {
    state: State,
    sequence: u64,
    longest: Duration,
}

impl TimedState {
    fn apply(&mut self, kind: CommandKind) -> Reply {
        let index = self.state.applied() + 1;
        let time = WallTime(index as i64);
        let command = Command {
            time,
            elapsed: Default::default(),
            stamp: Stamp(index),
            region: 0,
            deleted_max: DELETED_MAX,
            kind,
        };
        let start = Instant::now();
        let applied = apply(&mut self.state, index, &command);
        self.longest = self.longest.max(start.elapsed());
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
    let mut timed = TimedState { state, sequence: 0, longest: Duration::ZERO };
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
    timed.mutate(Op::Unlink { parent: InodeId::ROOT, name: name(), expected: None });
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

/// Applies a change and the deletions that follow it.
fn longest_command(base: &TimedState, change: impl Fn(&mut TimedState)) -> Duration {
    let mut timed = TimedState { longest: Duration::ZERO, ..base.clone() };
    change(&mut timed);
    while timed.state.has_cuts() {
        timed.apply(CommandKind::DeleteCut { first: None });
    }
    timed.longest
}

fn main() {
    let mut criterion = Criterion::default().sample_size(10).configure_from_args();
    let (base, inode) = scattered(EXTENTS);
    let mut group = criterion.benchmark_group("deletion");
    group.sampling_mode(SamplingMode::Flat);
    let mut measure = |name: &str, change: &dyn Fn(&mut TimedState)| {
        group.bench_function(name, |bencher| {
            bencher.iter_custom(|count| (0..count).map(|_| longest_command(&base, change)).sum());
        });
    };
    measure("remove", &|timed| remove(timed, inode));
    measure("truncate", &|timed| truncate(timed, inode, 0));
    measure("truncate-to-a-tenth", &|timed| truncate(timed, inode, EXTENTS / 10 * STRIDE));
    measure("overwrite", &|timed| overwrite(timed, inode));
    group.finish();
    criterion.final_summary();
}
