//! The trash in one group. The invariants are checked after each command.

use super::{PurgeReason, TrashItem, TrashTotal, query};
use crate::apply::apply;
use crate::command::{Command, CommandKind, Reply};
use crate::fixtures::{create, name, overwrite, with_file};
use crate::{State, check};
use mooseng_core::history::{REMOVED_XATTR_PREFIX, Retention, TRASH_GAPS_XATTR, TrashGaps, name_stem};
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::{
    Answer, Caller, Op, Outcome, Query, Refusal, RenameMode, XattrMode, XattrName,
};
use mooseng_core::time::{Stamp, WallTime};

const ROOT: InodeId = InodeId::ROOT;
const SECOND: i64 = 1_000_000_000;
const DAY: i64 = 86_400;

/// The fixtures create their files in second 0.
struct Group {
    state: State,
    second: i64,
}

fn user(uid: u32) -> Caller {
    Caller { uid, gid: uid, groups: Vec::new() }
}

fn unlink(parent: InodeId, text: &str) -> Op {
    Op::Unlink { parent, name: name(text), expected: None }
}

fn inode_of(answer: Answer) -> InodeId {
    let Answer::Attr(attr) = answer else { panic!("{answer:?}") };
    attr.inode
}

impl Group {
    /// `/file` has 100 bytes.
    fn new() -> (Self, InodeId) {
        let (mut state, file) = with_file();
        overwrite(&mut state, file);
        (Self { state, second: 10 }, file)
    }

    fn apply(&mut self, kind: CommandKind) -> Reply {
        let index = self.state.applied() + 1;
        let time = WallTime(self.second * SECOND);
        let command = Command {
            time,
            elapsed: Default::default(),
            stamp: Stamp(index),
            region: 1,
            deleted_max: u32::MAX,
            kind,
        };
        let reply = apply(&mut self.state, index, &Command::decode(command.encode()).unwrap()).reply;
        assert_eq!(check(&self.state), Ok(()));
        reply
    }

    fn run_as(&mut self, uid: u32, op: Op) -> Outcome {
        let sequence = self.state.applied() + 1;
        let slot = op.slot();
        let kind = CommandKind::Mutate {
            session: SessionId(1),
            sequence,
            low_water: sequence,
            slot,
            op,
            caller: user(uid),
            plan: None,
        };
        let Reply::Outcome { outcome, .. } = self.apply(kind) else { panic!("no outcome") };
        outcome
    }

    fn run(&mut self, op: Op) -> Answer {
        self.run_as(0, op).unwrap()
    }

    fn mkdir(&mut self, parent: InodeId, text: &str, mode: u16) -> InodeId {
        inode_of(self.run(Op::Mkdir { parent, name: name(text), mode, umasked: 0, uid: 0, gid: 0 }))
    }

    fn collect(&mut self) {
        self.apply(CommandKind::Collect { orphans: self.state.namespace.orphans_from(None).collect() });
    }

    fn expire_at(&mut self, second: i64) -> Vec<TrashItem> {
        self.second = second;
        let items = Vec::from_iter(self.state.trash.trash_until(WallTime(second * SECOND), |_| true));
        self.apply(CommandKind::PurgeTrash { items: items.clone(), reason: PurgeReason::Expiry });
        items
    }

    fn lookup(&self, uid: u32, parent: InodeId, text: &str) -> Result<InodeId, Refusal> {
        query(&self.state, &user(uid), &Query::Lookup { parent, name: name(text) }).map(inode_of)
    }

    /// Also looks each name up.
    fn list(&self, uid: u32, directory: InodeId) -> Vec<String> {
        let listing = query(&self.state, &user(uid), &Query::ReadDir { directory, cookie: 0, limit: 100 });
        let Ok(Answer::Entries { entries, end: true }) = listing else { panic!("{listing:?}") };
        Vec::from_iter(entries.iter().map(|entry| {
            let text = String::from_utf8(entry.name.to_vec()).unwrap();
            assert_eq!(self.lookup(uid, directory, &text), Ok(entry.inode));
            text
        }))
    }
}

#[test]
fn a_purge_of_all_finds_a_file_whose_name_was_purged_early() {
    let (mut group, inode) = Group::new();
    group.run(unlink(ROOT, "file"));
    group.collect();
    let names = group.state.trash.trash_until(WallTime(i64::MAX), |_| true);
    let items = Vec::from_iter(names.filter(|item| matches!(item.record, super::TrashKey::Name { .. })));
    group.apply(CommandKind::PurgeTrash { items, reason: PurgeReason::Memory });
    assert!(group.list(0, ROOT).is_empty() && group.state.is_hidden(inode));
    let all = Op::PurgeTrash { directory: InodeId::UNUSED, after: 0, last: 0, inodes: Vec::new() };
    assert_eq!(group.run_as(7, all.clone()), Err(Refusal::NotPermitted));
    group.run(all.clone());
    assert_eq!((group.run_as(0, all), group.state.attr(inode)), (Err(Refusal::NotFound), None));
}

#[test]
fn a_closed_file_is_only_in_the_trash_until_it_expires() {
    let (mut group, inode) = Group::new();
    group.run(unlink(ROOT, "file"));
    group.run(Op::Lengthen { inode, size: 200 });
    let map = Query::Map { inode, offset: 0, length: 200 };
    let before = crate::query::query(&group.state, &Caller::ROOT, &map).unwrap();
    group.collect();
    assert_eq!(crate::query::query(&group.state, &Caller::ROOT, &map), Err(Refusal::Stale));
    for op in [Op::Lengthen { inode, size: 300 }, Op::Link { inode, parent: ROOT, name: name("again") }] {
        assert_eq!(group.run_as(0, op), Err(Refusal::Stale));
    }
    group.expire_at(DAY + 9);
    assert_eq!(query(&group.state, &Caller::ROOT, &map), Ok(before));
    assert_eq!(group.state.trash.total(), TrashTotal { records: 2, files: 1, bytes: 100, extra_memory: 0 });
    assert_eq!((group.state.inodes_count(), group.state.totals(ROOT).bytes), (1, 0));
    let purged = group.expire_at(DAY + 10);
    assert_eq!(
        (group.state.namespace.inodes.len(), group.state.data.garbage_count(), group.state.trash_memory()),
        (1, 1, 0)
    );

    // The next file of that name gets the same key.
    create(&mut group.state, ROOT, "file");
    group.run(unlink(ROOT, "file"));
    group.apply(CommandKind::PurgeTrash { items: purged, reason: PurgeReason::Disks });
    assert_eq!((group.list(0, ROOT).len(), group.state.trash.early_purge()), (1, None));
}

#[test]
fn a_trash_reports_why_it_may_lack_files() {
    let (mut group, _) = Group::new();
    let untouched = group.mkdir(ROOT, "untouched", 0o755);
    group.run(unlink(ROOT, "file"));
    group.run(Op::SetRetention { directory: ROOT, retention: Retention::OFF });
    let ask = |uid, inode| {
        let name = XattrName::new(TRASH_GAPS_XATTR).unwrap();
        query(&group.state, &user(uid), &Query::GetXattr { inode, name })
    };
    for (uid, hidden_at) in [(0, None), (99, Some(WallTime(10 * SECOND)))] {
        let Ok(Answer::Value(value)) = ask(uid, ROOT) else { panic!("no gaps for {uid}") };
        let purge_times = WallTime((10 - DAY) * SECOND)..WallTime((10 + DAY) * SECOND);
        assert_eq!(TrashGaps::decode(&value), Some(TrashGaps { purge_times, hidden_at }));
    }
    assert_eq!(ask(0, untouched), Err(Refusal::NoAttribute));
}

#[test]
fn each_removed_name_shows_apart_and_has_its_own_time() {
    let (mut group, inode) = Group::new();
    let mut names = Vec::from_iter((0..90).map(|number| format!("{}{number}", "q".repeat(240))));
    names.push("file@1970-01-01T00:00:01.000Z".to_owned());
    for text in &names {
        group.run(Op::Link { inode, parent: ROOT, name: name(text) });
        group.second += 1;
        group.run(unlink(ROOT, text));
    }
    let listed = group.list(0, ROOT);
    assert!(names[..90].iter().all(|text| listed.contains(text)));
    assert!(listed.contains(&format!("{}@1970-01-01T00:01:41.000Z", names[90])), "{listed:?}");
    let asked = [REMOVED_XATTR_PREFIX.as_bytes(), &name_stem(names[0].as_bytes())].concat();
    let removed =
        query(&group.state, &user(0), &Query::GetXattr { inode: ROOT, name: XattrName::new(asked).unwrap() });
    assert_eq!(removed, Ok(Answer::Value(crate::Field::to_bytes(&WallTime(11 * SECOND)))));
}

#[test]
fn a_record_that_is_not_due_holds_back_none_with_a_much_shorter_life() {
    let (mut group, inode) = Group::new();
    group.run(Op::Link { inode, parent: ROOT, name: name("other") });
    group.run(unlink(ROOT, "file"));
    group.second += DAY;
    group.run(Op::SetRetention { directory: ROOT, retention: Retention(60) });
    group.run(unlink(ROOT, "other"));
    let is_later = |item: &TrashItem| item.expiry > WallTime(group.second * SECOND);
    let mut due = group.state.trash.trash_until(WallTime(i64::MAX), is_later);
    assert!(due.any(|item| matches!(item.record, super::TrashKey::Name { .. })));
}

#[test]
fn a_purge_spares_an_open_file() {
    let (mut group, inode) = Group::new();
    group.run(unlink(ROOT, "file"));
    group.expire_at(2 * DAY);
    group.run(Op::Lengthen { inode, size: 200 });
    group.collect();
    assert_eq!(group.state.attr(inode), None);
}

#[test]
fn only_young_files_and_moves_skip_the_trash() {
    let (mut group, file) = Group::new();
    let rename = |source, target, mode| Op::Rename {
        source_parent: ROOT,
        source_name: name(source),
        target_parent: ROOT,
        target_name: name(target),
        mode,
        expected: None,
    };
    create(&mut group.state, ROOT, "young");
    create(&mut group.state, ROOT, "a");
    group.second = 4;
    group.run(unlink(ROOT, "young"));
    group.second = 5;
    group.run(rename("a", "b", RenameMode::Replace));
    group.run(rename("b", "file", RenameMode::Exchange));
    assert_eq!(group.state.trash.total().records, 0);
    group.run(rename("file", "b", RenameMode::Whiteout));
    assert_eq!((group.list(0, ROOT).len(), group.lookup(0, ROOT, "b")), (1, Ok(file)));
}

#[test]
fn each_user_sees_their_newest_file_under_its_name() {
    for text in ["a".to_owned(), "a".repeat(255)] {
        let (mut group, _) = Group::new();
        let shared = group.mkdir(ROOT, "shared", 0o777);
        for (uid, remover) in [(1, 1), (1, 3), (2, 2)] {
            group.second = 0;
            group.run(Op::Create { parent: shared, name: name(&text), mode: 0o600, umasked: 0, uid, gid: 0 });
            group.second = 10;
            group.run_as(remover, unlink(shared, &text)).unwrap();
        }
        let stem = String::from_utf8(name_stem(text.as_bytes()).into()).unwrap();
        let older = |millis| format!("{stem}@1970-01-01T00:00:10.00{millis}Z");
        assert_eq!(group.list(0, shared), [text.clone(), older(1), older(0)]);
        assert_eq!(group.list(1, shared), [text.clone(), older(0)]);
        assert_eq!([2, 3, 4].map(|uid| group.list(uid, shared).len()), [1, 1, 0]);
        assert_eq!(group.lookup(2, shared, &older(0)), Err(Refusal::NotFound));
    }
}

#[test]
fn a_page_ends_although_it_has_nothing_to_show() {
    let (mut state, _) = with_file();
    state.config.trash_age_min = 0;
    for _ in 0..1_030 {
        crate::fixtures::mutate(&mut state, SessionId(1), unlink(ROOT, "file")).unwrap();
        create(&mut state, ROOT, "file");
    }
    let page = |cookie| query(&state, &user(1), &Query::ReadDir { directory: ROOT, cookie, limit: 10 });
    let Ok(Answer::Entries { entries, end: false }) = page(0) else { panic!("{:?}", page(0)) };
    assert_eq!(entries.to_vec()[0].inode, InodeId::UNUSED);
    assert_eq!(
        page(entries.to_vec()[0].cookie),
        Ok(Answer::Entries { entries: Default::default(), end: true })
    );
}

#[test]
fn a_directory_stays_with_its_attributes_as_long_as_its_trash() {
    let (mut group, _) = Group::new();
    let set = |seconds| Op::SetRetention { directory: ROOT, retention: Retention(seconds) };
    assert_eq!(group.run_as(1, set(100)), Err(Refusal::NotPermitted));
    group.run(set(100));
    let outer = group.mkdir(ROOT, "outer", 0o755);
    let inner = group.mkdir(outer, "inner", 0o711);
    let xattr = XattrName::new(b"user.a".to_vec()).unwrap();
    group.run(Op::SetXattr { inode: inner, name: xattr.clone(), value: "b".into(), mode: XattrMode::Set });
    create(&mut group.state, inner, "old");
    group.run(set(0));
    group.run(unlink(ROOT, "file"));
    group.run(unlink(inner, "old"));
    group.run(Op::Rmdir { parent: outer, name: name("inner") });
    group.run(Op::Rmdir { parent: ROOT, name: name("outer") });
    group.expire_at(109);
    assert_eq!(
        [ROOT, outer, inner].map(|directory| group.list(0, directory)),
        [["outer"], ["inner"], ["old"]]
    );
    assert_eq!(group.lookup(1, inner, "old"), Err(Refusal::AccessDenied));
    let value = query(&group.state, &Caller::ROOT, &Query::GetXattr { inode: inner, name: xattr });
    assert_eq!(value, Ok(Answer::Value("b".into())));
    group.expire_at(110);
    assert_eq!(group.state.trash.total().records, 0);
}

#[test]
fn a_directory_stays_for_its_trash_if_the_clock_of_its_removal_is_ahead() {
    let (mut group, _) = Group::new();
    let directory = group.mkdir(ROOT, "directory", 0o755);
    create(&mut group.state, directory, "old");
    group.run(unlink(directory, "old"));
    group.run(Op::SetRetention { directory: ROOT, retention: Retention::OFF });
    group.second = 2 * DAY;
    group.run(Op::Rmdir { parent: ROOT, name: name("directory") });
    assert_eq!([ROOT, directory].map(|directory| group.list(0, directory)), [["directory"], ["old"]]);
    group.expire_at(2 * DAY);
    assert_eq!(group.state.trash.total().records, 0);
}

#[test]
fn each_removed_hard_link_keeps_its_file() {
    let (mut group, inode) = Group::new();
    let directories = ["a", "b"].map(|text| group.mkdir(ROOT, text, 0o755));
    assert_eq!(query(&group.state, &Caller::ROOT, &Query::GetAttr { inode }), Err(Refusal::Stale));
    for parent in directories {
        group.run(Op::Link { inode, parent, name: name("link") });
        group.run(unlink(parent, "link"));
    }
    assert!(!group.state.is_changed_since_any_removal(inode));
    overwrite(&mut group.state, inode);
    assert!(group.state.is_changed_since_any_removal(inode));
    group.run(Op::SetRetention { directory: ROOT, retention: Retention::OFF });
    group.run(unlink(ROOT, "file"));
    group.collect();
    for directory in directories {
        assert_eq!((group.lookup(0, directory, "link"), group.state.trash.total().bytes), (Ok(inode), 100));
        let purge = Op::PurgeTrash { directory, after: 0, last: 0, inodes: vec![inode] };
        assert_eq!(group.run_as(1, purge.clone()), Err(Refusal::NotPermitted));
        group.run(purge);
        assert_eq!(group.lookup(0, directory, "link"), Err(Refusal::NotFound));
        group.run(Op::PurgeTrash { directory, after: 0, last: u64::MAX, inodes: Vec::new() });
    }
    assert_eq!((group.state.attr(inode), group.state.trash.total().records), (None, 0));
}

#[test]
fn the_estimates_of_memory_include_attributes() {
    let (mut group, file) = Group::new();
    for inode in [file, group.mkdir(ROOT, "directory", 0o755)] {
        let name = XattrName::new("user.a").unwrap();
        group.run(Op::SetXattr { inode, name, value: vec![1; 30_000].into(), mode: XattrMode::Set });
    }
    group.second = 20;
    group.run(unlink(ROOT, "file"));
    group.run(Op::Rmdir { parent: ROOT, name: name("directory") });
    group.collect();
    let before = group.state.clone();
    group.expire_at(2 * DAY);
    let freed = before.memory() - group.state.memory();
    for estimate in [before.trash_memory(), before.trash.total().memory()] {
        assert!(estimate.abs_diff(freed) < freed / 20, "{estimate} of {freed}");
    }
}

#[test]
fn the_last_save_of_an_old_file_stays_although_it_is_young() {
    let (mut group, _) = Group::new();
    let make = |text| Op::Create { parent: ROOT, name: name(text), mode: 0o644, umasked: 0, uid: 0, gid: 0 };
    let [_, last] = [(); 2].map(|()| {
        let inode = inode_of(group.run(make("new")));
        group.run(Op::Rename {
            source_parent: ROOT,
            source_name: name("new"),
            target_parent: ROOT,
            target_name: name("file"),
            mode: RenameMode::Replace,
            expected: None,
        });
        inode
    });
    group.run(unlink(ROOT, "file"));
    group.run(make("file"));
    group.run(unlink(ROOT, "file"));
    assert_eq!((group.list(0, ROOT).len(), group.lookup(0, ROOT, "file")), (2, Ok(last)));
}

#[test]
fn a_later_attribute_is_a_change_since_the_removal() {
    let (mut group, inode) = Group::new();
    let set = |value: &'static str| Op::SetXattr {
        inode,
        name: XattrName::new("user.a").unwrap(),
        value: value.into(),
        mode: XattrMode::Set,
    };
    group.run(set("public"));
    group.run(Op::Link { inode, parent: ROOT, name: name("link") });
    group.run(unlink(ROOT, "link"));
    assert!(!group.state.is_changed_since_removal(inode, ROOT));
    group.run(set("secret"));
    assert!(group.state.is_changed_since_removal(inode, ROOT));
}
