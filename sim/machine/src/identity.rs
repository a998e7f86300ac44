//! Credentials in the simulator. Every region has one CA, and a new node has a credential of an operator.

use super::control::Control;
use super::env::SimProcess;
use super::node::NodeId;
use super::world::SimWorld;
use mooseng_core::env::Authority;
use mooseng_core::id::ClusterId;
use mooseng_core::identity::records::{Adopted, Keyring, Records};
use mooseng_core::identity::{CertificateAuthority, Claims, Credential, Principal, Validity};
use mooseng_core::time::WallTime;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The lifetime of the credentials that the simulator issues. It begins a day before the run.
const LIFETIME: Duration = Duration::from_secs(90 * 86_400);
const DAY_NS: i64 = 86_400 * 1_000_000_000;
/// Their serial numbers start here, above those that a cluster issues.
const SERIAL_FIRST: u64 = 1 << 48;

/// The CA of a simulation.
pub(crate) struct Issuer {
    pub(crate) records: Arc<Records>,
    authority: CertificateAuthority,
    /// The CAs of the regions after the first.
    further: BTreeMap<u8, CertificateAuthority>,
    validity: Validity,
    serial_next: u64,
}

impl Issuer {
    pub(crate) fn new(wall_ns: i64) -> Self {
        let records = Arc::new(Records::new());
        let validity = Validity::starting(WallTime(wall_ns.saturating_sub(DAY_NS)), LIFETIME);
        let authority = records.create_authority(ClusterId(1), validity).expect("records cannot fail");
        Self { records, authority, further: BTreeMap::new(), validity, serial_next: SERIAL_FIRST }
    }

    pub(crate) fn issue(&mut self, principal: Principal) -> Credential {
        self.issue_in(0, principal)
    }

    fn authority_of(&mut self, region: u8) -> CertificateAuthority {
        if region == 0 {
            return self.authority.clone();
        }
        let cluster = ClusterId(1 + u64::from(region));
        let create = || self.records.create_authority(cluster, self.validity).expect("records cannot fail");
        self.further.entry(region).or_insert_with(create).clone()
    }

    fn issue_in(&mut self, region: u8, principal: Principal) -> Credential {
        let authority = self.authority_of(region);
        self.serial_next += 1;
        let claims = Claims { principal, validity: self.validity, serial: self.serial_next };
        self.records.issue(&authority, &claims).expect("the CA is valid")
    }
}

impl SimWorld {
    pub(crate) fn install_credential(&mut self, node: NodeId, credential: Option<&Credential>) {
        let adopted = credential.map(|credential| Adopted::new(credential).expect("a valid credential"));
        let host = self.node_mut(node);
        host.keyring = Arc::new(Keyring::new(adopted.clone()));
        host.credential = adopted;
    }
}

impl Control {
    /// The CA that has signed the credentials of all nodes.
    pub fn certificate_authority(&self) -> CertificateAuthority {
        self.shared.lock().issuer.authority.clone()
    }

    /// Makes a cluster's own CA sign all further credentials.
    pub fn use_authority(&self, authority: CertificateAuthority) {
        self.shared.lock().issuer.authority = authority;
    }

    /// Issues a credential that is valid for the whole run.
    pub fn issue(&self, principal: Principal) -> Credential {
        self.shared.lock().issuer.issue(principal)
    }

    /// The CA of a region, whose cluster has the ID `1 + region`. Region 0 has [`Self::certificate_authority`].
    pub fn region_authority(&self, region: u8) -> CertificateAuthority {
        self.shared.lock().issuer.authority_of(region)
    }

    /// Like [`Self::issue`], under the CA of a region.
    pub fn issue_in(&self, region: u8, principal: Principal) -> Credential {
        self.shared.lock().issuer.issue_in(region, principal)
    }

    /// Sets the credential with which the node's processes start. What a process adopts ends with it.
    pub fn install_credential(&self, node: NodeId, credential: Option<&Credential>) {
        self.shared.lock().install_credential(node, credential);
    }

    /// Issues and installs a credential.
    pub fn certify(&self, node: NodeId, principal: Principal) {
        self.install_credential(node, Some(&self.issue(principal)));
    }
}

impl SimProcess {
    pub(super) fn keyring(&self, world: &SimWorld) -> Arc<Keyring> {
        match &self.keyring {
            Some(keyring) => keyring.clone(),
            None if world.is_alive(self.node, self.epoch) => world.node(self.node).keyring.clone(),
            None => Arc::default(),
        }
    }
}
