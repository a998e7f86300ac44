//! Checks that the data directory and the ports are free before anything starts. Retries briefly, because a
//! cluster that was just killed may still hold them.

#![allow(clippy::disallowed_types, reason = "binds real sockets to check that ports are free")]

use super::super::failure::{CliError, Result};
use super::super::process::create_dir;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::time::Duration;

/// The processes of a killed cluster exit within this time.
const RETRY_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Creates the directory and locks it exclusively until the returned file is closed.
pub(super) fn lock_directory(path: &Path) -> Result<File> {
    let shown = path.display();
    let failed = |problem: &str| CliError::Other(format!("data: {shown}: {problem}"));
    // Other users pass through it to the mount point.
    create_dir(path, 0o755)?;
    let file = File::open(path).map_err(|error| failed(&format!("{error}; specify a readable directory")))?;
    retry_briefly(|| match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(()),
        Err(Errno::WOULDBLOCK) => {
            Err(failed("another `mooseng up` is using it; stop it, or specify another directory"))
        }
        Err(error) => Err(failed(&format!("{error}; use a file system that supports flock"))),
    })?;
    Ok(file)
}

/// A port, the setting that chose it, and the server that will use it.
pub(super) struct Port {
    pub(super) key: &'static str,
    pub(super) number: u64,
    pub(super) owner: String,
}

/// Finds the first port that is assigned twice. Returns the later setting and a description of the conflict.
pub(super) fn find_conflict<'p>(ports: impl IntoIterator<Item = &'p Port>) -> Option<(&'static str, String)> {
    let mut owners = BTreeMap::new();
    for Port { key, number, owner } in ports {
        if let Some(other) = owners.insert(number, owner) {
            return Some((key, format!("assigns port {number} to both {owner} and {other}")));
        }
    }
    None
}

/// Checks that no other process listens on these ports.
pub(super) fn check_free<'p>(ports: impl IntoIterator<Item = &'p Port>) -> Result<()> {
    for Port { key, number, owner } in ports {
        let port = u16::try_from(*number).expect("the port range was validated");
        retry_briefly(|| {
            TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map(drop).map_err(|error| {
                let (problem, remedy) = match error.kind() {
                    io::ErrorKind::AddrInUse => {
                        ("is in use".to_owned(), format!("free it, or choose another --{key}"))
                    }
                    _ => (format!("cannot be bound: {error}"), format!("choose another --{key}")),
                };
                CliError::Other(format!("{key}: port {number}, for {owner}, {problem}; {remedy}"))
            })
        })?;
    }
    Ok(())
}

fn retry_briefly(mut attempt: impl FnMut() -> Result<()>) -> Result<()> {
    for _ in 0..RETRY_TIMEOUT.as_millis() / RETRY_INTERVAL.as_millis() {
        if attempt().is_ok() {
            return Ok(());
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
    attempt()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn port(key: &'static str, number: u64, owner: &str) -> Port {
        Port { key, number, owner: owner.to_owned() }
    }

    #[test]
    fn duplicate_ports_are_detected() {
        let ports = [port("port", 1, "a"), port("port", 2, "b"), port("chunk-port", 2, "c")];
        assert_eq!(find_conflict(&ports[..2]), None);
        assert_eq!(find_conflict(&ports), Some(("chunk-port", "assigns port 2 to both c and b".to_owned())));
    }
}
