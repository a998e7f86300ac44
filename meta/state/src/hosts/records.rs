//! The tables of the CA, tokens, hosts, revoked principals and server numbers.

use crate::{Reader, Sink, StateRecord};
use bytes::Bytes;
use mooseng_core::id::ServerId;
use mooseng_core::identity::{Certificate, Principal};
use mooseng_core::time::WallTime;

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
    Member = 0,
    /// Its servers still serve, while others take over their work.
    Leaving = 1,
    /// Its principals are revoked.
    Removed = 2,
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

pub(super) fn text(reader: &mut Reader<'_>, field: &'static str) -> Result<Box<str>, &'static str> {
    std::str::from_utf8(reader.bytes(field)?).map(Into::into).map_err(|_| field)
}

fn array<const N: usize>(reader: &mut Reader<'_>, field: &'static str) -> Result<[u8; N], &'static str> {
    reader.bytes(field)?.try_into().map_err(|_| field)
}

pub(super) fn principal(reader: &mut Reader<'_>, field: &'static str) -> Result<Principal, &'static str> {
    text(reader, field)?.parse().map_err(|_| field)
}

impl StateRecord for AuthorityRecord {
    type Key = ();
    const TABLE: u8 = 50;

    fn put<S: Sink>(&self, (): &(), sink: &mut S) {
        sink.long(&self.certificate.0);
        sink.long(&self.sealed_key);
    }

    fn take(reader: &mut Reader<'_>) -> Result<((), Self), &'static str> {
        let certificate = Certificate(Bytes::copy_from_slice(reader.long("certificate of the CA")?));
        Ok(((), Self { certificate, sealed_key: Bytes::copy_from_slice(reader.long("key of the CA")?) }))
    }
}

impl StateRecord for TokenRecord {
    type Key = [u8; 32];
    const TABLE: u8 = 51;

    fn put<S: Sink>(&self, hash: &[u8; 32], sink: &mut S) {
        sink.bytes(hash);
        match &self.grant {
            Grant::Hosts { metadata } => sink.u8(u8::from(*metadata)),
            Grant::Replacement(host) | Grant::Readmission(host) => {
                sink.u8(if matches!(self.grant, Grant::Replacement(_)) { 2 } else { 3 });
                sink.u64(host.0);
            }
            Grant::Client(principal) | Grant::SignIn(principal) => {
                sink.u8(if matches!(self.grant, Grant::Client(_)) { 4 } else { 5 });
                sink.bytes(principal.to_string().as_bytes());
            }
            Grant::Brokered { broker, user } => {
                sink.u8(7);
                sink.bytes(broker.to_string().as_bytes());
                sink.bytes(user.to_string().as_bytes());
            }
        }
        sink.u32(self.uses);
        sink.u64(self.expires.0 as u64);
        sink.long(self.joiners.as_flattened());
    }

    fn take(reader: &mut Reader<'_>) -> Result<([u8; 32], Self), &'static str> {
        let hash = array(reader, "hash of a token")?;
        let field = "grant of a token";
        let grant = match reader.u8(field)? {
            kind @ (0 | 1) => Grant::Hosts { metadata: kind == 1 },
            2 => Grant::Replacement(ServerId(reader.count(field)?)),
            3 => Grant::Readmission(ServerId(reader.count(field)?)),
            4 => Grant::Client(principal(reader, field)?),
            5 => Grant::SignIn(principal(reader, field)?),
            7 => Grant::Brokered { broker: principal(reader, field)?, user: principal(reader, field)? },
            _ => return Err(field),
        };
        let (uses, expires) =
            (reader.u32("uses of a token")?, WallTime(reader.u64("end of a token")? as i64));
        match reader.long("joiners of a token")?.as_chunks::<16>() {
            (joiners, []) if uses <= USES_MAX && joiners.len() <= USES_MAX as usize => {
                Ok((hash, Self { grant, uses, expires, joiners: joiners.to_vec() }))
            }
            _ => Err("joiners of a token"),
        }
    }
}

impl StateRecord for HostRecord {
    type Key = ServerId;
    const TABLE: u8 = 52;

    fn put<S: Sink>(&self, number: &ServerId, sink: &mut S) {
        sink.u64(number.0);
        [&self.name, &self.rack, &self.address].into_iter().for_each(|text| sink.bytes(text.as_bytes()));
        sink.u8(u8::from(self.metadata));
        sink.u8(self.stage as u8);
        sink.u64(self.successor.map_or(0, |successor| successor.0));
        sink.bytes(&self.joiner);
        sink.u8(self.disks.len() as u8);
        for (name, server) in &self.disks {
            sink.bytes(name.as_bytes());
            sink.u64(server.0);
        }
    }

    fn take(reader: &mut Reader<'_>) -> Result<(ServerId, Self), &'static str> {
        let number = ServerId(reader.count("host")?);
        let (name, rack) = (text(reader, "name of a host")?, text(reader, "rack of a host")?);
        let address = text(reader, "address of a host")?;
        let metadata =
            *[false, true].get(usize::from(reader.u8("role of a host")?)).ok_or("role of a host")?;
        let stages = [Stage::Member, Stage::Leaving, Stage::Removed];
        let stage = *stages.get(usize::from(reader.u8("stage of a host")?)).ok_or("stage of a host")?;
        let successor = Some(ServerId(reader.count("successor of a host")?)).filter(|host| host.0 != 0);
        let joiner = array(reader, "joiner of a host")?;
        let count = usize::from(reader.u8("disks of a host")?);
        if count > DISKS_PER_HOST_MAX {
            return Err("disks of a host");
        }
        let disk = |_| Ok((text(reader, "name of a disk")?, ServerId(reader.count("server of a disk")?)));
        let disks = (0..count).map(disk).collect::<Result<_, &'static str>>()?;
        Ok((number, Self { name, rack, address, metadata, disks, stage, successor, joiner }))
    }
}

impl StateRecord for RevokedPrincipal {
    type Key = Principal;
    const TABLE: u8 = 53;

    fn put<S: Sink>(&self, principal: &Principal, sink: &mut S) {
        sink.bytes(principal.to_string().as_bytes());
    }

    fn take(reader: &mut Reader<'_>) -> Result<(Principal, Self), &'static str> {
        Ok((principal(reader, "revoked principal")?, Self))
    }
}

impl StateRecord for NextNumber {
    type Key = ();
    const TABLE: u8 = 54;

    fn put<S: Sink>(&self, (): &(), sink: &mut S) {
        sink.u64(self.host);
        sink.u64(self.disk);
    }

    fn take(reader: &mut Reader<'_>) -> Result<((), Self), &'static str> {
        Ok(((), Self { host: reader.count("next host")?, disk: reader.count("next disk")? }))
    }
}

impl StateRecord for InvitedPrincipal {
    type Key = Principal;
    const TABLE: u8 = 56;

    fn put<S: Sink>(&self, principal: &Principal, sink: &mut S) {
        sink.bytes(principal.to_string().as_bytes());
    }

    fn take(reader: &mut Reader<'_>) -> Result<(Principal, Self), &'static str> {
        Ok((principal(reader, "invited principal")?, Self))
    }
}

impl StateRecord for DataPath {
    type Key = Principal;
    const TABLE: u8 = 60;

    fn put<S: Sink>(&self, server: &Principal, sink: &mut S) {
        sink.bytes(server.to_string().as_bytes());
        sink.bytes(self.0.as_bytes());
    }

    fn take(reader: &mut Reader<'_>) -> Result<(Principal, Self), &'static str> {
        Ok((principal(reader, "server of a path")?, Self(text(reader, "path of a server")?)))
    }
}

impl StateRecord for CertifiedClient {
    type Key = Principal;
    const TABLE: u8 = 59;

    fn put<S: Sink>(&self, principal: &Principal, sink: &mut S) {
        sink.bytes(principal.to_string().as_bytes());
        sink.u64(self.authority);
        sink.u64(self.expires.0 as u64);
    }

    fn take(reader: &mut Reader<'_>) -> Result<(Principal, Self), &'static str> {
        let principal = principal(reader, "certified principal")?;
        let authority = reader.u64("CA of a certificate")?;
        Ok((principal, Self { authority, expires: WallTime(reader.u64("end of a certificate")? as i64) }))
    }
}
