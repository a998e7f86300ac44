//! The tasks that compare the objects in buckets with the state, one task per bucket.

use super::inventory::listed_parts;
use super::leadership::Leadership;
use super::{BUSY_PAUSE, MaintenanceRound, name};
use mooseng_core::env::sleep;
use mooseng_core::id::ServerId;
use mooseng_meta_maintenance::buckets::{Position, split_listing};
use mooseng_meta_maintenance::inventory::{Effort, is_stray};
use mooseng_net::proto::chunk::InventoryRequest;
use std::sync::Arc;

/// Damage to an object is recorded without an incarnation. So it ends only once the object is verified.
const LISTING_INCARNATION: u64 = 1;

/// A listing can take hours, so it waits out an outage. It ends early only with the term, or if the group is too busy.
async fn list(leadership: &Arc<Leadership>, bucket: ServerId, mut next: Option<Position>) {
    let server = &leadership.server;
    while let Some(from) = next {
        // The state must be copied before the page is requested.
        let Some(round) = leadership.round().await else {
            return leadership.queues.lock().listings.hurry(bucket);
        };
        next = round.list_objects(bucket, from).await;
        sleep(&server.env, if next == Some(from) { server.config.maintenance.pause } else { BUSY_PAUSE })
            .await;
    }
}

impl MaintenanceRound<'_> {
    pub(super) fn start_listings(&self) {
        let rest_max = self.config.listing_rest_max;
        let due = self.tables.with_registry(|registry| {
            self.leadership.queues.lock().listings.start(&self.state, registry, rest_max, self.now())
        });
        for bucket in due {
            let leadership = self.leadership.clone();
            let first = self.state.owned_slots().min().map(|slot| (slot, None));
            self.server.env.spawn("list a bucket", async move {
                list(&leadership, bucket, first).await;
                leadership.queues.lock().listings.finish(bucket, leadership.server.now());
            });
        }
    }

    /// Handles one page, and returns the start of the next. That is `from` if the call has failed.
    async fn list_objects(&self, bucket: ServerId, from: Position) -> Option<Position> {
        let (slot, after) = from;
        let request = InventoryRequest {
            after: after.map(name),
            limit: self.config.inventory_max,
            server: bucket.0,
            slot: Some(slot.get().into()),
        };
        let Some(client) = self.client(bucket) else { return Some(from) };
        let Ok(reply) = client.inventory(&request, self.deadline(bucket)).await else { return Some(from) };
        let parts = listed_parts(&self.state, &reply);
        let (pages, next_slot) = split_listing(&self.state, bucket, from, parts, reply.complete);
        for mut page in pages {
            let slot = page.slot;
            let end = if page.complete { None } else { page.parts.last().map(|last| last.part) };
            // No part moves into a bucket, and no object is deleted while its slice lives.
            page.parts.retain(|listed| !is_stray(&self.state, listed.part, bucket));
            let next = self.handle_page(page, LISTING_INCARNATION, &mut Effort::default()).await.or(end);
            if next.is_some() {
                return Some(from.max((slot, next)));
            }
        }
        next_slot.map(|slot| (slot, None))
    }
}
