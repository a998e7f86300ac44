//! The trash and snapshots through mounts, in three groups. Each directory is in another group than its parent.

use crate::cluster::{add_chunk_servers, add_idle_node, add_metadata_groups, metadata_addresses};
use mooseng_client::SessionConfig;
use mooseng_client::copier::{Copier, Files, MountFiles};
use mooseng_client::data::{SliceStore, SliceStoreConfig};
use mooseng_client::file::compactor::{self, CompactorConfig, WorkerSession};
use mooseng_client::mount::{AccessMode, FsError, Mount, MountConfig, NewFile, Seek, WriteMode};
use mooseng_client::write_behind::WriteBehind;
use mooseng_core::env::{Env, sleep};
use mooseng_core::export::{Export, ExportRule, Operation, Operations};
use mooseng_core::history::{Snapshot, SnapshotNumber, View};
use mooseng_core::id::{InodeId, ServerId};
use mooseng_core::identity::Principal;
use mooseng_core::namespace::{
    Access, Answer, AttrChange, Caller, InodeFlags, Name, Op, Query, Refusal, RenameMode, SliceInfo,
};
use mooseng_net::history::{SnapshotClient, SnapshotRoot};
use mooseng_net::hosts::LeaderRoute;
use mooseng_net::proto::exports::{ExportsClient, GrantExportRequest};
use mooseng_net::rpc::ChannelConfig;
use mooseng_sim_machine::{Control, Fault, MachineConfig, Sim, Simulated};
use std::task::{Context, Waker};
use std::time::Duration;

const ROOT: &Caller = &Caller::ROOT;
const USER: &Caller = &Caller { uid: 7, gid: 7, groups: Vec::new() };
const WRITE: AccessMode =
    AccessMode { read: true, write: true, execute: false, append: false, keeps_atime: true };
const STALE: FsError = FsError::Refused(Refusal::Stale);
/// Too many for an inline slice.
const BYTES: usize = 100_000;

/// The operator's host, on which a story runs.
struct Operator {
    env: Env,
    control: Control,
    mount: Mount,
}

fn name(text: &str) -> Name {
    Name::new(text.to_owned()).unwrap()
}

async fn mount(env: &Env) -> Mount {
    Mount::open(env, MountConfig::new(SessionConfig::new(metadata_addresses()))).await.unwrap()
}

fn run<F: Future<Output = ()> + Send>(story: impl FnOnce(Operator) -> F + Send + 'static) {
    let mut sim = Sim::new(1, MachineConfig::calm());
    add_metadata_groups(&mut sim, 3, |config| {
        config.files.remote_directories_percent = Some(100);
        config.maintenance.barrier_spacing = Duration::from_millis(10);
        config.compaction.inline_age = Duration::from_secs(2);
    });
    add_chunk_servers(&mut sim, &metadata_addresses());
    let node = add_idle_node(&mut sim, "client");
    sim.run_for(Duration::from_secs(3));
    let env = sim.env(node);
    let control = sim.control().clone();
    let story = async move {
        let worker = env.acting_as(Principal::chunk(ServerId(1)));
        let session = WorkerSession::new(&worker, SessionConfig::new(metadata_addresses()));
        let store = SliceStore::new(&worker, SliceStoreConfig::default(), session.clone());
        env.spawn("worker", compactor::run(worker, CompactorConfig::default(), store, session));
        Box::pin(story(Operator { mount: mount(&env).await, env, control })).await
    };
    sim.run(node, Duration::from_secs(200), story).expect("in time");
}

async fn read(
    mount: &Mount,
    caller: &Caller,
    view: View,
    parent: InodeId,
    text: &str,
) -> Result<Vec<u8>, FsError> {
    let attr = mount.view_attr(caller, view, &Query::Lookup { parent, name: name(text) }).await?;
    Ok(mount.open_view(caller, view, attr.inode, Access::READ).await?.read(0, 1 << 20).await?.to_vec())
}

async fn slices(mount: &Mount, view: View, inode: InodeId) -> Vec<SliceInfo> {
    match mount.query_view(ROOT, view, &Query::Map { inode, offset: 0, length: 1 << 20 }).await {
        Ok(Answer::Map { slices, .. }) => slices,
        other => panic!("{other:?}"),
    }
}

async fn snapshot_names(mount: &Mount, caller: &Caller, directory: InodeId) -> Vec<Name> {
    mount
        .snapshots_of(caller, InodeId::ROOT, directory)
        .await
        .unwrap()
        .into_iter()
        .map(|snapshot| snapshot.name)
        .collect()
}

impl Operator {
    fn route(&self) -> LeaderRoute {
        LeaderRoute::new(&self.env, metadata_addresses(), ChannelConfig::default(), Duration::from_secs(30))
    }

    async fn wait(&self, seconds: u64) {
        sleep(&self.env, Duration::from_secs(seconds)).await;
    }

    async fn change(&self, op: Op) {
        Box::pin(self.mount.change(ROOT, &op)).await.unwrap();
    }

    async fn mkdir(&self, parent: InodeId, text: &str, mode: u16) -> InodeId {
        let op = Op::Mkdir { parent, name: name(text), mode, umasked: 0, uid: 0, gid: 0 };
        Box::pin(self.mount.change_inode(ROOT, &op)).await.unwrap().inode
    }

    async fn chmod(&self, inode: InodeId, mode: u16) {
        self.change(Op::SetAttr { inode, change: AttrChange { mode: Some(mode), ..AttrChange::default() } })
            .await;
    }

    async fn move_to(&self, source_parent: InodeId, text: &str, target_parent: InodeId) {
        let mode = RenameMode::Keep;
        self.change(Op::Rename {
            source_parent,
            source_name: name(text),
            target_parent,
            target_name: name(text),
            mode,
            expected: None,
        })
        .await;
    }

    async fn write(&self, parent: InodeId, text: &str, offset: u64, bytes: &[u8]) -> InodeId {
        let (attr, handle) =
            Box::pin(self.mount.create(ROOT, NewFile::plain(parent, name(text)), WRITE)).await.unwrap();
        self.mount.write(handle, offset, bytes, WriteMode::default()).await.unwrap();
        self.mount.release(handle).await.unwrap();
        attr.inode
    }

    async fn snapshot(&self, root: InodeId, text: &str) -> Snapshot {
        SnapshotClient::new(self.route()).create(&SnapshotRoot::of(root), &name(text)).await.unwrap()
    }

    async fn export(&self, path: &'static str, history: bool) -> Mount {
        self.export_with(path, ExportRule { history, ..ExportRule::default() }).await
    }

    async fn export_with(&self, path: &'static str, rule: ExportRule) -> Mount {
        let request = &GrantExportRequest {
            classes: Vec::new(),
            name: rule.history.to_string(),
            path: path.into(),
            rule: Some((&rule).into()),
            broker: String::new(),
        };
        let grant =
            |channel, end| async move { ExportsClient::new(channel).grant_export(request, end).await };
        let export = Export::try_from(self.route().call(grant).await.unwrap().export.unwrap()).unwrap();
        mount(&self.env.acting_as(export.principal)).await
    }
}

#[test]
fn a_directory_lists_the_snapshots_in_which_the_user_could_reach_it() {
    run(async |operator: Operator| {
        let mount = &operator.mount;
        let home = operator.mkdir(InodeId::ROOT, "home", 0o755).await;
        let anna = operator.mkdir(home, "anna", 0o700).await;
        operator.snapshot(home, "before").await;
        let work = operator.mkdir(anna, "work", 0o755).await;
        operator.snapshot(home, "closed").await;
        operator.chmod(anna, 0o755).await;
        let outer = operator.snapshot(home, "same").await;
        let inner = operator.snapshot(anna, "same").await;
        operator.move_to(anna, "work", InodeId::ROOT).await;
        operator.snapshot(home, "after").await;

        let all = [name("closed"), outer.numbered_name(), name("same")];
        assert_eq!(snapshot_names(mount, ROOT, work).await, all);
        assert_eq!(snapshot_names(mount, USER, work).await, all[1..]);
        assert_eq!(
            mount.find_snapshot(USER, InodeId::ROOT, work, &all[0]).await,
            Err(Refusal::NotFound.into())
        );
        assert_eq!(
            mount.find_snapshot(USER, InodeId::ROOT, work, &all[1]).await.unwrap().number,
            outer.number
        );
        assert_eq!(mount.find_snapshot(USER, InodeId::ROOT, work, &all[2]).await, Ok(inner));
        operator.chmod(home, 0o700).await;
        assert_eq!(snapshot_names(mount, USER, work).await, all[2..], "the inner root is closed now");
        let never = View::Snapshot(SnapshotNumber(u32::MAX));
        assert_eq!(mount.view_attr(ROOT, never, &Query::GetAttr { inode: home }).await, Err(STALE));
    });
}

#[test]
fn a_copy_shares_the_slices_of_its_view_and_outlives_it() {
    run(async |operator: Operator| {
        let mount = &operator.mount;
        let home = operator.mkdir(InodeId::ROOT, "home", 0o755).await;
        let inode = operator.write(home, "file", 8_192, &[1; BYTES]).await;
        let snapshot = operator.snapshot(home, "old").await;
        let old = View::Snapshot(snapshot.number);
        operator.write(home, "file", 8_192, &[2; BYTES]).await;
        operator.wait(6).await;
        operator.change(Op::Unlink { parent: home, name: name("file"), expected: None }).await;
        operator.wait(2).await;
        let mut copies = Vec::new();
        for (view, byte, parent) in [(old, 1, home), (old, 1, InodeId::ROOT), (View::Trash, 2, InodeId::ROOT)]
        {
            let source = mount.open_view(ROOT, view, inode, Access::READ).await.unwrap();
            assert_eq!(source.seek(0, Seek::Data).await, Ok(Some(8_192)));
            let (copy, handle) =
                mount.create(ROOT, NewFile::plain(parent, name(&byte.to_string())), WRITE).await.unwrap();
            assert_eq!(
                mount.copy_from_view(ROOT, (&source, 0), (handle, 0), u64::MAX).await,
                Ok(source.attr().size)
            );
            assert_eq!(slices(mount, View::Live, copy.inode).await, slices(mount, view, inode).await);
            copies.push((handle, byte));
        }
        let open = mount.open_view(ROOT, old, inode, Access::READ).await.unwrap();
        SnapshotClient::new(operator.route()).remove_found(&snapshot).await.unwrap();
        operator.change(Op::PurgeTrash { directory: home, after: 0, last: 0, inodes: vec![inode] }).await;
        operator.wait(20).await;
        assert_eq!(open.read(8_192, 1).await, Err(STALE));
        for (handle, byte) in copies {
            assert!(mount.read(handle, 8_192, 2 * BYTES).await.unwrap() == vec![byte; BYTES]);
        }
        let borrowing = View::Snapshot(operator.snapshot(InodeId::ROOT, "new").await.number);
        assert!(read(mount, USER, borrowing, InodeId::ROOT, "2").await.unwrap()[8_192..] == vec![2; BYTES]);
    });
}

#[test]
fn the_trash_shows_queued_removals_but_no_name_without_its_inode() {
    run(async |operator: Operator| {
        let mount = &operator.mount;
        let home = operator.mkdir(InodeId::ROOT, "home", 0o755).await;
        let gone = operator.write(InodeId::ROOT, "gone", 0, b"gone").await;
        operator.write(InodeId::ROOT, "far", 0, b"far").await;
        for number in 0..20 {
            operator.write(home, &number.to_string(), 0, b"near").await;
        }
        operator.wait(6).await;
        for text in ["gone", "far"] {
            operator.move_to(InodeId::ROOT, text, home).await;
            operator.change(Op::Unlink { parent: home, name: name(text), expected: None }).await;
            assert_eq!(read(mount, ROOT, View::Trash, home, text).await.unwrap(), text.as_bytes());
        }
        operator.change(Op::PurgeTrash { directory: home, after: 0, last: 0, inodes: vec![gone] }).await;
        assert_eq!(read(mount, ROOT, View::Trash, home, "gone").await, Err(Refusal::NotFound.into()));
        mount.set_write_behind(WriteBehind::On);
        let mut queued = 0;
        for number in 0..20 {
            let name = name(&number.to_string());
            mount.lookup(ROOT, home, name.clone()).await.unwrap();
            let began = operator.env.clock().now();
            operator.change(Op::Unlink { parent: home, name, expected: None }).await;
            queued += u32::from(operator.env.clock().now() == began);
            let page = mount.list_view(ROOT, View::Trash, home, 0, 100).await.unwrap();
            assert_eq!(page.entries.len(), number + 2);
            assert!(page.entries.iter().all(|(entry, attr)| attr.unwrap().inode == entry.inode));
        }
        assert!(queued > 0);
    });
}

#[test]
fn a_restore_reports_the_early_purge_of_another_group() {
    run(async |operator: Operator| {
        let home = operator.mkdir(InodeId::ROOT, "home", 0o755).await;
        operator.mkdir(InodeId::ROOT, "untouched", 0o755).await;
        operator.write(InodeId::ROOT, "far", 0, &vec![1; BYTES]).await;
        operator.move_to(InodeId::ROOT, "far", home).await;
        operator.wait(6).await;
        operator.change(Op::Unlink { parent: home, name: name("far"), expected: None }).await;
        for server in 1..=6 {
            let node = format!("chunk-{server}");
            operator.control.apply(&Fault::DiskFull { node, free_bytes: 1 << 20, for_ms: None }).unwrap();
        }
        operator.wait(20).await;
        let files = MountFiles::new(&operator.mount, Caller::ROOT);
        for (text, warns) in [("home", true), ("untouched", false)] {
            let top = files.at(View::Live, InodeId::ROOT).await.unwrap();
            let report = Box::pin(Copier::new(&files, 1).restore(top, &[name(text)], None, None)).await;
            assert_eq!((report.copied, report.early_purge.is_some()), (0, warns), "{text}: {report:?}");
        }
    });
}

#[test]
fn a_failed_restore_keeps_its_tree_after_an_early_purge() {
    run(async |operator: Operator| {
        let home = operator.mkdir(InodeId::ROOT, "home", 0o777).await;
        let tree = operator.mkdir(home, "tree", 0o777).await;
        operator.write(tree, "file", 0, &vec![1; BYTES]).await;
        let rule = ExportRule { writable: true, history: true, ..ExportRule::default() };
        let export = operator.export_with("/home", rule).await;
        operator.wait(6).await;
        export.change(USER, &Op::Unlink { parent: tree, name: name("file"), expected: None }).await.unwrap();
        export.change(USER, &Op::Rmdir { parent: home, name: name("tree") }).await.unwrap();
        let files = MountFiles::new(&export, USER.clone());
        let top = files.at(View::Live, home).await.unwrap();
        let list = async || operator.mount.list_view(ROOT, View::Live, home, 0, 9).await.unwrap().entries;
        // The restore pauses once it has made its tree.
        let mut restore = Box::pin(Copier::new(&files, 1).restore(top, &[], None, None));
        while list().await.is_empty() {
            assert!(restore.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            operator.wait(1).await;
        }
        let unfinished = list().await[0].0.inode;
        operator.mkdir(home, "tree", 0o777).await;
        for server in 1..=6 {
            let node = format!("chunk-{server}");
            operator.control.apply(&Fault::DiskFull { node, free_bytes: 1 << 20, for_ms: None }).unwrap();
        }
        operator.wait(20).await;
        let report = restore.await;
        assert_eq!((report.is_complete(), report.kept.len()), (false, 1), "{report:?}");
        let kept = operator.mount.lookup(ROOT, home, report.kept[0][0].clone()).await.unwrap();
        assert_eq!(kept.inode, unfinished);
    });
}

#[test]
fn a_restore_that_would_push_its_source_out_does_not_begin() {
    run(async |operator: Operator| {
        let home = operator.mkdir(InodeId::ROOT, "home", 0o777).await;
        operator.write(home, "file", 0, &vec![1; 1 << 20]).await;
        let rule = ExportRule { writable: true, history: true, ..ExportRule::default() };
        let export = operator.export_with("/home", rule).await;
        operator.wait(6).await;
        export.change(USER, &Op::Unlink { parent: home, name: name("file"), expected: None }).await.unwrap();
        for server in 1..=6 {
            let node = format!("chunk-{server}");
            // The reserves of the store (64 MiB) and of the trash (128 MiB), the file, and a little.
            let free_bytes = (193 << 20) + 150_000;
            operator.control.apply(&Fault::DiskFull { node, free_bytes, for_ms: None }).unwrap();
        }
        operator.wait(5).await;
        for (mount, fits) in [(&export, false), (&operator.mount, true)] {
            let files = MountFiles::new(mount, USER.clone());
            let top = files.at(View::Live, home).await.unwrap();
            let report = Box::pin(Copier::new(&files, 1).restore(top, &[], None, None)).await;
            assert_eq!((report.copied == 1, report.is_complete()), (fits, fits), "{report:?}");
        }
    });
}

#[test]
fn the_clone_of_a_file_needs_no_listing() {
    run(async |operator: Operator| {
        let home = operator.mkdir(InodeId::ROOT, "home", 0o777).await;
        operator.write(home, "file", 0, b"data").await;
        let denied = Operations::those([(true, Operation::Readdir)]);
        let mount = operator
            .export_with("/home", ExportRule { writable: true, denied, ..ExportRule::default() })
            .await;
        let files = MountFiles::new(&mount, USER.clone());
        let parent = files.at(View::Live, home).await.unwrap();
        let source = files.find(&parent, &name("file")).await.unwrap();
        let report = Box::pin(Copier::new(&files, 1).clone_tree(source, parent, name("copy"))).await;
        assert!(report.is_complete(), "{report:?}");
    });
}

#[test]
fn a_repeat_gives_a_copy_its_flags_after_a_kill_at_any_call() {
    run(async |operator: Operator| {
        let mount = &operator.mount;
        let flags = InodeFlags::IMMUTABLE;
        let directory = operator.mkdir(InodeId::ROOT, "directory", 0o755).await;
        for inode in [directory, operator.write(InodeId::ROOT, "file", 0, b"data").await] {
            operator.change(Op::SetFlags { inode, flags }).await;
            for calls in 0..100 {
                let parent = operator.mkdir(InodeId::ROOT, &format!("{}-{calls}", inode.raw()), 0o755).await;
                let mut reports = Vec::new();
                for calls_max in [calls, u64::MAX] {
                    let files = MountFiles::new(mount, Caller::ROOT).killed_after(calls_max);
                    let source = files.at(View::Live, inode).await.unwrap();
                    let target = files.at(View::Live, parent).await.unwrap();
                    let copier = Copier::new(&files, calls_max);
                    reports.push(Box::pin(copier.clone_tree(source, target, name("copy"))).await);
                }
                assert_eq!(mount.lookup(ROOT, parent, name("copy")).await.unwrap().flags, flags, "{calls}");
                assert_eq!(mount.list_view(ROOT, View::Live, parent, 0, 9).await.unwrap().entries.len(), 1);
                if reports[0].is_complete() {
                    break;
                }
            }
        }
    });
}

#[test]
fn an_export_reads_a_file_that_has_left_without_its_later_bytes() {
    run(async |operator: Operator| {
        let home = operator.mkdir(InodeId::ROOT, "home", 0o755).await;
        let with = operator.export("/home", true).await;
        let without = operator.export("/home", false).await;
        let inode = operator.write(home, "file", 0, b"public").await;
        let view = View::Snapshot(operator.snapshot(InodeId::ROOT, "old").await.number);
        operator.move_to(home, "file", InodeId::ROOT).await;
        operator.write(InodeId::ROOT, "file", 6, b"secret").await;
        operator.wait(10).await;
        assert!(slices(&operator.mount, view, inode).await[0].length >= 12, "both writes share a slice");

        assert_eq!(read(&with, USER, view, home, "file").await.unwrap(), b"public");
        assert_eq!(slices(&with, view, inode).await[0].length, 6);
        assert_eq!(with.getattr(USER, inode).await, Err(STALE));
        assert_eq!(read(&with, USER, view, InodeId::ROOT, "home").await, Err(STALE));
        assert_eq!(read(&without, USER, view, home, "file").await, Err(Refusal::NotPermitted.into()));
        assert_eq!(without.snapshots_of(USER, InodeId::ROOT, home).await, Err(Refusal::NotPermitted.into()));
    });
}

#[test]
fn an_export_sees_the_link_that_was_removed_after_the_last_write() {
    run(async |operator: Operator| {
        let home = operator.mkdir(InodeId::ROOT, "home", 0o777).await;
        let export = operator.export("/home", true).await;
        let inode = operator.write(home, "file", 0, b"old").await;
        operator.change(Op::Link { inode, parent: InodeId::ROOT, name: name("link") }).await;
        operator.wait(6).await;
        operator.change(Op::Unlink { parent: InodeId::ROOT, name: name("link"), expected: None }).await;
        operator.write(home, "file", 0, b"new").await;
        operator
            .mount
            .change(USER, &Op::Unlink { parent: home, name: name("file"), expected: None })
            .await
            .unwrap();
        assert_eq!(read(&export, USER, View::Trash, home, "file").await.unwrap(), b"new");
    });
}

#[test]
fn a_tag_in_the_trash_ends_with_its_removed_name() {
    run(async |operator: Operator| {
        let home = operator.mkdir(InodeId::ROOT, "home", 0o777).await;
        let export = operator.export("/home", true).await;
        let inode = operator.write(InodeId::ROOT, "file", 0, b"public").await;
        operator.change(Op::Link { inode, parent: home, name: name("link") }).await;
        operator.wait(6).await;
        operator
            .mount
            .change(USER, &Op::Unlink { parent: home, name: name("link"), expected: None })
            .await
            .unwrap();
        assert_eq!(read(&export, USER, View::Trash, home, "link").await.unwrap(), b"public");

        operator.write(InodeId::ROOT, "file", 0, b"secret").await;
        assert_eq!(read(&export, USER, View::Trash, home, "link").await, Err(Refusal::NotFound.into()));
        assert_eq!(
            read(&operator.mount, USER, View::Trash, home, "link").await,
            Err(Refusal::AccessDenied.into())
        );
        operator.change(Op::PurgeTrash { directory: home, after: 0, last: 0, inodes: vec![inode] }).await;
        operator.change(Op::Unlink { parent: InodeId::ROOT, name: name("file"), expected: None }).await;
        assert_eq!(read(&operator.mount, ROOT, View::Trash, InodeId::ROOT, "file").await.unwrap(), b"secret");
        assert_eq!(export.open_view(USER, View::Trash, inode, Access::READ).await.err(), Some(STALE));
    });
}

#[test]
fn an_export_sees_only_the_past_from_after_a_directory_has_entered_it() {
    run(async |operator: Operator| {
        let home = operator.mkdir(InodeId::ROOT, "home", 0o755).await;
        let export = operator.export("/home", true).await;
        let outer = operator.mkdir(InodeId::ROOT, "outer", 0o755).await;
        let inner = operator.mkdir(outer, "inner", 0o777).await;
        for text in ["before", "after"] {
            operator.write(inner, text, 0, b"data").await;
        }
        operator.wait(6).await;
        for (text, source, moved) in [("before", InodeId::ROOT, "outer"), ("after", outer, "inner")] {
            operator.snapshot(inner, text).await;
            operator
                .mount
                .change(USER, &Op::Unlink { parent: inner, name: name(text), expected: None })
                .await
                .unwrap();
            operator.wait(1).await;
            operator.move_to(source, moved, home).await;
            operator.wait(1).await;
        }
        assert_eq!(snapshot_names(&export, USER, inner).await, [name("after")]);
        for is_removed in [false, true] {
            if is_removed {
                operator.chmod(home, 0o777).await;
                operator.mount.change(USER, &Op::Rmdir { parent: home, name: name("inner") }).await.unwrap();
                operator.wait(2).await;
                export.list_view(USER, View::Trash, home, 0, 9).await.unwrap();
            }
            assert_eq!(read(&export, USER, View::Trash, inner, "after").await.unwrap(), b"data");
            assert_eq!(
                read(&export, USER, View::Trash, inner, "before").await,
                Err(Refusal::NotFound.into())
            );
        }
    });
}

#[test]
fn an_old_tag_does_not_show_what_its_directory_loses_outside_the_export() {
    run(async |operator: Operator| {
        let home = operator.mkdir(InodeId::ROOT, "home", 0o755).await;
        let export = operator.export("/home", true).await;
        let parent = operator.mkdir(home, "work", 0o777).await;
        let inode = operator.write(parent, "file", 0, b"public").await;
        operator.change(Op::Link { inode, parent, name: name("link") }).await;
        operator.wait(6).await;
        operator
            .mount
            .change(USER, &Op::Unlink { parent, name: name("link"), expected: None })
            .await
            .unwrap();
        assert_eq!(read(&export, USER, View::Trash, parent, "link").await.unwrap(), b"public");

        operator.change(Op::PurgeTrash { directory: parent, after: 0, last: 0, inodes: vec![inode] }).await;
        operator.move_to(home, "work", InodeId::ROOT).await;
        operator.write(parent, "file", 0, b"secret").await;
        operator.change(Op::Unlink { parent, name: name("file"), expected: None }).await;
        operator.wait(2).await;
        assert_eq!(export.open_view(USER, View::Trash, inode, Access::READ).await.err(), Some(STALE));
        operator.move_to(InodeId::ROOT, "work", home).await;
        assert_eq!(export.open_view(USER, View::Trash, inode, Access::READ).await.err(), Some(STALE));
    });
}
