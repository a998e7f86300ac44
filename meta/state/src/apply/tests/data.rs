//! Tests of file data: individual cases, and random operations checked against a per-byte model.

mod compaction;
mod copy;
mod inline;

use super::{Shard, command};
use crate::apply::apply;
use crate::command::{CommandKind, Reply};
use crate::query::{EXTENTS_MAX, query};
use crate::{SliceState, StateConfig, check};
use mooseng_core::class::{CHUNK_BYTES, StorageClass};
use mooseng_core::extent::SIZE_MAX;
use mooseng_core::id::{InodeId, ServerId, SessionId, SliceId, Slot};
use mooseng_core::namespace::{
    Answer, Attr, AttrChange, Caller, CommitTerms, FileExtent, Name, NewSlice, Op, Outcome, Query, Refusal,
    SliceInfo,
};
use mooseng_core::random::{self, Rng};
use mooseng_core::time::WallTime;
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;

const ROOT: InodeId = InodeId::ROOT;

pub(super) fn named(name: &str) -> Name {
    Name::new(name.as_bytes().to_vec()).unwrap()
}

pub(super) fn attr(outcome: Outcome) -> Attr {
    let Ok(Answer::Attr(attr)) = outcome else { panic!("expected attributes: {outcome:?}") };
    attr
}

impl Shard {
    /// A shard with the default limits and the empty file `f`.
    pub(super) fn with_file() -> (Self, InodeId) {
        let mut shard = Self::new(StateConfig::default());
        let file = shard.file("f");
        (shard, file)
    }

    pub(super) fn file(&mut self, name: &str) -> InodeId {
        attr(
            self.run(
                1,
                Op::Create { parent: ROOT, name: named(name), mode: 0o644, umasked: 0, uid: 1, gid: 1 },
            ),
        )
        .inode
    }

    pub(super) fn grant(&mut self, inode: InodeId, count: u32) -> SliceId {
        match self.run(1, Op::GrantSlices { inode, count }) {
            Ok(Answer::Slices { first, count: granted }) if granted == count => first,
            other => panic!("expected slices: {other:?}"),
        }
    }

    pub(super) fn commit(
        &mut self,
        inode: InodeId,
        slices: Vec<NewSlice>,
        extents: Vec<FileExtent>,
    ) -> Outcome {
        self.run(2, Op::Commit { inode, slices, extents, mtime: WallTime(77), terms: CommitTerms::default() })
    }

    /// Writes one range as a new slice.
    pub(super) fn write(&mut self, inode: InodeId, offset: u64, length: u32) -> SliceId {
        let slice = self.grant(inode, 1);
        let extent = FileExtent { offset, length, slice, slice_offset: 0 };
        let written = self.commit(inode, vec![stored(slice, length)], vec![extent]);
        assert!(written.is_ok(), "{written:?}");
        slice
    }

    pub(super) fn truncate(&mut self, inode: InodeId, size: u64) -> Outcome {
        let change = AttrChange { size: Some(size), ..Default::default() };
        self.run(3, Op::SetAttr { inode, change })
    }

    fn map(&self, inode: InodeId, offset: u64, length: u64) -> (Attr, Vec<FileExtent>, Vec<SliceInfo>, u64) {
        match query(&self.state, &Caller::ROOT, &Query::Map { inode, offset, length }) {
            Ok(Answer::Map { attr, extents, slices, end }) => (attr, extents, slices, end),
            other => panic!("expected a map: {other:?}"),
        }
    }

    /// The file's extent map as text.
    pub(super) fn layout(&self, inode: InodeId) -> String {
        let show = |extent: FileExtent| {
            let (offset, end, slice) = (extent.offset, extent.end(), extent.slice.counter());
            format!("{offset}..{end}=x{slice}+{}", extent.slice_offset)
        };
        let extents: Vec<String> = self.map(inode, 0, SIZE_MAX).1.into_iter().map(show).collect();
        extents.join(" ")
    }
}

pub(super) fn stored(slice: SliceId, length: u32) -> NewSlice {
    let parts = vec![Some(ServerId(1)), Some(ServerId(2))];
    NewSlice::stored(slice, StorageClass::default(), length, parts)
}

#[test]
fn later_writes_replace_earlier_data() {
    let (mut shard, file) = Shard::with_file();
    let first = shard.write(file, 0, 100);
    let second = shard.write(file, 40, 20);
    assert_eq!(shard.layout(file), "0..40=x1+0 40..60=x2+0 60..100=x1+60");
    assert_eq!(
        shard.map(file, 50, 20).1,
        [
            FileExtent { offset: 50, length: 10, slice: second, slice_offset: 10 },
            FileExtent { offset: 60, length: 10, slice: first, slice_offset: 60 },
        ]
    );
    let third = shard.write(file, 30, 40);
    assert_eq!(shard.layout(file), "0..30=x1+0 30..70=x3+0 70..100=x1+70");
    assert_eq!(shard.state.slice_state(second), SliceState::Garbage);
    assert_eq!(shard.state.slice_state(first), SliceState::Live);
    let (attr, _, slices, end) = shard.map(file, 0, 200);
    assert_eq!((attr.size, attr.blocks, attr.mtime, end), (100, 1, WallTime(77), 200));
    assert_eq!(slices, [stored(first, 100), stored(third, 40)]);
}

#[test]
fn a_commit_sets_mtime_and_ctime_to_the_write_time() {
    let (mut shard, file) = Shard::with_file();
    shard.write(file, 0, 100);
    let written = shard.map(file, 0, 100).0;
    assert_eq!((written.mtime, written.ctime), (WallTime(77), WallTime(77)));
    // The writer's clock is behind that of the last change.
    shard.run(90, Op::Punch { inode: file, offset: 20, length: 30 }).expect("a hole");
    let slice = shard.grant(file, 1);
    let extent = FileExtent { offset: 0, length: 100, slice, slice_offset: 0 };
    let terms = CommitTerms::default();
    let (slices, extents) = (vec![stored(slice, 100)], vec![extent]);
    let written =
        attr(shard.run(95, Op::Commit { inode: file, slices, extents, mtime: WallTime(80), terms }));
    assert_eq!((written.mtime, written.ctime), (WallTime(80), WallTime(95)));
}

#[test]
fn a_truncated_range_reads_as_zeros_when_the_file_grows() {
    let (mut shard, file) = Shard::with_file();
    let slice = shard.write(file, 0, 4_000);
    assert_eq!(attr(shard.truncate(file, 1_000)).blocks, 2);
    assert_eq!(attr(shard.truncate(file, 9_000)).size, 9_000);
    assert_eq!(shard.layout(file), "0..1000=x1+0");
    assert_eq!(attr(shard.truncate(file, 0)).blocks, 0);
    assert_eq!((shard.layout(file), shard.state.slice_state(slice)), (String::new(), SliceState::Garbage));
}

#[test]
fn punching_a_hole_keeps_the_size_and_surrounding_data() {
    let (mut shard, file) = Shard::with_file();
    shard.write(file, 0, 100);
    let punched = shard.run(5, Op::Punch { inode: file, offset: 20, length: 30 });
    assert_eq!((attr(punched.clone()).size, attr(punched).mtime), (100, WallTime(5)));
    assert_eq!(shard.layout(file), "0..20=x1+0 50..100=x1+50");
    for (offset, length) in [(0, 0), (u64::MAX, 2), (SIZE_MAX, 1)] {
        assert_eq!(shard.run(5, Op::Punch { inode: file, offset, length }), Err(Refusal::Invalid));
    }
    shard.run(5, Op::Punch { inode: file, offset: 0, length: SIZE_MAX }).unwrap();
    assert_eq!(shard.layout(file), "");
}

/// Another client may have written past the new end since this one read the size.
#[test]
fn lengthen_never_truncates() {
    let (mut shard, file) = Shard::with_file();
    shard.write(file, 0, 100);
    let written = shard.map(file, 0, 100).0;
    for size in [0, 50, 100] {
        let kept = attr(shard.run(9, Op::Lengthen { inode: file, size }));
        assert_eq!(kept, written, "it is not shorter than {size}");
    }
    assert_eq!(shard.layout(file), "0..100=x1+0");
    let longer = attr(shard.run(9, Op::Lengthen { inode: file, size: 300 }));
    assert_eq!((longer.size, longer.blocks, longer.mtime), (300, written.blocks, WallTime(9)));
    assert!(longer.version > written.version);
    assert_eq!(shard.layout(file), "0..100=x1+0");
    assert_eq!(shard.run(9, Op::Lengthen { inode: file, size: SIZE_MAX + 1 }), Err(Refusal::Invalid));
    assert_eq!(shard.run(9, Op::Lengthen { inode: ROOT, size: 1 }), Err(Refusal::IsDirectory));
    assert_eq!(check(&shard.state), Ok(()));
}

#[test]
fn deleting_a_file_frees_its_extents_and_slices() {
    let mut shard = Shard::new(StateConfig::default());
    let (file, other) = (shard.file("f"), shard.file("g"));
    let slice = shard.write(file, 0, 100);
    shard.write(file, CHUNK_BYTES, 5);
    shard.run(3, Op::Link { inode: file, parent: ROOT, name: named("h") }).unwrap();
    shard.run(3, Op::Unlink { parent: ROOT, name: named("f"), expected: None }).unwrap();
    assert_eq!(shard.state.slice_state(slice), SliceState::Live);
    let mode = mooseng_core::namespace::RenameMode::Replace;
    let (source_name, target_name) = (named("g"), named("h"));
    let rename = Op::Rename {
        source_parent: ROOT,
        source_name,
        target_parent: ROOT,
        target_name,
        mode,
        expected: None,
    };
    shard.run(3, rename).unwrap();
    assert_eq!(shard.state.slice_state(slice), SliceState::Live, "a client may have it open");
    assert_eq!(shard.map(file, 0, 9).0.links, 0);
    shard.collect();
    assert_eq!(shard.state.data.garbage().count(), 2);
    assert_eq!(shard.state.extents().count(), 0);
    let slices: Vec<SliceId> = shard.state.data.garbage().map(|(slice, _)| slice).collect();
    let forget = CommandKind::ForgetSlices { slices };
    shard.apply(4, forget.clone());
    assert_eq!(shard.state.slice_state(slice), SliceState::Forgotten);
    assert_eq!(shard.apply(4, forget).reply, Reply::Done);
    assert_eq!(shard.map(other, 0, 9).1, []);
}

#[test]
fn a_session_commits_only_its_own_pending_slices() {
    let (mut shard, file) = Shard::with_file();
    let [one, two, three] = std::array::from_fn(|_| shard.grant(file, 1));
    let extent = |slice| FileExtent { offset: 0, length: 9, slice, slice_offset: 0 };
    shard.commit(file, vec![stored(one, 9)], vec![extent(one)]).unwrap();
    assert_eq!(shard.commit(file, vec![stored(one, 9)], vec![extent(one)]), Err(Refusal::NotPending));
    shard.run(1, Op::AbandonSlices { slices: vec![two] }).unwrap();
    assert_eq!(shard.run(1, Op::AbandonSlices { slices: vec![three, two] }), Err(Refusal::NotPending));
    assert_eq!(shard.commit(file, vec![stored(two, 9)], vec![extent(two)]), Err(Refusal::NotPending));
    assert_eq!(shard.state.slice_state(two), SliceState::Forgotten);
    let (before, sequence) = (shard.session, shard.sequence);
    let Reply::Session { session } =
        shard.apply(1, CommandKind::OpenSession { nonce: [2; 16], caches: false }).reply
    else {
        panic!("a session");
    };
    (shard.session, shard.sequence) = (session, 0);
    assert_eq!(shard.commit(file, vec![stored(three, 9)], vec![extent(three)]), Err(Refusal::NotPending));
    (shard.session, shard.sequence) = (before, sequence);
    shard.apply(1, CommandKind::ExpireSessions { sessions: vec![before] });
    assert_eq!(check(&shard.state), Ok(()));
    assert_eq!(shard.state.slice_state(three), SliceState::Forgotten);
    assert_eq!(shard.state.slice_state(three.plus(1).unwrap()), SliceState::Unknown);
}

#[test]
fn pending_slices_are_limited_per_session() {
    let mut shard = Shard::new(StateConfig { pending_max: 5, ..Default::default() });
    let file = shard.file("f");
    let first = shard.grant(file, 3);
    assert_eq!(shard.run(1, Op::GrantSlices { inode: file, count: 3 }), Err(Refusal::TooManyPending));
    for count in [0, 257] {
        assert_eq!(shard.run(1, Op::GrantSlices { inode: file, count }), Err(Refusal::Invalid));
    }
    shard.run(1, Op::AbandonSlices { slices: vec![first.plus(2).unwrap()] }).unwrap();
    assert_eq!(shard.grant(file, 3), first.plus(3).unwrap(), "slice ids are never reused");
    assert_eq!(shard.run(1, Op::GrantSlices { inode: ROOT, count: 1 }), Err(Refusal::IsDirectory));
    let gone = InodeId::from_raw(999).unwrap();
    assert_eq!(shard.run(1, Op::GrantSlices { inode: gone, count: 1 }), Err(Refusal::Stale));
}

#[test]
fn an_invalid_commit_is_refused() {
    let (mut shard, file) = Shard::with_file();
    let slice = shard.grant(file, 2);
    let other = slice.plus(1).unwrap();
    let foreign = SliceId::new(0, Slot::new(4_000).unwrap(), 1).unwrap();
    let extent = FileExtent { offset: 0, length: 10, slice, slice_offset: 0 };
    let info = stored(slice, 10);
    let server = |server| Some(ServerId(server));
    let invalid: [(Vec<NewSlice>, Vec<FileExtent>); 11] = [
        (vec![info.clone()], vec![]),
        (vec![], vec![extent]),
        (vec![info.clone(), stored(other, 10)], vec![extent]),
        (vec![info.clone(), info.clone()], vec![extent]),
        (vec![info.clone()], vec![FileExtent { length: 0, ..extent }]),
        (vec![info.clone()], vec![FileExtent { slice_offset: 1, ..extent }]),
        (vec![info.clone()], vec![FileExtent { offset: CHUNK_BYTES - 9, ..extent }]),
        (vec![info.clone()], vec![FileExtent { offset: SIZE_MAX - 9, ..extent }]),
        (vec![stored(foreign, 10)], vec![FileExtent { slice: foreign, ..extent }]),
        (vec![NewSlice { parts: vec![server(1)], ..info.clone() }], vec![extent]),
        (vec![NewSlice { parts: vec![server(1), server(1)], ..info.clone() }], vec![extent]),
    ];
    for (slices, extents) in invalid {
        assert_eq!(
            shard.commit(file, slices.clone(), extents.clone()),
            Err(Refusal::Invalid),
            "{slices:?} {extents:?}"
        );
    }
    let short = NewSlice { parts: vec![server(1), None], ..info.clone() };
    assert_eq!(shard.commit(file, vec![short], vec![extent]), Err(Refusal::NoSpace));
    let absent = NewSlice { parts: vec![None, None], ..info.clone() };
    assert_eq!(shard.commit(file, vec![absent], vec![extent]), Err(Refusal::NotStored));
    let three: StorageClass = "copies=3".parse().unwrap();
    let deficit = NewSlice { class: three, parts: vec![server(1), None, server(2)], ..info };
    shard.commit(file, vec![deficit], vec![extent]).unwrap();
    assert_eq!(shard.map(file, 0, 9).2[0].parts, [server(1), None, server(2)]);
}

#[test]
fn later_extents_of_a_commit_replace_earlier_ones() {
    let (mut shard, file) = Shard::with_file();
    let first = shard.grant(file, 2);
    let second = first.plus(1).unwrap();
    let extent = |offset, length, slice, slice_offset| FileExtent { offset, length, slice, slice_offset };
    let extents = vec![extent(0, 10, first, 0), extent(0, 20, second, 0), extent(5, 5, first, 5)];
    shard.commit(file, vec![stored(first, 10), stored(second, 20)], extents).unwrap();
    assert_eq!(shard.layout(file), "0..5=x2+0 5..10=x1+5 10..20=x2+10");
    let (covered, over) = (shard.grant(file, 1), shard.grant(file, 1));
    let extents = vec![extent(0, 10, covered, 0), extent(0, 20, over, 0)];
    shard.commit(file, vec![stored(covered, 10), stored(over, 20)], extents).unwrap();
    assert_eq!(
        (shard.layout(file).as_str(), shard.state.slice_state(covered)),
        ("0..20=x4+0", SliceState::Garbage)
    );
}

#[test]
fn extents_are_limited_per_commit_but_not_per_file() {
    let mut shard = Shard::new(StateConfig { commit_extents_max: 2, ..Default::default() });
    let file = shard.file("f");
    shard.write(file, 0, 10_000);
    for round in 0..40 {
        let first = shard.grant(file, 50);
        for number in 0..50 {
            let (offset, slice) = ((round * 50 + number) * 5, first.plus(number).unwrap());
            let extents = vec![FileExtent { offset, length: 2, slice, slice_offset: 0 }];
            let (slices, terms) = (vec![stored(slice, 2)], CommitTerms::default());
            shard.run_unchecked(2, Op::Commit { inode: file, slices, extents, mtime: WallTime(77), terms });
        }
    }
    assert_eq!(shard.state.data.extents.len(), 4_000);
    let slice = shard.grant(file, 1);
    let extents =
        |count: u64| (0..count).map(|at| FileExtent { offset: at * 9, length: 3, slice, slice_offset: 0 });
    let slices = vec![stored(slice, 3)];
    assert_eq!(shard.commit(file, slices.clone(), extents(3).collect()), Err(Refusal::Invalid));
    shard.commit(file, slices, extents(2).collect()).unwrap();
}

#[test]
fn an_append_goes_to_the_current_end_of_the_file() {
    let (mut shard, file) = Shard::with_file();
    shard.write(file, 0, 10);
    let append = |shard: &mut Shard, at: u64, length: u32| {
        let slice = shard.grant(file, 1);
        let extents = vec![FileExtent { offset: at, length, slice, slice_offset: 0 }];
        let terms = CommitTerms { append: true, ..CommitTerms::default() };
        let slices = vec![stored(slice, length)];
        shard.run(2, Op::Commit { inode: file, slices, extents, mtime: WallTime(1), terms })
    };
    assert_eq!(attr(append(&mut shard, 4, 5)).size, 15, "its client thought that the file ends at 4");
    assert_eq!(shard.layout(file), "0..10=x1+0 10..15=x2+0");
    shard.truncate(file, CHUNK_BYTES - 2).unwrap();
    assert_eq!(attr(append(&mut shard, 15, 6)).size, CHUNK_BYTES + 4);
    assert_eq!(shard.layout(file), "0..10=x1+0 10..15=x2+0 67108862..67108864=x3+0 67108864..67108868=x3+2");
    shard.truncate(file, SIZE_MAX - 1).unwrap();
    assert_eq!(append(&mut shard, 0, 2), Err(Refusal::Invalid));
}

#[test]
fn a_commit_can_require_a_version_and_clear_set_id_bits() {
    let (mut shard, file) = Shard::with_file();
    shard.write(file, 0, 10);
    let change = AttrChange { mode: Some(0o6775), ..AttrChange::default() };
    let known = attr(shard.run(2, Op::SetAttr { inode: file, change }));
    let slice = shard.grant(file, 1);
    let commit = |version| Op::Commit {
        inode: file,
        slices: vec![stored(slice, 3)],
        extents: vec![FileExtent { offset: 0, length: 3, slice, slice_offset: 0 }],
        mtime: WallTime(1),
        terms: CommitTerms { version: Some(version), clear_set_id: true, ..CommitTerms::default() },
    };
    assert_eq!(shard.run(2, commit(known.version - 2)), Err(Refusal::Conflict));
    assert_eq!(shard.run(2, commit(known.version + 1)), Err(Refusal::Conflict));
    assert_eq!(attr(shard.run(2, commit(known.version - 1))).mode, 0o775);
}

#[test]
fn each_change_of_the_contents_fences_a_late_commit() {
    let changes: [fn(InodeId) -> Op; 3] = [
        |inode| Op::SetAttr { inode, change: AttrChange { size: Some(10), ..AttrChange::default() } },
        |inode| Op::Punch { inode, offset: 0, length: 1 },
        |inode| Op::Lengthen { inode, size: 11 },
    ];
    for change in changes {
        let (mut shard, file) = Shard::with_file();
        shard.write(file, 0, 10);
        let changed = attr(shard.run(2, change(file)));
        let slice = shard.grant(file, 1);
        let commit = Op::Commit {
            inode: file,
            slices: vec![stored(slice, 3)],
            extents: vec![FileExtent { offset: 0, length: 3, slice, slice_offset: 0 }],
            mtime: WallTime(1),
            terms: CommitTerms { version: Some(changed.version - 1), ..CommitTerms::default() },
        };
        assert_eq!(shard.run(2, commit), Err(Refusal::Conflict));
    }
}

#[test]
fn a_long_map_is_paginated() {
    let (mut shard, file) = Shard::with_file();
    let many = EXTENTS_MAX as u64 + 3;
    for number in 0..many {
        shard.write(file, number * 20, 10);
    }
    let (_, extents, slices, end) = shard.map(file, 5, SIZE_MAX);
    assert_eq!((extents.len(), slices.len(), end), (EXTENTS_MAX, EXTENTS_MAX, EXTENTS_MAX as u64 * 20));
    let (_, rest, _, end) = shard.map(file, end, SIZE_MAX - end);
    assert_eq!((rest.len(), end), (3, SIZE_MAX));
    assert_eq!((shard.map(file, 10, 5).1, shard.map(file, 10, 0).1), (vec![], vec![]));
}

#[test]
fn only_new_inodes_inherit_a_storage_class() {
    let mut shard = Shard::new(StateConfig::default());
    let class = "ec=4+2,strict".parse().unwrap();
    let early = shard.file("early");
    assert_eq!(attr(shard.run(4, Op::SetClass { inode: ROOT, class })).class, class);
    let late = shard.file("late");
    let class_of = |shard: &Shard, inode| shard.state.attr(inode).unwrap().class;
    assert_eq!((class_of(&shard, early), class_of(&shard, late)), (StorageClass::default().into(), class));
    let mkdir = Op::Mkdir { parent: ROOT, name: named("d"), mode: 0o755, umasked: 0, uid: 1, gid: 1 };
    assert_eq!(attr(shard.run(4, mkdir)).class, class);
    let set = attr(shard.run(5, Op::SetClass { inode: early, class }));
    assert_eq!((set.class, set.ctime), (class, WallTime(5)));
}

#[test]
fn move_part_is_a_compare_and_swap() {
    let (mut shard, file) = Shard::with_file();
    let slice = shard.write(file, 0, 10);
    let server = |server: u64| Some(ServerId(server));
    let moved = |index, source, target| CommandKind::MovePart { slice, index, source, target };
    let conflict = Reply::Refused(Refusal::Conflict);
    assert_eq!(shard.apply(1, moved(0, server(2), server(3))).reply, conflict);
    assert_eq!(shard.apply(1, moved(0, server(1), server(2))).reply, conflict, "the other part is there");
    assert_eq!(shard.apply(1, moved(2, server(1), server(3))).reply, Reply::Refused(Refusal::Invalid));
    assert_eq!(shard.apply(1, moved(0, server(1), None)).reply, Reply::Done);
    assert_eq!(shard.apply(1, moved(0, None, server(3))).reply, Reply::Done);
    assert_eq!(shard.state.data.slice(slice).unwrap().parts, [server(3), server(2)]);
    shard.truncate(file, 0).unwrap();
    assert_eq!(shard.apply(1, moved(0, server(3), server(4))).reply, conflict);
    assert_eq!(check(&shard.state), Ok(()));
}

#[test]
fn chunk_servers_register_and_retire() {
    let mut shard = Shard::new(StateConfig::default());
    let register = |server, address: &str, rack: &str| CommandKind::RegisterServer {
        server: ServerId(server),
        process: ServerId(server),
        kind: Default::default(),
        address: address.into(),
        rack: rack.into(),
    };
    assert_eq!(shard.apply(1, register(4, "a:1", "")).reply, Reply::Done);
    assert_eq!(shard.apply(1, register(4, "a:2", "left")).reply, Reply::Done);
    let record = shard.state.disks.get(ServerId(4)).unwrap();
    assert_eq!((&*record.address, &*record.rack), ("a:2", "left"));
    let long = "x".repeat(201);
    for invalid in
        [register(0, "a:1", ""), register(5, "", ""), register(5, &long, ""), register(5, "a:1", &long)]
    {
        assert_eq!(shard.apply(1, invalid).reply, Reply::Refused(Refusal::Invalid));
    }
    shard.apply(
        1,
        CommandKind::ServerMode { server: ServerId(4), change: crate::command::ModeChange::RetireByForce },
    );
    assert_eq!(shard.state.disks.all().count(), 0);
}

/// Maps each byte of a file to its slice and slice offset.
#[derive(Default)]
struct ByteModel {
    bytes: BTreeMap<u64, (SliceId, u32)>,
    size: u64,
}

impl ByteModel {
    fn overlay(&mut self, extent: &FileExtent) {
        for index in 0..extent.length {
            self.bytes.insert(extent.offset + u64::from(index), (extent.slice, extent.slice_offset + index));
        }
        self.size = self.size.max(extent.end());
    }

    fn clear(&mut self, from: u64, to: u64) {
        self.bytes.retain(|at, _| !(from..to).contains(at));
    }
}

/// A random offset on either side of a chunk boundary.
fn offset(rng: &mut ChaCha8Rng) -> u64 {
    CHUNK_BYTES - 40 + rng.below(80)
}

/// One or more slices with unordered, overlapping extents.
fn random_commit(rng: &mut ChaCha8Rng, shard: &mut Shard, file: InodeId) -> (Vec<NewSlice>, Vec<FileExtent>) {
    let count = rng.between(1, 3) as u32;
    let first = shard.grant(file, count);
    let (mut slices, mut extents) = (Vec::new(), Vec::new());
    for slice in (0..u64::from(count)).map(|index| first.plus(index).unwrap()) {
        let length = rng.between(1, 24) as u32;
        slices.push(stored(slice, length));
        for _ in 0..rng.between(1, 2) {
            let offset = offset(rng);
            let length_max = if offset < CHUNK_BYTES { CHUNK_BYTES - offset } else { 24 } as u32;
            let slice_offset = rng.below(u64::from(length)) as u32;
            let length = (length - slice_offset).min(length_max);
            extents.push(FileExtent { offset, length, slice, slice_offset });
        }
    }
    (slices, extents)
}

fn compare(shard: &Shard, file: InodeId, bytes: &ByteModel, (from, to): (u64, u64)) {
    let (attr, extents, slices, end) = shard.map(file, from, to - from);
    assert_eq!((attr.size, end), (bytes.size, to));
    assert_eq!(attr.blocks, (bytes.bytes.len() as u64).div_ceil(512));
    let mut seen = ByteModel::default();
    extents.iter().for_each(|extent| seen.overlay(extent));
    let expected: BTreeMap<u64, (SliceId, u32)> =
        bytes.bytes.range(from..to).map(|(at, of)| (*at, *of)).collect();
    assert_eq!(seen.bytes, expected);
    assert!(extents.iter().all(|extent| slices.iter().any(|info| info.slice == extent.slice)));
    assert!(slices.iter().all(|info| extents.iter().any(|extent| info.slice == extent.slice)));
}

#[test]
fn random_operations_match_a_per_byte_model() {
    for seed in 0..25 {
        let mut rng = random::stream(seed, "extents", 0, 0);
        let mut shard = Shard::new(StateConfig::default());
        shard.deleted_max = [u32::MAX, 1, 3, 8, 4_096][seed as usize % 5];
        let file = shard.file("f");
        let mut bytes = ByteModel::default();
        for _ in 0..120 {
            let (from, to) = (offset(&mut rng), offset(&mut rng));
            if rng.chance(200_000) {
                shard.apply(1, CommandKind::DeleteCut { first: None });
            }
            match rng.below(8) {
                0 => {
                    shard.truncate(file, from).unwrap();
                    bytes.clear(from, u64::MAX);
                    bytes.size = from;
                }
                1 if from < to => {
                    shard.run(1, Op::Punch { inode: file, offset: from, length: to - from }).unwrap();
                    bytes.clear(from, to);
                }
                _ => {
                    let (slices, extents) = random_commit(&mut rng, &mut shard, file);
                    shard.commit(file, slices, extents.clone()).unwrap();
                    extents.iter().for_each(|extent| bytes.overlay(extent));
                }
            }
            compare(&shard, file, &bytes, (from.min(to), from.max(to)));
            compare(&shard, file, &bytes, (0, 2 * CHUNK_BYTES));
        }
        shard.delete_all();
        compare(&shard, file, &bytes, (0, 2 * CHUNK_BYTES));
        let live = shard.state.data.slices_from(None).count();
        let seen: std::collections::BTreeSet<SliceId> =
            bytes.bytes.values().map(|(slice, _)| *slice).collect();
        assert_eq!(live, seen.len(), "seed {seed}");
    }
}

#[test]
fn two_replicas_grant_the_same_slice_ids() {
    let grant = |state: &mut crate::State, inode| {
        let op = Op::GrantSlices { inode, count: 2 };
        let slot = op.slot();
        let (session, sequence, low_water) = (SessionId(1), 50, 1);
        let index = state.applied() + 1;
        apply(
            state,
            index,
            &command(
                1,
                CommandKind::Mutate {
                    session,
                    sequence,
                    low_water,
                    slot,
                    op,
                    caller: Caller::ROOT,
                    plan: None,
                },
            ),
        )
        .reply
    };
    let (mut shard, file) = Shard::with_file();
    shard.write(file, 0, 5);
    let mut other = shard.state.clone();
    assert_eq!(grant(&mut shard.state, file), grant(&mut other, file));
    assert_eq!(shard.state.hash(), other.hash());
}
