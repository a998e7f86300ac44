//! Decides which reads of one rectangle get a second read from another server.
//!
//! On a full link, a second read only delays the others. So a reply that is on its way gets none, and ends those that
//! have begun. There, each needs a token. The token returns if the first server never answered, so a dead host or a hung
//! disk is always bypassed.

use super::fetch::{Fetch, PartRead};
use super::servers::ServerChannels;
use futures::future::{AbortHandle, Abortable, abortable};
use mooseng_core::id::ServerId;
use mooseng_core::plant;
use mooseng_net::rpc::ReplyWatch;

/// The latest read of each part, the oldest first.
#[derive(Default)]
pub(super) struct Hedges(Vec<WatchedRead>);

struct WatchedRead {
    part: u8,
    server: ServerId,
    watch: ReplyWatch,
    /// `None` once the read has ended.
    abort: Option<AbortHandle>,
    has_token: bool,
    has_data: bool,
}

impl Hedges {
    pub(super) fn watch<F: Future>(
        &mut self,
        read: PartRead,
        call: impl FnOnce(ReplyWatch) -> F,
    ) -> Abortable<F> {
        let watch = ReplyWatch::default();
        let (call, abort) = abortable(call(watch.clone()));
        let part = read.part.index;
        self.0.retain(|earlier| earlier.part != part);
        self.0.push(WatchedRead {
            part,
            server: read.server,
            watch,
            abort: Some(abort),
            has_token: false,
            has_data: false,
        });
        call
    }

    pub(super) fn on_reply(&mut self, read: &PartRead, has_data: bool) {
        if let Some(read) = self.0.iter_mut().find(|watched| watched.part == read.part.index) {
            read.abort = None;
            read.has_data = has_data;
        }
    }

    /// Ends the reads that have become needless, and lets `fetch` replace those that are late.
    pub(super) fn on_timer(&mut self, servers: &ServerChannels, fetch: &mut Fetch) {
        let is_arriving =
            |read: &&WatchedRead| read.abort.is_some() && servers.is_on_link(read.server, &read.watch);
        let arriving = Vec::from_iter(self.0.iter().filter(is_arriving).map(|read| read.part));
        let arriving = plant!("hedges-are-free", arriving, Vec::new());
        let needless = fetch.narrow_to(&arriving, &Vec::from_iter(self.0.iter().map(|read| read.part)));
        let replaceable = fetch.replaceable();
        for read in &mut self.0 {
            if needless.contains(&read.part) {
                read.abort.take().inspect(AbortHandle::abort);
            } else if replaceable.contains(&read.part) && !arriving.contains(&read.part) {
                let needs_token = plant!("hedges-are-free", servers.is_congested(), false);
                if needs_token && !servers.take_hedge_token() {
                    continue;
                }
                read.has_token = needs_token;
                fetch.mark_slow(read.part);
            }
        }
    }

    /// The number of tokens whose reads have sent nothing.
    pub(super) fn refunds(&self) -> u32 {
        self.0.iter().filter(|read| read.has_token && !read.has_data && !read.watch.is_answered()).count()
            as u32
    }
}
