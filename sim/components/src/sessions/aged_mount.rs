//! Two mounts create, read and remove more inodes than their caches or the leader's table can hold.
//!
//! The budgets hold, no cache is dropped as a whole, the leader keeps no lease that a mount has forgotten, and a new
//! file still gets a delegation. Once the inodes are removed, no table has a trace of them.

use super::cluster::{Cluster, LEASE, READ_WRITE, ROOT, SharedMount, needed};
use super::support::{Draw, mkdir, name, same};
use crate::{Checked, Trial, ensure};
use mooseng_client::cache::{Cache, CacheConfig};
use mooseng_client::mount::NewFile;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Op;
use mooseng_core::random::Rng;
use mooseng_sim_machine::Fault;
use mooseng_sim_plan::NodeName;

const INODES: usize = 30;

pub(super) fn play(trial: &mut Trial) -> Checked {
    let groups = *trial.rng.pick(&[1, 1, 2]);
    let leases_max = *trial.rng.pick(&[24, 1_000]);
    let bytes_max = *trial.rng.pick(&[4_000, 1 << 20]);
    let mut cluster = Cluster::start_with(trial, 1, groups, |config| config.files.leases_max = leases_max)?;
    let mounts = cluster.mount_with(|config| config.session.cache = Some(CacheConfig { bytes_max }))?;
    let generations = || mounts.each_ref().map(|mount| mount.lease_generation(InodeId::ROOT));
    let first_generations = generations();
    let mut removals = Vec::new();
    for number in 1..=INODES {
        let at = cluster.trial.rng.index(2);
        let is_directory = cluster.trial.rng.one_in(2);
        cluster.trial.log.step(|| format!("mount {at} creates inode {number}"));
        removals.push(cluster.run(at, add(mounts[at].clone(), number, is_directory))?);
        let mount = mounts[at].clone();
        let older = name(1 + cluster.trial.rng.index(number));
        cluster.run(at, async move { needed(mount.lookup(ROOT, InodeId::ROOT, older).await) })?;
        let bytes = mounts[at].stats().cache_bytes;
        ensure!(bytes <= bytes_max as u64, "a cache has {bytes} bytes");
        // A poll or its reply is lost.
        if cluster.trial.rng.one_in(10) {
            let left = NodeName::Client(at as u32 + 1).to_string();
            cluster.inject(&Fault::Reset { left, right: NodeName::Server(1).to_string() });
            cluster.trial.sim.run_for(LEASE / 10);
        }
        cluster.pause();
    }
    check_leases(&mut cluster, &mounts, leases_max)?;
    let mount = mounts[0].clone();
    cluster.run(0, async move {
        let (_, handle) =
            needed(mount.create(ROOT, NewFile::plain(InodeId::ROOT, name(0)), READ_WRITE).await)?;
        ensure!(mount.is_delegated(handle), "a new file gets no delegation");
        needed(mount.release(handle).await)
    })?;
    removals.push(Op::Unlink { parent: InodeId::ROOT, name: name(0), expected: None });
    let at = cluster.trial.rng.index(2);
    while let Some(op) = cluster.trial.rng.remove_any(&mut removals) {
        let mount = mounts[at].clone();
        cluster.run(at, async move { needed(mount.change(ROOT, &op).await) })?;
    }
    // Only the root directory is left.
    check_leases(&mut cluster, &mounts, mounts.len())?;
    same("open files", cluster.entries("open files")?, 0)?;
    same("cooldowns", cluster.entries("lease cooldowns")?, 0)?;
    for (table, entries) in mounts.iter().flat_map(|mount| mount.stats().tables) {
        let entries_max = match table {
            "cache" => 1,
            "recent files" => INODES + 1,
            _ => 0,
        };
        ensure!(entries <= entries_max, "{entries} entries stay in a mount's {table}");
    }
    same("generations of the leases", generations(), first_generations)
}

/// Creates an inode, and returns the change that removes it.
async fn add(mount: SharedMount, number: usize, is_directory: bool) -> Checked<Op> {
    let parent = InodeId::ROOT;
    if is_directory {
        needed(mount.change(ROOT, &mkdir(parent, number)).await)?;
        return Ok(Op::Rmdir { parent, name: name(number) });
    }
    let (_, handle) = needed(mount.create(ROOT, NewFile::plain(parent, name(number)), READ_WRITE).await)?;
    needed(mount.release(handle).await)?;
    Ok(Op::Unlink { parent, name: name(number), expected: None })
}

fn check_leases(cluster: &mut Cluster<'_>, mounts: &[SharedMount], leases_max: usize) -> Checked {
    cluster.trial.sim.run_for(LEASE);
    let leases = cluster.entries("leases")? as usize;
    let cached: usize = mounts.iter().filter_map(|mount| mount.cache()).map(Cache::entries).sum();
    ensure!(
        leases <= cached.min(leases_max),
        "{leases} leases for {cached} cached inodes, at most {leases_max}"
    );
    Ok(())
}
