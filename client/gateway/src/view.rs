//! What the root group's leader has last said about this region.

use crate::failure::{Failure, Result};
use mooseng_client::Session;
use mooseng_core::codec::Field;
use mooseng_core::env::Env;
use mooseng_core::id::{RegionId, VolumeId};
use mooseng_core::identity::{Certificate, ForeignRegion};
use mooseng_core::random::once;
use mooseng_volume::{
    Contact, Federation, FederationReply, FederationRequest, FederationTable, GatewayEntry, KnownRegion,
    Position,
};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct View {
    pub(crate) federation: Federation,
    pub(crate) contact: Contact,
    pub(crate) live_gateways: Vec<GatewayEntry>,
}

impl View {
    pub(crate) async fn after(env: &Env, session: &Session, request: &FederationRequest) -> Result<Self> {
        match session.federate(request).await? {
            FederationReply::Current { federation, mut contact, live_gateways } => {
                // A cluster under an outside CA has none in its state.
                if contact.authorities.is_empty() {
                    contact.authorities = env.net().authorities();
                }
                Ok(Self { federation: *federation, contact, live_gateways })
            }
            FederationReply::Failed(error) => Err(error.into()),
            FederationReply::Admitted { .. } => Err(Failure::unexpected()),
        }
    }

    pub(crate) fn region(&self) -> RegionId {
        self.federation.region
    }

    pub(crate) fn table(&self) -> Result<&FederationTable> {
        let remedy = "this cluster is no region yet; run `mooseng region init` or `mooseng region join`";
        self.federation.table.as_ref().ok_or_else(|| Failure::refused(remedy))
    }

    pub(crate) fn position(&self) -> Position {
        self.federation.table.as_ref().map(|table| table.position).unwrap_or_default()
    }

    /// The table for another region. Its entries date from the joins, so this puts in today's contacts.
    pub(crate) fn current_table(&self) -> Result<FederationTable> {
        let mut table = self.table()?.clone();
        for (region, entry) in &mut table.regions {
            if *region == self.region() {
                entry.contact.clone_from(&self.contact);
            } else if let Some(known) = self.peer(*region) {
                entry.contact.clone_from(&known.contact);
            }
        }
        Ok(table)
    }

    pub(crate) fn name(&self, region: RegionId) -> &str {
        let entry = self.federation.table.as_ref().and_then(|table| table.regions.get(&region));
        entry.map_or("an unknown region", |entry| entry.name.as_str())
    }

    /// The other regions that this one trusts.
    pub(crate) fn peers(&self) -> impl Iterator<Item = (RegionId, &KnownRegion)> {
        let present = self.federation.known.iter().filter(|(_, known)| !known.is_removed);
        present.map(|(region, known)| (*region, known))
    }

    pub(crate) fn peer(&self, region: RegionId) -> Option<&KnownRegion> {
        self.federation.known.get(&region).filter(|known| !known.is_removed)
    }

    pub(crate) fn peer_named(&self, name: &str) -> Option<RegionId> {
        self.peers().map(|(region, _)| region).find(|region| self.name(*region) == name)
    }

    pub(crate) fn trusts(&self, region: RegionId) -> Vec<Certificate> {
        self.peer(region).map(|known| known.contact.authorities.clone()).unwrap_or_default()
    }

    pub(crate) fn foreign_regions(&self) -> Vec<ForeignRegion> {
        Vec::from_iter(self.peers().map(|(region, known)| ForeignRegion {
            name: self.name(region).to_owned(),
            authorities: known.contact.authorities.clone(),
            revoked_gateways: known.contact.revoked_gateways.clone(),
        }))
    }

    /// The gateway that merges for a volume. If one dies, only its own volumes move.
    pub(crate) fn driver(&self, volume: VolumeId) -> Option<&GatewayEntry> {
        self.live_gateways.iter().max_by_key(|gateway| rank(gateway, volume))
    }

    /// A gateway knows that it lives, also if its last report was late.
    pub(crate) fn would_drive(&self, own: &GatewayEntry, volume: VolumeId) -> bool {
        self.driver(volume).is_none_or(|driver| rank(own, volume) >= rank(driver, volume))
    }
}

fn rank(gateway: &GatewayEntry, volume: VolumeId) -> u64 {
    once(0, &gateway.name, 0, volume.get().into())
}

pub(crate) fn description_hash(contact: &Contact, trusts: &[Certificate]) -> u64 {
    let hash = blake3::hash(&(contact.clone(), trusts.to_vec()).to_bytes());
    u64::from_le_bytes(std::array::from_fn(|index| hash.as_bytes()[index]))
}
