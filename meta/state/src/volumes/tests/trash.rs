//! Each full member has a trash of its own.

use super::*;
use crate::exports::residence::{MoveTime, Residence};
use mooseng_core::export::{Export, ExportRule};
use mooseng_core::namespace::Query;
use mooseng_core::plant::with_bug;

fn pair_with_trash(other: u8) -> (Region, Region, InodeId) {
    let (mut first, mut second, file) = pair(Mode::Convergent, other);
    first.state.config.trash_age_min = 0;
    second.state.config.trash_age_min = 0;
    (first, second, file)
}

#[test]
fn a_merge_fills_the_trash_and_a_resync_empties_it() {
    // Region 2 is a cache.
    for (other, records) in [(1, 4), (2, 0)] {
        let (mut first, mut second, file) = pair_with_trash(other);
        first.run(&mkdir(root(), "d")).unwrap();
        let directory = first.find(root(), "d");
        first.run(&rename(root(), "f", directory, "f")).unwrap();
        first.run(&Op::Unlink { parent: directory, name: name("f"), expected: None }).unwrap();
        first.run(&Op::Rmdir { parent: root(), name: name("d") }).unwrap();
        first.sync(&mut second);
        for (region, records) in [(&mut first, 4), (&mut second, records)] {
            region.apply(CommandKind::Collect { orphans: vec![file] });
            assert_eq!(
                (region.state.trash.total().records, region.state.is_hidden(file)),
                (records, records > 0)
            );
        }
        second.load_from(&mut first);
        assert_eq!((second.state.trash.total().records, second.state.attr(file)), (0, None));
    }
}

#[test]
fn what_a_merge_brings_back_leaves_the_trash() {
    let (mut first, mut second, file) = pair_with_trash(1);
    first.run(&mkdir(root(), "d")).unwrap();
    first.sync(&mut second);
    let directory = first.find(root(), "d");
    first.run(&Op::Unlink { parent: root(), name: name("f"), expected: None }).unwrap();
    first.run(&Op::Rmdir { parent: root(), name: name("d") }).unwrap();
    assert_eq!(first.state.trash.trashed_inodes().count(), 2);
    second.write(file, 0, b"O");
    second.create(directory, "new", b"new");
    first.sync(&mut second);
    assert_eq!((first.read(file), first.state.trash.trashed_inodes().count()), (b"Original".to_vec(), 0));
}

#[test]
fn a_union_brings_no_trash_into_an_export() {
    for names in [["home", "other"], ["other", "home"]] {
        let (mut first, mut second, _) = pair_with_trash(1);
        for text in names {
            let region = if text == "home" { &mut second } else { &mut first };
            region.run(&mkdir(root(), text)).unwrap();
        }
        second.pull(&first);
        let [home, other] = ["home", "other"].map(|text| second.find(root(), text));
        second.create(other, "secret", b"bytes");
        second.run(&Op::Unlink { parent: other, name: name("secret"), expected: None }).unwrap();
        first.run(&rename(root(), "other", root(), "home")).unwrap();
        first.sync(&mut second);

        let principal = "mount/anna.5f1c09ab".parse().unwrap();
        let export = Export {
            principal,
            root: home,
            path: "/".into(),
            rule: ExportRule::default(),
            classes: Vec::new(),
            broker: None,
        };
        let parent = second.find(root(), "home");
        let secret = Query::Lookup { parent, name: name("secret") };
        let is_shown = |since: MoveTime| {
            crate::trash::query_since(&second.state, &Caller::ROOT, &secret, since.time).is_ok()
        };
        let since = Residence::of(parent).advance(&second.state, &export).since;
        assert_eq!([MoveTime::MIN, since].map(is_shown), [true, false]);
    }
}

#[test]
fn a_united_directory_has_the_trash_of_both() {
    assert!(union_keeps_trash());
    assert!(!with_bug("union-leaves-trash-behind", union_keeps_trash));
}

fn union_keeps_trash() -> bool {
    let (mut first, mut second, _) = pair_with_trash(1);
    first.run(&mkdir(root(), "d")).unwrap();
    second.run(&mkdir(root(), "d")).unwrap();
    let younger = second.find(root(), "d");
    let mut newest_first = Vec::new();
    for _ in 0..5 {
        second.create(younger, "a", b"bytes");
        newest_first.insert(0, second.find(younger, "a"));
        second.run(&Op::Unlink { parent: younger, name: name("a"), expected: None }).unwrap();
    }
    first.sync(&mut second);
    let directory = second.find(root(), "d");
    assert_ne!(directory, younger);
    let listing = Query::ReadDir { directory, cookie: 0, limit: 9 };
    let listed = crate::trash::query(&second.state, &Caller::ROOT, &listing);
    let Ok(Answer::Entries { entries, .. }) = listed else { panic!("{listed:?}") };
    entries.iter().map(|entry| entry.inode).eq(newest_first)
}
