//! `fsck`: checks a running cluster without changing it. It runs in the operator's program, on an image of the leader's
//! state, so the cluster only has to send that image and the chunk servers' inventories.
//!
//! The inventories are newer than the image. A part that they lack may have been deleted or moved since, so it is only
//! a suspect. It becomes a finding if its server reports the fault between two queries in which the leader assigns the
//! part to that server. Damage is always a finding, even if repair is faster than the check.
//!
//! With several groups, each image is checked alone. The links between them are checked only if no group has logged
//! anything since its image, so that all images show the same time.

mod findings;
mod parts;
#[cfg(test)]
mod tests;

pub use findings::{Coverage, Finding, FindingKind, Findings};
pub use parts::{DamagedSlice, PartFault};

use crate::backup::{BackupError, LeaderClient};
use futures::stream::{self, StreamExt};
use mooseng_core::env::Address;
use mooseng_core::id::{GroupId, PartId, SLOTS, ServerId, SliceId, Slot};
use mooseng_core::namespace::SliceInfo;
use mooseng_core::{plant, probe};
use mooseng_meta_state::State;
use mooseng_net::convert;
use mooseng_net::proto::backup::ImageInfo;
use mooseng_net::proto::chunk::{ChunkClient, InventoryRequest, PartName, PartOutcome, ReportBadRequest};
use parts::PartTable;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Max slices per query to the leader.
pub(crate) const SLICES_MAX: usize = 256;
/// Max servers that are listed at once, and max parts that one of them verifies at once.
const SERVERS_MAX: usize = 32;
const VERIFYING_MAX: usize = 4;
/// A slice whose parts move this often during the check is being repaired, and is left out.
const ROUNDS_MAX: usize = 4;

pub struct FsckReport {
    /// That of the root group, with the inodes and bytes of all groups.
    pub info: ImageInfo,
    /// The slices on chunk servers, and their parts that were found intact.
    pub slices: u64,
    pub parts: u64,
    /// The slices behind the findings.
    pub damaged: Vec<DamagedSlice>,
    pub findings: Findings,
}

/// Checks the cluster. With `verify`, the chunk servers read every part and compare its checksums.
pub async fn run(leader: &mut LeaderClient, verify: bool) -> Result<FsckReport, BackupError> {
    let (info, states) = fetch_states(leader).await?;
    let mut coverage = coverage(leader, &states).await?;
    let (mut slices, mut parts, mut damaged, silent) = (0, 0, Vec::new(), &Mutex::default());
    let mut repaired = Vec::new();
    for state in &states {
        let servers =
            states[0].chunk_servers().map(|(server, record)| (server, Address::new(&*record.address)));
        let (table, coverage) = (Mutex::new(PartTable::new(state)), &mut coverage);
        let mut check = PartCheck { leader, state, addresses: servers.collect(), table, silent, coverage };
        let listings: Vec<_> = check.addresses.keys().map(|server| check.list(*server, verify)).collect();
        stream::iter(listings).buffer_unordered(SERVERS_MAX).count().await;
        let suspects = check.table().suspects(state);
        for batch in suspects.chunks(SLICES_MAX) {
            damaged.extend(check.confirm(batch).await?);
        }
        repaired.extend(check.table().repaired(&damaged));
        let counts = check.table().counts();
        (slices, parts) = (slices + counts.0, parts + counts.1);
    }
    let findings = Findings::new(&states, &damaged, &repaired, coverage);
    Ok(FsckReport { info, slices, parts, findings, damaged })
}

/// The root group's state comes first.
async fn fetch_states(leader: &mut LeaderClient) -> Result<(ImageInfo, Vec<State>), BackupError> {
    let (mut info, root) = leader.fetch_state(GroupId::ROOT).await?;
    let others: Vec<GroupId> = root.ready_groups().filter(|group| *group != GroupId::ROOT).collect();
    let mut states = vec![root];
    for group in others {
        let fetched = leader.fetch_state(group).await;
        let (share, state) = fetched.map_err(|error| error.in_group(group))?;
        info.inodes = info.inodes.saturating_add(share.inodes);
        info.bytes = info.bytes.saturating_add(share.bytes);
        states.push(state);
    }
    Ok((info, states))
}

async fn coverage(leader: &mut LeaderClient, states: &[State]) -> Result<Coverage, BackupError> {
    let owners = |slot| states.iter().filter(|state| state.owns_slot(slot)).count();
    if (0..SLOTS).filter_map(Slot::new).any(|slot| owners(slot) != 1) {
        return Ok(Coverage::SlotsMoved);
    }
    // The last image sets the time.
    for state in &states[..states.len() - 1] {
        if leader.locate(state.group(), &[]).await?.index != state.applied() {
            return Ok(plant!(
                "fsck-joins-images-of-different-times",
                Coverage::EachGroup,
                Coverage::Complete
            ));
        }
    }
    Ok(Coverage::Complete)
}

struct PartCheck<'a> {
    leader: &'a mut LeaderClient,
    state: &'a State,
    addresses: BTreeMap<ServerId, Address>,
    table: Mutex<PartTable>,
    /// The servers that did not answer. They are not asked again.
    silent: &'a Mutex<BTreeSet<ServerId>>,
    coverage: &'a mut Coverage,
}

/// A slice's current record, and whether only a backup refers to it.
type Located = (SliceInfo, bool);

impl PartCheck<'_> {
    fn table(&self) -> MutexGuard<'_, PartTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn silent(&self) -> MutexGuard<'_, BTreeSet<ServerId>> {
        self.silent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn client(&self, server: ServerId) -> Option<ChunkClient> {
        let address = self.addresses.get(&server).filter(|_| !self.silent().contains(&server))?;
        Some(ChunkClient::new(self.leader.channels.to_server(address, server)))
    }

    /// Enters a server's whole inventory into the table.
    async fn list(&self, server: ServerId, verify: bool) {
        let mut request = InventoryRequest { server: server.0, ..Default::default() };
        while let Some(client) = self.client(server) {
            let Ok(page) = self.leader.repeat(|deadline| client.inventory(&request, deadline)).await else {
                self.silent().insert(server);
                return;
            };
            let listed = self.table().enter(self.state, server, &page.parts);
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
        if !verify || self.verify(part, server).await.is_none() {
            self.table().mark_intact(part);
        }
    }

    /// Has a server read a part.
    async fn verify(&self, part: PartId, server: ServerId) -> Option<PartFault> {
        let Some(client) = self.client(server) else { return Some(PartFault::Unreachable(server)) };
        let request =
            ReportBadRequest { slice: part.slice.raw(), index: part.index.into(), leaf: 0, capability: 0 };
        let reply = self.leader.repeat(|deadline| client.report_bad(&request, deadline)).await;
        match reply.map(|reply| reply.outcome()) {
            Ok(PartOutcome::Done) => None,
            Ok(PartOutcome::Absent) => Some(PartFault::Missing(server)),
            Ok(_) => {
                self.table().mark_damaged(part, server);
                Some(PartFault::Damaged(server))
            }
            Err(_) => {
                self.silent().insert(server);
                Some(PartFault::Unreachable(server))
            }
        }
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
            return Ok(slices.iter().filter_map(|id| Some((*id, (self.state.slice(*id)?, false)))).collect());
        }
        let reply = self.leader.locate(self.state.group(), slices).await?;
        if reply.slot_moved {
            *self.coverage = Coverage::SlotsMoved;
        }
        if reply.slices.len() < slices.len() {
            probe!("a slice is deleted during fsck");
        }
        let servers =
            reply.servers.into_iter().map(|known| (ServerId(known.server), Address::new(known.address)));
        self.addresses.extend(servers);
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
            let known = self.table().known(self.state, part, server);
            let fault = match known {
                Some(fault) => fault,
                None => self.verify(part, server).await,
            };
            faults.extend(fault.map(|fault| (index, fault)));
        }
        DamagedSlice { info, is_held, faults }
    }
}
