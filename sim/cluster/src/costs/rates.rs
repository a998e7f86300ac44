//! How fast a mount writes and reads a large file on one spinning disk, in simulated time.

use super::operations::{name, writing};
use super::{CHUNK_SERVERS, RUN_MAX, SET_UP, add_chunk_server, add_metadata_servers, metadata_addresses};
use mooseng_client::SessionConfig;
use mooseng_client::mount::{AccessMode, FsError, Mount, MountConfig, NewFile, WriteMode};
use mooseng_core::env::Env;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Caller, Op};
use mooseng_sim_machine::{MachineConfig, NodeConfig, Sim};
use std::sync::Arc;

const FILE_BYTES: u64 = 192 << 20;
const CALL_BYTES: usize = 1 << 20;

/// In MB/s. The disk transfers 200.
pub struct SpinningRates {
    pub write: u64,
    pub read: u64,
}

pub fn spinning_rates(seed: u64) -> Result<SpinningRates, String> {
    let mut sim = Sim::new(seed, MachineConfig::calm());
    add_metadata_servers(&mut sim, 1, &Arc::default());
    add_chunk_server(&mut sim, CHUNK_SERVERS.start, true);
    let client = sim.add_node("client", NodeConfig::default());
    sim.boot_idle(client);
    sim.run_for(SET_UP);
    let rates = sim.run(client, RUN_MAX, write_and_read(sim.env(client)));
    rates.ok_or("the mount hangs")?.map_err(|error| format!("the mount fails: {error:?}"))
}

async fn write_and_read(env: Env) -> Result<SpinningRates, FsError> {
    let root = &Caller::ROOT;
    let rate_since = |start| FILE_BYTES / env.clock().now().since(start).as_micros() as u64;
    let mount = Mount::open(&env, MountConfig::new(SessionConfig::new(metadata_addresses()))).await?;
    let class = "copies=1".parse().expect("a valid class");
    mount.change(root, &Op::SetClass { inode: InodeId::ROOT, class }).await?;
    let mode = AccessMode { read: true, ..writing() };
    let (_, handle) = mount.create(root, NewFile::plain(InodeId::ROOT, name("large")), mode).await?;
    let bytes = vec![7; CALL_BYTES];

    let start = env.clock().now();
    for offset in (0..FILE_BYTES).step_by(CALL_BYTES) {
        mount.write(handle, offset, &bytes, WriteMode::default()).await?;
    }
    mount.fsync(handle).await?;
    let write = rate_since(start);

    let start = env.clock().now();
    for offset in (0..FILE_BYTES).step_by(CALL_BYTES) {
        assert!(mount.read(handle, offset, CALL_BYTES).await? == bytes, "the mount reads what it wrote");
    }
    Ok(SpinningRates { write, read: rate_since(start) })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With three seeks for each slice of 4 MiB, the rate would be 93 MB/s.
    #[test]
    fn a_large_read_takes_about_two_seeks_for_each_slice() {
        let read = spinning_rates(1).unwrap().read;
        assert!(read > 93, "{read} MB/s");
    }
}
