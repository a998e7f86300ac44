//! Chunk server settings. The daemon and the simulator share the defaults.

use super::DiskList;
use crate::BucketList;
use mooseng_core::env::Address;
use mooseng_core::id::{ClusterId, ServerId};
use mooseng_net::process::ProcessConfig;
use mooseng_net::rpc;
use mooseng_net::rpc::route::MemberList;
use mooseng_storage::StoreConfig;
use std::num::NonZeroU16;
use std::time::Duration;

#[derive(Clone, Debug)]
pub struct ChunkServerConfig {
    /// The cluster that this server belongs to. If `None` and the data directory is empty, the server asks
    /// the metadata servers.
    pub cluster: Option<ClusterId>,
    /// The number in the server's certificate.
    pub server: ServerId,
    /// The disks of a host, which fail and return one by one. Each brings its own `disk`, `is_spinning` and `store`.
    /// With `None`, the machine's disk is the only one, has the number `server`, and stops the process if it fails.
    pub disks: Option<DiskList>,
    /// The address to listen on and to advertise.
    pub address: Address,
    /// Failure domain: servers in one rack may fail together.
    pub rack: String,
    /// Identifies the data directory's file system. Servers that share one have the same ID; 0 means not
    /// shared.
    pub disk: u64,
    /// The metadata servers. If empty, the server neither registers nor sends heartbeats.
    pub metadata: Vec<Address>,
    /// The metadata servers that a leader last reported. They take precedence.
    pub members: MemberList,
    /// If set, receives the revoked principals, for the other endpoints of this process.
    pub revoked: Option<rpc::Revoked>,
    /// How long to wait for a metadata server's reply before trying another.
    pub metadata_timeout: Duration,
    /// The kind of disk that the server reports. `store` has the settings that follow from it.
    pub is_spinning: bool,
    pub store: StoreConfig,
    pub buckets: BucketList,
    pub channel: rpc::ChannelConfig,
    pub rpc: rpc::ServerConfig,
    pub process: ProcessConfig,
    /// Max concurrent uploads, and max bytes that they buffer in memory, for each disk.
    pub uploads_max: usize,
    pub upload_bytes_max: usize,
    /// Max bytes of all unfinished uploads on a disk. No inventory lists them.
    pub unsealed_bytes_max: u64,
    /// An upload that is idle for this long is discarded.
    pub upload_idle_max: Duration,
    /// The scrub rate, the pause between scrub passes, and the pause between checks for segments to compact.
    pub scrub_bytes_per_second: u64,
    pub scrub_pause: Duration,
    pub compact_pause: Duration,
    /// How often a scrub pass saves its position.
    pub scrub_save_interval: Duration,
    /// The pause between two checks that the disk answers and accepts new files; `None` disables them.
    pub write_check_pause: Option<Duration>,
    /// Max bytes that rebuilds on this server read per second.
    pub repair_bytes_per_second: u64,
    /// Max share of the time in which rebuilds run while clients use this server or their sources.
    pub repair_share_percent: u32,
    /// Leaves of each part that a rebuild holds in memory at once.
    pub rebuild_window_leaves: NonZeroU16,
    /// Timeout for one read from another server during a rebuild.
    pub source_timeout: Duration,
}

impl ChunkServerConfig {
    /// The default of `repair_share_percent`.
    pub const REPAIR_SHARE_PERCENT: u32 = 25;

    pub fn new(server: ServerId, address: Address) -> Self {
        Self {
            cluster: None,
            server,
            disks: None,
            address,
            rack: String::new(),
            disk: 0,
            metadata: Vec::new(),
            members: MemberList::default(),
            revoked: None,
            metadata_timeout: Duration::from_millis(500),
            is_spinning: false,
            store: StoreConfig::default(),
            buckets: BucketList::default(),
            channel: rpc::ChannelConfig::default(),
            rpc: rpc::ServerConfig::default(),
            process: ProcessConfig::default(),
            uploads_max: 4096,
            upload_bytes_max: 256 << 20,
            unsealed_bytes_max: 2 << 30,
            upload_idle_max: Duration::from_secs(60),
            scrub_bytes_per_second: 16 << 20,
            scrub_pause: Duration::from_secs(3_600),
            compact_pause: Duration::from_secs(5),
            scrub_save_interval: Duration::from_secs(600),
            write_check_pause: Some(Duration::from_secs(5)),
            repair_bytes_per_second: 100 << 20,
            repair_share_percent: Self::REPAIR_SHARE_PERCENT,
            rebuild_window_leaves: NonZeroU16::new(256).expect("256 is not 0"),
            source_timeout: Duration::from_secs(10),
        }
    }

    /// Validates the settings. The error is one line for the operator.
    pub fn check(&self) -> Result<(), String> {
        if self.server == ServerId(0) {
            return Err("server: 0 is not a valid ID; number servers from 1".into());
        }
        if self.disks.is_some() && self.cluster.is_none() {
            return Err("cluster: required for a list of disks; set the cluster's ID".into());
        }
        if self.address.as_str().is_empty() {
            return Err("address: must not be empty; use host:port".into());
        }
        if self.rack.len() > 64 {
            return Err("rack: too long; use at most 64 bytes".into());
        }
        if self.scrub_bytes_per_second == 0 {
            return Err("scrub_bytes_per_second: 0 would stop scrubbing; use 1 or more".into());
        }
        if self.repair_bytes_per_second == 0 {
            return Err("repair_bytes_per_second: 0 would stop repairs; use 1 or more".into());
        }
        if !(1..=100).contains(&self.repair_share_percent) {
            return Err("repair_share_percent: out of range; use 1 to 100".into());
        }
        if self.uploads_max == 0 {
            return Err("uploads_max: 0 would reject all large parts; use 1 or more".into());
        }
        Ok(())
    }
}
