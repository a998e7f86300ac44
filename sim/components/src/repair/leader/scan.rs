//! The model of the inventory scan: whose turn it is, and what the leader does about each finding.

use super::super::inventory::part_length;
use super::super::rules::located;
use super::Checked;
use super::chunk_server::part_id;
use super::round::{Replay, part_name};
use super::transcript::Request;
use mooseng_core::id::{PartId, ServerId};
use mooseng_core::limit;
use mooseng_core::namespace::SliceInfo;
use mooseng_core::time::Instant;
use mooseng_meta_maintenance::inventory::{self, Findings, InventoryPage, ListedPart, StrayTracker};
use mooseng_meta_maintenance::registry::ServerLiveness::{Alive, Lost};
use mooseng_meta_maintenance::repair::{Order, Reason};
use mooseng_meta_state::command::CommandKind;
use mooseng_net::proto::chunk::{InventoryReply, InventoryRequest, PartName, PartOutcome, RebuildMark};
use std::collections::{BTreeMap, BTreeSet};

/// It has the name of the leader's limit, so the same runs shrink both.
const TURN_PAGES_MAX: u32 = 64;

#[derive(Default)]
pub(super) struct Scans {
    turn: Option<ServerId>,
    unfinished: BTreeMap<ServerId, Scan>,
    strays: StrayTracker,
    /// The servers on which a whole scan has found no stray.
    pub(super) clean: BTreeSet<ServerId>,
}

#[derive(Default)]
struct Scan {
    start: Instant,
    after: Option<PartId>,
    pages: u32,
    strays: usize,
}

impl Replay<'_> {
    /// The live servers take turns. A scan starts again if its server fails or falls silent during its turn.
    pub(super) fn scan(&mut self) -> Checked {
        let turn = self.model.scans.turn;
        if !turn.is_some_and(|server| self.is_alive(server)) {
            self.model.scans.unfinished.retain(|server, _| Some(*server) != turn);
            self.end_turn();
        }
        let Some(server) = self.model.scans.turn else { return Ok(()) };
        let mut scan = self
            .model
            .scans
            .unfinished
            .remove(&server)
            .unwrap_or(Scan { start: self.now, ..Scan::default() });
        let (after, limit) = (scan.after.map(|part| part_name(part, 0)), self.config.inventory_max);
        let reply = self.call(Request::Inventory(InventoryRequest { after, limit, server: server.0 }))?;
        if !reply.is_done() {
            self.end_turn();
            return Ok(());
        }
        self.handle_page(server, &mut scan, &reply.page)?;
        if scan.after.is_none() || scan.pages.is_multiple_of(limit!(TURN_PAGES_MAX, 2)) {
            self.end_turn();
        }
        if scan.after.is_some() {
            self.model.scans.unfinished.insert(server, scan);
            return Ok(());
        }
        let alive = self.view.servers().filter(|server| self.is_alive(*server)).collect();
        let scans = &mut self.model.scans;
        scans.clean.extend((scan.strays == 0).then_some(server));
        scans.strays.finish_scan(server, scan.start);
        scans.strays.retain_servers(&alive);
        scans.unfinished.retain(|server, _| alive.contains(server));
        Ok(())
    }

    fn end_turn(&mut self) {
        let next = self
            .view
            .servers()
            .find(|server| Some(*server) > self.model.scans.turn && self.is_alive(*server));
        self.model.scans.turn = next;
    }

    /// The next page starts with the first stray for which the time has run out.
    fn handle_page(&mut self, server: ServerId, scan: &mut Scan, reply: &InventoryReply) -> Checked {
        let parts = reply.parts.iter().map(|entry| {
            let part = part_id(entry.slice, entry.index);
            let damaged = entry.damaged
                || part_length(self.view.state, part).is_some_and(|length| length != entry.length);
            ListedPart { part, incarnation: entry.incarnation, damaged }
        });
        let page =
            InventoryPage { server, after: scan.after, parts: parts.collect(), complete: reply.complete };
        let found = inventory::compare(self.view.state, &page, self.config.slices_max);
        self.delete(server, names(&found.garbage), None)?;
        self.update_damage(server, reply.mark.unwrap_or_default().incarnation, &found)?;
        let ends = [
            self.adopt_all(server, &found.strays)?,
            self.delete_strays(server, &found.strays, reply.mark)?,
            found.next,
        ];
        scan.after = ends.into_iter().flatten().min();
        scan.pages += 1;
        scan.strays += found.strays.len();
        Ok(())
    }

    /// A server that has restarted must verify a part before its damage is forgotten.
    fn update_damage(&mut self, server: ServerId, incarnation: u64, found: &Findings) -> Checked {
        let (_, known) = self.transcript.heartbeat(server, self.now).unwrap_or_default();
        found.absent.iter().for_each(|part| _ = self.model.damage.entry((*part, server)).or_insert(known));
        let end = self.now + self.config.pause;
        for &part in &found.present {
            let Some(&found_in) = self.model.damage.get(&(part, server)) else { continue };
            if found_in == incarnation || (self.now < end && self.verify(part, server)? == Some(true)) {
                self.model.damage.remove(&(part, server));
            }
        }
        Ok(())
    }

    fn adopt_all(&mut self, server: ServerId, strays: &[ListedPart]) -> Checked<Option<PartId>> {
        let (end, is_restored) = (self.now + self.config.repair_time, self.view.state.generation() > 0);
        for batch in strays.chunks(self.config.rebuilds_max).filter(|_| is_restored) {
            self.concurrently(batch.iter().filter(|stray| !stray.damaged), |replay, stray| {
                let has_rival =
                    batch.iter().any(|other| other != stray && other.part.slice == stray.part.slice);
                replay.adopt(stray.part, server, has_rival)
            })?;
            if self.now >= end {
                return Ok(batch.last().map(|stray| stray.part));
            }
        }
        Ok(None)
    }

    /// After a restore, a stray replaces a part that is gone. If its server has another part of the slice, that one
    /// must be gone too, and lose its place first. Either of two rivals may win that place.
    fn adopt(&mut self, part: PartId, server: ServerId, has_rival: bool) -> Checked {
        let info = self.view.state.slice(part.slice).expect("a stray has a live slice");
        if part.index >= info.class.parts() || !self.is_gone(&info, part.index)? {
            return Ok(());
        }
        let (order, mut has_place) = (replacement(&info, part.index, server), true);
        if let Some((index, _)) = located(&info).find(|(_, holder)| *holder == server) {
            let leave =
                CommandKind::MovePart { slice: part.slice, index, source: Some(server), target: None };
            has_place = self.is_gone(&info, index)? && (self.commit(leave)? || has_rival);
            has_place &= !has_rival || self.has_started(&order);
        }
        if has_place { self.rebuild(&order).map(drop) } else { Ok(()) }
    }

    fn is_gone(&mut self, info: &SliceInfo, index: u8) -> Checked<bool> {
        let Some(server) = info.parts[usize::from(index)] else { return Ok(true) };
        let (part, liveness) =
            (PartId { slice: info.slice, index }, self.liveness(self.view.state, server, self.now));
        Ok(liveness == Lost || (liveness == Alive && self.verify(part, server)? == Some(false)))
    }

    /// An old stray is deleted if the newest state has all parts elsewhere, and their servers have verified them. It
    /// replaces a part that fails this check.
    fn delete_strays(
        &mut self,
        server: ServerId,
        strays: &[ListedPart],
        mark: Option<RebuildMark>,
    ) -> Checked<Option<PartId>> {
        let (start, grace, mut old) = (self.now, self.view.registry.config().lost_after, strays.to_vec());
        old.retain(|stray| self.model.scans.strays.observe(server, *stray, start, grace));
        let (damage, mut redundant, mut last_checked) = (self.model.damage.clone(), Vec::new(), None);
        for (at, stray @ &ListedPart { part, .. }) in old.iter().enumerate() {
            if self.now >= start + self.config.pause {
                last_checked = Some(old[at - 1].part);
                break;
            }
            let state = self.transcript.state_at(start);
            let Some(info) = state.slice(part.slice) else { continue };
            let mut others =
                Vec::from_iter(located(&info).map(|(index, holder)| (PartId { index, ..part }, holder)));
            others.retain(|key| {
                *key != (part, server)
                    && !damage.contains_key(key)
                    && self.liveness(state, key.1, start) == Alive
            });
            if others.len() < info.parts.len() {
                continue;
            }
            let are_intact =
                self.concurrently(others, |replay, (part, holder)| replay.verify(part, holder))?;
            if are_intact.iter().all(|is_intact| *is_intact == Some(true)) {
                redundant.push(*stray);
            } else if are_intact.get(usize::from(part.index)) == Some(&Some(false))
                && !info.parts.contains(&Some(server))
            {
                self.rebuild(&replacement(&info, part.index, server))?;
            }
        }
        if self.delete(server, names(&redundant), mark)? {
            redundant.iter().for_each(|stray| self.model.scans.strays.deleted(server, stray.part));
        }
        Ok(last_checked)
    }

    /// Is the part intact? `None` without a reply, or if the server has registered during this round.
    fn verify(&mut self, part: PartId, server: ServerId) -> Checked<Option<bool>> {
        let Some(_) = self.view.state.chunk_server(server) else { return Ok(None) };
        Ok(self.call(Request::Verify(server, part))?.outcome.map(|outcome| outcome == PartOutcome::Done))
    }
}

/// A rebuild without sources, which only succeeds if the target has the part.
fn replacement(info: &SliceInfo, index: u8, target: ServerId) -> Order {
    let source = info.parts[usize::from(index)];
    Order { reason: Reason::Missing, spare: 0, slice: info.clone(), index, source, target, from: Vec::new() }
}

fn names(parts: &[ListedPart]) -> impl Iterator<Item = PartName> {
    parts.iter().map(|listed| part_name(listed.part, listed.incarnation))
}
