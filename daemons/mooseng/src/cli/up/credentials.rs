//! The credentials of a cluster on one computer, in `credentials/` of its data directory.
//!
//! Commands find the operator's without a flag: for each server's port, `up` listens on an abstract Unix socket, which
//! answers with the file's path. Only the owner can read that file. The sockets vanish with the process, and like the
//! ports they belong to one network namespace.

use super::super::failure::Result;
use crate::cli::master_keys;
use crate::credentials::{CredentialError, LocalAuthority, protect};
use mooseng_core::env::Address;
use mooseng_core::id::ClusterId;
use mooseng_core::identity::{CertificateAuthority, MasterKey, Principal, Role};
use mooseng_machine::stderr;
use rustix::net::sockopt::socket_peercred;
use rustix::process::geteuid;
use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

const DIRECTORY: &str = "credentials";
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3_600);
const ANSWER_MAX: Duration = Duration::from_secs(10);
const PATH_BYTES_MAX: u64 = 4_096;

pub(super) fn operator() -> Principal {
    "operator/admin".parse().expect("a valid principal")
}

pub(super) fn path(data: &Path, principal: &Principal) -> PathBuf {
    data.join(DIRECTORY).join(file_name(principal))
}

/// Unlike a host, `up` has several gateways.
fn file_name(principal: &Principal) -> String {
    match principal.role() {
        Role::Gateway => format!("gateway-{}.pem", principal.name()),
        _ => LocalAuthority::file_name(principal),
    }
}

pub(super) fn master_key(data: &Path) -> PathBuf {
    data.join(DIRECTORY).join(master_keys::FILE)
}

/// Saves the keys of a new cluster.
pub(super) fn save_keys(data: &Path, authority: &CertificateAuthority, key: &MasterKey) -> Result<()> {
    LocalAuthority::install(&data.join(DIRECTORY), authority.clone())?;
    master_keys::add(&master_key(data), [key])
}

/// Creates the CA if there is none, and issues missing and old credentials, now and every hour.
pub(super) fn keep(
    data: &Path,
    cluster: ClusterId,
    mut principals: Vec<Principal>,
) -> Result<(), CredentialError> {
    principals.extend([operator(), "reader/monitoring".parse().expect("a valid principal")]);
    protect(&data.join(DIRECTORY));
    let authority = LocalAuthority::open(&data.join(DIRECTORY), cluster)?;
    let renew = move || {
        principals
            .iter()
            .try_for_each(|principal| authority.ensure_named(principal, &file_name(principal)).map(drop))
    };
    renew()?;
    std::thread::spawn(move || {
        loop {
            std::thread::sleep(RENEWAL_INTERVAL);
            renew().unwrap_or_else(stderr::log);
        }
    });
    Ok(())
}

/// The abstract socket with this purpose that is named after a server.
pub(super) fn socket_address(purpose: &str, server: &Address) -> io::Result<SocketAddr> {
    let server = server.as_str().replace("localhost:", "127.0.0.1:");
    SocketAddr::from_abstract_name(format!("mooseng-{purpose}-{server}"))
}

/// Answers [`find_credential`] until the process ends.
pub(super) fn publish<'a>(data: &Path, servers: impl Iterator<Item = &'a Address>) -> Result<()> {
    let path =
        std::path::absolute(path(data, &operator())).map_err(|error| CredentialError::new(data, error))?;
    for server in servers {
        match socket_address("up", server).and_then(|address| UnixListener::bind_addr(&address)) {
            Ok(listener) => answer_all(listener, path.clone().into_os_string().into_vec()),
            Err(error) => {
                stderr::log(format_args!("{server}: {error}; commands need --credential {}", path.display()))
            }
        }
    }
    Ok(())
}

/// Sends `answer` to each client. It must fit into the socket's buffer, so that no client can block the thread.
pub(super) fn answer_all(listener: UnixListener, answer: Vec<u8>) {
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            if stream.and_then(|mut stream| stream.write_all(&answer)).is_err() {
                std::thread::sleep(Duration::from_millis(1));
            }
        }
    });
}

/// The operator's credential of the `mooseng up` that serves one of these addresses.
pub(in crate::cli) fn find_credential(servers: &[Address]) -> Option<PathBuf> {
    servers.iter().find_map(|server| {
        let stream = connect_to_own(&socket_address("up", server).ok()?)?;
        let mut path = Vec::new();
        stream.take(PATH_BYTES_MAX).read_to_end(&mut path).ok().filter(|length| *length > 0)?;
        Some(OsString::from_vec(path).into())
    })
}

/// Any user can listen on an abstract socket, so only those of this user, of root, and of the user behind `sudo` count.
pub(in crate::cli) fn connect_to_own(address: &SocketAddr) -> Option<UnixStream> {
    let invoker = std::env::var("SUDO_UID").ok().and_then(|uid| uid.parse().ok());
    let stream = connect_at_once(address).ok()?;
    let owner = socket_peercred(&stream).ok()?.uid;
    if !(owner.is_root() || owner == geteuid() || Some(owner.as_raw()) == invoker) {
        return None;
    }
    stream.set_nonblocking(false).and_then(|()| stream.set_read_timeout(Some(ANSWER_MAX))).ok()?;
    Some(stream)
}

/// A blocking `connect` would hang at a stranger's socket whose backlog is full.
fn connect_at_once(address: &SocketAddr) -> io::Result<UnixStream> {
    use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with};
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
    connect(&socket, &SocketAddrUnix::new_abstract_name(address.as_abstract_name().unwrap_or_default())?)?;
    Ok(socket.into())
}
