//! The other regions whose gateways a gateway accepts.

use super::{Certificate, Claims, Principal, Role};
use std::collections::BTreeSet;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ForeignRegion {
    pub name: String,
    pub authorities: Vec<Certificate>,
    /// Their names, without the role.
    pub revoked_gateways: BTreeSet<String>,
}

impl ForeignRegion {
    /// Translates claims that one of the region's CAs has signed. Only a gateway gets any: those of `region/NAME`.
    pub fn admit(&self, claims: &Claims) -> Option<Claims> {
        let holder = &claims.principal;
        if holder.role() != Role::Gateway || self.revoked_gateways.contains(holder.name()) {
            return None;
        }
        let principal = Principal::new(Role::Region, &self.name).ok()?;
        Some(Claims { principal, validity: claims.validity, serial: claims.serial })
    }

    /// Whether it admits every peer that `earlier` did.
    pub(super) fn includes(&self, earlier: &Self) -> bool {
        self.name == earlier.name
            && earlier.authorities.iter().all(|authority| self.authorities.contains(authority))
            && self.revoked_gateways.is_subset(&earlier.revoked_gateways)
    }
}
