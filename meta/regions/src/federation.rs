//! The rules of the federation's record in the root group.
//!
//! The table comes from other regions, so it grants nothing: a region is trusted while it is in `known` and not
//! removed there. A table can introduce a region, but can neither rename it nor replace its CAs. Only this region's
//! operator removes one, unless two regions have got the same number.

mod table;
#[cfg(test)]
mod tests;

use crate::Result;
use crate::refuse_unless as require;
use mooseng_core::id::RegionId;
use mooseng_core::identity::Certificate;
use mooseng_core::time::WallTime;
use mooseng_volume::{
    Contact, Epoch, Federation, FederationCommand, FederationTable, GatewayEntry, KnownRegion, Position,
    RegionEntry, RegionToken, TableEdit, VolumeError,
};
use std::collections::BTreeMap;
use table::{AUTHORITIES_MAX, GATEWAYS_MAX, share_authority};

const NO_PEER: &str = "region: must be another region of `mooseng region ls`";
const TOKENS_MAX: usize = 256;
/// Max rise of the epoch or the number in one step. Otherwise a hostile region could use up the positions.
const ADVANCE_MAX: u64 = 1 << 24;

/// Executes a command, which may be a repetition. An error changes nothing.
pub fn apply(current: &mut Federation, time: WallTime, command: &FederationCommand) -> Result<()> {
    let mut next = current.clone();
    let federation = &mut next;
    match command {
        FederationCommand::Init { name, contact } => init(federation, name, contact)?,
        FederationCommand::CreateToken { hash, expires } => {
            table_of(federation)?;
            federation.tokens.retain(|_, token| token.expires > time);
            federation.tokens.entry(*hash).or_insert(RegionToken { expires: *expires, used_by: None });
            require(federation.tokens.len() <= TOKENS_MAX, "too many tokens; wait until some expire")?;
        }
        FederationCommand::UseToken { hash, authority } => {
            let is_valid = federation.tokens.get_mut(hash).is_some_and(|token| {
                token.expires > time && *token.used_by.get_or_insert_with(|| authority.clone()) == *authority
            });
            require(is_valid, "token: is unknown, used or expired; run `mooseng token create region` again")?;
        }
        FederationCommand::Joined { region, table } => join(federation, *region, table)?,
        FederationCommand::Edit(change) => edit(federation, change)?,
        FederationCommand::Adopt(table) => adopt(federation, table)?,
        FederationCommand::TakeOver => {
            let home = federation.region;
            let epoch = &mut table_of(federation)?.position.epoch;
            if epoch.home != home {
                *epoch = Epoch { number: epoch.number.saturating_add(1), home };
            }
        }
        FederationCommand::Announce { region, contact, trusts } => {
            announce(federation, *region, contact, trusts)?
        }
        FederationCommand::Distrust(region) => remove(federation, *region)?,
        FederationCommand::SetRate { region, bytes_per_second_max } => {
            require(*bytes_per_second_max != Some(0), "rate: must be above 0")?;
            known_of(federation, *region)?.bytes_per_second_max = *bytes_per_second_max;
        }
        FederationCommand::Accept { volume, is_accepted: true } => {
            let is_free = federation.accepted.iter().all(|other| other.id != volume.id || other == volume);
            require(is_free, "an older volume has this number here; remove it with `mooseng volume rm`")?;
            federation.accepted.insert(*volume);
        }
        FederationCommand::Accept { volume, is_accepted: false } => {
            federation.accepted.remove(volume);
        }
        FederationCommand::AddGateway(entry) => add_gateway(federation, entry)?,
        FederationCommand::ForgetGateway(name) => drop(federation.gateways.remove(name)),
    }
    *current = next;
    Ok(())
}

fn table_of(federation: &mut Federation) -> Result<&mut FederationTable> {
    let remedy = "this cluster is no region yet; run `mooseng region init` or `mooseng region join`";
    federation.table.as_mut().ok_or_else(|| VolumeError::Refused(remedy.to_owned()))
}

fn known_of(federation: &mut Federation, region: RegionId) -> Result<&mut KnownRegion> {
    federation.known.get_mut(&region).ok_or_else(|| VolumeError::Refused(NO_PEER.to_owned()))
}

fn entry_of(federation: &Federation, region: RegionId) -> Option<&RegionEntry> {
    federation.table.as_ref()?.regions.get(&region)
}

fn init(federation: &mut Federation, name: &str, contact: &Contact) -> Result<()> {
    if let Some(own) = entry_of(federation, federation.region) {
        return require(own.name == name, &format!("this cluster is the region {} already", own.name));
    }
    let home = federation.region;
    let entry = RegionEntry { name: name.to_owned(), contact: contact.clone(), is_removed: false };
    let table = FederationTable {
        position: Position { epoch: Epoch { number: 1, home }, number: 1 },
        regions: [(home, entry)].into(),
        volumes: BTreeMap::new(),
    };
    table::check(&table)?;
    federation.table = Some(table);
    Ok(())
}

fn join(federation: &mut Federation, region: RegionId, table: &FederationTable) -> Result<()> {
    table::check(table)?;
    require(table.regions.contains_key(&region), "the table lacks this region")?;
    if federation.region == region && entry_of(federation, region) == table.regions.get(&region) {
        return adopt(federation, table);
    }
    let is_alone = federation.accepted.is_empty() && federation.known.values().all(|known| known.is_removed);
    require(is_alone, "this cluster is in a federation; remove its volumes and the other regions first")?;
    let gateways = std::mem::take(&mut federation.gateways);
    *federation = Federation { region, gateways, ..Federation::default() };
    install(federation, table.clone());
    Ok(())
}

fn edit(federation: &mut Federation, change: &TableEdit) -> Result<()> {
    let before = table_of(federation)?.clone();
    if before.position.epoch.home != federation.region {
        return Err(VolumeError::NotHome);
    }
    let mut table = before.clone();
    table::edit(&mut table, change)?;
    if table == before {
        return Ok(());
    }
    if let TableEdit::AddRegion { contact, .. } = change {
        require(!has_taken_authority(federation, None, contact), TAKEN)?;
    }
    table.position.number = table.position.number.saturating_add(1);
    table::check(&table)?;
    install(federation, table);
    Ok(())
}

fn adopt(federation: &mut Federation, offered: &FederationTable) -> Result<()> {
    table::check(offered)?;
    let current = table_of(federation)?.clone();
    if offered.position <= current.position {
        return Ok(());
    }
    let is_near = offered.position.number.saturating_sub(current.position.number) <= ADVANCE_MAX
        && offered.position.epoch.number.saturating_sub(current.position.epoch.number) <= ADVANCE_MAX;
    require(is_near, "the table's position is too high")?;
    let mut table = offered.clone();
    // No other region takes a volume's number or path away while this one has a member.
    for key in &federation.accepted {
        let Some(mut own) = current.volumes.get(&key.id).cloned() else { continue };
        if let Some(new) = offered.volumes.get(&key.id).filter(|new| new.nonce == own.nonce) {
            own.regions.clone_from(&new.regions);
        }
        table.volumes.retain(|_, other| other.path != own.path);
        table.volumes.insert(key.id, own);
    }
    let ambiguous = Vec::from_iter(current.ambiguous_regions(offered));
    for (region, entry) in current.regions {
        let is_removed = entry.is_removed || ambiguous.contains(&region);
        table.regions.insert(region, RegionEntry { is_removed, ..entry });
    }
    install(federation, table);
    Ok(())
}

/// Concerns only this region, because no region can prove to a third one what its operator has decided.
fn remove(federation: &mut Federation, region: RegionId) -> Result<()> {
    let mut table = table_of(federation)?.clone();
    require(region != federation.region && table.regions.contains_key(&region), NO_PEER)?;
    table.regions.entry(region).and_modify(|entry| entry.is_removed = true);
    if table.position.epoch.home == federation.region {
        // The paths of volumes that only removed regions had become free.
        let count = table.volumes.len();
        let stays = |region: &RegionId| table.regions.get(region).is_some_and(|entry| !entry.is_removed);
        table.volumes.retain(|_, volume| volume.regions.iter().any(stays));
        table.position.number += u64::from(table.volumes.len() < count);
    }
    distrust(federation, region);
    install(federation, table);
    Ok(())
}

/// Stops trusting the removed regions, and then trusts each new one whose name and CAs are its own.
fn install(federation: &mut Federation, table: FederationTable) {
    let mut others = table.regions.clone();
    others.remove(&federation.region);
    federation.table = Some(table);
    for (region, _) in others.extract_if(.., |_, entry| entry.is_removed) {
        // An entry that has arrived as removed gets no trust, but must end no membership either.
        if federation.known.contains_key(&region) {
            distrust(federation, region);
        }
    }
    for (region, entry) in others {
        let has_name = |other| entry_of(federation, other).is_some_and(|other| other.name == entry.name);
        let is_new = !federation.known.contains_key(&region)
            && !trusted(federation).any(has_name)
            && !has_taken_authority(federation, None, &entry.contact);
        if is_new {
            federation.known.insert(region, KnownRegion { contact: entry.contact, ..KnownRegion::default() });
        }
    }
}

/// Also deletes the region's token, with which it could join again.
fn distrust(federation: &mut Federation, region: RegionId) {
    let was_removed = std::mem::replace(&mut federation.known.entry(region).or_default().is_removed, true);
    if !was_removed && let Some(entry) = entry_of(federation, region).cloned() {
        let is_its = |authority: &Certificate| entry.contact.authorities.contains(authority);
        federation.tokens.retain(|_, token| !token.used_by.as_ref().is_some_and(is_its));
    }
}

/// Includes this region.
fn trusted(federation: &Federation) -> impl Iterator<Item = RegionId> {
    let others = federation.known.iter().filter(|(_, known)| !known.is_removed);
    others.map(|(region, _)| *region).chain([federation.region])
}

const TAKEN: &str = "another region has this CA; each region needs its own";

fn has_taken_authority(federation: &Federation, owner: Option<RegionId>, contact: &Contact) -> bool {
    trusted(federation).filter(|region| Some(*region) != owner).any(|region| {
        entry_of(federation, region).is_some_and(|entry| share_authority(&entry.contact, contact))
            || federation.known.get(&region).is_some_and(|known| share_authority(&known.contact, contact))
    })
}

fn announce(
    federation: &mut Federation,
    region: RegionId,
    contact: &Contact,
    trusts: &[Certificate],
) -> Result<()> {
    require(!has_taken_authority(federation, Some(region), contact), TAKEN)?;
    require(trusts.len() <= AUTHORITIES_MAX, "too many CAs")?;
    table::check_authorities(trusts)?;
    let known = known_of(federation, region)?;
    require(!known.is_removed, "the region was removed; it must join again")?;
    // A revocation is final, also if an older announcement arrives late.
    let earlier = std::mem::replace(&mut known.contact, contact.clone());
    known.contact.revoked_gateways.extend(earlier.revoked_gateways);
    if contact.gateways.is_empty() {
        known.contact.gateways = earlier.gateways;
    }
    known.trusts = trusts.to_vec();
    table::check_contact(&known.contact)
}

/// A gateway replaces the one that had its addresses.
fn add_gateway(federation: &mut Federation, entry: &GatewayEntry) -> Result<()> {
    table::check_name(&entry.name)?;
    table::check_address(&entry.local)?;
    table::check_address(&entry.public)?;
    federation.gateways.retain(|_, other| other.local != entry.local || other.public != entry.public);
    federation.gateways.insert(entry.name.clone(), entry.clone());
    require(
        federation.gateways.len() <= GATEWAYS_MAX,
        "too many gateways; reuse a former one's name or address",
    )
}
