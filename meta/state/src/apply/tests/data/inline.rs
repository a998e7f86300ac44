//! Tests of inline slices, which act like other slices until a worker stores them or their last extent is
//! removed.

use super::{Shard, attr, named, stored};
use crate::command::{CommandKind, Reply};
use crate::data::inline_budget::drop_bytes;
use crate::exports;
use crate::exports::ExportCommand;
use crate::image::{image, restore};
use crate::{INLINE_RECORD_BYTES, SliceState, StateConfig, check};
use bytes::Bytes;
use mooseng_core::capability::Key;
use mooseng_core::export::{Export, ExportRule};
use mooseng_core::extent::INLINE_BYTES_MAX;
use mooseng_core::history::View;
use mooseng_core::id::{InodeId, SliceId, Slot};
use mooseng_core::namespace::{Caller, CommitTerms, FileExtent, InlinePlace, NewSlice, Op, Outcome, Refusal};
use mooseng_core::time::WallTime;

fn inline(slice: SliceId, bytes: &'static [u8]) -> NewSlice {
    let info = stored(slice, bytes.len() as u32);
    NewSlice { parts: Vec::new(), inline: Bytes::from_static(bytes), ..info }
}

impl Shard {
    fn write_inline(&mut self, inode: InodeId, offset: u64, bytes: &'static [u8]) -> SliceId {
        let slice = self.grant(inode, 1);
        let extent = FileExtent { offset, length: bytes.len() as u32, slice, slice_offset: 0 };
        let written = self.commit(inode, vec![inline(slice, bytes)], vec![extent]);
        assert!(written.is_ok(), "{written:?}");
        slice
    }

    /// Stores inline slices back to back in a new slice.
    fn store(&mut self, inode: InodeId, slices: &[SliceId], length: u32) -> (SliceId, Outcome) {
        let (target, mut offset) = (self.grant(inode, 1), 0);
        let place = |inline: &SliceId| {
            let place = InlinePlace { inline: *inline, offset };
            offset += self.state.data.slice(*inline).map_or(5, |info| info.length);
            place
        };
        let places = slices.iter().map(place).collect();
        (target, self.run(3, Op::StoreInline { slice: stored(target, length), places }))
    }
}

/// Two files that share five bytes. The first has five more: `0..5=x1+0 5..10=x2+0`.
fn two_files() -> (Shard, [InodeId; 2], [SliceId; 2]) {
    let mut shard = Shard::new(StateConfig::default());
    let files = [shard.file("f"), shard.file("g")];
    let slices = [shard.write_inline(files[0], 0, b"hello"), shard.write_inline(files[0], 5, b"world")];
    let copy = Op::CopyRange {
        source: files[0],
        source_view: View::Live,
        source_offset: 0,
        inode: files[1],
        offset: 100,
        length: 5,
    };
    shard.run(2, copy).expect("it refers to the same slice");
    (shard, files, slices)
}

#[test]
fn the_map_of_a_file_has_the_bytes_of_inline_slices() {
    let (shard, [file, _], slices) = two_files();
    let (attr, extents, infos, _) = shard.map(file, 0, 20);
    assert_eq!((attr.size, extents.len()), (10, 2));
    assert_eq!(infos, [inline(slices[0], b"hello"), inline(slices[1], b"world")]);
    assert_eq!(shard.state.slice_state(slices[0]), SliceState::Inline);
    assert_eq!(shard.state.data.slices_from(None).count(), 0, "no slice is on chunk servers");
    assert_eq!((shard.state.data.usage().stored, shard.state.data.usage().inline), (0, 10));
    assert_eq!(check(&shard.state), Ok(()));
}

#[test]
fn inline_bytes_are_limited_per_map_reply() {
    static PAGES: [u8; 40 << 10] = [7; 40 << 10];
    let (mut shard, file) = Shard::with_file();
    let length = PAGES.len() as u64;
    (0..5).for_each(|number| _ = shard.write_inline(file, number * length, &PAGES));
    // Several extents refer to the first slice, but a reply has its bytes only once.
    shard
        .run(
            2,
            Op::CopyRange {
                source: file,
                source_view: View::Live,
                source_offset: 0,
                inode: file,
                offset: 5 * length,
                length,
            },
        )
        .unwrap();
    shard
        .run(
            2,
            Op::CopyRange {
                source: file,
                source_view: View::Live,
                source_offset: 0,
                inode: file,
                offset: length,
                length,
            },
        )
        .unwrap();
    let (_, extents, infos, end) = shard.map(file, 0, 9 * length);
    assert_eq!((extents.len(), infos.len(), end), (4, 3, 4 * length));
    let (_, extents, infos, end) = shard.map(file, end, 5 * length);
    assert_eq!((extents.len(), infos.len(), end), (2, 2, 9 * length));
}

#[test]
fn an_inline_slice_is_freed_with_its_last_extent() {
    let (mut shard, [file, copy], slices) = two_files();
    let newer = shard.write_inline(file, 0, b"HELLO");
    assert_eq!(shard.state.slice_state(slices[0]), SliceState::Inline, "the copy refers to it");
    shard.truncate(copy, 0).unwrap();
    assert_eq!(shard.state.slice_state(slices[0]), SliceState::Forgotten);
    shard.write(file, 0, 10);
    assert_eq!(shard.state.slice_state(newer), SliceState::Forgotten);
    assert_eq!((shard.state.data.inline_memory(), shard.state.data.garbage_count()), (0, 0));
    assert_eq!(check(&shard.state), Ok(()));
}

#[test]
fn storing_an_inline_slice_redirects_all_its_extents() {
    let (mut shard, [file, copy], slices) = two_files();
    let version = shard.state.attr(file).unwrap().version;
    // Before the store, punch a hole in one slice and overwrite another.
    shard.run(2, Op::Punch { inode: file, offset: 2, length: 1 }).unwrap();
    let gone = shard.write_inline(file, 20, b"early");
    let late = shard.write_inline(file, 20, b"later");
    assert_eq!(shard.state.data.inline_memory(), 15 + 3 * INLINE_RECORD_BYTES);
    let (target, done) = shard.store(file, &[slices[0], gone, slices[1]], 15);
    assert!(done.is_ok(), "{done:?}");
    let (number, late_number) = (target.counter(), late.counter());
    let expected = format!("0..2=x{number}+0 3..5=x{number}+3 5..10=x{number}+10 20..25=x{late_number}+0");
    assert_eq!(shard.layout(file), expected);
    assert_eq!(shard.layout(copy), format!("100..105=x{number}+0"));
    assert_eq!(slices.map(|slice| shard.state.slice_state(slice)), [SliceState::Forgotten; 2]);
    assert_eq!(shard.state.slice_state(target), SliceState::Live);
    assert_eq!(shard.state.attr(file).unwrap().version, version + 3, "only the writes changed the file");
    assert_eq!(check(&shard.state), Ok(()));
}

#[test]
fn an_unused_target_slice_becomes_garbage() {
    let (mut shard, [file, copy], slices) = two_files();
    shard.truncate(file, 0).unwrap();
    shard.truncate(copy, 0).unwrap();
    let (target, done) = shard.store(file, &slices, 10);
    assert!(done.is_ok(), "{done:?}");
    assert_eq!(shard.state.slice_state(target), SliceState::Garbage);
}

#[test]
fn an_invalid_inline_slice_is_refused() {
    let (mut shard, [file, _], slices) = two_files();
    let slice = shard.grant(file, 1);
    let extents = vec![FileExtent { offset: 0, length: 1, slice, slice_offset: 0 }];
    static LONG: [u8; INLINE_BYTES_MAX as usize + 1] = [7; INLINE_BYTES_MAX as usize + 1];
    let short = inline(slice, b"hello");
    let invalid = [
        inline(slice, b""),
        inline(slice, &LONG),
        NewSlice { length: 6, ..short.clone() },
        NewSlice { inline: short.inline.clone(), ..stored(slice, 5) },
    ];
    for info in invalid {
        assert_eq!(
            shard.commit(file, vec![info.clone()], extents.clone()),
            Err(Refusal::Invalid),
            "{info:?}"
        );
    }
    let compact = Op::Compact {
        inode: file,
        replaced: extents.clone(),
        slices: vec![short.clone()],
        extents: extents.clone(),
    };
    assert_eq!(shard.run(2, compact), Err(Refusal::Invalid));
    let foreign = SliceId::new(0, Slot::new(4_000).unwrap(), 1).unwrap();
    let place = |inline| InlinePlace { inline, offset: 0 };
    let store = |slice, places| Op::StoreInline { slice, places };
    assert_eq!(shard.run(2, store(short, vec![place(slices[0])])), Err(Refusal::Invalid));
    assert_eq!(shard.run(2, store(stored(slice, 5), vec![])), Err(Refusal::Invalid));
    assert_eq!(shard.run(2, store(stored(slice, 5), vec![place(foreign)])), Err(Refusal::Invalid));
    assert_eq!(shard.run(2, store(stored(slices[0], 5), vec![place(slices[1])])), Err(Refusal::NotPending));
    // An inline slice that does not fit in the target stays inline.
    shard.run(2, store(stored(slice, 4), vec![place(slices[0])])).unwrap();
    assert_eq!(shard.state.slice_state(slices[0]), SliceState::Inline);
    assert_eq!(check(&shard.state), Ok(()));
}

/// The leader strips a commit's inline bytes when it has no memory for them: see `inline_budget::drop_bytes`.
#[test]
fn a_retry_gets_the_first_outcome_with_or_without_inline_bytes() {
    for is_first in [false, true] {
        let (mut shard, file) = Shard::with_file();
        let slice = shard.grant(file, 1);
        let extents = vec![FileExtent { offset: 0, length: 5, slice, slice_offset: 0 }];
        let (mtime, terms) = (WallTime(1), CommitTerms::default());
        let whole = Op::Commit { inode: file, slices: vec![inline(slice, b"hello")], extents, mtime, terms };
        let mut empty = whole.clone();
        drop_bytes(&mut empty);
        let (session, sequence) = (shard.session, shard.sequence + 1);
        let mut attempt = |op: Op| {
            let (slot, low_water, caller) = (op.slot(), sequence, Caller::ROOT);
            shard
                .apply(3, CommandKind::Mutate { session, sequence, low_water, slot, op, caller, plan: None })
                .reply
        };
        let (first, second) = if is_first { (empty, whole) } else { (whole, empty) };
        let outcome = attempt(first);
        assert_eq!(attempt(second), outcome, "the commit executes once");
        let expected = if is_first { SliceState::Pending(session) } else { SliceState::Inline };
        assert_eq!(shard.state.slice_state(slice), expected, "{outcome:?}");
    }
}

#[test]
fn a_removed_file_leaves_no_inline_slice() {
    let (mut shard, _, _) = two_files();
    for name in ["f", "g"] {
        shard.run(3, Op::Unlink { parent: InodeId::ROOT, name: named(name), expected: None }).unwrap();
    }
    shard.collect();
    let file =
        attr(shard.run(
            4,
            Op::Create { parent: InodeId::ROOT, name: named("h"), mode: 0, umasked: 0, uid: 0, gid: 0 },
        ));
    assert_eq!((file.size, shard.state.data.inline_memory()), (0, 0));
    assert_eq!(check(&shard.state), Ok(()));
}

#[test]
fn storing_inline_slices_keeps_the_state_consistent() {
    let (mut shard, [file, _], slices) = two_files();
    let slice = stored(shard.grant(file, 1), 10);
    let places = [(slices[0], 0), (slices[1], 5)].map(|(inline, offset)| InlinePlace { inline, offset });
    shard.run_unchecked(3, Op::StoreInline { slice, places: places.into() });
    assert_eq!(check(&shard.state), Ok(()));
}

#[test]
fn copies_cannot_multiply_the_extents_of_an_inline_slice() {
    let (mut shard, [source, inode], _) = two_files();
    let copy = |number: u64| Op::CopyRange {
        source,
        source_view: View::Live,
        source_offset: 0,
        inode,
        offset: number * 10,
        length: 5,
    };
    let refused = (0..200).find_map(|number| shard.run(2, copy(number)).err());
    assert_eq!(refused, Some(Refusal::Unsupported));
}

/// Stores two slices of a file, of which one is deleted during the job. Returns whether the result is mixed.
fn is_mixed_after_a_deletion(before: impl Fn(&mut Shard), between: impl Fn(&mut Shard)) -> bool {
    let (mut shard, file) = Shard::with_file();
    before(&mut shard);
    let slices = [shard.write_inline(file, 0, b"hello"), shard.write_inline(file, 5, b"world")];
    between(&mut shard);
    shard.truncate(file, 5).unwrap();
    let (target, _) = shard.store(file, &slices, 10);
    assert_eq!(check(&shard.state), Ok(()));
    shard.state.is_mixed_for(file, target)
}

#[test]
fn a_deleted_slice_may_be_of_any_file_unless_its_job_began_after_the_first_export() {
    let grant = |shard: &mut Shard| {
        let (principal, rule) = ("mount/a.1".parse().unwrap(), ExportRule::default());
        let export = Export {
            principal,
            root: InodeId::ROOT,
            path: "/".into(),
            rule,
            classes: Vec::new(),
            broker: None,
        };
        for command in
            [ExportCommand::RotateKeys { epoch: 1, key: Key([1; 32]) }, ExportCommand::Grant(export)]
        {
            assert_eq!(exports::apply(&mut shard.state, &command), Reply::Done);
        }
    };
    assert!(is_mixed_after_a_deletion(|_| {}, |_| {}));
    assert!(is_mixed_after_a_deletion(|_| {}, grant));
    assert!(!is_mixed_after_a_deletion(grant, |_| {}));
}

#[test]
fn a_slice_is_mixed_for_the_files_that_never_had_all_of_it() {
    let (mut shard, [file, copy], [hello, world]) = two_files();
    let copy_range = |source, source_offset, inode, length| Op::CopyRange {
        source,
        source_view: View::Live,
        source_offset,
        inode,
        offset: 200,
        length,
    };
    let mixed = |shard: &Shard, slice| [file, copy].map(|inode| shard.state.is_mixed_for(inode, slice));
    shard.run(2, copy_range(file, 6, copy, 4)).unwrap();
    assert_eq!([mixed(&shard, hello), mixed(&shard, world)], [[false, false], [false, true]]);
    shard.run(2, copy_range(copy, 200, file, 2)).unwrap();
    let [hello, world] = [hello, world].map(|slice| shard.store(file, &[slice], 5).0);
    shard.state = restore(image(&shard.state)).unwrap();
    assert_eq!([mixed(&shard, hello), mixed(&shard, world)], [[false, false], [false, true]]);
    [file, copy].into_iter().for_each(|inode| _ = shard.truncate(inode, 0));
    assert_eq!((shard.state.data.slice_marks.len(), check(&shard.state)), (0, Ok(())));
}
