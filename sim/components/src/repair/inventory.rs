//! Compares random pages of inventories with a changing state, tracks strays, and collects garbage. No part may be
//! deleted early, and none may be overlooked.

use super::cluster::Cluster;
use super::registry::{DAMAGED_MAX, filler_parts};
use super::rules::{View, parts_on};
use super::workload::Log;
use super::{Checked, Trial, one_in, pick_any, pick_ms, same};
use mooseng_core::erasure::Layout;
use mooseng_core::id::{PartId, ServerId, SliceId, Slot};
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_meta_maintenance::collect::{GarbageCollector, Round};
use mooseng_meta_maintenance::inventory::{self, Findings, InventoryPage, ListedPart, StrayTracker};
use mooseng_meta_state::command::CommandKind;
use mooseng_meta_state::{SliceState, State};
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const STRAYS_MAX: usize = 65_536;
const COUNTER_MAX: u64 = (1 << 44) - 1;

pub(super) fn play(Trial { rng, log, .. }: &mut Trial) -> Checked {
    let mut cluster = Cluster::new(rng);
    let mut garbage = Garbage { grace: pick_ms(rng, &[0, 2_000, 4_000, 8_000]), ..Garbage::default() };
    if one_in(rng, 50) {
        filler_parts().take(DAMAGED_MAX).for_each(|part| cluster.registry.mark_damaged(part, ServerId(99)));
    }
    for _ in 0..60 {
        cluster.step(rng);
        cluster.workload.step(&mut cluster.state, rng);
        cluster.wait(pick_ms(rng, &[0, 500, 1_000]));
        garbage.collect(&mut cluster, rng)?;
        let (page, slices_max) = (draw_page(&cluster, rng), *rng.pick(&[1, 2, 3, 5, 100]));
        log.step(|| format!("{page:?} is compared with {slices_max} slices"));
        let findings = inventory::compare(&cluster.state, &page, slices_max);
        same("the findings", &findings, &expected_findings(&cluster.state, &page, slices_max))?;
        page.parts.iter().try_for_each(|listed| check_part(cluster.view(), listed.part, page.server))?;
        if one_in(rng, 3) {
            check_recording(&mut cluster, page.server, rng.between(1, 2), &findings)?;
        }
    }
    check_strays(rng)
}

/// Most of a server's assigned parts, and others: also of future slices, and of neighbouring slots.
fn draw_page(cluster: &Cluster, rng: &mut ChaCha8Rng) -> InventoryPage {
    let server = *rng.pick(&cluster.workload.servers);
    let mut parts = BTreeSet::from_iter(parts_on(&cluster.state, server));
    for _ in 0..rng.below(8) {
        let near = *rng.pick(&cluster.workload.granted);
        let slot = Slot::new(near.slot().get() ^ rng.pick(&[0, 0, 0, 0, 1, 2])).unwrap_or_default();
        let counter = if one_in(rng, 12) { COUNTER_MAX } else { near.counter() + rng.below(2) };
        parts.extend(SliceId::new(0, slot, counter).map(|slice| PartId { slice, index: rng.below(4) as u8 }));
    }
    let after = pick_any(rng, parts.iter().copied()).filter(|_| one_in(rng, 2));
    parts.retain(|part| Some(*part) > after && !one_in(rng, 6));
    let limit = rng.below(10) as usize;
    let listed =
        parts.iter().take(limit).map(|&part| ListedPart { part, incarnation: 1, damaged: one_in(rng, 6) });
    InventoryPage { server, after, parts: listed.collect(), complete: parts.len() <= limit }
}

/// Only the range that both the page and the batch of slices cover is judged.
fn expected_findings(state: &State, page: &InventoryPage, slices_max: usize) -> Findings {
    let (mut findings, mut ends) = (Findings::default(), BTreeSet::new());
    if !page.complete {
        let Some(last) = page.parts.last() else { return findings };
        ends.insert(last.part);
    }
    // The batch starts with the slice of `after`, so it needs two slices to make progress.
    let slices = Vec::from_iter(state.slices_from(page.after.map(|after| after.slice)));
    if let Some([last, _, ..]) = slices.get(slices_max.max(2) - 1..) {
        ends.insert(PartId { slice: last.slice, index: u8::MAX });
    }
    let is_judged = |part: PartId| page.after < Some(part) && ends.iter().all(|end| part <= *end);
    findings.absent.extend(parts_on(state, page.server).filter(|part| is_judged(*part)));
    for &listed in page.parts.iter().filter(|listed| is_judged(listed.part)) {
        match state.slice_state(listed.part.slice) {
            SliceState::Forgotten if state.owns_slot(listed.part.slice.slot()) => {
                findings.garbage.push(listed)
            }
            SliceState::Live if !findings.absent.contains(&listed.part) => findings.strays.push(listed),
            SliceState::Live if !listed.damaged => findings.present.push(listed.part),
            _ => {}
        }
    }
    findings.absent.retain(|part| !findings.present.contains(part));
    findings.next = ends.first().copied();
    let mut slot = findings.next.map(|next| next.slice.slot());
    while let Some(foreign) = slot.filter(|slot| !state.owns_slot(*slot)) {
        findings.next =
            findings.next.max(SliceId::new(0, foreign, COUNTER_MAX).map(|slice| PartId { slice, index: 0 }));
        slot = Slot::new(foreign.get() + 1);
    }
    findings
}

fn check_part(view @ View { state, registry, now }: View<'_>, part: PartId, server: ServerId) -> Checked {
    let is_assigned = parts_on(state, server).any(|other| other == part);
    same("the part is assigned", inventory::is_assigned(state, part, server), is_assigned)?;
    let info = state.slice(part.slice).filter(|info| !info.is_inline());
    let is_complete = info.as_ref().is_some_and(|info| view.readable(info).len() == info.parts.len());
    let is_deletable = inventory::can_delete_stray(state, registry, now, part, server);
    same("the stray may be deleted", is_deletable, is_complete && !is_assigned)?;
    let right = part_length(state, part);
    let are_wrong =
        [0, 1, 2].map(|more| inventory::has_wrong_length(state, part, right.unwrap_or(1) + more - 1));
    same("lengths are wrong", are_wrong, [right.is_some(), false, right.is_some()])
}

/// `None` unless a live slice has such a part.
pub(super) fn part_length(state: &State, part: PartId) -> Option<u32> {
    let info = state.slice(part.slice).filter(|info| usize::from(part.index) < info.parts.len())?;
    Some(Layout::new(info.class, info.length).part_bytes(part.index))
}

/// Damage that leaves too few parts has a limit of its own, so a full registry shows how it was classified.
fn check_recording(
    cluster: &mut Cluster,
    server: ServerId,
    incarnation: u64,
    findings: &Findings,
) -> Checked {
    let mut expected = cluster.registry.clone();
    for &part in &findings.absent {
        let mut rest = cluster.state.slice(part.slice).expect("the slice is live");
        rest.parts[usize::from(part.index)] = None;
        match cluster.view().spare(&rest) {
            0.. => expected.mark_damaged(part, server),
            _ => expected.mark_unrepairable(part, server),
        }
    }
    let mut suspect = findings.present.clone();
    suspect.retain(|part| !expected.listed_intact(*part, server, incarnation));
    let Cluster { state, registry, now, .. } = cluster;
    same(
        "the parts to verify",
        inventory::record_findings(state, registry, *now, (server, incarnation), findings),
        suspect,
    )?;
    parts_on(state, server).try_for_each(|part| {
        same("a part is damaged", registry.is_damaged(part, server), expected.is_damaged(part, server))
    })
}

/// A stray is old once the same incarnation of it has been in every scan for the grace period.
fn check_strays(rng: &mut ChaCha8Rng) -> Checked {
    let (mut tracker, mut now, grace) =
        (StrayTracker::default(), Instant::ZERO, pick_ms(rng, &[1_000, 3_000]));
    let (filled, filler) = (if one_in(rng, 100) { STRAYS_MAX - 2 } else { 0 }, ServerId(3));
    for part in filler_parts().take(filled) {
        tracker.observe(filler, ListedPart { part, incarnation: 1, damaged: false }, now, grace);
    }
    let mut seen = BTreeMap::<(ServerId, PartId), Vec<(u64, Instant)>>::new();
    for _ in 0..100 {
        now = now + pick_ms(rng, &[0, 0, 1_000]);
        let (server, part) =
            (ServerId(rng.between(1, 2)), pick_any(rng, filler_parts().take(2)).expect("two parts"));
        match rng.below(16) {
            0 => {
                tracker.deleted(server, part);
                seen.remove(&(server, part));
            }
            1 => {
                tracker.retain_servers(&[server, filler].into());
                seen.retain(|key, _| key.0 == server);
            }
            2 | 3 => {
                let start = now - pick_ms(rng, &[0, 1_000, 2_000]);
                tracker.finish_scan(server, start);
                seen.retain(|key, listings| key.0 != server || listings.iter().any(|(_, at)| *at >= start));
            }
            _ => {
                let (incarnation, listings) =
                    (1 + u64::from(one_in(rng, 6)), seen.entry((server, part)).or_default());
                listings.retain(|(other, _)| *other == incarnation);
                listings.push((incarnation, now));
                let is_old = tracker.observe(
                    server,
                    ListedPart { part, incarnation, damaged: one_in(rng, 4) },
                    now,
                    grace,
                );
                same("the stray is old", is_old, now.since(listings[0].1) >= grace)?;
                if filled + seen.len() > STRAYS_MAX {
                    seen.remove(&(server, part));
                }
            }
        }
    }
    Ok(())
}

#[derive(Default)]
struct Garbage {
    collector: GarbageCollector,
    grace: Duration,
    /// The times of the rounds in which each slice was garbage.
    rounds: BTreeMap<SliceId, Vec<Instant>>,
    last: Option<SliceId>,
}

impl Garbage {
    /// Slices take turns. Each waits for the grace period, which may start a quarter of a period late.
    fn collect(&mut self, cluster: &mut Cluster, rng: &mut ChaCha8Rng) -> Checked {
        let (now, grace, slices_max) = (cluster.now, self.grace, rng.between(1, 4) as usize);
        let round = self.collector.round(&cluster.state, now, grace, slices_max);
        let failed = Vec::from_iter(cluster.workload.servers.iter().copied().filter(|_| one_in(rng, 3)));
        let (mut garbage, mut expected, mut deleted) =
            (Vec::from_iter(cluster.state.garbage()), Round::default(), Vec::new());
        garbage.sort_by_key(|(slice, _)| Some(*slice) <= self.last);
        for (slice, servers) in garbage {
            let times = self.rounds.entry(slice).or_default();
            times.push(now);
            let is_due = times.iter().any(|time| *time >= times[0] + grace / 4 && now >= *time + grace);
            let is_chosen = now >= times[0] + grace && round.slices.contains(&slice);
            if (is_due || is_chosen) && expected.slices.len() < slices_max {
                expected.slices.push(slice);
                for (index, server) in
                    (0..).zip(&servers).filter_map(|(index, server)| Some((index, (*server)?)))
                {
                    expected.parts.entry(server).or_default().push(PartId { slice, index });
                }
                deleted
                    .extend(servers.iter().flatten().all(|server| !failed.contains(server)).then_some(slice));
            }
        }
        same("the garbage", &round, &expected)?;
        same("the deleted slices", &round.deleted(&failed), &deleted)?;
        self.last = round.slices.last().copied();
        cluster.state.commit(CommandKind::ForgetSlices { slices: deleted });
        Ok(())
    }
}
