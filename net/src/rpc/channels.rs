//! The channels of one server to its peers, created on first use.

use super::{Channel, ChannelConfig};
use mooseng_core::env::{Address, Env};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// Max channels kept. Addresses may come from requests, so their number needs a limit.
const CHANNELS_MAX: usize = 4_096;

/// One channel per address. Clones share them.
#[derive(Clone)]
pub struct Channels<E: Env> {
    env: E,
    config: ChannelConfig,
    channels: Arc<Mutex<BTreeMap<Address, Channel<E>>>>,
}

impl<E: Env> Channels<E> {
    pub fn new(env: E, config: ChannelConfig) -> Self {
        Self { env, config, channels: Arc::default() }
    }

    pub fn to(&self, address: &Address) -> Channel<E> {
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        if channels.len() >= CHANNELS_MAX && !channels.contains_key(address) {
            channels.pop_first();
        }
        let connect = || Channel::new(&self.env, address.clone(), self.config);
        channels.entry(address.clone()).or_insert_with(connect).clone()
    }
}
