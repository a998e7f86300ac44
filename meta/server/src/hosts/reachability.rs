//! Checks whether a server's listen address is reachable at its advertised address. Pure: it knows nothing
//! about routing or address translation.

use core::net::{IpAddr, Ipv4Addr};
use mooseng_core::env::Address;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reachability {
    Direct,
    /// Reachable only if traffic is forwarded, for example by NAT.
    IfForwarded,
    /// Different ports of the same host, or different loopback addresses.
    Never,
}

/// Can peers that connect to `advertised` reach a server that listens on `listens`?
pub fn reachability(listens: &Address, advertised: &Address) -> Reachability {
    let (Some((own_host, own_port)), Some((host, port))) = (parts(listens), parts(advertised)) else {
        return if listens == advertised { Reachability::Direct } else { Reachability::IfForwarded };
    };
    match (own_host == host, own_port == port) {
        (true, true) => Reachability::Direct,
        (true, false) => Reachability::Never,
        (false, true) if is_wildcard(listens) => Reachability::Direct,
        (false, _) if is_loopback(own_host) && is_loopback(host) => Reachability::Never,
        (false, _) => Reachability::IfForwarded,
    }
}

/// Is this a wildcard address, such as 0.0.0.0? It cannot be advertised to peers.
pub fn is_wildcard(listens: &Address) -> bool {
    let host = parts(listens).and_then(|(host, _)| host.parse::<IpAddr>().ok());
    host.is_some_and(|host| host.is_unspecified())
}

/// Traffic from other hosts is never forwarded to a loopback address.
fn is_loopback(host: &str) -> bool {
    host.parse::<Ipv4Addr>().is_ok_and(|host| host.is_loopback())
}

fn parts(address: &Address) -> Option<(&str, &str)> {
    let (host, port) = address.as_str().rsplit_once(':')?;
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    Some((if host == "localhost" { "127.0.0.1" } else { host }, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_port_or_another_loopback_is_unreachable() {
        let cases = [
            ("10.0.0.1:9421", "10.0.0.1:9421", Reachability::Direct),
            ("localhost:9421", "127.0.0.1:9421", Reachability::Direct),
            ("[::1]:9421", "[::1]:9421", Reachability::Direct),
            ("0.0.0.0:9421", "10.0.0.1:9421", Reachability::Direct),
            ("[::]:9421", "meta-1:9421", Reachability::Direct),
            ("10.0.0.1:9421", "10.0.0.1:9422", Reachability::Never),
            ("meta-1:9421", "meta-1:9422", Reachability::Never),
            ("0.0.0.0:9000", "10.0.0.1:9421", Reachability::IfForwarded),
            ("127.0.0.1:9421", "10.0.0.1:9421", Reachability::IfForwarded),
            ("127.0.0.2:9421", "127.0.0.1:9421", Reachability::Never),
            ("[::1]:9421", "localhost:9421", Reachability::IfForwarded),
            ("172.17.0.2:9421", "meta-1:9421", Reachability::IfForwarded),
            ("s1", "s1", Reachability::Direct),
            ("s1", "s2", Reachability::IfForwarded),
        ];
        for (listens, advertised, expected) in cases {
            let found = reachability(&Address::new(listens), &Address::new(advertised));
            assert_eq!(found, expected, "{listens} as {advertised}");
        }
        assert!(is_wildcard(&Address::new("[::]:1")) && !is_wildcard(&Address::new("s1:1")));
    }
}
