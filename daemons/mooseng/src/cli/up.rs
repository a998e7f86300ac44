//! `mooseng up`: a whole cluster on this computer, in one command.
//!
//! Each server is a separate process, so it can be killed on its own. All metadata servers are formatted
//! before the first one starts, and the file `formed` records that. After that, a server without a directory has
//! lost its data: it joins as a new replica and never reuses its old replica ID.

mod beacon;
mod chunk_servers;
mod claim;
mod console;
mod credentials;
mod formed;
mod founding;
mod groups;
mod logs;
mod metalogger;
mod regions;
mod stores;
pub(super) mod supervisor;
mod user;

pub(super) use beacon::find_servers;
pub(super) use credentials::{connect_to_own, find_credential};
pub(super) use regions::{ask_wan, find_region};

use super::failure::{CliError, Result};
use super::meta::{
    LOST_AFTER, METADATA_BUDGET, REMOTE_DIRECTORIES, lost_after, metadata_budget, remote_directories,
};
use super::mount::write_behind::{self, WRITE_BEHIND};
use super::output::announce;
use super::process::{run_main, runtime, stop_signal};
use super::{credential, settings};
use crate::settings::{RoleSettings, Section, SettingsError, key};
use claim::Port;
use clap::{ArgMatches, Command};
use futures::FutureExt;
use futures::future::{pending, select};
use mooseng_client::{Session, SessionConfig};
use mooseng_core::env::Address;
use mooseng_core::id::{ClusterId, ServerId};
use mooseng_core::identity::Principal;
use mooseng_fuse::MountPoint;
use mooseng_machine::{RealEnv, stderr};
use mooseng_storage::{Identity, Role, StorageError};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;
use supervisor::{ProcessSpec, Supervisor, SupervisorConfig};

pub(super) static SECTION: Section = Section {
    name: "up",
    keys: &[
        key("data", "DIRECTORY", Some("mooseng-data"), "Directory for all data and logs"),
        key("port", "NUMBER", Some("9421"), "First of the metadata servers' consecutive ports"),
        key("servers", "NUMBER", Some("3"), "Number of metadata servers: 1, 3 or 5"),
        groups::GROUPS,
        regions::REGIONS,
        regions::GATEWAY_PORT,
        key("chunks", "NUMBER", Some("6"), "Number of chunk servers"),
        key("chunk-port", "NUMBER", Some("9431"), "First of the chunk servers' consecutive ports"),
        key(
            "grpc-port",
            "NUMBER",
            None,
            "Serve gRPC on consecutive ports from this one, one per metadata server",
        ),
        key(
            "http-port",
            "NUMBER",
            None,
            "Serve /metrics on consecutive ports from this one: first the metadata servers, then the chunk servers",
        ),
        METADATA_BUDGET,
        LOST_AFTER,
        REMOTE_DIRECTORIES,
        console::CONSOLE,
        metalogger::METALOGGER,
        WRITE_BEHIND,
        key(
            "mount",
            "DIRECTORY",
            None,
            "Mount point, or `none`; by default `mount` in the data directory (needs FUSE)",
        ),
    ],
};

/// The value of `--mount` that disables mounting.
const NO_MOUNT: &str = "none";
const DEFAULT_MOUNT: &str = "mount";
const MOUNT_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Journal segment size. Small, so that a trial cluster needs little disk space.
const SEGMENT_BYTES: u64 = 16 << 20;
/// Segment size of the chunk servers, small for the same reason.
const CHUNK_SEGMENT: &str = "4MiB";
/// The first chunk server ID, above all metadata server IDs.
const CHUNK_FIRST: u64 = 101;
const CHUNKS_MAX: u64 = 64;
/// Assigned to chunk servers round-robin, so that copies land in different racks.
const RACKS: [&str; 3] = ["a", "b", "c"];

pub(super) fn command() -> Command {
    SECTION.flags(Command::new("up").about("Run a whole cluster on this computer, until Ctrl-C"))
}

pub(super) fn run(matches: &ArgMatches) -> Result<()> {
    let settings = settings(&SECTION, matches)?;
    if let Some(count) = regions::count(&settings)? {
        return regions::run(&settings, count);
    }
    let mut cluster = Cluster::read(&settings)?;
    // Use a separate runtime: dropping it releases the locks on the servers' directories, once writes have ended.
    cluster.id = runtime()?.block_on(cluster.format_once())?;
    cluster.warn_omitted();
    cluster.provide_credentials(Vec::new())?;
    beacon::start(&cluster.addresses());
    run_main(async {
        let supervisor = Supervisor::new(cluster.process_specs()?, SupervisorConfig::default());
        let stop = stop_signal()?;
        super::reload::ignore_user_signal()?;
        let report = report(&cluster);
        announce(format_args!(
            "starting {} metadata servers and {} chunk servers; data and logs are in {}",
            cluster.voters.len(),
            cluster.chunks.len(),
            cluster.data.display()
        ));
        let (supervised, report) = (pin!(supervisor.run(stop)), pin!(report.then(|()| pending())));
        let (result, _) = select(supervised, report).await.factor_first();
        result.map_err(CliError::Other)
    })
}

/// Prints a line when the cluster is ready, one when it is mounted, and the link to its console.
async fn report(cluster: &Cluster) {
    let servers = cluster.servers();
    let Ok(env) = RealEnv::without_disk() else { return };
    if let Err(error) = credential::adopt(&env, &credentials::path(&cluster.data, &credentials::operator())) {
        return stderr::log(error);
    }
    let mut config = SessionConfig {
        operation_timeout: Duration::from_secs(3_600),
        ..SessionConfig::new(servers.clone())
    };
    config.channel.cluster = cluster.id;
    if let Ok(session) = Session::open(&env, config).await {
        if let Err(error) = user::take_new_root(&session).await {
            stderr::log(format_args!(
                "the root directory still belongs to root: {error}; start `mooseng up` again"
            ));
        }
        let _ = session.close().await;
        chunk_servers::wait(&env, cluster).await;
        announce(format_args!("ready: the namespace is served at {}", cluster.addresses()));
    }
    if let Some(place) = &cluster.mount {
        while !place.is_mounted() {
            tokio::time::sleep(MOUNT_POLL_INTERVAL).await;
        }
        announce(format_args!("mounted at {}", place.path().display()));
    }
    if cluster.console.is_some() {
        console::print_link(&env, servers).await;
    }
}

/// Checks that `servers` consecutive ports starting at `port` are valid.
fn check_ports(
    settings: &RoleSettings,
    key: &'static str,
    port: u64,
    servers: u64,
) -> Result<u64, SettingsError> {
    let last = 65_536 - servers.max(1);
    if (1..=last).contains(&port) {
        return Ok(port);
    }
    Err(settings.invalid(key, "is out of range", &format!("a port from 1 to {last}")))
}

/// A server ID and its address.
struct Peer {
    server: ServerId,
    address: Address,
}

struct Cluster {
    data: PathBuf,
    /// Holds the lock on the data directory.
    _lock: File,
    /// `None` if every metadata server has lost its disk.
    id: Option<ClusterId>,
    voters: Vec<Peer>,
    groups: Option<u16>,
    mount: Option<MountPoint>,
    chunks: Vec<Peer>,
    /// The gRPC port of the first metadata server.
    grpc_port: Option<u64>,
    /// The HTTP port of the first server.
    http_port: Option<u64>,
    /// Passed unparsed to the metadata servers.
    lost_after: String,
    /// Without a choice here, the mount reads its own variable.
    write_behind: Option<bool>,
    metadata_budget: u64,
    remote_directories: Option<u8>,
    /// The flags that choose the ports of the console, if there is one.
    console: Option<Vec<String>>,
    has_metalogger: bool,
}

impl Cluster {
    fn read(settings: &RoleSettings) -> Result<Self> {
        let servers: u64 = settings.get("servers")?;
        if ![1, 3, 5].contains(&servers) {
            return Err(settings.invalid("servers", "is not supported", "1, 3 or 5").into());
        }
        let port = check_ports(settings, "port", settings.get("port")?, servers)?;
        let voters = (1..=servers).map(|number| Peer {
            server: ServerId(number),
            address: Address::new(format!("127.0.0.1:{}", port + number - 1)),
        });
        let chunks = Self::read_chunks(settings)?;
        let grpc_port: Option<u64> = settings.find("grpc-port")?;
        let grpc_port =
            grpc_port.map(|port| check_ports(settings, "grpc-port", port, servers)).transpose()?;
        let http_port: Option<u64> = settings.find("http-port")?;
        let http_port = http_port
            .map(|port| check_ports(settings, "http-port", port, servers + chunks.len() as u64))
            .transpose()?;
        lost_after(settings)?;
        let lost_after = settings.get(LOST_AFTER.name)?;
        let (groups, remote_directories) = (groups::requested(settings)?, remote_directories(settings)?);
        let write_behind = write_behind::configured(settings)?;
        let mut ports = Self::read_ports(settings, servers, chunks.len() as u64)?;
        let console = console::port_flags(settings, &mut ports)?;
        let data: PathBuf = settings.get("data")?;
        let point: Option<PathBuf> = settings.find("mount")?;
        let default_mount = point.is_none();
        let point = point.filter(|point| point != Path::new(NO_MOUNT));
        let mut mount = point.map(|point| MountPoint::prepare(&point)).transpose()?;
        let claim = claim::lock_directory(&data)?;
        claim::check_free(&ports)?;
        if default_mount {
            mount = Self::default_mount(&data)?;
        }
        let voters = voters.collect();
        Ok(Self {
            data,
            _lock: claim,
            id: None,
            voters,
            groups,
            chunks,
            grpc_port,
            http_port,
            lost_after,
            remote_directories,
            write_behind,
            metadata_budget: metadata_budget(settings, servers)?,
            mount,
            console,
            has_metalogger: settings.get(metalogger::METALOGGER.name)?,
        })
    }

    /// Lists all ports and checks that none is assigned twice.
    fn read_ports(settings: &RoleSettings, servers: u64, chunks: u64) -> Result<Vec<Port>> {
        let mut ports = Vec::new();
        for (key, count, owner, first) in [
            ("port", servers, "metadata server", 1),
            ("chunk-port", chunks, "chunk server", CHUNK_FIRST),
            ("grpc-port", servers, "gRPC of metadata server", 1),
            ("http-port", servers + chunks, "HTTP of process", 1),
        ] {
            let Some(port) = settings.find::<u64>(key)? else { continue };
            let owner = |number| format!("{owner} {}", first + number);
            ports.extend((0..count).map(|number| Port { key, number: port + number, owner: owner(number) }));
        }
        match claim::find_conflict(&ports) {
            Some((key, why)) => Err(settings.invalid(key, &why, "port ranges that do not overlap").into()),
            None => Ok(ports),
        }
    }

    /// Prepares the default mount point. Without FUSE, the cluster runs unmounted.
    fn default_mount(data: &Path) -> Result<Option<MountPoint>> {
        if !user::may_mount() {
            announce("not mounted: fusermount3 is missing; install the package fuse3, or run as root");
            return Ok(None);
        }
        let point = data.join(DEFAULT_MOUNT);
        // A stale mount left by a killed process causes `AlreadyExists`. It is cleaned up below.
        match fs::create_dir_all(&point) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(CliError::Other(format!("{}: {error}", point.display())));
            }
            _ => {}
        }
        Ok(MountPoint::prepare(&point)
            .inspect_err(|error| announce(format_args!("not mounted: {error}")))
            .ok())
    }

    fn read_chunks(settings: &RoleSettings) -> Result<Vec<Peer>> {
        let count: u64 = settings.get("chunks")?;
        if count > CHUNKS_MAX {
            return Err(settings.invalid("chunks", "is too many for one computer", "0 to 64").into());
        }
        let port = check_ports(settings, "chunk-port", settings.get("chunk-port")?, count)?;
        let chunk = |number| Peer {
            server: ServerId(CHUNK_FIRST + number),
            address: Address::new(format!("127.0.0.1:{}", port + number)),
        };
        Ok((0..count).map(chunk).collect())
    }

    fn directory(&self, server: ServerId) -> PathBuf {
        self.data.join(format!("meta-{}", server.0))
    }

    /// Formats the servers unless already done, and returns the cluster ID.
    async fn format_once(&self) -> Result<Option<ClusterId>> {
        if let Some(addresses) = formed::read(&self.data)? {
            self.check_addresses(addresses.trim())?;
            groups::recorded(&self.data, self.groups)?;
            let cluster = self.read_id().await?;
            self.provide_stores(cluster).await?;
            return Ok(cluster);
        }
        let directories: Vec<_> = self.voters.iter().map(|peer| self.directory(peer.server)).collect();
        formed::begin(&self.data, &directories, &self.addresses())?;
        let count = self.groups.unwrap_or(groups::DEFAULT);
        groups::record(&self.data, count)?;
        let cluster = self.found(count).await?;
        formed::finish(&self.data)?;
        self.provide_stores(Some(cluster)).await?;
        Ok(Some(cluster))
    }

    /// Reads the cluster ID from any server's disk. Fails if all of them are refused, as those of another version are.
    /// Otherwise each server reports its own disk errors when it starts.
    async fn read_id(&self) -> Result<Option<ClusterId>> {
        let mut refusals = Vec::new();
        for Peer { server, .. } in &self.voters {
            let directory = self.directory(*server);
            let Ok(env) = RealEnv::start(&directory) else { continue };
            match Identity::read(&env, "", Role::Metadata).await {
                Ok(identity) => return Ok(Some(identity.cluster)),
                Err(error @ StorageError::Refused { .. }) => {
                    refusals.push(format!("{}: {error}", directory.display()))
                }
                Err(_) => {}
            }
        }
        match refusals.first() {
            Some(line) if refusals.len() == self.voters.len() => Err(CliError::Other(line.clone())),
            _ => Ok(None),
        }
    }

    fn provide_credentials(&self, gateways: Vec<Principal>) -> Result<()> {
        let metadata = self.voters.iter().map(|peer| Principal::meta(peer.server));
        let servers = metadata.chain(self.chunks.iter().map(|peer| Principal::chunk(peer.server)));
        let principals = servers.chain(gateways).chain(self.has_metalogger.then(metalogger::principal));
        credentials::keep(&self.data, self.id.unwrap_or(ClusterId(0)), principals.collect())?;
        credentials::publish(&self.data, self.voters.iter().chain(&self.chunks).map(|peer| &peer.address))
    }

    /// Warns about chunk servers from earlier runs that are not started now: their data will be unavailable.
    fn warn_omitted(&self) {
        let omitted = (CHUNK_FIRST + self.chunks.len() as u64..CHUNK_FIRST + CHUNKS_MAX)
            .filter(|number| self.data.join(format!("chunk-{number}")).exists());
        let omitted: Vec<String> = omitted.map(|number| number.to_string()).collect();
        if !omitted.is_empty() {
            stderr::log(format_args!(
                "chunks: {} omits chunk servers {}, which may hold data; raise --chunks to start them",
                self.chunks.len(),
                omitted.join(", ")
            ));
        }
    }

    /// Checks that the addresses are unchanged, because members find each other by address.
    fn check_addresses(&self, formed: &str) -> Result<()> {
        if formed == self.addresses() {
            return Ok(());
        }
        let data = self.data.display();
        Err(CliError::Other(format!(
            "{data}: this cluster was created with {formed}; use the same --port and --servers, or another --data"
        )))
    }

    fn servers(&self) -> Vec<Address> {
        self.voters.iter().map(|peer| peer.address.clone()).collect()
    }

    fn addresses(&self) -> String {
        self.voters.iter().map(|peer| peer.address.as_str()).collect::<Vec<_>>().join(",")
    }

    /// The value for `--cluster`; empty if the ID is unknown.
    fn id_text(&self) -> String {
        self.id.map_or(String::new(), |id| id.0.to_string())
    }

    fn process_specs(&self) -> Result<Vec<ProcessSpec>> {
        let program =
            std::env::current_exe().map_err(|error| CliError::Other(format!("executable path: {error}")))?;
        let metadata = self.voters.iter().map(|peer| {
            let others = self.voters.iter().filter(|other| other.server != peer.server);
            let others = others.map(|peer| peer.address.as_str()).collect::<Vec<_>>().join(",");
            let (segment, lost_after) = (SEGMENT_BYTES.to_string(), self.lost_after.clone());
            let grpc = self.grpc_port.map(|port| format!("127.0.0.1:{}", port + peer.server.0 - 1));
            let flags = [
                ("--join", others),
                ("--journal-segment", segment),
                ("--lost-after", lost_after),
                ("--metadata-budget", self.metadata_budget.to_string()),
                (
                    "--remote-directories",
                    self.remote_directories.map_or(String::new(), |percent| percent.to_string()),
                ),
                ("--grpc", grpc.unwrap_or_default()),
                ("--http", self.http_address(peer.server.0 - 1)),
            ];
            self.server_spec(&program, "meta", peer, &flags)
        });
        let chunks = (0..).zip(&self.chunks).map(|(number, peer): (usize, &Peer)| {
            let rack = RACKS[number % RACKS.len()].to_owned();
            let segment = std::env::var("MOOSENG_CHUNK_SEGMENT").unwrap_or_else(|_| CHUNK_SEGMENT.to_owned());
            let flags = [
                ("--metadata", self.addresses()),
                ("--rack", rack),
                ("--segment", segment),
                ("--http", self.http_address((self.voters.len() + number) as u64)),
                ("--cluster", self.id_text()),
            ];
            self.server_spec(&program, "chunk", peer, &flags)
        });
        let mount = self.mount.iter().map(|place| self.mount_spec(place, &program));
        let others = self.console_spec(&program).into_iter().chain(self.metalogger_spec(&program));
        Ok(metadata.chain(chunks).chain(mount).chain(others).collect())
    }

    /// Empty if the servers serve no HTTP.
    fn http_address(&self, position: u64) -> String {
        self.http_port.map(|port| format!("127.0.0.1:{}", port + position)).unwrap_or_default()
    }

    /// Describes a server process, which exits when this process does.
    fn server_spec(&self, program: &Path, role: &str, peer: &Peer, flags: &[(&str, String)]) -> ProcessSpec {
        let Peer { server, address } = peer;
        let directory = self.data.join(format!("{role}-{}", server.0));
        let mut arguments: Vec<OsString> =
            vec!["server".into(), role.into(), "--data".into(), directory.into()];
        let principal = if role == "meta" { Principal::meta(*server) } else { Principal::chunk(*server) };
        arguments.extend(self.credential_flag(&principal));
        // A cluster from before join tokens has none.
        if let Some(key) =
            Some(credentials::master_key(&self.data)).filter(|key| role == "meta" && key.exists())
        {
            arguments.extend(["--master-key".into(), key.into()]);
        }
        let common = [
            ("--server", server.0.to_string()),
            ("--listen", address.to_string()),
            ("--parent", std::process::id().to_string()),
        ];
        for (flag, value) in common.iter().chain(flags) {
            if !value.is_empty() {
                arguments.extend([flag.into(), value.into()]);
            }
        }
        let name = format!("{role} server {}", server.0);
        ProcessSpec { name, ..self.spec(program, &format!("{role}-{}", server.0), arguments) }
    }

    /// The arguments with which a console, a metalogger or a gateway runs for this cluster, until this process exits.
    fn service_arguments(&self, role: &str, principal: &Principal) -> Vec<OsString> {
        let parent = std::process::id().to_string();
        let words =
            ["server", role, "--metadata", &self.addresses(), "--parent", &parent].map(OsString::from);
        words.into_iter().chain(self.credential_flag(principal)).collect()
    }

    /// A required process, whose log has its name.
    fn spec(&self, program: &Path, name: &str, arguments: Vec<OsString>) -> ProcessSpec {
        let log = Some(self.data.join(format!("{name}.log")));
        let name = name.to_owned();
        ProcessSpec { name, program: program.to_owned(), arguments, log, stop_first: false, optional: false }
    }

    fn credential_flag(&self, principal: &Principal) -> [OsString; 2] {
        ["--credential".into(), credentials::path(&self.data, principal).into()]
    }

    fn mount_spec(&self, place: &MountPoint, program: &Path) -> ProcessSpec {
        let (servers, parent) = (self.addresses(), std::process::id().to_string());
        let mut options = vec!["mount", "--metadata", &servers, "--parent", &parent];
        let id = self.id_text();
        if !id.is_empty() {
            options.extend(["--cluster", &id]);
        }
        let credential = self.credential_flag(&credentials::operator());
        options.extend(
            self.write_behind.map(|is_on| if is_on { "--write-behind=on" } else { "--write-behind=off" }),
        );
        let options = options.into_iter().map(OsString::from).chain(credential);
        let arguments = options.chain([place.path().into()]).collect();
        ProcessSpec { stop_first: true, optional: true, ..self.spec(program, "mount", arguments) }
    }
}
