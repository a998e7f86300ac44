//! The commands that change hosts and tokens, their refusals, and their encoding. Requests and log records pass
//! the same validation.

use super::records::{AuthorityRecord, Grant, Joiner, USES_MAX};
use super::{METADATA_HOSTS_MAX, brokers};
use crate::LOCATION_BYTES_MAX;
use bytes::Bytes;
use mooseng_core::id::ServerId;
use mooseng_core::identity::{Certificate, IdentityError, Principal, Role, Roles};
use mooseng_core::time::WallTime;
use mooseng_net::convert::{self, Malformed};
use mooseng_net::proto::hosts::{
    AddDiskCommand, BeginRotationCommand, CertifyCommand, CreateTokenCommand, HostsCommand, JoiningHost,
    SetBrokerCommand, SetDataPathCommand, TokenGrant, UseTokenCommand, hosts_command, token_grant,
};
use mooseng_net::rpc::{Code, Status};
use std::time::Duration;

const RACK_BYTES_MAX: usize = 64;
const LIFETIME_MAX: Duration = Duration::from_secs(30 * 86_400);
const BROKERED_LIFETIME_MAX: Duration = Duration::from_secs(3_600);

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HostCommand {
    /// Also deletes expired tokens.
    CreateToken {
        hash: [u8; 32],
        grant: Grant,
        uses: u32,
        lifetime: Duration,
    },
    DeleteToken {
        hash: [u8; 32],
    },
    /// Replies with the host's number. `host` is `None` for a client.
    UseToken {
        hash: [u8; 32],
        joiner: Joiner,
        host: Option<NewHost>,
    },
    /// Replies with the number of the disk's chunk server.
    AddDisk {
        host: ServerId,
        name: Box<str>,
    },
    SetDataPath {
        server: Principal,
        path: Box<str>,
    },
    /// Sets the roles that a broker may give.
    SetBroker {
        broker: Principal,
        may: Roles,
    },
    Leave {
        host: ServerId,
    },
    Remove {
        host: ServerId,
    },
    Revoke {
        principal: Principal,
    },
    /// Repeats a revocation that a restore has undone.
    RevokeAgain {
        principal: Principal,
    },
    /// Records a client's certificate, which was signed after `steps` steps of rotations.
    Certify {
        principal: Principal,
        expires: WallTime,
        steps: u64,
    },
    /// Announces a new CA, whose key is sealed under a new master key. `steps` counts those of earlier rotations.
    BeginRotation {
        steps: u64,
        next: AuthorityRecord,
        /// The new master key under the old one.
        sealed_master_key: Bytes,
    },
    AdvanceRotation {
        steps: u64,
    },
    ForceRotation {
        steps: u64,
    },
}

/// What a joining host says about itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewHost {
    pub name: Box<str>,
    pub rack: Box<str>,
    pub address: Box<str>,
    /// Set if it belongs to the cluster already.
    pub number: Option<ServerId>,
}

/// Why a command changed nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum HostRefusal {
    #[error("token: is unknown, revoked or has expired; ask an operator for a new one")]
    UnknownToken,
    #[error("token: is used up; ask an operator for a new one")]
    TokenUsedUp,
    #[error("token: admits a host; use it with `mooseng node join`")]
    TokenForHost,
    #[error("token: admits a mount; use it with `mooseng mount`")]
    TokenForMount,
    #[error("token: admits neither a host nor a mount; use it with `mooseng credential fetch`")]
    TokenForPerson,
    #[error(
        "token: is not for this host; one that has joined before needs its old name, and `mooseng node token --for NODE`"
    )]
    TokenForOtherHost,
    #[error("name: another host has this name; choose one with --name, or use `mooseng node replace`")]
    NameTaken,
    #[error(
        "name: is reserved for hosts and servers; choose another, or end a host with `mooseng node remove`"
    )]
    NameReserved,
    #[error("name: was revoked for good; choose another")]
    NameRevoked,
    #[error(
        "grant: this broker may not admit that client; see --broker of `mooseng access grant`, and --may of \
         `mooseng credential token`"
    )]
    NotBrokered,
    #[error("host: is unknown; see `mooseng node ls`")]
    UnknownHost,
    #[error("host: is being removed, or was removed; it can join only as a new host, with empty directories")]
    HostGone,
    #[error("host: another host has replaced it already; see `mooseng node ls`")]
    AlreadyReplaced,
    #[error("host: is the last one with a metadata server; use `mooseng node replace`")]
    LastMetadataHost,
    #[error(
        "metadata: the cluster has its maximum of {METADATA_HOSTS_MAX} metadata servers; use an ordinary token, \
         or `mooseng node replace`"
    )]
    TooManyMetadataHosts,
    #[error("disk: a retired disk had this name; choose another")]
    DiskRetired,
    #[error("host: still has chunk servers")]
    HasChunkServers,
    #[error(
        "a metadata host is still leaving, and would get the new keys; wait until `mooseng node ls` lacks it"
    )]
    StillLeaving,
    #[error("the cluster has reached its limit of {0}")]
    TooMany(&'static str),
}

impl From<HostRefusal> for Status {
    fn from(refusal: HostRefusal) -> Self {
        let code = if refusal == HostRefusal::NotBrokered { Code::Denied } else { Code::Invalid };
        Status::new(code, refusal.to_string())
    }
}

/// Checks the name of a host or a disk. Commands take a name or a number, so a name is never a number.
pub fn check_name(name: &str) -> Result<Box<str>, IdentityError> {
    Principal::new(Role::Operator, name)?;
    if name.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(IdentityError::new("name: must not be a number; add a letter"));
    }
    Ok(name.into())
}

fn invalid(error: IdentityError) -> Malformed {
    Malformed::new("name", error.0.trim_start_matches("name: "))
}

fn array<const N: usize>(field: &'static str, bytes: &[u8]) -> Result<[u8; N], Malformed> {
    bytes.try_into().map_err(|_| Malformed::new(field, format!("must have {N} bytes")))
}

impl TryFrom<JoiningHost> for NewHost {
    type Error = Malformed;

    fn try_from(JoiningHost { name, rack, address, number }: JoiningHost) -> Result<Self, Malformed> {
        for (field, text, bytes_max) in
            [("rack", &rack, RACK_BYTES_MAX), ("address", &address, LOCATION_BYTES_MAX)]
        {
            if text.is_empty() || text.len() > bytes_max || text.contains(char::is_control) {
                return Err(Malformed::new(field, format!("use 1 to {bytes_max} printable bytes")));
            }
        }
        let name = check_name(&name).map_err(invalid)?;
        Ok(Self { name, rack: rack.into(), address: address.into(), number: convert::server(number) })
    }
}

impl From<&Grant> for TokenGrant {
    fn from(grant: &Grant) -> Self {
        let kind = match grant {
            Grant::Hosts { metadata } => token_grant::Kind::Hosts(*metadata),
            Grant::Replacement(host) => token_grant::Kind::Replacement(host.0),
            Grant::Readmission(host) => token_grant::Kind::Readmission(host.0),
            Grant::Client(principal) => token_grant::Kind::Client(principal.to_string()),
            Grant::SignIn(user) => token_grant::Kind::SignIn(user.to_string()),
            Grant::Brokered { broker, user } => token_grant::Kind::Brokered(token_grant::Brokered {
                broker: broker.to_string(),
                user: user.to_string(),
            }),
        };
        Self { kind: Some(kind) }
    }
}

impl TryFrom<CreateTokenCommand> for HostCommand {
    type Error = Malformed;

    fn try_from(
        CreateTokenCommand { hash, grant, uses, lifetime_ms }: CreateTokenCommand,
    ) -> Result<Self, Malformed> {
        let grant = match convert::required("grant", grant.and_then(|grant| grant.kind))? {
            token_grant::Kind::Hosts(metadata) => Grant::Hosts { metadata },
            token_grant::Kind::Replacement(host) => Grant::Replacement(ServerId(host)),
            token_grant::Kind::Readmission(host) => Grant::Readmission(ServerId(host)),
            token_grant::Kind::Client(principal) => Grant::Client(principal.parse().map_err(invalid)?),
            token_grant::Kind::SignIn(user) => Grant::SignIn(user.parse().map_err(invalid)?),
            token_grant::Kind::Brokered(token_grant::Brokered { broker, user }) => Grant::Brokered {
                broker: broker.parse().map_err(invalid)?,
                user: user.parse().map_err(invalid)?,
            },
        };
        let uses_max = match grant {
            Grant::Replacement(_) | Grant::Readmission(_) | Grant::Brokered { .. } => 1,
            _ => USES_MAX,
        };
        if !(1..=uses_max).contains(&uses) {
            return Err(Malformed::new("uses", format!("use a number from 1 to {uses_max}")));
        }
        let lifetime = Duration::from_millis(lifetime_ms);
        if lifetime.is_zero() || lifetime > LIFETIME_MAX {
            return Err(Malformed::new("lifetime", "use a time from 1 ms to 30 days"));
        }
        if matches!(grant, Grant::Brokered { .. }) && lifetime > BROKERED_LIFETIME_MAX {
            return Err(Malformed::new("lifetime", "a broker's token lasts at most an hour"));
        }
        Ok(Self::CreateToken { hash: array("hash", &hash)?, grant, uses, lifetime })
    }
}

impl TryFrom<hosts_command::Kind> for HostCommand {
    type Error = Malformed;

    fn try_from(kind: hosts_command::Kind) -> Result<Self, Malformed> {
        use hosts_command::Kind;
        Ok(match kind {
            Kind::CreateToken(create) => create.try_into()?,
            Kind::DeleteToken(hash) => Self::DeleteToken { hash: array("hash", &hash)? },
            Kind::UseToken(UseTokenCommand { hash, joiner, host }) => Self::UseToken {
                hash: array("hash", &hash)?,
                joiner: array("joiner", &joiner)?,
                host: host.map(NewHost::try_from).transpose()?,
            },
            Kind::AddDisk(AddDiskCommand { host, name }) => {
                Self::AddDisk { host: ServerId(host), name: check_name(&name).map_err(invalid)? }
            }
            Kind::SetDataPath(SetDataPathCommand { principal, path }) => {
                if path.len() > super::DATA_PATH_BYTES_MAX {
                    return Err(Malformed::new("path", "use at most 255 bytes"));
                }
                Self::SetDataPath { server: principal.parse().map_err(invalid)?, path: path.into() }
            }
            Kind::SetBroker(SetBrokerCommand { broker, may }) => {
                let broker = convert::required("broker", convert::broker("broker", &broker)?)?;
                if broker.name().contains('.') {
                    return Err(Malformed::new("name", "use no '.' in the name of a broker"));
                }
                Self::SetBroker { broker, may: brokers::parse_roles(may.iter().map(String::as_str))? }
            }
            Kind::Leave(host) => Self::Leave { host: ServerId(host) },
            Kind::Remove(host) => Self::Remove { host: ServerId(host) },
            Kind::RevokeAgain(principal) => {
                Self::RevokeAgain { principal: principal.parse().map_err(invalid)? }
            }
            Kind::Revoke(principal) => Self::Revoke { principal: principal.parse().map_err(invalid)? },
            Kind::BeginRotation(BeginRotationCommand {
                steps,
                certificate,
                sealed_key,
                sealed_master_key,
            }) => {
                let next = AuthorityRecord { certificate: Certificate(certificate), sealed_key };
                Self::BeginRotation { steps, next, sealed_master_key }
            }
            Kind::Certify(CertifyCommand { principal, expires, steps }) => Self::Certify {
                principal: principal.parse().map_err(invalid)?,
                expires: WallTime(expires),
                steps,
            },
            Kind::AdvanceRotation(steps) => Self::AdvanceRotation { steps },
            Kind::ForceRotation(steps) => Self::ForceRotation { steps },
        })
    }
}

impl From<&HostCommand> for HostsCommand {
    fn from(command: &HostCommand) -> Self {
        use hosts_command::Kind;
        let bytes = |bytes: &[u8]| Bytes::copy_from_slice(bytes);
        let kind = match command {
            HostCommand::CreateToken { hash, grant, uses, lifetime } => {
                Kind::CreateToken(CreateTokenCommand {
                    hash: bytes(hash),
                    grant: Some(grant.into()),
                    uses: *uses,
                    lifetime_ms: lifetime.as_millis() as u64,
                })
            }
            HostCommand::DeleteToken { hash } => Kind::DeleteToken(bytes(hash)),
            HostCommand::UseToken { hash, joiner, host } => {
                let host = host.as_ref().map(|host| JoiningHost {
                    name: host.name.to_string(),
                    rack: host.rack.to_string(),
                    address: host.address.to_string(),
                    number: host.number.map_or(0, |number| number.0),
                });
                Kind::UseToken(UseTokenCommand { hash: bytes(hash), joiner: bytes(joiner), host })
            }
            HostCommand::SetDataPath { server, path } => Kind::SetDataPath(SetDataPathCommand {
                principal: server.to_string(),
                path: path.to_string(),
            }),
            HostCommand::AddDisk { host, name } => {
                Kind::AddDisk(AddDiskCommand { host: host.0, name: name.to_string() })
            }
            HostCommand::SetBroker { broker, may } => Kind::SetBroker(SetBrokerCommand {
                broker: broker.to_string(),
                may: brokers::role_names(*may),
            }),
            HostCommand::Leave { host } => Kind::Leave(host.0),
            HostCommand::Remove { host } => Kind::Remove(host.0),
            HostCommand::RevokeAgain { principal } => Kind::RevokeAgain(principal.to_string()),
            HostCommand::Revoke { principal } => Kind::Revoke(principal.to_string()),
            HostCommand::BeginRotation { steps, next, sealed_master_key } => {
                Kind::BeginRotation(BeginRotationCommand {
                    steps: *steps,
                    certificate: next.certificate.0.clone(),
                    sealed_key: next.sealed_key.clone(),
                    sealed_master_key: sealed_master_key.clone(),
                })
            }
            HostCommand::Certify { principal, expires, steps } => Kind::Certify(CertifyCommand {
                principal: principal.to_string(),
                expires: expires.0,
                steps: *steps,
            }),
            HostCommand::AdvanceRotation { steps } => Kind::AdvanceRotation(*steps),
            HostCommand::ForceRotation { steps } => Kind::ForceRotation(*steps),
        };
        Self { kind: Some(kind) }
    }
}
