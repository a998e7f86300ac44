//! A cluster of three metadata servers on three hosts.

use mooseng_client::SessionConfig;
use mooseng_core::env::{Address, Env};
use mooseng_core::event::Event;
use mooseng_core::id::{ClusterId, ReplicaId, ServerId};
use mooseng_core::identity::Principal;
use mooseng_madsim::{Host, MadWorld};
use mooseng_meta_server::{self as server, FormatConfig, MetaServerConfig};
use mooseng_meta_state::StateConfig;
use mooseng_storage::JournalConfig;
use std::time::Duration;

const SERVERS: u64 = 3;

/// The sector size matches the simulated disk. Segments and snapshots are small, so that a story rotates
/// both.
fn journal() -> JournalConfig {
    JournalConfig { segment_bytes: 64 << 10, batch_bytes_max: 16 << 10, sector_bytes: 512 }
}

fn address(number: u64) -> Address {
    Address::new(format!("meta-{number}:9421"))
}

fn server_config(number: u64) -> MetaServerConfig {
    let mut config = MetaServerConfig::new(ServerId(number), address(number));
    config.journal = journal();
    config.driver.snapshot_every_entries = 60;
    config.driver.log_trailing_entries = 10;
    config.driver.journal_pinned_bytes_max = 256 << 10;
    config.driver.image_chunk_bytes = 2 << 10;
    config
}

fn format_config(number: u64) -> FormatConfig {
    let voter = |number| (ReplicaId(number), ServerId(number), address(number));
    FormatConfig {
        cluster: ClusterId(77),
        server: ServerId(number),
        voters: (1..=SERVERS).map(voter).collect(),
        state: StateConfig::default(),
        journal: journal(),
    }
}

#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) world: MadWorld,
    servers: Vec<Host>,
}

impl Cluster {
    /// Formats three disks, simulates a power failure, and starts the servers.
    pub(crate) async fn start(world: &MadWorld) -> Self {
        let mut servers = Vec::new();
        for number in 1..=SERVERS {
            let host = world.host(&format!("meta-{number}"));
            host.certify(Principal::meta(ServerId(number)));
            let formatted = server::format_groups(host.start(), format_config(number), 1);
            host.spawn(formatted).await.expect("formatting ends").expect("an empty disk can be formatted");
            host.kill();
            servers.push(host);
        }
        let cluster = Self { world: world.clone(), servers };
        for number in 1..=SERVERS {
            cluster.boot(number);
        }
        cluster
    }

    pub(crate) fn server(&self, number: u64) -> &Host {
        &self.servers[number as usize - 1]
    }

    pub(crate) fn boot(&self, number: u64) {
        let host = self.server(number);
        let env = host.start();
        host.spawn(serve(env, server_config(number)));
    }

    pub(crate) fn numbers(&self) -> std::ops::RangeInclusive<u64> {
        1..=SERVERS
    }

    pub(crate) fn all_up(&self) -> bool {
        self.servers.iter().all(Host::is_up)
    }

    /// The server elected in the highest term.
    pub(crate) fn leader(&self) -> Option<u64> {
        self.world.trace(|trace| {
            let elected = trace.entries().iter().filter_map(|entry| match entry.event {
                Event::Elected { term, .. } => Some((term, &entry.host)),
                _ => None,
            });
            let (_, host) = elected.max_by_key(|(term, _)| *term)?;
            self.numbers().find(|number| self.server(*number).name() == host)
        })
    }

    /// Waits for the first election, then returns the latest leader.
    pub(crate) async fn wait_for_leader(&self) -> u64 {
        loop {
            if let Some(number) = self.leader() {
                return number;
            }
            self.world.sleep(Duration::from_millis(50)).await;
        }
    }

    /// Uses a long timeout, so that temporary faults delay requests without failing them.
    pub(crate) fn session_config(&self) -> SessionConfig {
        SessionConfig {
            operation_timeout: Duration::from_secs(60),
            ..SessionConfig::new(self.numbers().map(address).collect())
        }
    }
}

async fn serve(env: Env, config: MetaServerConfig) {
    if let Err(error) = server::run(env.clone(), config).await {
        env.halt(format!("the server failed to start: {error}"));
    }
}
