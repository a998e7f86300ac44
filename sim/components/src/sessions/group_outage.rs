//! One of two groups loses its quorum, while programs on a mount fill every queue and buffer with work for it.
//!
//! The mount's work in the other group must go on. Afterwards the waiting calls succeed, and take effect once.

use super::cluster::{Cluster, READ_WRITE, ROOT, SharedMount, needed};
use super::support::{Draw, create, mkdir, name, same};
use crate::{Checked, Trial};
use futures::future::{BoxFuture, FutureExt};
use mooseng_client::mount::{HandleId, NewFile, WriteMode};
use mooseng_core::env::{sleep, timeout};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{AttrChange, NewTime, Op};
use mooseng_core::random::Rng;
use mooseng_net::hosts::LeaderRoute;
use mooseng_net::proto::groups::{LayoutClient, PlaceGroupRequest};
use mooseng_net::rpc::ChannelConfig;
use mooseng_sim_machine::Fault;
use mooseng_sim_plan::NodeName;
use std::sync::Arc;
use std::time::Duration;

const BUFFER_BYTES: usize = 4_096;
/// Covers an election, the discovery that a group is silent, and one report of access times.
const STEP_MAX: Duration = Duration::from_secs(10);

pub(super) fn play(trial: &mut Trial) -> Checked {
    let mut cluster = Cluster::start_with(trial, 5, 2, |_| {})?;
    place_second_group(&mut cluster)?;
    let [mount, _] = cluster.mount_with(|config| {
        config.file.unwritten_max = BUFFER_BYTES;
        config.file.flush_bytes = BUFFER_BYTES / 4;
        config.file.inline_bytes_max = 0;
        config.file.grant_batch = 1;
        config.atime.delay = Duration::from_millis(100);
    })?;
    // A new directory is in another group than its parent.
    let in_second = cluster.run(0, change(mount.clone(), mkdir(InodeId::ROOT, 0)))?;
    let in_root = cluster.run(0, change(mount.clone(), mkdir(in_second, 0)))?;
    let (down, healthy, stopped) = match cluster.trial.rng.one_in(4) {
        true => (in_root, in_second, 1..=3),
        false => (in_second, in_root, 4..=5),
    };
    // Only the root group lists the chunk servers, and the mount may have asked before the first one registered.
    cluster.run(0, work(mount.clone(), down, 5))?;
    let calls = prepare_calls(&mut cluster, &mount, down, healthy)?;
    let stopped = Vec::from_iter(stopped.map(|server| NodeName::Server(server).to_string()));
    let is_power_cut = cluster.trial.rng.one_in(2);
    for node in stopped.iter().cloned() {
        let restart_ms = None;
        cluster.inject(&if is_power_cut {
            Fault::Crash { node, restart_ms }
        } else {
            Fault::Kill { node, restart_ms }
        });
    }
    for call in cluster.trial.rng.subset(calls) {
        let log = cluster.trial.log.clone();
        cluster.trial.sim.spawn(cluster.clients[0], "call", call.map(move |result| log.report(result)));
    }
    for number in 1..=4 {
        let env = cluster.trial.sim.env(cluster.clients[0]);
        let work = work(mount.clone(), healthy, number);
        cluster.trial.log.step(|| format!("step {number} in the healthy group"));
        cluster.run(0, async move {
            timeout(&env, STEP_MAX, work).await.map_err(|_| "work in the healthy group stops")?
        })?;
    }
    stopped.into_iter().for_each(|node| cluster.inject(&Fault::Restart { node }));
    cluster.wait_for(STEP_MAX, |_| same("waiting calls", Arc::strong_count(&mount) - 1, 0))
}

fn place_second_group(cluster: &mut Cluster<'_>) -> Checked {
    let env = cluster.trial.sim.env(cluster.clients[0]);
    let mut route = LeaderRoute::new(&env, cluster.addresses.clone(), ChannelConfig::default(), STEP_MAX);
    cluster.run(0, async move {
        let place = |channel, end| async move {
            LayoutClient::new(channel)
                .place_group(&PlaceGroupRequest { group: 2, servers: vec![3, 4, 5] }, end)
                .await
        };
        while !route.call(place).await.is_ok_and(|reply| reply.done) {
            sleep(&env, Duration::from_millis(100)).await;
        }
        Ok(())
    })
}

/// Calls that need the group of the directory `down`. They have not begun.
fn prepare_calls(
    cluster: &mut Cluster<'_>,
    mount: &SharedMount,
    down: InodeId,
    healthy: InodeId,
) -> Checked<Vec<BoxFuture<'static, Checked>>> {
    let inode = cluster.run(0, change(mount.clone(), create(down, 1)))?;
    let (_, handle) = cluster.run(0, open(mount.clone(), down, 2))?;
    let reader = mount.clone();
    // Its access time is reported during the outage.
    if cluster.trial.rng.one_in(4) {
        cluster.run(0, async move { needed(reader.read(handle, 0, 1).await) })?;
    }
    let writer = mount.clone();
    let bytes = vec![1; *cluster.trial.rng.pick(&[1, 2 * BUFFER_BYTES])];
    let write = async move {
        needed(writer.write(handle, 0, &bytes, WriteMode::default()).await)?;
        needed(writer.release(handle).await)
    };
    let changes = [create(down, 3), Op::Link { inode, parent: healthy, name: name(100) }];
    let changes = changes.map(|op| change(mount.clone(), op).map(|result| result.map(drop)).boxed());
    Ok(changes.into_iter().chain([write.boxed()]).collect())
}

async fn change(mount: SharedMount, op: Op) -> Checked<InodeId> {
    Ok(needed(mount.change_inode(ROOT, &op).await)?.inode)
}

async fn open(mount: SharedMount, parent: InodeId, number: usize) -> Checked<(InodeId, HandleId)> {
    let (attr, handle) = needed(mount.create(ROOT, NewFile::plain(parent, name(number)), READ_WRITE).await)?;
    Ok((attr.inode, handle))
}

async fn work(mount: SharedMount, parent: InodeId, number: usize) -> Checked {
    let (inode, handle) = open(mount.clone(), parent, number).await?;
    let bytes = vec![number as u8; BUFFER_BYTES / 2];
    needed(mount.write(handle, 0, &bytes, WriteMode { sync: true, ..WriteMode::default() }).await)?;
    same("contents", needed(mount.read(handle, 0, BUFFER_BYTES).await)?.to_vec(), bytes)?;
    needed(mount.release(handle).await)?;
    change(mount.clone(), mkdir(parent, 100 + number)).await?;
    let touch = AttrChange { atime: Some(NewTime::Now), ..AttrChange::default() };
    change(mount, Op::SetAttr { inode, change: touch }).await.map(drop)
}
