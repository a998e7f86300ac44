//! The commands that change hosts and tokens, their refusals, and their encoding. Requests and log records pass
//! the same validation.

use super::records::{AuthorityRecord, Grant, Joiner, USES_MAX};
use super::{DATA_PATH_BYTES_MAX, METADATA_HOSTS_MAX, brokers};
use crate::{LOCATION_BYTES_MAX, fields};
use bytes::Bytes;
use mooseng_core::id::ServerId;
use mooseng_core::identity::{IdentityError, Principal, Role, Roles};
use mooseng_core::time::WallTime;
use mooseng_net::convert::{self, Malformed};
use mooseng_net::proto::hosts::{JoiningHost, TokenGrant, token_grant};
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

fields!(enum HostCommand {
    1 => CreateToken { hash, grant, uses, lifetime },
    2 => DeleteToken { hash },
    3 => UseToken { hash, joiner, host },
    4 => AddDisk { host, name },
    5 => SetDataPath { server, path },
    6 => SetBroker { broker, may },
    7 => Leave { host },
    8 => Remove { host },
    9 => Revoke { principal },
    10 => RevokeAgain { principal },
    11 => Certify { principal, expires, steps },
    12 => BeginRotation { steps, next, sealed_master_key },
    13 => AdvanceRotation { steps },
    14 => ForceRotation { steps },
} where |command| command.check().is_ok());
fields!(struct NewHost { name, rack, address, number } where |host| host.check().is_ok());

/// Why a command changed nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum HostRefusal {
    #[error("token: is unknown, revoked or has expired; ask an operator for a new one")]
    UnknownToken,
    #[error("token: is used up; ask an operator for a new one")]
    TokenUsedUp,
    #[error("token: admits a host; use it with `mooseng host join`")]
    TokenForHost,
    #[error("token: admits a mount; use it with `mooseng mount`")]
    TokenForMount,
    #[error("token: admits neither a host nor a mount; use it with `mooseng token redeem`")]
    TokenForPerson,
    #[error(
        "token: is not for this host; one that has joined before needs its old name, and `mooseng token create host --for HOST`"
    )]
    TokenForOtherHost,
    #[error("name: another host has this name; choose one with --name, or use `mooseng host replace`")]
    NameTaken,
    #[error("name: is reserved for hosts and servers; choose another, or end a host with `mooseng host rm`")]
    NameReserved,
    #[error("name: was revoked for good; choose another")]
    NameRevoked,
    #[error(
        "grant: this broker may not admit that client; see --broker of `mooseng export create`, and --may of \
         `mooseng token create`"
    )]
    NotBrokered,
    #[error("host: is unknown; see `mooseng host ls`")]
    UnknownHost,
    #[error("host: is being removed, or was removed; it can join only as a new host, with empty directories")]
    HostGone,
    #[error("host: another host has replaced it already; see `mooseng host ls`")]
    AlreadyReplaced,
    #[error("host: is the last one with a metadata server; use `mooseng host replace`")]
    LastMetadataHost,
    #[error(
        "metadata: the cluster has its maximum of {METADATA_HOSTS_MAX} metadata servers; use an ordinary token, \
         or `mooseng host replace`"
    )]
    TooManyMetadataHosts,
    #[error("disk: a retired disk had this name; choose another")]
    DiskRetired,
    #[error("host: still has chunk servers")]
    HasChunkServers,
    #[error(
        "a metadata host is still leaving, and would get the new keys; wait until `mooseng host ls` lacks it"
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

impl HostCommand {
    /// Refuses what must not enter the log.
    pub fn check(&self) -> Result<(), Malformed> {
        match self {
            Self::CreateToken { grant, uses, lifetime, .. } => check_token(grant, *uses, *lifetime),
            Self::AddDisk { name, .. } => check_name(name).map(drop).map_err(invalid),
            Self::SetDataPath { path, .. } if path.len() > DATA_PATH_BYTES_MAX => {
                Err(Malformed::new("path", format!("use at most {DATA_PATH_BYTES_MAX} bytes")))
            }
            Self::SetBroker { broker, .. } if broker.role() != Role::Broker => {
                Err(Malformed::new("broker", "must be broker/NAME"))
            }
            Self::SetBroker { broker, .. } if broker.name().contains('.') => {
                Err(Malformed::new("name", "use no '.' in the name of a broker"))
            }
            Self::SetBroker { may, .. } if !brokers::may_be_given(*may) => {
                Err(Malformed::new("may", format!("use {}", Roles::BROKERED)))
            }
            _ => Ok(()),
        }
    }
}

fn check_token(grant: &Grant, uses: u32, lifetime: Duration) -> Result<(), Malformed> {
    let uses_max = match grant {
        Grant::Replacement(_) | Grant::Readmission(_) | Grant::Brokered { .. } => 1,
        _ => USES_MAX,
    };
    if !(1..=uses_max).contains(&uses) {
        return Err(Malformed::new("uses", format!("use a number from 1 to {uses_max}")));
    }
    if lifetime.is_zero() || lifetime > LIFETIME_MAX {
        return Err(Malformed::new("lifetime", "use a time from 1 ms to 30 days"));
    }
    if matches!(grant, Grant::Brokered { .. }) && lifetime > BROKERED_LIFETIME_MAX {
        return Err(Malformed::new("lifetime", "a broker's token lasts at most an hour"));
    }
    Ok(())
}

pub fn parse_principal(text: &str) -> Result<Principal, Malformed> {
    text.parse().map_err(invalid)
}

impl NewHost {
    fn check(&self) -> Result<(), Malformed> {
        for (field, text, bytes_max) in
            [("rack", &self.rack, RACK_BYTES_MAX), ("address", &self.address, LOCATION_BYTES_MAX)]
        {
            if text.is_empty() || text.len() > bytes_max || text.contains(char::is_control) {
                return Err(Malformed::new(field, format!("use 1 to {bytes_max} printable bytes")));
            }
        }
        check_name(&self.name).map(drop).map_err(invalid)
    }
}

impl TryFrom<JoiningHost> for NewHost {
    type Error = Malformed;

    fn try_from(JoiningHost { name, rack, address, number }: JoiningHost) -> Result<Self, Malformed> {
        let number = convert::server(number);
        let host = Self { name: name.into(), rack: rack.into(), address: address.into(), number };
        host.check().map(|()| host)
    }
}

impl TryFrom<TokenGrant> for Grant {
    type Error = Malformed;

    fn try_from(grant: TokenGrant) -> Result<Self, Malformed> {
        Ok(match convert::required("grant", grant.kind)? {
            token_grant::Kind::Hosts(metadata) => Self::Hosts { metadata },
            token_grant::Kind::Replacement(host) => Self::Replacement(ServerId(host)),
            token_grant::Kind::Readmission(host) => Self::Readmission(ServerId(host)),
            token_grant::Kind::Client(principal) => Self::Client(parse_principal(&principal)?),
            token_grant::Kind::SignIn(user) => Self::SignIn(parse_principal(&user)?),
            token_grant::Kind::Brokered(token_grant::Brokered { broker, user }) => {
                Self::Brokered { broker: parse_principal(&broker)?, user: parse_principal(&user)? }
            }
        })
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
