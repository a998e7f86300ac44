//! `fsck`: checks a running cluster without changing its files. It runs in the operator's program, on the image of one group
//! at a time. The servers only send chunks of images and pages of inventories.
//!
//! 1. It checks the metadata on images of one instant, as for a backup.
//! 2. It checks the parts of each slot on a new image of its owner. That may take hours, and no server keeps an image.
//! 3. If it has found anything, it looks up the files and their paths.
//!
//! The inventories are newer than the image. A part that they lack may have been deleted or moved since, so it is only
//! a suspect. It becomes a finding if its server reports the fault between two queries in which the leader assigns the
//! part to that server. Damage is always a finding, even if repair is faster than the check.

mod findings;
mod parts;
#[cfg(test)]
mod tests;

pub use findings::{Finding, FindingKind, Findings};
pub use parts::{DamagedSlice, PartFault};

use crate::backup::{BackupError, LeaderClient, STATE_COST_BYTES, open_images};
use crate::maintenance::verify_request;
use findings::FileSearch;
use futures::stream::{self, StreamExt};
use mooseng_core::env::Address;
use mooseng_core::id::{GroupId, PartId, SLOTS, ServerId, SliceId, Slot};
use mooseng_core::namespace::SliceInfo;
use mooseng_core::sync::Mutex;
use mooseng_core::{plant, probe};
use mooseng_meta_state::{CrossCheck, SlotSet, State, defects};
use mooseng_net::convert;
use mooseng_net::proto::admin::{AdminClient, ScrubReply, ScrubRequest};
use mooseng_net::proto::backup::ImageInfo;
use mooseng_net::proto::chunk::{ChunkClient, InventoryRequest, PartName};
use parts::PartTable;
use std::collections::{BTreeMap, BTreeSet};

/// Max slices per query to the leader.
pub(crate) const SLICES_MAX: usize = 256;
/// Max servers that are listed at once, and max parts that one of them verifies at once.
const SERVERS_MAX: usize = 32;
const VERIFYING_MAX: usize = 4;
/// A slice whose parts move this often during the check is being repaired, and is left out.
const ROUNDS_MAX: usize = 4;
/// Max visits to each group, in search of slots that move during the check.
const VISITS_MAX: usize = 8;
/// Max time for one server's scrub. The call to a dead server fails much sooner.
const SCRUB_MAX: std::time::Duration = std::time::Duration::from_secs(3_600);

pub struct FsckReport {
    /// That of the root group, with the inodes and bytes of all groups.
    pub info: ImageInfo,
    /// The slices on chunk servers, and their parts that were found intact.
    pub slices: u64,
    pub parts: u64,
    /// The slices behind the findings.
    pub damaged: Vec<DamagedSlice>,
    /// The damaged parts that the cluster has replaced during the check, each with the first ID of its slice.
    repaired: Vec<(PartId, ServerId, SliceId)>,
    pub findings: Findings,
}

/// Checks the cluster. With `verify`, the chunk servers read every part and compare its checksums.
pub async fn run(leader: &mut LeaderClient, verify: bool) -> Result<FsckReport, BackupError> {
    let (info, findings) = check_metadata(leader).await?;
    let mut report =
        FsckReport { info, slices: 0, parts: 0, damaged: Vec::new(), repaired: Vec::new(), findings };
    check_parts(leader, verify, &mut report).await?;
    let mut search = FileSearch::new(report.findings, &report.damaged, &report.repaired);
    let mut groups = Groups::default();
    while search.is_needed() {
        search.visit(&groups.next(leader).await?);
    }
    report.findings = search.finish();
    name_holders(leader, &mut report.findings).await;
    Ok(report)
}

/// Has each metadata server read its journal, its snapshots and its master key, and heal them.
pub async fn scrub_metadata(leader: &mut LeaderClient, findings: &mut Findings) -> Result<(), BackupError> {
    // One at a time, because each reads its whole state.
    for member in leader.members().await? {
        let client = AdminClient::new(leader.channels.to(&Address::new(member.address)));
        let mut add =
            |kind, text| findings.add(kind, None, format!("metadata server {}: {text}", member.server));
        match client.scrub(&ScrubRequest {}, leader.env.clock().now() + SCRUB_MAX).await {
            Ok(ScrubReply { healed, faults }) => {
                healed.into_iter().for_each(|text| add(FindingKind::Repaired, format!("healed: {text}")));
                faults.into_iter().for_each(|text| add(FindingKind::Restart, text));
            }
            Err(error) => add(FindingKind::Server, format!("does not answer ({error})")),
        }
    }
    Ok(())
}

/// Adds who keeps each removed, unreadable file alive. The findings stand without that.
async fn name_holders(leader: &mut LeaderClient, findings: &mut Findings) {
    for finding in &mut findings.listed {
        let Some(inode) = finding.removed_file() else { continue };
        let Ok(holdings) = leader.holdings(inode).await else { return };
        let holders =
            BTreeMap::from_iter(holdings.into_iter().map(|holding| (holding.session, holding.client)));
        for (session, client) in holders {
            let client = client.escape_debug();
            finding.text += &format!("; session {session} ({client}) holds the removed file");
        }
    }
}

async fn check_metadata(leader: &mut LeaderClient) -> Result<(ImageInfo, Findings), BackupError> {
    let (info, mut images) = open_images(leader, false).await?;
    let leader = &*leader;
    let mut findings = Findings::default();
    let mut across = CrossCheck::default();
    for image in &images {
        across.add_commits(leader.read_commit_records(image.clone()).await?);
    }
    while let Some(image) = images.pop() {
        let check = async move {
            let state = leader.read_state(image).await?;
            let work = move || {
                let found = defects(&state);
                // A defect within a group would show across the groups again.
                if found.is_empty() {
                    across.add(state);
                }
                Ok::<_, BackupError>((across, found))
            };
            leader.env.compute(STATE_COST_BYTES, work).await
        };
        let found;
        (across, found) = leader.keeping_open(&images, check).await?;
        findings.add_defects(found);
    }
    if findings.counts.is_empty() {
        findings.add_defects(across.defects());
    }
    Ok((info, findings))
}

/// Fetches the groups in turn, and begins again if a moving slot has escaped.
#[derive(Default)]
struct Groups {
    /// The rest of this round, which begins with the root group.
    waiting: Vec<GroupId>,
    rounds: usize,
}

impl Groups {
    async fn next(&mut self, leader: &mut LeaderClient) -> Result<State, BackupError> {
        if let Some(group) = self.waiting.pop() {
            return leader.fetch_state(group).await;
        }
        self.rounds += 1;
        if self.rounds > VISITS_MAX {
            return Err(BackupError("slots keep moving during the check; run it again".into()));
        }
        let root = leader.fetch_state(GroupId::ROOT).await?;
        self.waiting.extend(root.layout.ready_groups().filter(|group| *group != GroupId::ROOT));
        Ok(root)
    }
}

/// The slots of all volumes. Each is in the root group, or has moved out of it.
fn volume_slots(root: &State) -> impl Iterator<Item = Slot> {
    let moved = root.layout.slot_table().moved().map(|(slot, _)| slot);
    root.owned_slots().chain(moved).filter(|slot| slot.volume().is_some())
}

/// Checks the parts of each slot once, wherever it is by then.
async fn check_parts(
    leader: &mut LeaderClient,
    verify: bool,
    report: &mut FsckReport,
) -> Result<(), BackupError> {
    let mut unchecked: SlotSet = (0..SLOTS).filter_map(Slot::new).collect();
    let mut addresses = BTreeMap::new();
    let silent = &Mutex::default();
    let mut groups = Groups::default();
    while !unchecked.is_empty() {
        let state = &groups.next(leader).await?;
        if state.layout.group() == GroupId::ROOT {
            for (server, record) in state.disks.all() {
                addresses.insert(server, (Address::new(&*record.address), record.process));
            }
            if groups.rounds == 1 {
                unchecked.extend(volume_slots(state));
            }
        }
        let slots = unchecked.iter().copied().filter(|slot| state.layout.owns_slot(*slot)).collect();
        let table = Mutex::new(PartTable::new(state, &slots));
        let mut check = PartCheck { leader, state, addresses: &mut addresses, table, silent, slots };
        check.run(verify, report).await?;
        unchecked = &unchecked - &check.slots;
    }
    Ok(())
}

struct PartCheck<'a> {
    leader: &'a mut LeaderClient,
    state: &'a State,
    /// The address and the number of each disk's chunk server.
    addresses: &'a mut BTreeMap<ServerId, (Address, ServerId)>,
    table: Mutex<PartTable>,
    /// The servers that did not answer. They are not asked again.
    silent: &'a Mutex<BTreeSet<ServerId>>,
    /// The slots to check. One that leaves the group is removed, and checked again later.
    slots: SlotSet,
}

/// A slice's current record, and whether only a backup refers to it.
type Located = (SliceInfo, bool);

impl PartCheck<'_> {
    async fn run(&mut self, verify: bool, report: &mut FsckReport) -> Result<(), BackupError> {
        // An image does not say who serves a bucket. The leader does, along with the location of any slice.
        let state = self.state;
        let bucket = state.data.servers_with_parts().find(|server| server.is_bucket());
        let object = bucket.and_then(|bucket| state.data.slices_on(bucket, None).next());
        self.locate(object.as_slice()).await?;
        let listings: Vec<_> = self.addresses.keys().map(|server| self.list(*server, verify)).collect();
        stream::iter(listings).buffer_unordered(SERVERS_MAX).count().await;
        let suspects = self.table.lock().suspects(self.state);
        let mut damaged = Vec::new();
        for batch in suspects.chunks(SLICES_MAX) {
            damaged.extend(self.confirm(batch).await?);
        }
        let is_checked = |slice: SliceId| self.slots.contains(&slice.slot());
        let table = self.table.lock();
        let repaired = table.repaired(&damaged).into_iter().filter(|(part, _)| is_checked(part.slice));
        report
            .repaired
            .extend(repaired.map(|(part, server)| (part, server, self.state.data.first_id(part.slice))));
        report.damaged.extend(damaged.into_iter().filter(|slice| is_checked(slice.info.slice)));
        for (_, parts) in table.intact().filter(|(slice, _)| is_checked(*slice)) {
            report.slices += 1;
            report.parts += parts as u64;
        }
        Ok(())
    }

    fn client(&self, server: ServerId) -> Option<ChunkClient> {
        let (address, process) =
            self.addresses.get(&server).filter(|_| !self.silent.lock().contains(&server))?;
        Some(ChunkClient::new(self.leader.channels.to_server(address, *process)))
    }

    /// Enters a server's inventory into the table. Each page begins at a slice of the table, which skips other slots.
    async fn list(&self, server: ServerId, verify: bool) {
        let mut request = InventoryRequest { server: server.0, ..Default::default() };
        while let Some(client) = self.client(server) {
            let Some(after) = self.table.lock().skip_to_next(request.after) else { return };
            request.after = after;
            let Ok(page) = self.leader.repeat(|deadline| client.inventory(&request, deadline)).await else {
                self.silent.lock().insert(server);
                return;
            };
            let listed = self.table.lock().enter(self.state, server, &page.parts);
            let checks: Vec<_> = listed.iter().map(|part| self.check_listed(*part, server, verify)).collect();
            stream::iter(checks).buffer_unordered(VERIFYING_MAX).count().await;
            let last = page.parts.last().map(|last| PartName {
                slice: last.slice,
                index: last.index,
                incarnation: 0,
            });
            let position = |name: Option<PartName>| name.map(|name| (name.slice, name.index));
            if page.complete || position(last) <= position(request.after) {
                return;
            }
            request.after = last;
        }
    }

    async fn check_listed(&self, part: PartId, server: ServerId, verify: bool) {
        let Some(info) = self.state.data.slice(part.slice) else { return };
        if !verify || self.verify(&info, part, server).await.is_none() {
            self.table.lock().mark_intact(part);
        }
    }

    /// Has a server read a part.
    async fn verify(&self, info: &SliceInfo, part: PartId, server: ServerId) -> Option<PartFault> {
        let Some(client) = self.client(server) else { return Some(PartFault::Unreachable(server)) };
        let request = verify_request(part, server);
        let reply = self.leader.repeat(|deadline| client.report_bad(&request, deadline)).await;
        let fault =
            reply.map_or(Some(PartFault::Unreachable(server)), |reply| PartFault::of(&reply, info, server));
        match fault {
            Some(PartFault::Damaged(_)) => self.table.lock().mark_damaged(part, server),
            Some(PartFault::Unreachable(_)) => _ = self.silent.lock().insert(server),
            _ => {}
        }
        fault
    }

    /// Returns the suspects that really have faults.
    async fn confirm(&mut self, suspects: &[SliceId]) -> Result<Vec<DamagedSlice>, BackupError> {
        let (mut located, mut confirmed) = (self.locate(suspects).await?, Vec::new());
        for _ in 0..ROUNDS_MAX {
            let examinations: Vec<_> = located.into_values().map(|located| self.examine(located)).collect();
            let mut damaged: Vec<DamagedSlice> =
                stream::iter(examinations).buffered(VERIFYING_MAX).collect().await;
            damaged.retain(|slice| !slice.faults.is_empty());
            located = self.locate(&damaged.iter().map(|slice| slice.info.slice).collect::<Vec<_>>()).await?;
            for slice in damaged {
                if located.get(&slice.info.slice).is_some_and(|(info, _)| *info == slice.info) {
                    located.remove(&slice.info.slice);
                    confirmed.push(slice);
                }
            }
        }
        Ok(confirmed)
    }

    async fn locate(&mut self, slices: &[SliceId]) -> Result<BTreeMap<SliceId, Located>, BackupError> {
        if slices.is_empty() {
            return Ok(BTreeMap::new());
        }
        if plant!("fsck-trusts-its-image", false, true) {
            let in_image = slices.iter().filter_map(|id| Some((*id, (self.state.data.slice(*id)?, false))));
            return Ok(in_image.collect());
        }
        let reply = self.leader.locate(self.state.layout.group(), slices).await?;
        for slot in reply.moved_slots.iter().filter_map(|slot| convert::slot("slot", *slot).ok()) {
            self.slots.remove(&slot);
        }
        if reply.slices.len() < slices.len() {
            probe!("a slice is deleted during fsck");
        }
        for known in reply.servers {
            self.addresses
                .insert(ServerId(known.server), (Address::new(known.address), ServerId(known.process)));
        }
        let mut located = BTreeMap::new();
        for info in reply.slices {
            let info = convert::slice_info("slices", info).map_err(|error| BackupError(error.to_string()))?;
            let is_held = reply.held.contains(&info.slice.raw());
            located.insert(info.slice, (info, is_held));
        }
        Ok(located)
    }

    /// Asks the servers about each part of which their inventories say nothing certain.
    async fn examine(&self, (info, is_held): Located) -> DamagedSlice {
        let mut faults = Vec::new();
        for (index, server) in (0..=u8::MAX).zip(info.parts.clone()) {
            let part = PartId { slice: info.slice, index };
            let Some(server) = server else {
                faults.push((index, PartFault::Unassigned));
                continue;
            };
            let known = self.table.lock().known(self.state, part, server);
            let fault = match known {
                Some(fault) => fault,
                None => self.verify(&info, part, server).await,
            };
            faults.extend(fault.map(|fault| (index, fault)));
        }
        DamagedSlice { first_id: self.state.data.first_id(info.slice), info, is_held, faults }
    }
}
