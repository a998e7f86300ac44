//! The operations of a new mount on a tree that another one has written, in a cluster with two groups.

use super::metadata_addresses;
use super::operations::{Meter, Samples, name, writing};
use mooseng_client::mount::{AccessMode, FsError, Mount, MountConfig, NewFile, WriteMode};
use mooseng_client::write_behind::WriteBehind;
use mooseng_client::{Session, SessionConfig};
use mooseng_core::env::{Env, sleep};
use mooseng_core::id::{GroupId, IdKind, InodeId};
use mooseng_core::namespace::{Caller, Name, Op, RenameMode};
use mooseng_net::hosts::LeaderRoute;
use mooseng_net::proto::slot_moves::{MoveSlotsRequest, SlotMovesClient};
use mooseng_net::rpc::ChannelConfig;
use mooseng_sim_model::testing::mkdir_in;
use std::time::Duration;

const ROOT: &Caller = &Caller::ROOT;
const SAMPLES: u32 = 15;
const FILES: u32 = 25;
const TREE_DIRECTORIES: usize = 21;
/// Long enough for a mount to get its leases in both groups, and for a move to end.
const REST: Duration = Duration::from_secs(2);
/// The last `Resolve` of a series of removals is proposed this late.
const RESOLVE_DELAY: Duration = Duration::from_millis(2);

#[derive(Clone, Copy)]
enum Walk {
    LookUp,
    Read,
    Remove,
}

const WALKS: [(Walk, &str); 3] = [
    (Walk::LookUp, "look up 25 files, cold"),
    (Walk::Read, "list and read 25 files, cold"),
    (Walk::Remove, "remove 25 files and their directory, cold, write-behind"),
];

pub(super) async fn sample_all(mut meter: Meter) -> Result<Samples, FsError> {
    let env = meter.env.clone();
    let writer = mount(&env).await?;
    let top = make_directory(&writer, InodeId::ROOT, "top").await?;
    let top = make_directory(&writer, top, "trees").await?;
    let mut trees = Vec::new();
    for number in 0..SAMPLES {
        let tree = make_directory(&writer, top, &number.to_string()).await?;
        fill(&writer, tree, FILES, &[7; 1_024]).await?;
        trees.push(tree);
    }
    writer.close().await?;

    for (walk, label) in WALKS {
        let walker = mount_at(&env, top).await?;
        for (number, &tree) in trees.iter().enumerate() {
            let work = async {
                match walk {
                    Walk::LookUp => look_up_all(&walker, tree).await,
                    Walk::Read => read_all(&walker, tree).await,
                    Walk::Remove => remove(&walker, top, name(&number.to_string()), tree).await,
                }
            };
            meter.count(label, work).await?;
        }
        walker.close().await?;
    }
    Box::pin(remove_trees(&mut meter, top)).await?;
    Box::pin(unlink_around_move(&mut meter, top)).await?;
    Ok(meter.samples)
}

/// Removes trees of small directories. Each lies in one range of slots, so a move would rarely divide it.
async fn remove_trees(meter: &mut Meter, top: InodeId) -> Result<(), FsError> {
    let writer = mount(&meter.env).await?;
    for number in 0..SAMPLES {
        let mut directories = vec![make_directory(&writer, top, &number.to_string()).await?];
        for child in 1..TREE_DIRECTORIES {
            let directory =
                make_directory(&writer, directories[(child - 1) / 4], &format!("d{child}")).await?;
            assert_eq!(directory.slot().range(), top.slot().range(), "a tree stays in its range");
            fill(&writer, directory, 3, &[]).await?;
            directories.push(directory);
        }
    }
    writer.close().await?;
    let remover = mount_at(&meter.env, top).await?;
    for number in 0..SAMPLES {
        let removal = async {
            remove_tree(&remover, top, name(&number.to_string())).await?;
            remover.sync().await
        };
        meter.count("remove a tree of 21 directories and 60 files, cold, write-behind", removal).await?;
    }
    Ok(remover.close().await?)
}

/// As `rm -r` does.
async fn remove_tree(mount: &Mount, parent: InodeId, name: Name) -> Result<(), FsError> {
    let inode = mount.lookup(ROOT, parent, name.clone()).await?.inode;
    if inode.kind() == IdKind::File {
        return mount.change(ROOT, &Op::Unlink { parent, name, expected: None }).await.map(drop);
    }
    let handle = mount.opendir(ROOT, inode, true).await?;
    let entries = mount.readdir_with_attributes(handle, 0, 100).await?;
    mount.releasedir(handle)?;
    for (entry, _) in entries.into_iter().filter(|(entry, _)| !entry.is_dot()) {
        Box::pin(remove_tree(mount, inode, Name::new(entry.name).expect("a listed name"))).await?;
    }
    mount.change(ROOT, &Op::Rmdir { parent, name }).await.map(drop)
}

/// Removes files that are in another slot than their directory, before and after a move parts these slots.
async fn unlink_around_move(meter: &mut Meter, top: InodeId) -> Result<(), FsError> {
    let env = meter.env.clone();
    let writer = mount(&env).await?;
    let upload = make_directory(&writer, top, "upload").await?;
    let parent = make_directory(&writer, top, "uploaded").await?;
    fill(&writer, upload, 4 * SAMPLES, &[]).await?;
    for number in 0..4 * SAMPLES {
        let op = Op::Rename {
            source_parent: upload,
            source_name: name(&number.to_string()),
            target_parent: parent,
            target_name: name(&number.to_string()),
            mode: RenameMode::Keep,
            expected: None,
        };
        writer.change(ROOT, &op).await?;
    }
    writer.close().await?;

    let [source, of_files] = owners(&env, [parent, upload]).await?;
    assert_eq!(source, of_files, "the files begin in the group of their names");
    unlink_pairs(meter, "unlink 2 cached files", parent, upload, 0).await?;

    let mut route = LeaderRoute::new(&env, metadata_addresses(), ChannelConfig::default(), 10 * REST);
    let slots = vec![parent.slot().get().into()];
    let request = &MoveSlotsRequest { source: source.0, target: 3 - source.0, slots };
    let moved = route
        .call(|channel, end| async move { SlotMovesClient::new(channel).move_slots(request, end).await });
    moved.await.map_err(|error| FsError::Io { what: format!("a slot does not move: {error:?}") })?;
    let [of_names, of_files] = owners(&env, [parent, upload]).await?;
    assert_ne!(of_names, of_files, "the move parts the files from their names");
    unlink_pairs(
        meter,
        "unlink 2 cached files, in another group than their names",
        parent,
        upload,
        2 * SAMPLES,
    )
    .await
}

/// Looks up each file before its removal, as the kernel does. Write-behind is off, as in a large directory.
async fn unlink_pairs(
    meter: &mut Meter,
    label: &str,
    parent: InodeId,
    upload: InodeId,
    first: u32,
) -> Result<(), FsError> {
    let env = meter.env.clone();
    let remover = mount_at(&env, parent).await?;
    remover.set_write_behind(WriteBehind::Off);
    remover.getattr(ROOT, upload).await?;
    sleep(&env, REST).await;
    for sample in 0..SAMPLES {
        let names = [0, 1].map(|index| name(&(first + 2 * sample + index).to_string()));
        for name in &names {
            let file = remover.lookup(ROOT, parent, name.clone()).await?.inode;
            assert_eq!(file.slot(), upload.slot(), "a file stays in the slot of its first directory");
        }
        let removals = async {
            for name in names {
                remover.change(ROOT, &Op::Unlink { parent, name, expected: None }).await?;
            }
            sleep(&env, RESOLVE_DELAY).await;
            Ok::<(), FsError>(())
        };
        meter.count(label, removals).await?;
    }
    Ok(remover.close().await?)
}

/// The groups of inodes, once every group has learned of the last move.
async fn owners(env: &Env, inodes: [InodeId; 2]) -> Result<[GroupId; 2], FsError> {
    sleep(env, REST).await;
    let session = Session::open(env, SessionConfig::new(metadata_addresses())).await?;
    let owners = inodes.map(|inode| session.slot_map().slots.owner(inode.slot()));
    session.close().await?;
    Ok(owners)
}

async fn mount(env: &Env) -> Result<Mount, FsError> {
    let mount = Mount::open(env, MountConfig::new(SessionConfig::new(metadata_addresses()))).await?;
    mount.set_write_behind(WriteBehind::On);
    Ok(mount)
}

/// A new mount that has been in touch with the group of a directory.
async fn mount_at(env: &Env, directory: InodeId) -> Result<Mount, FsError> {
    let mount = mount(env).await?;
    mount.getattr(ROOT, directory).await?;
    sleep(env, REST).await;
    Ok(mount)
}

async fn make_directory(mount: &Mount, parent: InodeId, text: &str) -> Result<InodeId, FsError> {
    Ok(mount.change_inode(ROOT, &mkdir_in(parent, text)).await?.inode)
}

async fn fill(mount: &Mount, parent: InodeId, count: u32, bytes: &[u8]) -> Result<(), FsError> {
    for number in 0..count {
        let (_, handle) =
            mount.create(ROOT, NewFile::plain(parent, name(&number.to_string())), writing()).await?;
        if !bytes.is_empty() {
            mount.write(handle, 0, bytes, WriteMode::default()).await?;
        }
        mount.release(handle).await?;
    }
    Ok(())
}

async fn look_up_all(mount: &Mount, parent: InodeId) -> Result<(), FsError> {
    for number in 0..FILES {
        mount.lookup(ROOT, parent, name(&number.to_string())).await?;
    }
    Ok(())
}

async fn list_files(mount: &Mount, directory: InodeId) -> Result<Vec<InodeId>, FsError> {
    let handle = mount.opendir(ROOT, directory, true).await?;
    let entries = mount.readdir_with_attributes(handle, 0, 100).await?;
    mount.releasedir(handle)?;
    Ok(entries
        .into_iter()
        .map(|(entry, _)| entry.inode)
        .filter(|inode| inode.kind() == IdKind::File)
        .collect())
}

async fn read_all(mount: &Mount, directory: InodeId) -> Result<(), FsError> {
    let reading = AccessMode { read: true, keeps_atime: true, ..AccessMode::default() };
    for file in list_files(mount, directory).await? {
        let handle = mount.open_file(ROOT, file, reading).await?.handle;
        mount.read(handle, 0, 4_096).await?;
        mount.release(handle).await?;
    }
    Ok(())
}

async fn remove(mount: &Mount, top: InodeId, own_name: Name, parent: InodeId) -> Result<(), FsError> {
    list_files(mount, parent).await?;
    for number in 0..FILES {
        mount.change(ROOT, &Op::Unlink { parent, name: name(&number.to_string()), expected: None }).await?;
    }
    mount.change(ROOT, &Op::Rmdir { parent: top, name: own_name }).await?;
    mount.sync().await
}
