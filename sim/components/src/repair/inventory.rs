//! Compares random pages of inventories with a changing state, tracks strays, and collects garbage. No part may be
//! deleted early, and none may be overlooked.

use super::cluster::Cluster;
use super::registry::{DAMAGED_MAX, filler_parts};
use super::rules::{View, parts_on};
use super::workload::Log;
use super::{Checked, Trial, ensure, one_in, pick_any, pick_ms, same};
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::erasure::Layout;
use mooseng_core::id::{PartId, ServerId, SliceId, Slot};
use mooseng_core::parts_digest::PartsDigest;
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_meta_maintenance::collect::{GarbageCollector, Round};
use mooseng_meta_maintenance::inventory::{self, Findings, InventoryPage, ListedPart, StrayQueue};
use mooseng_meta_state::command::CommandKind;
use mooseng_meta_state::{SliceState, State};
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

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
        check_digests(&cluster.state, rng, page.server)?;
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
    let slot = pick_any(rng, parts.iter().map(|part| part.slice.slot())).unwrap_or_default();
    parts.retain(|part| part.slice.slot() == slot);
    let after = pick_any(rng, parts.iter().copied()).filter(|_| one_in(rng, 2));
    parts.retain(|part| Some(*part) > after && !one_in(rng, 6));
    let limit = rng.below(10) as usize;
    let listed = parts.iter().take(limit).map(|&part| ListedPart { part, damaged: one_in(rng, 6) });
    InventoryPage { server, slot, after, parts: listed.collect(), complete: parts.len() <= limit }
}

/// Only the range that both the page and the batch of slices cover is judged.
fn expected_findings(state: &State, page: &InventoryPage, slices_max: usize) -> Findings {
    let (mut findings, mut ends) = (Findings::default(), BTreeSet::new());
    if !page.complete {
        let Some(last) = page.parts.last() else { return findings };
        ends.insert(last.part);
    }
    // The batch starts with the slice of `after`, so it needs two slices to make progress.
    let mut slices = Vec::from_iter(state.data.slices_from(page.after.map(|after| after.slice)));
    slices.retain(|info| info.slice.slot() == page.slot && info.parts.contains(&Some(page.server)));
    slices.retain(|info| ends.iter().all(|end| info.slice <= end.slice));
    if let Some([last, _, ..]) = slices.get(slices_max.max(2) - 1..) {
        ends.insert(PartId { slice: last.slice, index: u8::MAX });
    }
    let is_judged = |part: PartId| page.after < Some(part) && ends.iter().all(|end| part <= *end);
    findings.absent.extend(
        parts_on(state, page.server).filter(|part| part.slice.slot() == page.slot && is_judged(*part)),
    );
    for &listed in page.parts.iter().filter(|listed| is_judged(listed.part)) {
        match state.slice_state(listed.part.slice) {
            SliceState::Forgotten if state.layout.owns_slot(listed.part.slice.slot()) => {
                findings.garbage.push(listed)
            }
            SliceState::Live if !findings.absent.contains(&listed.part) => findings.strays.push(listed),
            SliceState::Live if !listed.damaged => findings.present.push(listed.part),
            SliceState::Live => findings.damaged.push(listed.part),
            _ => {}
        }
    }
    findings.absent.retain(|part| page.parts.iter().all(|listed| listed.part != *part));
    findings.next = ends.first().copied();
    findings
}

fn check_part(view @ View { state, registry, now }: View<'_>, part: PartId, server: ServerId) -> Checked {
    let is_assigned = parts_on(state, server).any(|other| other == part);
    same("the part is assigned", inventory::is_assigned(state, part, server), is_assigned)?;
    let info = state.data.slice(part.slice).filter(|info| !info.is_inline());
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
    let info = state.data.slice(part.slice).filter(|info| usize::from(part.index) < info.parts.len())?;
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
    for &part in &findings.damaged {
        let mut rest = cluster.state.data.slice(part.slice).expect("the slice is live");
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
        inventory::record_findings(state, registry, *now, server, incarnation, findings),
        suspect,
    )?;
    parts_on(state, server).try_for_each(|part| {
        let is_damaged = expected.is_damaged(part, server) || findings.absent.contains(&part);
        ensure!(
            !is_damaged || registry.faulty_slots(server).contains(&part.slice.slot()),
            "{part} is not listed again"
        );
        same("a part is damaged", registry.is_damaged(part, server), is_damaged)
    })
}

/// Exactly those slots differ in which the server lacks a part, or has one with a wrong length.
fn check_digests(state: &State, rng: &mut ChaCha8Rng, server: ServerId) -> Checked {
    let mut stored = BTreeMap::<Slot, PartsDigest>::new();
    let mut differing = BTreeSet::new();
    for part in parts_on(state, server) {
        let fault = rng.below(12);
        differing.extend((fault < 2).then_some(part.slice.slot()));
        if fault != 0 {
            let length = part_length(state, part).expect("the part is assigned") + u32::from(fault == 1);
            let digest = stored.entry(part.slice.slot()).or_default();
            *digest = digest.plus(PartsDigest::of(part, length, ContentId::TRUSTED));
        }
    }
    let total = stored.values().copied().fold(PartsDigest::default(), PartsDigest::plus);
    same("the totals agree", total == state.data.parts_digest(server), differing.is_empty())?;
    same("the slots to list", inventory::differing_slots(state, server, &stored), differing)
}

/// A stray waits from when it was first found, or last moved. A retry never shortens that.
fn check_strays(rng: &mut ChaCha8Rng) -> Checked {
    let mut queue = StrayQueue::default();
    let mut model = BTreeMap::<PartId, Instant>::new();
    let mut now = Instant::ZERO;
    let server = ServerId(1);
    for _ in 0..100 {
        now = now + pick_ms(rng, &[0, 0, 1_000]);
        let due = now + pick_ms(rng, &[0, 1_000, 3_000]);
        let part = pick_any(rng, filler_parts().take(4)).expect("four parts");
        let expected = model.entry(part).or_insert(due);
        match rng.below(4) {
            0 => queue.found(server, part, due),
            1 => {
                queue.moved(server, part, due);
                *expected = due;
            }
            2 => {
                queue.retry(server, part, due);
                *expected = due.max(*expected);
            }
            _ => {
                queue.remove(server, part);
                model.remove(&part);
            }
        }
        let mut oldest = Vec::from_iter(model.keys().copied().filter(|part| model[part] <= now));
        oldest.sort_by_key(|part| model[part]);
        oldest.truncate(2);
        same("the strays that are due", queue.due(now, 2).remove(&server).unwrap_or_default(), oldest)?;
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
            (Vec::from_iter(cluster.state.data.garbage()), Round::default(), Vec::new());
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
