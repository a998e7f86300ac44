//! Damages a state and its parts, and checks the findings.

use super::findings::FileSearch;
use super::parts::PartTable;
use super::{DamagedSlice, FindingKind, Findings, PartFault};
use mooseng_core::cross_checksum::SliceDigest;
use mooseng_core::id::{InodeId, PartId, ServerId, SessionId};
use mooseng_core::namespace::{Answer, Op};
use mooseng_meta_state::fixtures::{create, mutate, name, overwrite, with_file};
use mooseng_meta_state::{State, defects};
use mooseng_net::proto::chunk::{PartEntry, PartOutcome, ReportBadReply};

fn mkdir(state: &mut State, parent: InodeId, directory: &str) -> InodeId {
    let op = Op::Mkdir { parent, name: name(directory), mode: 0o755, umasked: 0, uid: 0, gid: 0 };
    let Ok(Answer::Attr(attr)) = mutate(state, SessionId(1), op) else {
        panic!("{directory} is not created")
    };
    attr.inode
}

/// Each finding as `kind path: text`.
fn lines(state: &State, damaged: &[DamagedSlice]) -> Vec<String> {
    let mut findings = Findings::default();
    findings.add_defects(defects(state));
    let mut search = FileSearch::new(findings, damaged, &[]);
    search.visit(state);
    let findings = search.finish().listed.into_iter().map(|finding| {
        let path = String::from_utf8(finding.path.unwrap_or_default()).unwrap();
        format!("{} {path}: {}", finding.kind.name(), finding.text)
    });
    findings.collect()
}

#[test]
fn each_defect_of_the_metadata_is_found_with_its_path() {
    let (mut state, file) = with_file();
    let directory = mkdir(&mut state, InodeId::ROOT, "d");
    let [linked, gone, short] = ["linked", "gone", "short"].map(|file| create(&mut state, directory, file));
    let [slice, _] = [file, short].map(|file| overwrite(&mut state, file));
    let outer = mkdir(&mut state, InodeId::ROOT, "outer");
    let inner = mkdir(&mut state, outer, "inner");
    assert_eq!(lines(&state, &[]), [""; 0]);

    state.namespace.change_inode(&linked, |inode| inode.links = 2);
    state.namespace.remove_inode(gone);
    state.namespace.change_inode(&short, |inode| inode.set_size(50));
    state.data.lose_record(slice);
    // Moves `outer` into its own subdirectory.
    let (mut key, _) = state.find(InodeId::ROOT, &name("outer")).unwrap();
    let entry = state.namespace.remove_entry(&key).unwrap();
    key.directory = inner;
    state.namespace.insert_entry(key, entry);
    let found = lines(&state, &[]);
    for (start, end) in [
        ("metadata /d/linked: ", "a file with 1 names has 2 links"),
        ("metadata /d: \"gone\"", "dangling entry"),
        ("metadata /d/short: ", "extends past the end of the file"),
        ("metadata /file: ", "the slice is not live"),
        ("metadata /: ", "1 subdirectories, but 4 links"),
        ("metadata : ", "1 subdirectories, but 2 links"),
        ("metadata : ", "4 directories, but 2 are reachable from the root"),
    ] {
        assert!(found.iter().any(|line| line.starts_with(start) && line.ends_with(end)), "{end}: {found:#?}");
    }
}

#[test]
fn faults_of_parts_are_grouped_by_file_server_and_backup() {
    let (mut state, _) = with_file();
    let (one, two) = (ServerId(1), ServerId(2));
    let cases = [
        ("lost", false, vec![(0, PartFault::Damaged(one)), (1, PartFault::Unreachable(two))]),
        ("weak", false, vec![(0, PartFault::Missing(one))]),
        ("waiting", false, vec![(1, PartFault::Unreachable(two))]),
        ("removed", true, vec![(1, PartFault::Unassigned)]),
    ];
    let damaged = cases.map(|(file, is_held, faults)| {
        let file = create(&mut state, InodeId::ROOT, file);
        let slice = overwrite(&mut state, file);
        DamagedSlice { info: state.data.slice(slice).unwrap(), first_id: slice, is_held, faults }
    });
    let expected = [
        "unreadable /lost: 100 bytes cannot be read; at offset 0, part 0 is damaged on server 1, part 1 is on server \
         2, which does not answer",
        "degraded /weak: 100 bytes lack redundancy; at offset 0, part 0 is missing on server 1",
        "backup : slices with faults that only a backup needs: 1; unreadable: 0",
        "server : chunk server 2 does not answer; parts not checked: 2",
    ];
    assert_eq!(lines(&state, &damaged), expected);
    assert!(FindingKind::Unreadable.is_error() && !FindingKind::Degraded.is_error());
}

#[test]
fn a_part_counts_only_on_its_server_and_with_its_length() {
    let (mut state, file) = with_file();
    let slice = overwrite(&mut state, file);
    let entry = |index, length, damaged| PartEntry {
        slice: slice.raw(),
        index,
        length,
        incarnation: 1,
        damaged,
        ..Default::default()
    };
    let (mut table, part) = (PartTable::new(&state, &[slice.slot()].into()), |index| PartId { slice, index });
    assert_eq!(table.enter(&state, ServerId(1), &[entry(0, 100, false), entry(1, 100, false)]), [part(0)]);
    table.mark_intact(part(0));
    assert_eq!(table.enter(&state, ServerId(2), &[entry(1, 100, true), entry(999, 100, false)]), []);
    assert_eq!((table.suspects(&state), table.known(&state, part(1), ServerId(2))), (vec![slice], None));
    assert_eq!(table.enter(&state, ServerId(2), &[entry(1, 99, false)]), []);
    assert_eq!(table.known(&state, part(1), ServerId(2)), Some(Some(PartFault::Damaged(ServerId(2)))));
    assert_eq!([1, 3].map(|server| table.known(&state, part(0), ServerId(server))), [Some(None), None]);
}

#[test]
fn a_verified_part_with_other_contents_is_damaged() {
    let (mut state, file) = with_file();
    let slice = overwrite(&mut state, file);
    let [committed, forged] = [1, 2].map(|byte| {
        let mut info = state.data.slice(slice).unwrap();
        info.digest = Some(SliceDigest([byte; _]));
        info
    });
    let faults = [&committed, &forged].map(|stored| {
        let reply =
            ReportBadReply { outcome: PartOutcome::Done.into(), content_id: stored.content_id().encode() };
        PartFault::of(&reply, &committed, ServerId(1))
    });
    assert_eq!(faults, [None, Some(PartFault::Damaged(ServerId(1)))]);
}
