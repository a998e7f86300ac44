//! The tables of the CA, tokens, hosts, revoked principals and server numbers.

use crate::fields;
use bytes::Bytes;
use mooseng_core::codec::COUNT_MAX;
use mooseng_core::id::ServerId;
use mooseng_core::identity::{Certificate, Principal};
use mooseng_core::time::WallTime;
use mooseng_meta_store::keyed_records;

/// Identifies a joiner across its retries: a hash of its nonce.
pub(crate) type Joiner = [u8; 16];

pub(super) const USES_MAX: u32 = 1_000;
pub(super) const DISKS_PER_HOST_MAX: usize = 128;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuthorityRecord {
    pub certificate: Certificate,
    /// The CA's private key, encrypted under the master key.
    pub sealed_key: Bytes,
}

/// What a token admits.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Grant {
    /// New hosts. With `metadata`, each runs a metadata server and gets the master key. Without it, none does.
    Hosts {
        metadata: bool,
    },
    /// A new host in the place and role of this one.
    Replacement(ServerId),
    /// This host again, with its numbers.
    Readmission(ServerId),
    Client(Principal),
    /// A console, to act as this user for some hours.
    SignIn(Principal),
    /// A client or a console, to act for some hours as this user or export of a broker.
    Brokered {
        broker: Principal,
        user: Principal,
    },
}

impl Grant {
    /// The broker that has asked for it.
    pub fn broker(&self) -> Option<&Principal> {
        if let Self::Brokered { broker, .. } = self { Some(broker) } else { None }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TokenRecord {
    pub grant: Grant,
    pub(crate) uses: u32,
    pub(crate) expires: WallTime,
    /// One for each use so far.
    pub(crate) joiners: Vec<Joiner>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    Member,
    /// Its servers still serve, while others take over their work.
    Leaving,
    /// Its principals are revoked.
    Removed,
}

/// A host. Its key is its number, which is also that of its metadata server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HostRecord {
    pub name: Box<str>,
    pub rack: Box<str>,
    pub address: Box<str>,
    /// It runs a metadata server, and has the master key.
    pub metadata: bool,
    /// The name and the chunk server of each disk.
    pub disks: Vec<(Box<str>, ServerId)>,
    pub stage: Stage,
    /// The host that replaces it.
    pub successor: Option<ServerId>,
    pub(crate) joiner: Joiner,
    /// The field that the format level for tests adds.
    pub(crate) is_marked: bool,
}

#[derive(Clone)]
pub struct RevokedPrincipal;

/// An operator or reader for which a token was created.
#[derive(Clone)]
pub(crate) struct InvitedPrincipal;

/// The newest certificate of a client, such as a mount or an operator.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CertifiedClient {
    /// The number of CAs before the one that has signed it.
    pub(super) authority: u64,
    pub(super) expires: WallTime,
}

/// Where a server last had its data directory. It is replicated, because a server without its disk cannot report it.
#[derive(Clone)]
pub(crate) struct DataPath(pub(super) Box<str>);

/// The lowest number that the next host, or the next further disk, may get.
#[derive(Clone, Copy)]
pub(crate) struct NextNumber {
    pub(super) host: u64,
    pub(super) disk: u64,
}

fields!(struct AuthorityRecord { certificate, sealed_key });
fields!(enum Grant {
    1 => Hosts { metadata },
    2 => Replacement(host),
    3 => Readmission(host),
    4 => Client(principal),
    5 => SignIn(user),
    6 => Brokered { broker, user },
});
fields!(struct TokenRecord { grant, uses, expires, joiners }
    where |token| token.uses <= USES_MAX && token.joiners.len() <= USES_MAX as usize);
fields!(enum Stage { 1 => Member, 2 => Leaving, 3 => Removed, });
fields!(struct HostRecord { name, rack, address, metadata, disks, stage, successor, joiner }
    later { 1 => is_marked since 200 }
    where |host| host.disks.len() <= DISKS_PER_HOST_MAX && host.disks.iter().all(|(_, disk)| disk.0 <= COUNT_MAX));
fields!(
    struct RevokedPrincipal {}
);
fields!(
    struct InvitedPrincipal {}
);
fields!(struct CertifiedClient { authority, expires });
fields!(struct DataPath { 0 } where |path| path.0.len() <= super::DATA_PATH_BYTES_MAX);
fields!(struct NextNumber { host, disk } where |next| next.host.max(next.disk) <= COUNT_MAX);
keyed_records! {
    50 => AuthorityRecord: (),
    51 => TokenRecord: [u8; 32],
    52 => HostRecord: ServerId where |host, _| host.0 <= COUNT_MAX,
    53 => RevokedPrincipal: Principal,
    54 => NextNumber: (),
    56 => InvitedPrincipal: Principal,
    59 => CertifiedClient: Principal,
    60 => DataPath: Principal,
}
