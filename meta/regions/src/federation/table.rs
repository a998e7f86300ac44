//! Edits and limits of the federation table.

use crate::Result;
use crate::refuse_unless as require;
use mooseng_core::codec::Field;
use mooseng_core::env::Address;
use mooseng_core::id::{RegionId, SLOTS, VolumeId};
use mooseng_core::identity::{Certificate, Principal, Role};
use mooseng_core::namespace::NAME_BYTES_MAX;
use mooseng_volume::{Contact, FederationTable, RegionEntry, TableEdit, VolumeEntry, VolumeError};

pub(super) const AUTHORITIES_MAX: usize = 4;
pub(super) const GATEWAYS_MAX: usize = 64;
const AUTHORITY_BYTES_MAX: usize = 8 << 10;
const ADDRESS_BYTES_MAX: usize = 300;
const CONTACT_BYTES_MAX: usize = 64 << 10;
/// A table must fit in one log entry.
const TABLE_BYTES_MAX: usize = 384 << 10;

pub(super) fn edit(table: &mut FederationTable, edit: &TableEdit) -> Result<()> {
    match edit {
        TableEdit::AddRegion { name, contact } => add_region(table, name, contact)?,
        TableEdit::PutVolume(entry) => put_volume(table, entry)?,
        TableEdit::RemoveVolume(key) => {
            table.volumes.retain(|id, entry| *id != key.id || entry.nonce != key.nonce)
        }
    }
    Ok(())
}

fn add_region(table: &mut FederationTable, name: &str, contact: &Contact) -> Result<()> {
    if let Some(entry) = table.regions.values().find(|entry| !entry.is_removed && entry.name == name) {
        return require(
            share_authority(&entry.contact, contact),
            "name: another region has it; choose a new one",
        );
    }
    let next = table.regions.keys().next_back().map_or(0, |last| last.get() + 1);
    let region = RegionId::new(next)
        .ok_or_else(|| VolumeError::Refused("a federation can have 63 regions in its life".to_owned()))?;
    table
        .regions
        .insert(region, RegionEntry { name: name.to_owned(), contact: contact.clone(), is_removed: false });
    Ok(())
}

fn put_volume(table: &mut FederationTable, entry: &VolumeEntry) -> Result<()> {
    let exists = |region: &RegionId| table.regions.contains_key(region);
    require(entry.regions.iter().all(exists), "regions: one is unknown; see `mooseng region ls`")?;
    if let Some(old) = table.volumes.values_mut().find(|old| old.nonce == entry.nonce) {
        require(old.path == entry.path && old.mode == entry.mode, "a volume keeps its path and its mode")?;
        old.regions.clone_from(&entry.regions);
        return Ok(());
    }
    let overlaps =
        |other: &VolumeEntry| is_within(&entry.path, &other.path) || is_within(&other.path, &entry.path);
    require(!table.volumes.values().any(overlaps), "path: overlaps another volume; see `mooseng volume ls`")?;
    // A number returns as late as possible, because a region may still have the volume that had it.
    let first = (table.position.number % u64::from(SLOTS)) as u16;
    let mut numbers = (first..SLOTS).chain(0..first).filter_map(VolumeId::new);
    let free = numbers.find(|id| !table.volumes.contains_key(id));
    let id = free.ok_or_else(|| VolumeError::Refused("there are 4,095 volumes; remove one".to_owned()))?;
    table.volumes.insert(id, entry.clone());
    Ok(())
}

fn is_within(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

pub(super) fn share_authority(one: &Contact, other: &Contact) -> bool {
    one.authorities.iter().any(|authority| other.authorities.contains(authority))
}

pub(super) fn check(table: &FederationTable) -> Result<()> {
    let position = table.position;
    require(position.number.max(position.epoch.number) < 1 << 62, "the table's position is too high")?;
    require(table.regions.contains_key(&position.epoch.home), "the table lacks its home")?;
    require(table.to_bytes().len() <= TABLE_BYTES_MAX, "the table is full; remove a volume")?;
    for entry in table.regions.values() {
        check_name(&entry.name)?;
        check_contact(&entry.contact)?;
    }
    table.volumes.values().try_for_each(|entry| check_path(&entry.path))
}

fn check_path(path: &str) -> Result<()> {
    let is_name = |name: &str| !matches!(name, "" | "." | "..") && name.len() <= NAME_BYTES_MAX;
    let is_plain = path.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_name));
    require(is_plain && !path.contains(char::is_control), "path: must begin at the root, like /shared")
}

pub(super) fn check_name(name: &str) -> Result<()> {
    Principal::new(Role::Region, name).map(drop).map_err(|error| VolumeError::Refused(error.0))
}

pub(super) fn check_address(address: &Address) -> Result<()> {
    let text = address.as_str();
    let is_plain = text.len() <= ADDRESS_BYTES_MAX && text.bytes().all(|byte| byte.is_ascii_graphic());
    require(is_plain, "address: must be HOST:PORT")
}

pub(super) fn check_authorities(authorities: &[Certificate]) -> Result<()> {
    require(
        authorities.iter().all(|one| one.0.len() <= AUTHORITY_BYTES_MAX),
        "a CA's certificate exceeds 8 KiB",
    )
}

pub(super) fn check_contact(contact: &Contact) -> Result<()> {
    let fits = contact.authorities.len() <= AUTHORITIES_MAX
        && contact.gateways.len() <= GATEWAYS_MAX
        && contact.to_bytes().len() <= CONTACT_BYTES_MAX;
    require(fits, "the region has too many CAs or gateways")?;
    check_authorities(&contact.authorities)?;
    contact.gateways.iter().try_for_each(check_address)
}
