//! What a mount caches while a program walks a directory.

use crate::locks::{Host, MountWorld, READ_AND_WRITE};
use futures::FutureExt;
use mooseng_client::mount::{AccessMode, Mount, NewFile, WriteMode};
use mooseng_client::write_behind::WriteBehind;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{AttrChange, Caller, Name, Op};
use mooseng_core::plant;
use mooseng_sim_model::testing::mkdir_in;

#[test]
fn lookups_after_a_plain_listing_fetch_the_attributes_of_the_other_files() {
    let name = |number: u32| Name::new(format!("file-{number}")).unwrap();
    let parent = InodeId::ROOT;
    let mut world = MountWorld::leased(2);
    world.run(1, |hosts| async move {
        for number in 0..30 {
            let op = Op::Create { parent, name: name(number), mode: 0o644, umasked: 0, uid: 0, gid: 0 };
            hosts[1].mount.change(&Caller::ROOT, &op).await.unwrap();
        }
        hosts[1].pause(2_000).await;
    });
    world.run(0, |hosts| async move {
        let mount = &hosts[0].mount;
        let directory = mount.opendir(&Caller::ROOT, parent, true).await.unwrap();
        mount.readdir(directory, 0, 100).await.unwrap();
        for number in 0..8 {
            mount.lookup(&Caller::ROOT, parent, name(number)).await.unwrap();
        }
        for number in 8..30 {
            assert!(matches!(mount.lookup(&Caller::ROOT, parent, name(number)).now_or_never(), Some(Ok(_))));
        }
    });
}

const ROOT: &Caller = &Caller::ROOT;
const READING: AccessMode =
    AccessMode { read: true, write: false, execute: false, append: false, keeps_atime: true };

fn file_name(number: usize) -> Name {
    Name::new(format!("file-{number:02}")).unwrap()
}

async fn write_file(mount: &Mount, number: usize, bytes: &[u8]) -> InodeId {
    let file = NewFile::plain(InodeId::ROOT, file_name(number));
    let (attr, handle) = mount.create(ROOT, file, READ_AND_WRITE).await.unwrap();
    mount.write(handle, 0, bytes, WriteMode::default()).await.unwrap();
    mount.release(handle).await.unwrap();
    attr.inode
}

async fn read_file(mount: &Mount, file: InodeId) -> Vec<u8> {
    let handle = mount.open_file(ROOT, file, READING).await.unwrap().handle;
    let bytes = mount.read(handle, 0, 100).await.unwrap();
    mount.release(handle).await.unwrap();
    bytes.to_vec()
}

/// Mount 1 has written twenty files.
fn with_files() -> (MountWorld, Vec<InodeId>) {
    let mut world = MountWorld::leased(2);
    let files = world.run(1, |hosts| async move {
        let mut files = Vec::new();
        for number in 0..20 {
            files.push(write_file(&hosts[1].mount, number, b"old").await);
        }
        hosts[1].pause(2_000).await;
        files
    });
    (world, files)
}

/// Mount 0 lists the files, and reads the first two.
fn begin_walk(world: &mut MountWorld, files: &[InodeId]) {
    let first = [files[0], files[1]];
    world.run(0, |hosts| async move {
        let mount = &hosts[0].mount;
        let directory = mount.opendir(ROOT, InodeId::ROOT, true).await.unwrap();
        mount.readdir(directory, 0, 100).await.unwrap();
        for file in first {
            read_file(mount, file).await;
        }
        hosts[0].pause(20).await;
    });
}

#[test]
fn lookups_that_find_their_files_list_the_directory() {
    with_files().0.run(0, |hosts| async move {
        let lookup = |number| hosts[0].mount.lookup(ROOT, InodeId::ROOT, file_name(number));
        for number in 0..6 {
            lookup(number).await.unwrap();
        }
        assert!((6..20).all(|number| matches!(lookup(number).now_or_never(), Some(Ok(_)))));
    });
}

#[test]
fn a_walk_opens_and_reads_its_next_files_without_a_call() {
    let (mut world, files) = with_files();
    begin_walk(&mut world, &files);
    world.run(0, |hosts| async move {
        for file in &files[2..] {
            assert_eq!(read_file(&hosts[0].mount, *file).now_or_never().unwrap(), b"old");
        }
    });
}

#[test]
fn a_walk_leaves_a_writer_its_delegation() {
    let (mut world, files) = with_files();
    let writer = world.open(1, "file-05");
    begin_walk(&mut world, &files);
    world.run(1, |hosts| async move { assert!(hosts[1].mount.is_delegated(writer)) });
}

fn reads_a_write_after_the_prefetch() -> bool {
    let (mut world, files) = with_files();
    begin_walk(&mut world, &files);
    world.run(0, |hosts| async move {
        write_file(&hosts[0].mount, 5, b"new").await;
        read_file(&hosts[0].mount, files[5]).await == b"new"
    })
}

#[test]
fn a_prefetched_map_serves_only_its_version() {
    assert!(reads_a_write_after_the_prefetch());
    assert!(!plant::with_bug("prefetched-map-outlives-its-version", reads_a_write_after_the_prefetch));
}

#[test]
fn removals_do_not_end_the_prefetch_of_attributes() {
    with_files().0.run(0, |hosts| async move {
        let mount = &hosts[0].mount;
        let parent = InodeId::ROOT;
        let directory = mount.opendir(ROOT, parent, true).await.unwrap();
        mount.readdir(directory, 0, 100).await.unwrap();
        for number in 0..8 {
            mount.lookup(ROOT, parent, file_name(number)).await.unwrap();
            mount
                .change(ROOT, &Op::Unlink { parent, name: file_name(number), expected: None })
                .await
                .unwrap();
        }
        let lookup = |number| mount.lookup(ROOT, parent, file_name(number)).now_or_never();
        assert!((8..20).all(|number| matches!(lookup(number), Some(Ok(_)))));
    });
}

const TREE_DIRECTORIES: usize = 6;
const DIRECTORY_FILES: usize = 5;

/// Mount 1 has made `/top/tree`, whose subdirectories have empty files.
fn with_tree() -> MountWorld {
    let mut world = MountWorld::leased(2);
    world.run(1, |hosts| async move {
        let make = |op| {
            let mount = &hosts[1].mount;
            async move { Box::pin(mount.change_inode(ROOT, &op)).await.unwrap().inode }
        };
        let top = make(mkdir_in(InodeId::ROOT, "top")).await;
        let tree = make(mkdir_in(top, "tree")).await;
        for number in 0..TREE_DIRECTORIES {
            let parent = make(mkdir_in(tree, &number.to_string())).await;
            for name in (0..DIRECTORY_FILES).map(file_name) {
                make(Op::Create { parent, name, mode: 0o644, umasked: 0, uid: 0, gid: 0 }).await;
            }
        }
        hosts[1].pause(2_000).await;
    });
    world
}

/// Returns `/top` and `/top/tree`.
async fn find_tree(host: &Host) -> (InodeId, InodeId) {
    let top = host.lookup("top").await.inode;
    (top, Box::pin(host.mount.lookup(ROOT, top, Name::new("tree").unwrap())).await.unwrap().inode)
}

async fn list(mount: &Mount, directory: InodeId) -> Vec<(Name, InodeId)> {
    let handle = mount.opendir(ROOT, directory, true).await.unwrap();
    let entries = Box::pin(mount.readdir_with_attributes(handle, 0, 100)).await.unwrap();
    mount.releasedir(handle).unwrap();
    let entries = entries.into_iter().map(|(entry, _)| entry).filter(|entry| !entry.is_dot());
    entries.map(|entry| (Name::new(entry.name).unwrap(), entry.inode)).collect()
}

#[test]
fn a_walk_lists_its_next_directories_without_a_call() {
    with_tree().run(0, |hosts| async move {
        let mount = &hosts[0].mount;
        let directories = list(mount, find_tree(&hosts[0]).await.1).await;
        for (_, directory) in &directories[..2] {
            list(mount, *directory).await;
        }
        hosts[0].pause(20).await;
        for (_, directory) in &directories[2..] {
            assert_eq!(list(mount, *directory).now_or_never().unwrap().len(), DIRECTORY_FILES);
        }
    });
}

/// Returns whether the change has waited for a server.
async fn waits(host: &Host, op: Op) -> bool {
    let mut change = Box::pin(host.mount.change(ROOT, &op));
    let Some(result) = (&mut change).now_or_never() else {
        change.await.unwrap();
        return true;
    };
    result.unwrap();
    host.pause(10).await;
    false
}

#[test]
fn only_the_first_removal_in_a_tree_waits_for_a_commit() {
    let mut world = with_tree();
    world.run(1, |hosts| async move { hosts[1].mount.close().await.unwrap() });
    world.run(0, |hosts| async move {
        let host = &hosts[0];
        let mount = &host.mount;
        mount.set_write_behind(WriteBehind::On);
        host.pause(2_000).await;
        mount.getattr(ROOT, InodeId::ROOT).await.unwrap();
        let (top, tree) = find_tree(host).await;
        let mut waited = Vec::new();
        for (own_name, parent) in list(mount, tree).await {
            for (name, _) in list(mount, parent).await {
                waited.push(waits(host, Op::Unlink { parent, name, expected: None }).await);
            }
            waited.push(waits(host, Op::Rmdir { parent: tree, name: own_name }).await);
        }
        waited.push(waits(host, Op::Rmdir { parent: top, name: Name::new("tree").unwrap() }).await);
        assert!(!waited[1..].contains(&true), "{waited:?}");
        assert_eq!(mount.write_behind_stats().local_changes, waited.len() as u64);
    });
}

#[test]
fn one_lock_file_asks_for_no_delegation_but_a_second_one_does() {
    MountWorld::leased(1).run(0, |hosts| async move {
        let mount = &hosts[0].mount;
        mount.set_write_behind(WriteBehind::On);
        let parent = InodeId::ROOT;
        let create = Op::Create { parent, name: file_name(0), mode: 0o644, umasked: 0, uid: 0, gid: 0 };
        let unlink = Op::Unlink { parent, name: file_name(0), expected: None };
        for (op, asks) in [(&create, false), (&unlink, false), (&create, true)] {
            Box::pin(mount.change(ROOT, op)).await.unwrap();
            assert_eq!(mount.write_behind_stats().batches > 0, asks);
        }
    });
}

#[test]
fn a_removal_gets_no_delegation_that_its_user_cannot_use() {
    let mut world = with_tree();
    world.run(1, |hosts| async move {
        let mount = &hosts[1].mount;
        let (_, tree) = find_tree(&hosts[1]).await;
        let change = AttrChange { mode: Some(0o1777), ..AttrChange::default() };
        Box::pin(mount.change(ROOT, &Op::SetAttr { inode: tree, change })).await.unwrap();
        for name in ["mine", "mine too"].map(|text| Name::new(text).unwrap()) {
            let op = Op::Mkdir { parent: tree, name, mode: 0o755, umasked: 0, uid: 7, gid: 7 };
            Box::pin(mount.change(ROOT, &op)).await.unwrap();
        }
        mount.close().await.unwrap();
    });
    world.run(0, |hosts| async move {
        let host = &hosts[0];
        host.mount.set_write_behind(WriteBehind::On);
        host.pause(2_000).await;
        let (_, tree) = find_tree(host).await;
        let user = Caller { uid: 7, gid: 7, groups: Vec::new() };
        for name in ["mine", "mine too"].map(|text| Name::new(text).unwrap()) {
            list(&host.mount, tree).await;
            Box::pin(host.mount.change(&user, &Op::Rmdir { parent: tree, name })).await.unwrap();
        }
        list(&host.mount, tree).await;
        host.pause(100).await;
        assert!(host.mount.write_behind_stats().delegations <= 1);
    });
}
