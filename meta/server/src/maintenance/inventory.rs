//! The tasks that compare the chunk servers' parts with the state, one task per server.
//! [`mooseng_meta_maintenance::inventory`] chooses the servers and the slots, and evaluates the pages.

use super::leadership::Leadership;
use super::{BUSY_PAUSE, MaintenanceRound, name, verify_request};
use mooseng_core::env::sleep;
use mooseng_core::id::{PartId, ServerId, Slot};
use mooseng_core::probe;
use mooseng_meta_maintenance::inventory::{self, Effort, InventoryPage, ListedPart, Uncommitted};
use mooseng_meta_state::State;
use mooseng_meta_state::command::CommandKind;
use mooseng_net::convert::{self, PARTS_MAX};
use mooseng_net::proto::chunk::{InventoryReply, InventoryRequest, PartEntry, PartOutcome, SummarizeRequest};
use mooseng_net::proto::metadata::TenantLimit;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Max pages of one comparison. A hostile server's inventory may never end.
const PAGES_MAX: u32 = 1 << 17;

fn listed_id(entry: &PartEntry) -> Option<PartId> {
    let slice = convert::slice("inventory.slice", entry.slice).ok()?;
    Some(PartId { slice, index: convert::part_index("inventory.index", entry.index).ok()? })
}

/// The parts of a reply, without those with invalid ids.
pub(crate) fn listed_parts(state: &State, reply: &InventoryReply) -> Vec<ListedPart> {
    let parts = reply.parts.iter().take(PARTS_MAX).filter_map(|entry| {
        let part = listed_id(entry)?;
        // The listing of a bucket has no content IDs.
        let is_object = state.data.live().get(&part.slice).is_some_and(|live| live.format().in_bucket);
        let damaged = entry.damaged
            || inventory::has_wrong_length(state, part, entry.length)
            || (!is_object && inventory::has_wrong_content(state, part, &entry.content_id));
        Some(ListedPart { part, damaged })
    });
    parts.collect()
}

/// Lists the slots that differ. `None` if a call fails.
async fn compare(
    leadership: &Arc<Leadership>,
    state: Arc<State>,
    server: ServerId,
    effort: &mut Effort,
) -> Option<()> {
    let slots = leadership.round_on(state).slots_to_list(server).await?;
    let env = &leadership.server.env;
    let order = inventory::listing_order(slots, &mut env.rng("inventory", env.clock().now().as_nanos()));
    let mut uncommitted = Uncommitted::default();
    for slot in order {
        let mut after = None;
        while effort.pages < PAGES_MAX {
            // The state must be copied before the page is requested.
            let round = leadership.round().await?;
            let request = InventoryRequest {
                after: after.map(name),
                limit: round.config.inventory_max,
                server: server.0,
                slot: Some(slot.get().into()),
            };
            let reply = round.client(server)?.inventory(&request, round.deadline(server)).await.ok()?;
            let parts = listed_parts(&round.state, &reply);
            let page = InventoryPage { server, slot, after, parts, complete: reply.complete };
            let next = round.handle_page(page, reply.mark?.incarnation, effort).await;
            round.limit_uncommitted(server, &reply, next, &mut uncommitted).await;
            if next <= after {
                break;
            }
            after = next;
            sleep(env, BUSY_PAUSE).await;
        }
    }
    Some(())
}

impl MaintenanceRound<'_> {
    pub(super) fn start_inventories(&self) {
        let servers = self.tables.with_registry(|registry| {
            self.leadership.queues.lock().inventories.start(&self.state, registry, self.now())
        });
        let stray_wait = self.stray_wait();
        for server in servers {
            let leadership = self.leadership.clone();
            let state = self.state.clone();
            self.server.env.spawn("inventory", async move {
                let mut effort = Effort::default();
                effort.is_complete = compare(&leadership, state, server, &mut effort).await.is_some();
                let now = leadership.server.now();
                leadership.queues.lock().inventories.finish(server, effort, stray_wait, now);
            });
        }
    }

    /// The slots whose digests differ, and those in which a damaged or missing part may be back.
    async fn slots_to_list(&self, server: ServerId) -> Option<BTreeSet<Slot>> {
        let request =
            SummarizeRequest::new(server, self.state.owned_slots(), self.state.data.parts_digest(server));
        let reply = self.client(server)?.summarize(&request, self.deadline(server)).await.ok()?;
        let mut slots = self.tables.with_registry(|registry| registry.faulty_slots(server));
        if !reply.agrees {
            slots.extend(inventory::differing_slots(&self.state, server, &reply.digests()));
        }
        Some(slots)
    }

    /// Acts on the findings of a page. Returns the part after which the slot's list continues.
    pub(super) async fn handle_page(
        &self,
        page: InventoryPage,
        incarnation: u64,
        effort: &mut Effort,
    ) -> Option<PartId> {
        let server = page.server;
        let found = inventory::compare(&self.state, &page, self.config.slices_max.min(PARTS_MAX + 1));
        effort.pages += 1;
        effort.parts += (page.parts.len() + found.absent.len()) as u32;
        effort.has_strays |= !found.strays.is_empty();
        if !found.absent.is_empty() {
            probe!("inventory scan finds parts missing");
        }
        let suspect = self.tables.with_registry(|registry| {
            inventory::record_findings(&self.state, registry, self.now(), server, incarnation, &found)
        });
        let due = self.now() + self.stray_wait();
        for listed in &found.strays {
            self.leadership.queues.lock().strays.found(server, listed.part, due);
        }
        if !found.garbage.is_empty() {
            probe!("inventory scan finds garbage parts");
            let parts = Vec::from_iter(found.garbage.iter().map(|listed| listed.part));
            self.delete(server, &parts, None).await;
        }
        self.verify_parts(server, &suspect).await;
        self.adopt_strays(server, &found.strays).await.or(found.next)
    }

    /// Counts the uncommitted parts of a reply up to `end`, and takes them from an export that has too many.
    async fn limit_uncommitted(
        &self,
        server: ServerId,
        reply: &InventoryReply,
        end: Option<PartId>,
        uncommitted: &mut Uncommitted,
    ) {
        for entry in &reply.parts {
            if let Some(part) = listed_id(entry).filter(|part| end.is_none_or(|end| *part <= end)) {
                uncommitted.add(&self.state, part.slice, entry.length);
            }
        }
        let free = self.tables.with_registry(|registry| registry.space(server).free);
        for (owner, slices) in uncommitted.take_excess(free.max(self.config.uncommitted_bytes_free)) {
            if let Some(export) = self.state.exports.get(owner) {
                self.server.notes.note_refusal(&export.principal, None, TenantLimit::Uncommitted);
            }
            for slices in slices.chunks(self.config.garbage_max) {
                // After a failure, the next comparison finds them again.
                let _ = self.handle.propose(CommandKind::AbandonSlices { slices: slices.to_vec() }).await;
            }
        }
    }

    /// Verifies parts that were damaged before the server restarted. If time runs out, a later
    /// comparison finds the rest.
    async fn verify_parts(&self, server: ServerId, parts: &[PartId]) {
        let end = self.now() + self.config.pause;
        for part in parts {
            if self.verify_part(*part, server).await == Some(PartOutcome::Done) {
                self.tables.with_registry(|registry| registry.clear_damage(*part, server));
            }
            if self.now() >= end {
                return;
            }
        }
    }

    /// Asks a server to read and verify a part.
    pub(super) async fn verify_part(&self, part: PartId, server: ServerId) -> Option<PartOutcome> {
        let request = verify_request(part, server);
        let reply = self.client(server)?.report_bad(&request, self.deadline(server)).await.ok()?;
        Some(match reply.outcome() {
            PartOutcome::Done if inventory::has_wrong_content(&self.state, part, &reply.content_id) => {
                PartOutcome::Damaged
            }
            outcome => outcome,
        })
    }
}
