//! The replicated steps that replace the CA and the master key. Pure. [`super::RotationProgress`] decides when.
//!
//! ```text
//!   stage       signs   also trusted   each member
//!   Idle        old
//!   Announced   old     new            trusts the new CA; the leader seals the class keys under the new master key
//!   Reissuing   new     old            gets a certificate from it; metadata servers store the new master key
//!   Dropping    new                    stops trusting the old CA
//!   Idle        new
//! ```
//!
//! Until the last step, the state has the new master key, sealed under the old one. So each replica can take it from
//! there, whichever server leads.

use super::{AuthorityRecord, HostRefusal, Stage};
use crate::{Hosts, State, fields};
use bytes::Bytes;
use mooseng_core::codec::COUNT_MAX;
use mooseng_core::env::Authority;
use mooseng_core::identity::{Certificate, CertificateAuthority, IdentityError, MasterKey};
use mooseng_meta_store::keyed_records;
use mooseng_net::proto::hosts::Authorities;
use std::mem::{replace, take};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RotationStage {
    Idle,
    Announced,
    Reissuing,
    Dropping,
}

impl RotationStage {
    /// The stages in their order.
    pub const ALL: [Self; 4] = [Self::Idle, Self::Announced, Self::Reissuing, Self::Dropping];

    pub fn after(steps: u64) -> Self {
        Self::ALL[(steps % Self::ALL.len() as u64) as usize]
    }
}

/// The only record of its table. A cluster that has never rotated has none. Unused fields are empty.
#[derive(Clone, Default)]
pub struct RotationRecord {
    /// The committed steps of all rotations.
    pub steps: u64,
    pub is_forced: bool,
    /// The certificate of the CA that is trusted, but does not sign.
    other: Bytes,
    /// The new CA's key under the new master key, until that CA signs.
    sealed_key: Bytes,
    /// The new master key under the old one.
    pub(crate) sealed_master_key: Bytes,
    /// The certificate of the CA that was dropped last, for members that return later.
    dropped: Bytes,
}

fields!(struct RotationRecord { steps, is_forced, other, sealed_key, sealed_master_key, dropped }
    where |record| record.steps <= COUNT_MAX);
keyed_records! { 55 => RotationRecord: (), }

impl Hosts {
    pub fn rotation(&self) -> RotationRecord {
        self.rotation.get(&()).cloned().unwrap_or_default()
    }

    pub fn rotation_stage(&self) -> RotationStage {
        RotationStage::after(self.rotation().steps)
    }

    /// The number of rotations that have begun. Each has drawn a master key.
    pub(crate) fn master_key_number(&self) -> u64 {
        self.rotation().steps.div_ceil(RotationStage::ALL.len() as u64)
    }

    /// Opens the signing CA, and returns it with its master key. During a rotation, the key before suffices.
    pub fn open_authority(
        &self,
        crypto: &dyn Authority,
        keys: &[MasterKey],
    ) -> Result<(CertificateAuthority, MasterKey), IdentityError> {
        let record = self.authority().ok_or_else(|| IdentityError::new("the metadata have no CA"))?;
        let sealed = self.rotation().sealed_master_key;
        let next =
            keys.iter().filter_map(|key| crypto.open(key, &sealed).ok()?[..].try_into().ok().map(MasterKey));
        let opened =
            keys.iter().cloned().chain(next).find_map(|key| Some((record.open(crypto, &key).ok()?, key)));
        opened.ok_or_else(|| IdentityError::new("the master key is wrong, or the sealed secret is damaged"))
    }
}

impl State {
    /// `None` in a cluster without a CA in its state.
    pub fn authorities(&self) -> Option<Authorities> {
        let RotationRecord { steps, other, dropped, .. } = self.hosts.rotation();
        // A restored cluster repeats steps, with another CA.
        let (version, rotating) =
            (self.backups.generation() + steps, self.hosts.rotation_stage() != RotationStage::Idle);
        let signing = self.hosts.authority()?.certificate.0.clone();
        Some(Authorities { signing, other, dropped, version, rotating })
    }
}

/// Does nothing unless `steps` steps precede it, so a late or repeated command is harmless. The same holds for
/// [`advance`], and for [`force`] of another rotation.
pub(super) fn begin(
    hosts: &mut Hosts,
    steps: u64,
    next: &AuthorityRecord,
    sealed_master_key: &Bytes,
) -> Result<(), HostRefusal> {
    let record = hosts.rotation();
    if record.steps != steps || hosts.rotation_stage() != RotationStage::Idle || hosts.authority().is_none() {
        return Ok(());
    }
    if hosts.all().any(|(_, host)| host.metadata && host.stage == Stage::Leaving) {
        return Err(HostRefusal::StillLeaving);
    }
    let (other, sealed_key) = (next.certificate.0.clone(), next.sealed_key.clone());
    let sealed_master_key = sealed_master_key.clone();
    hosts
        .rotation
        .insert((), RotationRecord { steps: steps + 1, other, sealed_key, sealed_master_key, ..record });
    Ok(())
}

pub(super) fn force(hosts: &mut Hosts, steps: u64) {
    let rotation = |steps: u64| steps / RotationStage::ALL.len() as u64;
    if rotation(hosts.rotation().steps) == rotation(steps) && hosts.rotation_stage() != RotationStage::Idle {
        hosts.rotation.change(&(), |record| record.is_forced = true);
    }
}

pub(super) fn advance(state: &mut State, steps: u64) {
    let mut record = state.hosts.rotation();
    // Whichever master key opens the CA must also open all class keys.
    if record.steps != steps || state.keys_to_reseal().next().is_some() {
        return;
    }
    match state.hosts.rotation_stage() {
        RotationStage::Idle => return,
        RotationStage::Announced => {
            state.hosts.authority.change(&(), |signing| {
                signing.sealed_key = take(&mut record.sealed_key);
                record.other = replace(&mut signing.certificate, Certificate(take(&mut record.other))).0;
            });
        }
        RotationStage::Reissuing => record.dropped = take(&mut record.other),
        RotationStage::Dropping => {
            record.is_forced = false;
            record.sealed_master_key.clear();
            // Until now, a holder of the old CA's key could create tokens.
            super::rules::delete_tokens(state, |_| true);
        }
    }
    record.steps += 1;
    state.hosts.rotation.insert((), record);
}
