//! Principals, such as `meta/7` or `mount/laptop`, and sets of their roles.

use super::{Claims, IdentityError};
use crate::id::ServerId;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

const NAME_BYTES_MAX: usize = 64;

/// Decides which methods a principal may call.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum Role {
    Meta,
    Chunk,
    /// Reads and writes files.
    Mount,
    /// Administers the cluster, and may do everything that a mount does.
    Operator,
    /// Reads status and metrics, but no files and no file names.
    Reader,
    /// Reads what a reader does, and receives reports. It has the name of the operator that runs it.
    Console,
    /// Exchanges the changes of volumes with other regions.
    Gateway,
    /// Archives the logs of all groups, takes backups, and serves events.
    Metalogger,
    /// Reads events and the audit log, and nothing else.
    Auditor,
    /// Authenticates users in its own way, and obtains short certificates for them. It opens no file itself.
    Broker,
    /// A gateway of another region. No certificate has this role: the CA that verified the peer decides it.
    Region,
}

impl Role {
    /// The roles that a certificate can have.
    pub const ALL: [Role; 10] = [
        Role::Meta,
        Role::Chunk,
        Role::Mount,
        Role::Operator,
        Role::Reader,
        Role::Console,
        Role::Gateway,
        Role::Metalogger,
        Role::Auditor,
        Role::Broker,
    ];

    pub fn as_str(self) -> &'static str {
        self.into()
    }

    pub fn is_server(self) -> bool {
        matches!(self, Role::Meta | Role::Chunk)
    }
}

impl FromStr for Role {
    type Err = IdentityError;

    fn from_str(text: &str) -> Result<Self, IdentityError> {
        let found = Role::ALL.into_iter().find(|role| role.as_str() == text);
        found.ok_or_else(|| {
            IdentityError::new(
                "role: must be meta, chunk, mount, operator, reader, console, gateway, metalogger, auditor or broker",
            )
        })
    }
}

/// A role and a name. A server's name is its number.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Principal {
    role: Role,
    name: Arc<str>,
}

impl Principal {
    /// Validates an untrusted name.
    pub fn new(role: Role, name: &str) -> Result<Self, IdentityError> {
        if role.is_server() && !name.parse::<u64>().is_ok_and(|number| number.to_string() == name) {
            return Err(IdentityError::new("name: a server's name must be its number"));
        }
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        let starts_well = name.starts_with(|first: char| first.is_ascii_alphanumeric());
        if !starts_well || name.len() > NAME_BYTES_MAX || !name.bytes().all(is_allowed) {
            return Err(IdentityError(format!(
                "name: use 1 to {NAME_BYTES_MAX} letters, digits, '.', '-' or '_', and start with a letter or digit"
            )));
        }
        Ok(Self { role, name: name.into() })
    }

    pub fn meta(server: ServerId) -> Self {
        Self { role: Role::Meta, name: server.0.to_string().into() }
    }

    pub fn chunk(server: ServerId) -> Self {
        Self { role: Role::Chunk, name: server.0.to_string().into() }
    }

    /// The console that this operator runs.
    pub fn console(&self) -> Self {
        Self { role: Role::Console, name: self.name.clone() }
    }

    /// The operator that runs this console. Revoking it revokes the console, too.
    pub fn owner(&self) -> Option<Self> {
        (self.role == Role::Console).then(|| Self { role: Role::Operator, name: self.name.clone() })
    }

    /// The broker for which a user with this name can sign in: `broker/sso` for `reader/anna.sso`.
    pub fn broker(&self) -> Option<Self> {
        let (_user, broker) = self.name.rsplit_once('.')?;
        Roles::BROKERED.contains(self.role).then(|| Self { role: Role::Broker, name: broker.into() })
    }

    pub fn role(&self) -> Role {
        self.role
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// The number of a metadata or chunk server.
    pub fn server(&self) -> Option<ServerId> {
        self.name.parse().ok().filter(|_| self.role.is_server()).map(ServerId)
    }
}

impl FromStr for Principal {
    type Err = IdentityError;

    fn from_str(text: &str) -> Result<Self, IdentityError> {
        let (role, name) = text
            .split_once('/')
            .ok_or_else(|| IdentityError::new("principal: must be ROLE/NAME, like mount/laptop"))?;
        Self::new(role.parse()?, name)
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.role.as_str(), self.name)
    }
}

impl fmt::Debug for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A set of roles, which may also admit anonymous peers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Roles(u16);

impl Roles {
    const ANONYMOUS_BIT: u16 = 1 << 15;
    /// Every peer that has a certificate of this cluster.
    pub const AUTHENTICATED: Roles = Roles::of(&Role::ALL);
    /// Every peer, with or without a certificate.
    pub const ANYONE: Roles = Roles(Self::AUTHENTICATED.0 | Self::ANONYMOUS_BIT);
    pub const SERVERS: Roles = Roles::of(&[Role::Meta, Role::Chunk]);
    /// The roles that an operator can let a broker give.
    pub const BROKERED: Roles = Roles::of(&[Role::Operator, Role::Reader, Role::Auditor]);

    pub const fn of(roles: &[Role]) -> Self {
        match roles {
            [] => Self(0),
            [first, rest @ ..] => Self(1 << *first as u8 | Self::of(rest).0),
        }
    }

    pub fn intersection(self, other: Roles) -> Self {
        Self(self.0 & other.0)
    }

    pub fn iter(self) -> impl Iterator<Item = Role> {
        Role::ALL.into_iter().chain([Role::Region]).filter(move |role| self.contains(*role))
    }

    pub fn contains(self, role: Role) -> bool {
        self.0 & 1 << role as u8 != 0
    }

    /// Whether the set admits this peer. `None` is an anonymous one.
    pub fn admits(self, peer: Option<&Claims>) -> bool {
        match peer {
            Some(peer) => self.contains(peer.principal.role),
            None => self.0 & Self::ANONYMOUS_BIT != 0,
        }
    }
}

/// Lists the roles, as in `mount or operator`.
impl fmt::Display for Roles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.iter().map(Role::as_str).collect::<Vec<_>>().join(" or "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_principal_has_one_spelling() {
        for text in ["meta/7", "chunk/104", "mount/laptop.example-1_a", "operator/7", "reader/grafana"] {
            assert_eq!(text.parse::<Principal>().unwrap().to_string(), text);
        }
        let long = format!("mount/{}", "x".repeat(NAME_BYTES_MAX + 1));
        for text in ["meta/07", "meta/+7", "chunk/a", "mount/", "mount/..", "mount/a/b", "root/a", "a", &long]
        {
            assert!(text.parse::<Principal>().is_err(), "{text}");
        }
    }

    #[test]
    fn only_servers_have_a_number() {
        assert_eq!(Principal::chunk(ServerId(104)).server(), Some(ServerId(104)));
        assert_eq!("mount/104".parse::<Principal>().unwrap().server(), None);
    }
}
