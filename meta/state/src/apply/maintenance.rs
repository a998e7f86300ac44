//! Commands from the leader's maintenance tasks: chunk server registration, garbage collection and repair.

use crate::{Backups, ChunkServerRecord, Data, LOCATION_BYTES_MAX, Result, State};
use mooseng_core::id::{InodeId, ServerId, SliceId};
use mooseng_core::identity::Principal;
use mooseng_core::label::DiskKind;
use mooseng_core::namespace::Refusal;
use mooseng_core::{plant, probe};

/// Max chunk servers per cluster.
const SERVERS_MAX: usize = 10_000;

/// Registers a disk, or updates its record. Its labels stay, and a new disk gets those of its host.
pub(super) fn register(
    state: &mut State,
    server: ServerId,
    process: ServerId,
    kind: DiskKind,
    address: &str,
    rack: &str,
) -> Result<()> {
    if server == ServerId(0) || address.is_empty() || address.len().max(rack.len()) > LOCATION_BYTES_MAX {
        return Err(Refusal::Invalid);
    }
    let is_revoked = |number| state.hosts.is_revoked(&Principal::chunk(number));
    if state.disks.mode(server).is_retired || is_revoked(server) || is_revoked(process) {
        return Err(Refusal::ServerRetired);
    }
    if state.disks.chunk_servers().get(&server).is_none() && state.disks.chunk_servers().len() >= SERVERS_MAX
    {
        return Err(Refusal::NoSpace);
    }
    let rack = plant!("rack-name-truncated", rack, rack.get(..4).unwrap_or(rack));
    let labels =
        state.disks.get(server).map_or_else(|| state.labels_of_new_disk(process), |known| known.labels);
    let record = ChunkServerRecord { process, kind, labels, address: address.into(), rack: rack.into() };
    state.disks.register(server, record);
    Ok(())
}

/// Deletes hidden extents, those of the file `first` before all others.
pub(super) fn delete_cut(data: &mut Data, backups: &Backups, first: Option<InodeId>) {
    if let Some(file) = first {
        data.delete_hidden_of(backups, file);
    }
    data.delete_hidden(backups);
}

/// Takes slices from their sessions. Ignores those that are no longer pending.
pub(super) fn abandon(data: &mut Data, slices: &[SliceId]) {
    slices.iter().for_each(|slice| data.take_pending(*slice));
}

/// Drops garbage slices whose parts were deleted wherever possible. Ignores all other slices.
pub(super) fn forget(state: &mut State, slices: &[SliceId]) {
    for slice in slices {
        if !state.data.forget_garbage(slice) {
            probe!("a slice is forgotten twice");
        }
    }
}

/// Compare-and-swap on a part's location. Refused unless the part is on `source` and `target` holds no part
/// of the slice and is neither retired nor sealed.
pub(super) fn move_part(
    state: &mut State,
    slice: SliceId,
    index: u8,
    source: Option<ServerId>,
    target: Option<ServerId>,
) -> Result<()> {
    let Some(live) = state.data.live().get(&slice) else {
        probe!("a part of a deleted slice was rebuilt");
        return Err(Refusal::Conflict);
    };
    let current = live.servers.get(index).ok_or(Refusal::Invalid)?;
    if live.format().in_bucket || target.is_some_and(ServerId::is_bucket) {
        return Err(Refusal::Invalid);
    }
    if current != source || target.is_some_and(|target| live.servers.holds(target)) {
        probe!("a part move fails its compare-and-swap");
        plant!("move-part-without-compare", return Err(Refusal::Conflict), ());
    }
    if target.is_some_and(|target| state.disks.mode(target).refuses_parts()) {
        return Err(Refusal::ServerRetired);
    }
    target.into_iter().for_each(|target| state.disks.note_new_part(&state.scalars, target));
    state.data.assign_part(slice, index, target);
    Ok(())
}
