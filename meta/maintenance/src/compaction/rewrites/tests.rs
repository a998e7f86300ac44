//! Moves one slice through the stages of a class, by hand.

use super::*;
use crate::compaction::ReadHistory;
use crate::repair::tests::Cluster;
use mooseng_core::class::{ClassDefinition, Since};
use mooseng_core::id::SessionId;
use mooseng_core::key::{KeyName, KeyVersion};
use mooseng_core::namespace::{Answer, CommitTerms, FileExtent, Op};
use mooseng_meta_state::command::{ClassCommand, CommandKind, Reply};
use mooseng_meta_state::fixtures::{apply_next, create, mutate, rewrite};
use mooseng_meta_state::keys::{KeyCommand, SealedKey};

const STAGES: [&str; 3] = ["copies=2", "after=2d copies=3", "after=10d copies=4"];
const ALL_SERVERS: [u64; 6] = [1, 2, 3, 4, 5, 6];

/// The slice is written in the first second.
fn at_hour(hour: i64) -> WallTime {
    WallTime((1 + hour * 3_600) * 1_000_000_000)
}

struct Tiers {
    cluster: Cluster,
    planner: Planner,
    history: ReadHistory,
    inode: InodeId,
    slice: SliceId,
}

fn define(state: &mut State, stages: &[&str], since: Since) {
    let definition = ClassDefinition::parse("media", stages, since, None).unwrap();
    assert_eq!(apply_next(state, CommandKind::Classes(ClassCommand::Define(definition))), Reply::Done);
}

impl Tiers {
    fn new(since: Since) -> Self {
        let mut cluster = Cluster::new();
        let state = &mut cluster.state;
        apply_next(state, CommandKind::OpenSession { nonce: [1; 16], caches: false });
        define(state, &STAGES, since);
        let format = SliceFormat::of(state.classes.all().parse("media").unwrap());
        let inode = create(state, InodeId::ROOT, "file");
        let mut run = |op| mutate(state, SessionId(1), op).unwrap();
        run(Op::SetClass { inode, class: format.class });
        let Answer::Slices { first: slice, .. } = run(Op::GrantSlices { inode, count: 1 }) else { panic!() };
        let stored =
            SliceInfo::stored(slice, format.redundancy, 100, vec![Some(ServerId(1)), Some(ServerId(2))]);
        let slices = vec![SliceInfo { format, ..stored }];
        let extents = vec![FileExtent { offset: 0, length: 100, slice, slice_offset: 0 }];
        run(Op::Commit { inode, slices, extents, mtime: WallTime(1), terms: CommitTerms::default() });
        Self { cluster, planner: Planner::default(), history: ReadHistory::default(), inode, slice }
    }

    /// Runs a round 100 s after the last, and asks for a job.
    fn round(
        &mut self,
        hour: Option<i64>,
        alive: &[u64],
        is_repairing: bool,
    ) -> (RewriteReport, Option<CompactionJob>) {
        self.cluster.wait(100, alive);
        let Cluster { state, registry, now, .. } = &self.cluster;
        self.planner.follow(Arc::new(state.classes.all()), &state.class_keys());
        self.planner.confirm_time(hour.map(at_hour), *now);
        let report = self.planner.count_due(state, registry, is_repairing, *now);
        (report, self.planner.next(state, *now, at_hour(0)))
    }

    /// Executes the next job, if there is one. Returns the slice's new number of copies.
    fn work(&mut self, hour: i64) -> Option<u8> {
        let job = self.round(Some(hour), &ALL_SERVERS, false).1?;
        assert!(job.rewrites, "{job:?}");
        rewrite(&mut self.cluster.state, &job.slices[0], job.target.format);
        self.planner.finished(job.number);
        Some(job.target.format.redundancy.parts())
    }

    /// Returns whether the read takes a log entry.
    fn read(&mut self, hour: i64) -> bool {
        let state = &mut self.cluster.state;
        let times = self.history.renewals(state, &state.classes.all(), [self.slice], at_hour(hour));
        !times.is_empty()
            && apply_next(state, CommandKind::Classes(ClassCommand::Renew(times))) == Reply::Done
    }
}

#[test]
fn a_slice_moves_on_when_it_is_due_and_back_only_for_a_new_definition() {
    let mut tiers = Tiers::new(Since::Write);
    assert!(!tiers.read(47));
    assert_eq!(
        [47, 48, 0, 239, 240, 999].map(|hour| tiers.work(hour)),
        [None, Some(3), None, None, Some(4), None]
    );
    define(&mut tiers.cluster.state, &["copies=5", "after=99d copies=3"], Since::Write);
    assert_eq!([999, 999].map(|hour| tiers.work(hour)), [Some(5), None]);
}

#[test]
fn a_rewrite_waits_for_clocks_disks_and_repairs() {
    let mut tiers = Tiers::new(Since::Write);
    let mut wait = |hour, alive: &[u64], is_repairing| {
        let (report, job) = tiers.round(hour, alive, is_repairing);
        assert_eq!(job, None);
        (report.due.values().sum::<u64>(), report.stalled.as_secs())
    };
    assert_eq!(wait(None, &ALL_SERVERS, false), (0, 0));
    assert_eq!(wait(Some(48), &[1, 2], false), (100, 0));
    assert_eq!(wait(Some(48), &[3, 4, 5, 6], false), (100, 100));
    assert_eq!(wait(Some(48), &ALL_SERVERS, true), (100, 200));
    assert_eq!(tiers.work(48), Some(3));
}

#[test]
fn a_redefined_stage_waits_for_the_clocks_unless_it_needs_a_key() {
    let mut tiers = Tiers::new(Since::Write);
    define(&mut tiers.cluster.state, &["copies=3", "after=2d copies=4"], Since::Write);
    assert_eq!(tiers.round(None, &ALL_SERVERS, false).1, None);
    let secret = SealedKey { master: 0, bytes: Default::default() };
    let state = &mut tiers.cluster.state;
    state.apply_keys(at_hour(0), &KeyCommand::Add { name: KeyName::default(), previous: None, secret });
    state.apply_keys(
        at_hour(0),
        &KeyCommand::Activate { version: KeyVersion::from_raw(1).unwrap(), rewrites: false },
    );
    let target = tiers.round(None, &ALL_SERVERS, false).1.unwrap().target;
    assert!(target.is_sealed && target.format.stage == 0);
}

#[test]
fn a_rewrite_waits_while_all_its_parts_would_be_on_one_host() {
    let mut tiers = Tiers::new(Since::Write);
    for server in ALL_SERVERS {
        let address = format!("host{}:1", server % 2).into();
        let disks = &mut tiers.cluster.state.disks;
        let mut record = disks.get(ServerId(server)).unwrap().clone();
        record.address = address;
        disks.register(ServerId(server), record);
    }
    assert_eq!(tiers.round(Some(48), &[1, 3, 5], false).1, None);
    assert_eq!(tiers.work(48), Some(3));
}

#[test]
fn a_slice_that_always_fails_is_tried_rarely_and_counts_as_a_stall() {
    let mut tiers = Tiers::new(Since::Write);
    let mut attempts = 0;
    for _ in 0..200 {
        if let Some(job) = tiers.round(Some(48), &ALL_SERVERS, false).1 {
            tiers.planner.finished(job.number);
            attempts += 1;
        }
    }
    assert!((10..40).contains(&attempts), "{attempts}");
    assert_eq!(tiers.round(Some(48), &ALL_SERVERS, false).0.stalled.as_secs(), 20_000);
}

#[test]
fn compaction_keeps_the_stage() {
    let mut tiers = Tiers::new(Since::Write);
    tiers.work(48);
    mutate(&mut tiers.cluster.state, SessionId(1), Op::Punch { inode: tiers.inode, offset: 0, length: 60 })
        .unwrap();
    let job = tiers.round(None, &ALL_SERVERS, false).1.unwrap();
    assert_eq!((job.rewrites, job.target.format.stage, job.slices[0].slice), (false, 1, tiers.slice));
}

#[test]
fn reads_keep_a_slice_in_its_stage_and_three_in_a_day_bring_it_back() {
    let mut tiers = Tiers::new(Since::Read);
    assert_eq!([11, 12, 23].map(|hour| tiers.read(hour)), [false, true, false]);
    assert_eq!([59, 60].map(|hour| tiers.work(hour)), [None, Some(3)]);
    assert_eq!([240, 240, 241, 264].map(|hour| tiers.read(hour)), [true, false, false, false]);
    assert_eq!(tiers.work(264), None);
    assert_eq!([270, 271].map(|hour| tiers.read(hour)), [false, true]);
    assert_eq!([271, 272].map(|hour| tiers.work(hour)), [Some(2), None]);
}
