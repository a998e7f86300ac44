//! The gateway: the only process of a region that talks to other regions.
//!
//! It keeps nothing that safety needs. The leader of a volume checks each of its commands, so a gateway may die,
//! repeat itself, or run beside another one. `ring`, `election`, `manager` and `rate` are pure, and make the decisions.

mod cadence;
mod copies;
mod election;
mod failure;
mod gateway;
mod heartbeat;
mod link;
mod manager;
mod members;
pub mod operator;
mod orders;
mod packing;
mod rate;
mod ring;
mod service;
mod setbacks;
mod shortage;
mod stalls;
mod supervisor;
mod tasks;
mod view;
mod volume;

use mooseng_client::SessionConfig;
use mooseng_client::data::SliceStoreConfig;
use mooseng_core::env::{Address, Env, NetError};
use mooseng_volume::GatewayEntry;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Clone)]
pub struct GatewayConfig {
    pub entry: GatewayEntry,
    pub listen: Address,
    pub session: SessionConfig,
    pub store: SliceStoreConfig,
    /// For addresses of other regions: the gateway dials the value instead of the key.
    pub routes: BTreeMap<Address, Address>,
}

impl GatewayConfig {
    /// `servers` are the metadata servers. This cluster and other regions both reach the gateway at `listen`.
    pub fn new(name: &str, listen: Address, servers: Vec<Address>) -> Self {
        let entry = GatewayEntry { name: name.to_owned(), local: listen.clone(), public: listen.clone() };
        let session = SessionConfig::new(servers);
        Self { entry, listen, session, store: SliceStoreConfig::default(), routes: BTreeMap::new() }
    }
}

/// Runs until the future is dropped, unless it cannot listen. The process must have adopted `gateway/NAME`.
pub async fn run(env: Env, config: GatewayConfig) -> Result<(), NetError> {
    let listener = env.net().listen(&config.listen).await?;
    let gateway = Arc::new(gateway::Gateway::new(env, config));
    let _service =
        tasks::Task::spawn(&gateway.env, "gateway service", service::run(gateway.clone(), listener));
    let _reports = tasks::Task::spawn(&gateway.env, "gateway reports", supervisor::report(gateway.clone()));
    supervisor::run(&gateway).await;
    Ok(())
}
