//! A network namespace for clients, and its link to the namespace of the servers.

use super::{Host, Namespace};
use crate::Result;

/// It ends with the namespaces, so it needs no cleanup.
pub(crate) struct Link {
    pub(crate) client: Namespace,
}

impl Link {
    pub(crate) const SERVER_ADDRESS: &str = "10.9.0.1";
    const CLIENT_ADDRESS: &str = "10.9.0.2";

    /// `mbit` limits each direction to that many Mbit/s, behind a queue of 20 ms.
    pub(crate) fn new(host: &Host, servers: &Namespace, mbit: Option<u32>) -> Result<Self> {
        let client = Namespace::new(host)?;
        servers.ip(host, &format!("link add wire type veth peer name wire netns {}", client.id()))?;
        for (namespace, address) in [(servers, Self::SERVER_ADDRESS), (&client, Self::CLIENT_ADDRESS)] {
            namespace.ip(host, &format!("address add {address}/24 dev wire"))?;
            namespace.ip(host, "link set wire up")?;
            if let Some(mbit) = mbit {
                let limit = format!("qdisc add dev wire root tbf rate {mbit}mbit burst 128k latency 20ms");
                host.run(namespace.command("tc").args(limit.split(' ')))?;
            }
        }
        // The servers may have further addresses.
        client.ip(host, &format!("route add default via {}", Self::SERVER_ADDRESS))?;
        Ok(Self { client })
    }
}
