//! Names that the cache learns without a lookup.

use super::*;

fn rename(source_parent: InodeId, target_parent: InodeId, mode: RenameMode) -> Op {
    Op::Rename {
        source_parent,
        source_name: name("a"),
        target_parent,
        target_name: name("none"),
        mode,
        expected: None,
    }
}

fn finish(table: &mut CacheTable, changing: PendingChange, op: &Op) {
    let leases = granted(&changing.touched);
    table.finish_change(changing, op, &answered(Ok(Answer::Done), 20), &leases);
}

#[test]
fn the_change_after_a_rename_drops_the_moved_inode() {
    let (mut table, parent, child) = with_a_file();
    let op = rename(parent, parent, RenameMode::Replace);
    let changing = table.begin(&op);
    finish(&mut table, changing, &op);
    assert_eq!(cached(&mut table, &lookup(parent, "a")), Some(Err(Refusal::NotFound)));
    assert_eq!(
        table.begin(&Op::Unlink { parent, name: name("none"), expected: None }).touched,
        [child, parent]
    );
}

#[test]
fn a_source_name_that_stays_is_not_cached_as_free() {
    for (mode, target) in [
        (RenameMode::Replace, found(file(6))),
        (RenameMode::Exchange, found(file(9))),
        (RenameMode::KeepWhiteout, Err(Refusal::NotFound)),
    ] {
        let (mut table, parent, _) = with_a_file();
        insert(&mut table, &lookup(parent, "none"), target, &[parent]);
        let op = rename(parent, parent, mode);
        let changing = table.begin(&op);
        finish(&mut table, changing, &op);
        assert_eq!(cached(&mut table, &lookup(parent, "a")), None, "{mode:?}");
    }
}

#[test]
fn a_recall_of_the_source_leaves_the_target_unknown() {
    let (mut table, source, _) = with_a_file();
    let target = directory(50);
    insert(&mut table, &lookup(target, "none"), Err(Refusal::NotFound), &[target]);
    let op = rename(source, target, RenameMode::Replace);
    let changing = table.begin(&op);
    recall(&mut table, 10, &[source]);
    finish(&mut table, changing, &op);
    assert_eq!(table.resolve((target, &name("none"))), None);
}

#[test]
fn only_lookups_of_free_names_list_a_leased_directory() {
    for (outcome, expected) in [(Err(Refusal::NotFound), 3), (found(file(9)), 0)] {
        let (mut table, parent, _) = with_a_file();
        let mut pages = 0;
        for number in 0..100 {
            let query = Query::Lookup { parent, name: Name::new(number.to_string()).unwrap() };
            pages += table.pages_to_list(&query);
            insert(&mut table, &query, outcome.clone(), &[parent]);
        }
        assert_eq!(pages, expected);
    }
}
