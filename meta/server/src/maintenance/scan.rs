//! Scans the inventories of the chunk servers, one server and one page at a time. [`mooseng_meta_maintenance::inventory`]
//! evaluates the pages.

use super::{MaintenanceRound, ScanCursor, name};
use crate::chunk_servers::leads;
use futures::future::join_all;
use mooseng_core::id::{PartId, ServerId, SessionId};
use mooseng_core::{plant, probe};
use mooseng_meta_maintenance::inventory::{self, InventoryPage, ListedPart};
use mooseng_meta_service::request::ReadRequest;
use mooseng_meta_state::State;
use mooseng_net::convert::{self, PARTS_MAX};
use mooseng_net::proto::chunk::{
    InventoryReply, InventoryRequest, PartName, PartOutcome, RebuildMark, ReportBadRequest,
};

fn names(parts: &[ListedPart]) -> Vec<PartName> {
    parts.iter().map(|listed| name(listed.part, listed.incarnation)).take(PARTS_MAX).collect()
}

/// Converts a reply to a page, skipping parts with invalid ids.
pub(crate) fn page(
    state: &State,
    server: ServerId,
    after: Option<PartId>,
    reply: &InventoryReply,
) -> InventoryPage {
    let parts = reply.parts.iter().filter_map(|entry| {
        let slice = convert::slice("inventory.slice", entry.slice).ok()?;
        let index = convert::part_index("inventory.index", entry.index).ok()?;
        let (part, incarnation) = (PartId { slice, index }, entry.incarnation);
        let damaged = entry.damaged
            || inventory::has_wrong_length(state, part, entry.length)
            || inventory::has_wrong_content(state, part, &entry.content_id);
        Some(ListedPart { part, incarnation, damaged })
    });
    InventoryPage { server, after, parts: parts.collect(), complete: reply.complete }
}

impl MaintenanceRound<'_> {
    /// Scans one page of one server's inventory. The state must be copied before the page is requested.
    pub(super) async fn scan_inventory(&self, scan: &mut ScanCursor) {
        if self.tables.with_registry(|registry| registry.outdate_scans(&self.state)) {
            *scan = ScanCursor::default();
        }
        let next = |after: Option<ServerId>| {
            let mut servers = self.state.chunk_servers().map(|(server, _)| server);
            servers.find(|server| Some(*server) > after && self.is_alive(*server))
        };
        let current = scan.server.filter(|server| self.is_alive(*server));
        let Some(server) = current.or_else(|| next(scan.server)) else {
            scan.go_to(None, self.now());
            return;
        };
        if scan.server != Some(server) {
            scan.go_to(Some(server), self.now());
        }
        let Some(client) = self.client(server) else { return };
        let config = &self.server.config.maintenance;
        let after = scan.after.map(|after| name(after, 0));
        let request = InventoryRequest { after, limit: config.inventory_max, server: server.0 };
        let Ok(reply) = client.inventory(&request, self.now() + config.call_timeout).await else {
            plant!("failed-inventory-blocks-the-scan", scan.go_to(next(Some(server)), self.now()), ());
            return;
        };
        let page = page(&self.state, server, scan.after, &reply);
        let found = inventory::compare(&self.state, &page, config.slices_max);
        if !found.garbage.is_empty() {
            probe!("inventory scan finds garbage parts");
            self.delete_named(server, names(&found.garbage), None).await;
        }
        if !found.absent.is_empty() {
            probe!("inventory scan finds parts missing");
        }
        let now = self.now();
        let incarnation = reply.mark.map_or(0, |mark| mark.incarnation);
        let suspect = self.tables.with_registry(|registry| {
            inventory::record_findings(&self.state, registry, now, (server, incarnation), &found)
        });
        self.verify_parts(server, &suspect).await;
        let adopted = self.adopt_strays(server, &found.strays).await;
        let deleted = self.delete_strays(scan, server, &found.strays, reply.mark).await;
        scan.after = adopted.into_iter().chain(deleted).min().or(found.next);
        scan.has_strays |= !found.strays.is_empty();
        if scan.after.is_none() {
            if reply.complete && !scan.has_strays {
                self.tables.with_registry(|registry| registry.record_clean_scan(server));
            }
            scan.strays.finish_scan(server, scan.begun);
            let servers = self.state.chunk_servers().map(|(server, _)| server);
            scan.strays.retain_servers(&servers.filter(|server| self.is_alive(*server)).collect());
            scan.paused.retain(|server, _| self.is_alive(*server));
            scan.go_to(next(Some(server)), self.now());
        } else if scan.pause_if_due(server) {
            scan.go_to(next(Some(server)), self.now());
        }
    }

    /// Deletes parts that have been strays for `lost_after`. If time runs out, returns the last part that was
    /// checked.
    async fn delete_strays(
        &self,
        scan: &mut ScanCursor,
        server: ServerId,
        found: &[ListedPart],
        mark: Option<RebuildMark>,
    ) -> Option<PartId> {
        let now = self.now();
        let grace = self.tables.with_registry(|registry| registry.config().lost_after);
        let strays = &mut scan.strays;
        let seen = found.iter().filter(|listed| strays.observe(server, **listed, now, grace));
        let old: Vec<ListedPart> = seen.copied().collect();
        let mark = mark.filter(|_| !old.is_empty())?;
        // A read barrier: session 0 does not exist, but only a leader that has applied all earlier commits
        // replies.
        self.handle.read(SessionId(0), ReadRequest::KeepAlive).await.ok()?;
        let (view, state) = self.handle.copy().await.ok()?;
        if !leads(&view) || view.answer.term != self.term {
            return None;
        }
        let registry = self.tables.with_registry(|registry| registry.clone());
        let (mut deletable, mut rest) = (Vec::new(), None);
        for listed in &old {
            if inventory::can_delete_stray(&state, &registry, self.now(), listed.part, server)
                && self.is_redundant(&state, listed.part, server).await
            {
                deletable.push(*listed);
            }
            if self.now() >= now + self.server.config.maintenance.pause {
                rest = Some(listed.part).filter(|part| old.last().is_some_and(|last| last.part != *part));
                break;
            }
        }
        if !deletable.is_empty() {
            probe!("inventory scan deletes stray parts");
            if self.delete_named(server, names(&deletable), Some(mark)).await {
                deletable.iter().for_each(|listed| scan.strays.deleted(server, listed.part));
            }
        }
        rest
    }

    /// Is the slice complete without this stray part? Its servers verify their parts, because known damage is
    /// forgotten when a server or the leader restarts. A good stray replaces a bad part.
    async fn is_redundant(&self, state: &State, part: PartId, server: ServerId) -> bool {
        let Some(slice) = state.slice(part.slice) else { return false };
        let found = join_all((0..).zip(&slice.parts).map(|(index, server)| {
            let part = PartId { index, ..part };
            async move { self.verify_part(part, (*server)?).await }
        }));
        let found: Vec<Option<PartOutcome>> = found.await;
        let index = part.index;
        // A mount or a chunk server chooses the index of a stray, so the slice may have no such part.
        let assigned = found.get(usize::from(index)).copied().flatten();
        let is_bad = matches!(assigned, Some(PartOutcome::Damaged | PartOutcome::Absent));
        if is_bad && !slice.parts.contains(&Some(server)) {
            self.assign_stray(slice, index, server).await;
        }
        found.iter().all(|found| *found == Some(PartOutcome::Done))
    }

    /// Verifies parts that were damaged or missing before the server restarted. If time runs out, a later
    /// scan finds the rest.
    async fn verify_parts(&self, server: ServerId, parts: &[PartId]) {
        let end = self.now() + self.server.config.maintenance.pause;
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
        let request = ReportBadRequest {
            slice: part.slice.raw(),
            index: u32::from(part.index),
            leaf: 0,
            capability: 0,
        };
        let deadline = self.now() + self.server.config.maintenance.call_timeout;
        let reply = self.client(server)?.report_bad(&request, deadline).await.ok()?;
        Some(match reply.outcome() {
            PartOutcome::Done if inventory::has_wrong_content(&self.state, part, &reply.content_id) => {
                PartOutcome::Damaged
            }
            outcome => outcome,
        })
    }
}
