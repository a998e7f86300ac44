//! Lets commands find a `mooseng up` on any port. It listens on an abstract Unix socket whose name lists its metadata
//! servers, and the kernel lists those names for each network namespace.

use super::credentials::connect_to_own;
use crate::cli::failure::{CliError, Result};
use mooseng_core::env::Address;
use std::collections::BTreeSet;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};

const PREFIX: &str = "mooseng-cluster-";

fn socket_address(servers: &str) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(format!("{PREFIX}{servers}"))
}

/// Announces these addresses until the process ends.
pub(super) fn start(servers: &str) {
    match socket_address(servers).and_then(|address| UnixListener::bind_addr(&address)) {
        Ok(listener) => super::credentials::answer_all(listener, Vec::new()),
        Err(error) => {
            mooseng_machine::stderr::log(format_args!("{error}; commands need --metadata {servers}"))
        }
    }
}

/// The metadata servers of the `up` at the `default` addresses, or else of the only one. Empty if none runs.
pub(in crate::cli) fn find_servers(default: &[Address]) -> Result<Vec<Address>> {
    let table = std::fs::read("/proc/net/unix").unwrap_or_default();
    let table = String::from_utf8_lossy(&table);
    let names = table.lines().filter_map(|line| line.split_once(" @")?.1.strip_prefix(PREFIX));
    let is_own = |servers: &&str| socket_address(servers).is_ok_and(|own| connect_to_own(&own).is_some());
    let mut found = Vec::from_iter(BTreeSet::from_iter(names).into_iter().filter(is_own));
    let addresses = |servers: &str| Vec::from_iter(servers.split(',').map(Address::new));
    if let Some(usual) = found.iter().find(|servers| addresses(servers).first() == default.first()) {
        return Ok(addresses(usual));
    }
    if found.len() > 1 {
        let choices = found.join(" or --metadata ");
        return Err(CliError::Usage(format!(
            "metadata: several `mooseng up` run; pass --metadata {choices}"
        )));
    }
    Ok(found.pop().map(addresses).unwrap_or_default())
}
