//! Decides which reads of one rectangle get a second read from another server.
//!
//! On a full link, a second read only delays the others. So a reply that is on its way gets none, and each needs a
//! token. The token returns if the first server never answered: a dead host or a hung disk is always bypassed.

use super::fetch::{Fetch, PartRead};
use super::servers::ServerChannels;
use mooseng_core::id::ServerId;
use mooseng_core::plant;
use mooseng_net::rpc::ReplyWatch;
use std::collections::BTreeMap;

/// The latest read of each part.
#[derive(Default)]
pub(super) struct Hedges(BTreeMap<u8, WatchedRead>);

struct WatchedRead {
    server: ServerId,
    watch: ReplyWatch,
    has_token: bool,
    has_data: bool,
}

impl Hedges {
    pub(super) fn watch(&mut self, read: &PartRead) -> ReplyWatch {
        let watch = ReplyWatch::default();
        let watched =
            WatchedRead { server: read.server, watch: watch.clone(), has_token: false, has_data: false };
        self.0.insert(read.part.index, watched);
        watch
    }

    pub(super) fn on_reply(&mut self, read: &PartRead, has_data: bool) {
        self.0.entry(read.part.index).and_modify(|read| read.has_data = has_data);
    }

    /// Lets `fetch` replace the reads that are late.
    pub(super) fn start(&mut self, servers: &ServerChannels, fetch: &mut Fetch) {
        for part in fetch.replaceable() {
            let Some(read) = self.0.get_mut(&part) else { continue };
            let may_hedge = || !servers.is_on_link(read.server, &read.watch) && servers.take_hedge_token();
            if plant!("hedges-are-free", may_hedge(), true) {
                read.has_token = true;
                fetch.mark_slow(part);
            }
        }
    }

    /// The number of tokens whose reads have sent nothing.
    pub(super) fn refunds(&self) -> u32 {
        self.0.values().filter(|read| read.has_token && !read.has_data && !read.watch.is_answered()).count()
            as u32
    }
}
