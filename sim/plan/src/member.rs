//! The names of the nodes in a run.

use std::fmt;
use std::str::FromStr;

/// A node, as plans, oracles and traces name it. Numbers begin with 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum NodeName {
    /// A metadata server.
    Server(u32),
    /// A chunk server.
    Chunk(u32),
    Client(u32),
    /// A metalogger.
    Logger(u32),
    /// The host of those who read from the metaloggers.
    Watcher,
    /// A gateway, or any node outside the first region. See [`NodeName::in_region`].
    Regional {
        region: u32,
        role: NodeRole,
        number: u32,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum NodeRole {
    Meta,
    Chunk,
    Client,
    Gateway,
}

impl NodeRole {
    /// In the order in which a region adds its nodes.
    pub const ALL: [Self; 4] = [Self::Meta, Self::Chunk, Self::Client, Self::Gateway];

    fn as_str(self) -> &'static str {
        match self {
            Self::Meta => "meta",
            Self::Chunk => "chunk",
            Self::Client => "client",
            Self::Gateway => "gateway",
        }
    }
}

impl NodeName {
    /// The first region has the names of a single cluster.
    pub fn in_region(region: u32, role: NodeRole, number: u32) -> Self {
        match (region, role) {
            (1, NodeRole::Meta) => Self::Server(number),
            (1, NodeRole::Chunk) => Self::Chunk(number),
            (1, NodeRole::Client) => Self::Client(number),
            _ => Self::Regional { region, role, number },
        }
    }

    fn parse_regional(name: &str) -> Option<Self> {
        let (region, rest) = name.strip_prefix('r')?.split_once('-')?;
        let (role, number) = rest.split_once('-')?;
        let role = NodeRole::ALL.into_iter().find(|one| one.as_str() == role)?;
        let positive = |text: &str| text.parse::<u32>().ok().filter(|number| *number > 0);
        let node = Self::in_region(positive(region)?, role, positive(number)?);
        (node.to_string() == name).then_some(node)
    }
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NodeName::Server(number) => write!(f, "meta-{number}"),
            NodeName::Chunk(number) => write!(f, "chunk-{number}"),
            NodeName::Client(number) => write!(f, "client-{number}"),
            NodeName::Logger(number) => write!(f, "logger-{number}"),
            NodeName::Watcher => write!(f, "watcher"),
            NodeName::Regional { region, role, number } => write!(f, "r{region}-{}-{number}", role.as_str()),
        }
    }
}

impl FromStr for NodeName {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        if let Some(node) = Self::parse_regional(name) {
            return Ok(node);
        }
        let (kind, number) = name.split_once('-').unwrap_or((name, ""));
        let number: Option<u32> = number.parse().ok().filter(|number| *number > 0);
        match (kind, number) {
            ("meta", Some(number)) => Ok(NodeName::Server(number)),
            ("chunk", Some(number)) => Ok(NodeName::Chunk(number)),
            ("client", Some(number)) => Ok(NodeName::Client(number)),
            ("logger", Some(number)) => Ok(NodeName::Logger(number)),
            _ if name == "watcher" => Ok(NodeName::Watcher),
            _ => {
                Err(format!("there is no node `{name}`: nodes are `meta-1`, `chunk-3`, `client-2` and so on"))
            }
        }
    }
}
