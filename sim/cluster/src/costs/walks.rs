//! The operations of a new mount on a tree that another one has written, in a cluster with two groups.

use super::metadata_addresses;
use super::operations::{Meter, Samples, name, writing};
use mooseng_client::SessionConfig;
use mooseng_client::mount::{AccessMode, FsError, Mount, MountConfig, NewFile, WriteMode};
use mooseng_client::write_behind::WriteBehind;
use mooseng_core::env::{Env, sleep};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{Caller, Name, Op};
use mooseng_net::hosts::LeaderRoute;
use mooseng_net::proto::slot_moves::{MoveSlotsRequest, SlotMovesClient};
use mooseng_net::rpc::ChannelConfig;
use mooseng_sim_model::testing::mkdir_in;
use std::time::Duration;

const ROOT: &Caller = &Caller::ROOT;
const SAMPLES: u32 = 15;
const FILES: u32 = 25;
/// Long enough for a mount to get its leases in both groups, and for a move to end.
const REST: Duration = Duration::from_secs(2);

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
    let large = make_directory(&writer, top, "large").await?;
    fill(&writer, large, 9_000, &[]).await?;
    writer.close().await?;

    let walker = mount_at(&env, top).await?;
    for tree in &trees {
        meter.count("look up 25 files, cold", look_up_all(&walker, *tree)).await?;
    }
    walker.close().await?;
    let walker = mount_at(&env, top).await?;
    for tree in &trees {
        meter.count("list and read 25 files, cold", read_all(&walker, *tree)).await?;
    }
    walker.close().await?;
    let walker = mount_at(&env, top).await?;
    for (number, tree) in trees.into_iter().enumerate() {
        let removal = remove(&walker, top, name(&number.to_string()), tree);
        meter.count("remove 25 files and their directory, cold, write-behind", removal).await?;
    }
    walker.close().await?;
    unlink_after_move(&mut meter, large).await?;
    Ok(meter.samples)
}

/// Removes the newest files, which are the first to be in another slot than their directory.
async fn unlink_after_move(meter: &mut Meter, parent: InodeId) -> Result<(), FsError> {
    let env = meter.env.clone();
    let mut route = LeaderRoute::new(&env, metadata_addresses(), ChannelConfig::default(), 10 * REST);
    // One of the two moves parts the slot from its first group.
    for (source, target, round) in [(1, 2, 0), (2, 1, 1)] {
        let request = &MoveSlotsRequest { source, target, slots: vec![parent.slot().get().into()] };
        let moved = route
            .call(|channel, end| async move { SlotMovesClient::new(channel).move_slots(request, end).await });
        moved.await.map_err(|error| FsError::Io { what: format!("a slot does not move: {error:?}") })?;
        let remover = mount_at(&env, parent).await?;
        remover.set_write_behind(WriteBehind::Off);
        for number in 0..SAMPLES {
            let op = Op::Unlink {
                parent,
                name: name(&(8_999 - round * SAMPLES - number).to_string()),
                expected: None,
            };
            let label = format!("unlink one of 9,000 files, directory moved to group {target}");
            meter.count(&label, remover.change(ROOT, &op)).await?;
        }
        remover.close().await?;
    }
    Ok(())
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
