//! The flags that describe a new host, and their defaults.

#![allow(clippy::disallowed_types, reason = "binds real sockets to check that ports are free")]

use super::files::{HostConfig, HostFiles, failure_at};
use super::services::uses_systemd;
use super::stores;
use crate::cli::data_directory::has_store;
use crate::cli::failure::{CliError, Result};
use clap::{Args, ValueHint, value_parser};
use mooseng_admin::value::parse_value;
use mooseng_core::env::Address;
use mooseng_machine::describe_listen_error;
use mooseng_meta_state::hosts::{NewHost, check_name};
use mooseng_net::process::DISKS_MAX;
use mooseng_net::proto::hosts::JoiningHost;
use std::collections::BTreeSet;
use std::fs::{self, DirEntry};
use std::net::{IpAddr, TcpListener, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const META_PORT: u16 = 9421;
pub(in crate::cli) const CHUNK_PORT: u16 = 9431;
const DEFAULT_DISK: &str = "data";
/// Reserved for documentation, so only the default route leads there. Nothing is sent.
const ELSEWHERE: &str = "192.0.2.1:9";
/// The systemd units see these directories read-only, or see private ones in their place.
const PROTECTED: [&str; 9] = ["/usr", "/boot", "/efi", "/etc", "/tmp", "/var/tmp", "/dev", "/proc", "/sys"];

#[derive(Args)]
pub(in crate::cli) struct HostOptions {
    /// Hosts that may fail together share a rack [default: the host's name]
    #[arg(long, value_name = "NAME")]
    rack: Option<String>,
    /// The host's name in the cluster [default: that of this computer]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// The IP address or DNS name at which other hosts reach this one [default: that of the route to them]
    #[arg(long, value_name = "HOST")]
    address: Option<String>,
    /// Port of the metadata server
    #[arg(long, value_name = "NUMBER", default_value_t = META_PORT, value_parser = value_parser!(u16).range(1..))]
    port: u16,
    /// Port of the chunk server
    #[arg(long, value_name = "NUMBER", default_value_t = CHUNK_PORT, value_parser = value_parser!(u16).range(1..))]
    chunk_port: u16,
    /// Data directory of the metadata server [default: /var/lib/mooseng/meta]
    #[arg(long, value_name = "DIRECTORY", value_hint = ValueHint::DirPath)]
    meta_data: Option<PathBuf>,
    /// A directory for file data; repeat it for each disk [default: data=/var/lib/mooseng/chunk-data]
    #[arg(long, value_name = "[NAME=]DIRECTORY", value_hint = ValueHint::DirPath)]
    disk: Vec<String>,
    /// Store no file data on this host
    #[arg(long, conflicts_with = "disk")]
    no_disk: bool,
    /// Use DIRECTORY/etc/mooseng and DIRECTORY/var/lib/mooseng, and leave systemd alone
    #[arg(long, value_name = "DIRECTORY", value_hint = ValueHint::DirPath)]
    pub(in crate::cli) root: Option<PathBuf>,
    /// Without systemd, wait until the servers have been started and serve, by default for 2m
    #[arg(long, value_name = "TIME", require_equals = true, value_parser = parse_value::<Duration>)]
    pub(in crate::cli) wait: Option<Option<Duration>>,
    /// Do not ask before using the root file system or a new directory, or before replacing a lost store
    #[arg(long)]
    pub(in crate::cli) yes: bool,
}

/// A host as it is going to be.
pub(in crate::cli) struct HostPlan {
    pub(in crate::cli) name: String,
    pub(in crate::cli) rack: String,
    pub(in crate::cli) address: String,
    port: u16,
    pub(super) chunk_port: u16,
    pub(in crate::cli) meta_data: PathBuf,
    pub(in crate::cli) disks: Vec<DiskPlan>,
    /// The directories that flags have named without `--yes`.
    unconfirmed: Vec<PathBuf>,
}

pub(in crate::cli) struct DiskPlan {
    pub(in crate::cli) name: String,
    pub(in crate::cli) data: PathBuf,
}

pub(in crate::cli) fn with_port(host: &str, port: u16) -> Address {
    Address::new(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
}

impl DiskPlan {
    /// Parses `[NAME=]DIRECTORY`. The default name is the last component of the path.
    pub(in crate::cli) fn parse(text: &str) -> Result<Self> {
        let named = text.split_once('=').filter(|(name, _)| !name.contains('/'));
        let path = Path::new(named.map_or(text, |(_, path)| path));
        let data = std::path::absolute(path).map_err(|error| CliError::Usage(format!("disk: {error}")))?;
        let name = named.map(|(name, _)| name).or(data.file_name().and_then(|name| name.to_str()));
        let name = check_name(name.unwrap_or_default());
        let name = name.map_err(|error| CliError::Usage(format!("disk: {error}; write NAME=DIRECTORY")))?;
        Ok(Self { name: name.into(), data })
    }

    /// Refuses too many disks, a repeated name or directory, and a directory inside another.
    pub(in crate::cli) fn check_apart(disks: &[Self], meta_data: Option<&PathBuf>) -> Result<()> {
        if disks.len() > DISKS_MAX {
            return Err(CliError::Usage(format!("disk: too many; give a host at most {DISKS_MAX}")));
        }
        let names: BTreeSet<_> = disks.iter().map(|disk| &disk.name).collect();
        let paths: BTreeSet<_> = disks.iter().map(|disk| &disk.data).chain(meta_data).collect();
        if names.len() != disks.len() || paths.len() != disks.len() + usize::from(meta_data.is_some()) {
            let line = "disk: each needs its own name and directory; write NAME=DIRECTORY";
            return Err(CliError::Usage(line.to_owned()));
        }
        let is_nested = |data: &Path| paths.iter().any(|other| *other != data && data.starts_with(other));
        if let Some(inner) = paths.iter().find(|data| is_nested(data)) {
            let why = "is inside the directory of another server; give them directories side by side";
            return Err(CliError::Usage(format!("{}: {why}", inner.display())));
        }
        Ok(())
    }
}

impl HostOptions {
    pub(in crate::cli) fn name(&self) -> String {
        self.name.clone().unwrap_or_else(mooseng_fs::process::host_name)
    }

    /// Refuses flags that contradict the files of an earlier run. Servers may have used those files already.
    pub(in crate::cli) fn check_unchanged(&self, files: &HostFiles, config: &HostConfig) -> Result<()> {
        let differs = |flag: Option<&str>, saved: &str| flag.is_some_and(|flag| flag != saved);
        if differs(self.name.as_deref(), &config.name) {
            return Err(CliError::Other(format!(
                "name: this host has joined already, as {}, and cannot be renamed; omit --name",
                config.name
            )));
        }
        let address = self.address.as_deref().map(|address| address.trim_matches(['[', ']']));
        let meta_data = self.meta_data.as_ref().and_then(|data| std::path::absolute(data).ok());
        let meta_data = meta_data.zip(files.meta_data());
        let listen = files.meta_setting("listen").filter(|_| self.port != META_PORT);
        let saved = || config.disks.iter().map(|(disk, _)| disk);
        let mut has_other_disks = self.no_disk && !config.disks.is_empty();
        for text in &self.disk {
            let given = DiskPlan::parse(text)?;
            has_other_disks |= !saved().any(|disk| disk.name == given.name && disk.data == given.data);
        }
        let has_other_port = self.chunk_port != CHUNK_PORT
            && files.chunk_address().is_some_and(|(_, port)| port != self.chunk_port);
        let paths = [files.host_settings(), files.chunk_settings(), files.disk_settings("*")];
        let [node, chunk, disks] = paths.map(|path| path.display().to_string());
        let both = format!("{node} and {chunk}");
        let checks = [
            ("rack", differs(self.rack.as_deref(), &config.rack), &both),
            ("address", differs(address, &config.address), &both),
            ("meta-data", meta_data.is_some_and(|(given, old)| given != old), &node),
            ("port", listen.is_some_and(|old| !old.ends_with(&format!(":{}", self.port))), &node),
            ("disk", has_other_disks, &disks),
            ("chunk-port", has_other_port, &chunk),
        ];
        match checks.into_iter().find(|(_, is_changed, _)| *is_changed) {
            Some((flag, _, paths)) => Err(CliError::Other(format!(
                "{flag}: this host has joined already, with another value; omit the flag, or edit {paths}"
            ))),
            None => Ok(()),
        }
    }

    /// Fills in the defaults. The default address is the one from which this computer reaches `server`.
    pub(in crate::cli) fn plan(&self, files: &HostFiles, server: Option<&Address>) -> Result<HostPlan> {
        let name = self.name();
        let address = self.address.clone().map_or_else(|| own_address(server), Ok)?;
        let address = address.trim_matches(['[', ']']).to_owned();
        let is_dns_name = address.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte));
        if !address.parse().map_or(is_dns_name, |ip: IpAddr| !ip.is_unspecified()) {
            let line = format!(
                "address: {address:?} names no single host; use an IP address or a DNS name, without a port"
            );
            return Err(CliError::Usage(line));
        }
        if let Some(server) = server.map(Address::as_str)
            && self.address.is_some()
            && is_loopback(&address)
            && !server.rsplit_once(':').is_some_and(|(host, _)| is_loopback(host))
        {
            return Err(CliError::Usage(format!(
                "address: {address} is a loopback address, which {server} cannot reach; use another"
            )));
        }
        let default =
            [format!("{DEFAULT_DISK}={}", files.data.join(format!("chunk-{DEFAULT_DISK}")).display())];
        let texts = if self.disk.is_empty() && !self.no_disk { &default[..] } else { &self.disk };
        let disks = texts.iter().map(|text| DiskPlan::parse(text));
        let meta_data = self.meta_data.clone().unwrap_or_else(|| files.data.join("meta"));
        let mut plan = HostPlan {
            rack: self.rack.clone().unwrap_or_else(|| name.clone()),
            name,
            address,
            port: self.port,
            chunk_port: self.chunk_port,
            meta_data: std::path::absolute(&meta_data).map_err(failure_at(&meta_data))?,
            disks: disks.collect::<Result<_, _>>()?,
            unconfirmed: Vec::new(),
        };
        if !self.yes {
            plan.unconfirmed.extend(plan.disks.iter().take(self.disk.len()).map(|disk| disk.data.clone()));
            plan.unconfirmed.extend(self.meta_data.is_some().then(|| plan.meta_data.clone()));
        }
        check_name(&plan.name).map_err(|error| CliError::Usage(format!("{error}; set it with --name")))?;
        NewHost::try_from(plan.description(0)).map_err(|error| CliError::Usage(error.to_string()))?;
        if plan.port == plan.chunk_port && !plan.disks.is_empty() {
            return Err(CliError::Usage("chunk-port: is the metadata server's; choose another".to_owned()));
        }
        DiskPlan::check_apart(&plan.disks, Some(&plan.meta_data))?;
        plan.directories().try_for_each(|data| check_usable(files, data))?;
        Ok(plan)
    }
}

impl HostPlan {
    pub(in crate::cli) fn description(&self, number: u64) -> JoiningHost {
        let Self { name, rack, address, .. } = self;
        JoiningHost { name: name.clone(), rack: rack.clone(), address: address.clone(), number }
    }

    pub(in crate::cli) fn meta_address(&self) -> Address {
        with_port(&self.address, self.port)
    }

    fn directories(&self) -> impl Iterator<Item = &PathBuf> {
        self.disks.iter().map(|disk| &disk.data).chain([&self.meta_data])
    }

    /// Checks that the servers will be able to start, before a token is used. Asks if a disk seems to be missing.
    pub(in crate::cli) fn check_free(&self, keeps_data: bool) -> Result<()> {
        for data in self.directories() {
            if !keeps_data || !has_store(data)? {
                check_empty(data)?;
                stores::check_outside_stores(data)?;
            }
        }
        if !self.disks.is_empty() {
            check_port(&self.address, self.chunk_port)?;
        }
        check_port(&self.address, self.port)?;
        // A host that keeps its data gets another question for each missing store.
        if !keeps_data {
            self.unconfirmed.iter().try_for_each(|data| stores::confirm_place(data))?;
        }
        Ok(())
    }
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Resolves the links in the path of a directory that may not exist yet.
pub(super) fn real_path(data: &Path) -> PathBuf {
    let resolve = |base: &Path| Some(base.canonicalize().ok()?.join(data.strip_prefix(base).ok()?));
    data.ancestors().find_map(resolve).unwrap_or_else(|| data.to_owned())
}

/// Refuses a data directory that the systemd units cannot use, if they will run the servers.
pub(in crate::cli) fn check_usable(files: &HostFiles, data: &Path) -> Result<()> {
    let shown = data.display();
    if data.ancestors().find(|above| above.exists()).is_some_and(mooseng_fuse::is_in_mount) {
        return Err(CliError::Usage(format!("{shown}: is in a MooseNG mount; choose a directory on a disk")));
    }
    if !uses_systemd(files) {
        return Ok(());
    }
    let real = real_path(data);
    let is_closed = |above: &&Path| above.metadata().is_ok_and(|found| found.mode() & 0o001 == 0);
    if let Some(closed) = real.ancestors().skip(1).find(is_closed) {
        let remedy = format!("run `chmod o+x {}`, or choose another directory", closed.display());
        return Err(CliError::Usage(format!("{shown}: the server's user cannot reach it; {remedy}")));
    }
    match PROTECTED.into_iter().find(|top| real.starts_with(top)) {
        Some(top) => Err(CliError::Usage(format!(
            "{shown}: the systemd units cannot use a directory in {top}; choose another, such as one in /srv"
        ))),
        None => Ok(()),
    }
}

pub(in crate::cli) fn check_port(host: &str, port: u16) -> Result<()> {
    let address = with_port(host, port);
    TcpListener::bind(address.as_str()).map(drop).map_err(|error| {
        CliError::Other(format!("{address}: cannot listen: {}", describe_listen_error(&error)))
    })
}

/// A new file system is not quite empty, and the creation of a store may have been interrupted.
fn is_content(entry: &DirEntry) -> bool {
    entry.file_name() != "lost+found" && entry.file_name() != "identity.new"
}

pub(in crate::cli) fn check_empty(data: &Path) -> Result<()> {
    if data.exists()
        && fs::read_dir(data).map_err(failure_at(data))?.flatten().any(|entry| is_content(&entry))
    {
        let data = data.display();
        return Err(CliError::Other(format!(
            "{data}: is not empty; move its contents away, or choose another directory"
        )));
    }
    Ok(())
}

fn own_address(server: Option<&Address>) -> Result<String> {
    let route = |any: &str| {
        let socket = UdpSocket::bind(any).ok()?;
        socket.connect(server.map_or(ELSEWHERE, Address::as_str)).ok()?;
        Some(socket.local_addr().ok()?.ip().to_canonical().to_string())
    };
    let only = || only_address(&fs::read_to_string("/proc/thread-self/net/fib_trie").ok()?);
    let found = route("0.0.0.0:0").or_else(|| route("[::]:0")).or_else(only);
    found.ok_or_else(|| {
        CliError::Usage("address: no route shows which one other hosts use; pass --address".to_owned())
    })
}

/// The only IPv4 address of this computer, apart from loopback, according to the kernel's routing table.
fn only_address(table: &str) -> Option<String> {
    let local = table.lines().zip(table.lines().skip(1)).filter(|(_, next)| next.contains("/32 host LOCAL"));
    let addresses = local.filter_map(|(line, _)| line.split(' ').next_back()?.parse::<IpAddr>().ok());
    let addresses: BTreeSet<_> = addresses.filter(|address| !address.is_loopback()).collect();
    addresses.first().filter(|_| addresses.len() == 1).map(ToString::to_string)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_addresses_are_recognised() {
        assert!(["127.0.1.1", "[::1]", "::1", "localhost"].into_iter().all(is_loopback));
        assert!(!["10.0.0.11", "node1"].into_iter().any(is_loopback));
    }

    #[test]
    fn without_a_route_the_only_address_is_taken() {
        let entry = |address: &str| {
            format!(
                "     |-- {address}\n        /32 host LOCAL\n     |-- 10.0.0.255\n        /32 link BROADCAST\n"
            )
        };
        let table = ["10.0.0.11", "127.0.0.1", "10.0.0.11"].map(entry).concat();
        assert_eq!(only_address(&table).as_deref(), Some("10.0.0.11"));
        assert_eq!(only_address(&(table + &entry("10.0.1.11"))), None);
    }
}
