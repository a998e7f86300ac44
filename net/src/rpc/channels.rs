//! The channels of one server to its peers, created on first use.

use super::{Channel, ChannelConfig};
use mooseng_core::env::{Address, Env};
use mooseng_core::id::ServerId;
use mooseng_core::sync::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Max channels kept. Addresses may come from requests, so their number needs a limit.
const CHANNELS_MAX: usize = 4_096;

/// An address, and the server that must be there.
type Target = (Address, Option<ServerId>);

/// One channel per target. Clones share them.
#[derive(Clone)]
pub struct Channels {
    env: Env,
    config: ChannelConfig,
    channels: Arc<Mutex<BTreeMap<Target, Channel>>>,
}

impl Channels {
    pub fn new(env: Env, config: ChannelConfig) -> Self {
        Self { env, config, channels: Arc::default() }
    }

    /// A channel to whichever server of the right role listens at `address`.
    pub fn to(&self, address: &Address) -> Channel {
        self.get((address.clone(), None))
    }

    /// A channel to this server and no other.
    pub fn to_server(&self, address: &Address, server: ServerId) -> Channel {
        self.get((address.clone(), Some(server)))
    }

    fn get(&self, target: Target) -> Channel {
        let mut channels = self.channels.lock();
        if channels.len() >= CHANNELS_MAX && !channels.contains_key(&target) {
            channels.pop_first();
        }
        let connect = |(address, server): &Target| {
            Channel::new(&self.env, address.clone(), ChannelConfig { server: *server, ..self.config })
        };
        channels.entry(target).or_insert_with_key(connect).clone()
    }
}
