//! The periods and sizes of a metalogger. The simulator shrinks them.

use crate::events::EventsConfig;
use mooseng_core::env::Address;
use mooseng_net::rpc::ChannelConfig;
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3_600);

#[derive(Clone, Debug)]
pub struct Config {
    /// Some metadata servers. The metalogger learns the others from them.
    pub servers: Vec<Address>,
    /// Where consumers of events reach this metalogger.
    pub address: Address,
    /// False: only the archive is kept, which needs no memory for the metadata.
    pub feed: bool,
    pub channel: ChannelConfig,
    /// How long a call to a leader may take, with its retries.
    pub call_timeout: Duration,
    pub announce_interval: Duration,

    /// The least time between two calls to a server, unless it has more entries. It lets them form batches.
    pub fetch_pause: Duration,
    /// A server that is silent for this long is asked again.
    pub fetch_timeout: Duration,
    /// How long the servers that answer may lack some entries, until those count as lost.
    pub loss_timeout: Duration,
    /// A log file is closed at this size or age. A restart reads one file.
    pub log_bytes_max: u64,
    pub log_age_max: Duration,
    pub backup_interval: Duration,
    /// The pause after a failed write, and between backups. Each further backup doubles it, up to 32 times that.
    pub backup_pause: Duration,
    /// How far the archive reaches back at least, unless the disk is full.
    pub archive_keep: Duration,
    /// How often old files are removed.
    pub prune_interval: Duration,

    pub events: EventsConfig,
}

impl Config {
    /// The settings of production.
    pub fn new(servers: Vec<Address>, address: Address) -> Self {
        Self {
            servers,
            address,
            feed: true,
            channel: ChannelConfig::default(),
            call_timeout: Duration::from_secs(10),
            announce_interval: Duration::from_secs(1),
            fetch_pause: Duration::from_millis(100),
            fetch_timeout: Duration::from_secs(3),
            loss_timeout: Duration::from_secs(5),
            log_bytes_max: 16 << 20,
            log_age_max: HOUR,
            backup_interval: 24 * HOUR,
            backup_pause: Duration::from_secs(1),
            archive_keep: 48 * HOUR,
            prune_interval: Duration::from_secs(60),
            events: EventsConfig::default(),
        }
    }
}
