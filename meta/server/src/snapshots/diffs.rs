//! Compares snapshots for programs that lack `SnapshotClient`. The leader keeps an unfinished diff in memory.

use crate::MetaServer;
use mooseng_core::env::sleep;
use mooseng_core::history::SnapshotNumber;
use mooseng_core::id::GroupId;
use mooseng_core::limit;
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_net::history::DiffWalk;
use mooseng_net::proto::history::{DiffSnapshotsReply, DiffSnapshotsRequest, PathChange};
use mooseng_net::rpc::{Code, Status};
use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

/// No diff begins while this many wait for their callers.
const OPEN_DIFFS_MAX: usize = 16;
const TOKEN_LIFETIME: Duration = Duration::from_secs(60);
/// A page ends once it has this size. A change, besides its path, and each of its ranges take at most `ITEM_BYTES`.
const PAGE_BYTES: usize = 256 << 10;
const ITEM_BYTES: usize = 32;

/// By the token of their next page, with its expiry.
pub(crate) type OpenDiffs = BTreeMap<u64, (DiffWalk, Instant)>;

fn no_snapshot() -> Status {
    Status::new(Code::Invalid, "first, second: name the numbers of two snapshots that `ListSnapshots` shows")
}

fn take_page(walk: &mut DiffWalk) -> Vec<PathChange> {
    let mut changes = Vec::new();
    let mut bytes = 0;
    while bytes < limit!(PAGE_BYTES, 1)
        && let Some(difference) = walk.found.get(changes.len())
    {
        let change = PathChange::from(difference);
        bytes += change.path.len() + (1 + change.ranges.len()) * ITEM_BYTES;
        changes.push(change);
    }
    walk.found.drain(..changes.len());
    changes
}

impl MetaServer {
    fn open_diffs(&self) -> MutexGuard<'_, OpenDiffs> {
        self.open_diffs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Asks no further question after `end`.
    pub(super) async fn diff_page(
        self: &Arc<Self>,
        request: DiffSnapshotsRequest,
        end: Instant,
    ) -> Result<DiffSnapshotsReply, Status> {
        let mut walk = self.take_diff(&request).await?;
        while walk.found.is_empty() && !walk.is_finished() && self.env.clock().now() < end {
            match self.read_past(&walk.questions(), &[request.first, request.second]).await {
                Ok(answers) => walk.on_answers(answers.ok_or_else(no_snapshot)?)?,
                Err(status) if request.page_token == 0 => return Err(status),
                Err(status) => {
                    self.keep_diff(request.page_token, walk);
                    return Err(status);
                }
            }
        }
        let changes = take_page(&mut walk);
        let mut next_page_token = 0;
        if !(walk.is_finished() && walk.found.is_empty()) {
            let mut rng = self.env.rng("diffs", self.env.clock().now().as_nanos() ^ request.page_token);
            while next_page_token == 0 || self.open_diffs().contains_key(&next_page_token) {
                next_page_token = rng.word();
            }
            self.keep_diff(next_page_token, walk);
        }
        Ok(DiffSnapshotsReply { changes, next_page_token })
    }

    async fn take_diff(&self, request: &DiffSnapshotsRequest) -> Result<DiffWalk, Status> {
        let catalog = self.confirmed(GroupId::ROOT).await?.2.catalog();
        let numbers = [request.first, request.second].map(SnapshotNumber);
        let [Some(first), Some(second)] = numbers.map(|number| catalog.get(number)) else {
            return Err(no_snapshot());
        };
        let mut open = self.open_diffs();
        if request.page_token != 0 {
            let line = "page_token: it is used or expired, or the leader has changed; begin again with 0";
            let walk = open.remove(&request.page_token).filter(|(walk, _)| walk.numbers() == numbers);
            return walk.map(|(walk, _)| walk).ok_or_else(|| Status::new(Code::Invalid, line));
        }
        if open.len() >= OPEN_DIFFS_MAX {
            return Err(Status::overloaded("too many diffs are unfinished"));
        }
        Ok(DiffWalk::new(&first, &second))
    }

    fn keep_diff(self: &Arc<Self>, token: u64, walk: DiffWalk) {
        let expiry = self.env.clock().now() + TOKEN_LIFETIME;
        self.open_diffs().insert(token, (walk, expiry));
        let server = self.clone();
        self.env.spawn("unfinished diff", async move {
            sleep(&server.env, TOKEN_LIFETIME).await;
            server.open_diffs().retain(|_, (_, other)| *other > expiry);
        });
    }
}
