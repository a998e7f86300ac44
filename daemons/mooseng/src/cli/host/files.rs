//! A host's files in /etc/mooseng.
//!
//! ```text
//!   host.toml          the host, its metadata server, its console and its clients
//!   chunk.toml         its chunk server
//!   disks/NAME.toml    one disk of that server
//!   buckets/LABEL.toml one of its buckets, with the secret
//!   master.key         only with a metadata server
//!   operator.pem       the host's own credential, with a metadata server
//!   meta-N.pem
//!   chunk/chunk-N.pem  the chunk server can renew credentials only in this directory
//!   chunk/reader.pem   the host's own credential, without a metadata server
//!   starting           the command that wrote these files has not finished
//! ```
//!
//! `host.toml` is written last. Until then no server can have run, so a command may start over.

use super::disk_file::{DiskFile, disk_files};
use super::options::{DiskPlan, HostPlan, with_port};
use crate::cli::failure::{CliError, Result};
use crate::cli::process::{create_data_dir, create_dir};
use crate::cli::{credential, master_keys};
use crate::credentials::{self, LocalAuthority, write_secret};
use crate::settings::{Section, key};
use mooseng_core::env::Address;
use mooseng_core::id::{ClusterId, ServerId};
use mooseng_core::identity::{Credential, Principal, Role};
use mooseng_meta_state::hosts::chunk_process;
use mooseng_net::hosts::Enrolment;
use mooseng_storage::Identity;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use toml::{Table, Value};

const HOST: &str = "host.toml";
const CHUNK: &str = "chunk.toml";
const STARTING: &str = "starting";
const DATA: &str = "/var/lib/mooseng";

/// Only `mooseng host` reads it.
pub(in crate::cli) static SECTION: Section = Section {
    name: "host",
    keys: &[
        key("cluster", "NUMBER", None, "ID of the cluster"),
        key("number", "NUMBER", None, "The host's number"),
        key("name", "NAME", None, "The host's name"),
        key("rack", "NAME", None, "Rack of further disks"),
        key("address", "HOST", None, "Address of further disks"),
    ],
};

pub(in crate::cli) struct HostFiles {
    settings: PathBuf,
    pub(super) data: PathBuf,
    /// The files are where the systemd units expect them.
    pub(super) is_installed: bool,
}

/// What the files say about a host.
pub(in crate::cli) struct HostConfig {
    pub(in crate::cli) cluster: ClusterId,
    pub(in crate::cli) number: ServerId,
    pub(in crate::cli) name: String,
    pub(in crate::cli) rack: String,
    pub(in crate::cli) address: String,
    pub(in crate::cli) has_metadata: bool,
    pub(in crate::cli) members: Vec<Address>,
    pub(in crate::cli) disks: Vec<(DiskPlan, ServerId)>,
}

pub(in crate::cli) fn failure_at(path: &Path) -> impl FnOnce(io::Error) -> CliError {
    move |error| {
        let remedy =
            if error.kind() == io::ErrorKind::PermissionDenied { "; run as root, or use --root" } else { "" };
        CliError::Other(format!("{}: {error}{remedy}", path.display()))
    }
}

/// The settings file of this computer. It may not exist.
pub(in crate::cli) fn default_settings() -> PathBuf {
    credential::directory().join(HOST)
}

/// Makes the names of a directory and its ancestors durable.
pub(in crate::cli) fn sync_ancestors(directory: &Path) -> Result<()> {
    // This process has created none that it cannot open.
    let mut readable = directory.ancestors().filter_map(|path| Some((path, File::open(path).ok()?)));
    readable.try_for_each(|(path, file)| match file.sync_all() {
        Err(error) if error.kind() != io::ErrorKind::InvalidInput => Err(failure_at(path)(error)),
        _ => Ok(()),
    })
}

fn section(name: &str, entries: &[(&str, Value)]) -> String {
    let lines = String::from_iter(entries.iter().map(|(key, value)| format!("{key} = {value}\n")));
    format!("[{name}]\n{lines}")
}

fn path_value(path: &Path) -> Value {
    path.display().to_string().into()
}

fn text<'a>(table: &'a Table, section: &str, key: &str) -> Option<&'a str> {
    table.get(section)?.get(key)?.as_str()
}

fn parse<T>(path: &Path, read: impl FnOnce(&Table) -> Option<T>) -> Result<T> {
    let table = fs::read_to_string(path).map_err(failure_at(path))?.parse().ok();
    table.as_ref().and_then(read).ok_or_else(|| {
        CliError::Other(format!(
            "{}: is not from `cluster init` or `host join`; correct it, or move it away",
            path.display()
        ))
    })
}

impl HostConfig {
    pub(in crate::cli) fn identity(&self, server: ServerId) -> Identity {
        Identity { cluster: self.cluster, server }
    }

    /// Lists the servers. `last` precedes the chunk server.
    pub(in crate::cli) fn servers(&self, last: &str) -> String {
        let disks =
            if self.disks.len() > 1 { format!(" with {} disks", self.disks.len()) } else { String::new() };
        let process = chunk_process(self.number).0;
        let chunks = (!self.disks.is_empty()).then(|| format!("chunk server {process}{disks}"));
        let metadata = self.has_metadata.then(|| format!("metadata server {}", self.number.0));
        let all: Vec<_> = metadata.into_iter().chain(chunks).collect();
        if all.is_empty() { "no servers".to_owned() } else { all.join(last) }
    }

    pub(in crate::cli) fn already_joined(&self, files: &HostFiles) -> CliError {
        CliError::Other(format!(
            "this host is {} of cluster {}; to use it in another, remove it with `mooseng host rm`, stop its \
             servers, and delete {} and its data directories",
            self.name,
            self.cluster.0,
            files.settings.display()
        ))
    }

    fn members_value(&self) -> Value {
        self.members.iter().map(Address::as_str).collect::<Vec<_>>().into()
    }
}

impl HostFiles {
    pub(in crate::cli) fn new(root: Option<&Path>) -> Result<Self> {
        let (settings, data) = match root {
            Some(root) => (root.join("etc/mooseng"), root.join(&DATA[1..])),
            None => (credential::directory(), DATA.into()),
        };
        let absolute = |path: PathBuf| std::path::absolute(&path).map_err(failure_at(&path));
        let is_installed = root.is_none() && settings == Path::new("/etc/mooseng");
        Ok(Self { settings: absolute(settings)?, data: absolute(data)?, is_installed })
    }

    pub(in crate::cli) fn path(&self, name: &str) -> PathBuf {
        self.settings.join(name)
    }

    pub(in crate::cli) fn host_settings(&self) -> PathBuf {
        self.path(HOST)
    }

    pub(in crate::cli) fn chunk_settings(&self) -> PathBuf {
        self.path(CHUNK)
    }

    pub(in crate::cli) fn settings_of(&self, role: &str) -> PathBuf {
        if role == "chunk" { self.chunk_settings() } else { self.host_settings() }
    }

    /// The host and the port at which the chunk server listens, if there is one.
    pub(in crate::cli) fn chunk_address(&self) -> Option<(String, u16)> {
        let read = |table: &Table| {
            let (host, port) = text(table, "chunk", "listen")?.rsplit_once(':')?;
            Some((host.trim_matches(['[', ']']).to_owned(), port.parse().ok()?))
        };
        parse(&self.chunk_settings(), read).ok()
    }

    pub(in crate::cli) fn disk_settings(&self, name: &str) -> PathBuf {
        self.path(&format!("disks/{name}.toml"))
    }

    pub(in crate::cli) fn master_key(&self) -> PathBuf {
        self.path(master_keys::FILE)
    }

    pub(in crate::cli) fn host_credential(&self, has_metadata: bool) -> PathBuf {
        self.path(if has_metadata { "operator.pem" } else { credential::HOST_READER })
    }

    fn server_credential(&self, principal: &Principal) -> PathBuf {
        let directory = if principal.role() == Role::Chunk { "chunk" } else { "" };
        self.path(directory).join(LocalAuthority::file_name(principal))
    }

    /// Each server has its own, because they run as different users. Clients prefer that of the metadata server.
    pub(super) fn members_file(&self, is_metadata: bool) -> PathBuf {
        self.data.join(if is_metadata { "meta-state" } else { "chunk-state" }).join("metadata-servers")
    }

    /// Excludes other commands until the returned file is closed.
    pub(in crate::cli) fn lock(&self) -> Result<File> {
        if !self.settings.exists() {
            // The servers' users read their settings there, whatever the umask is.
            fs::create_dir_all(&self.settings)
                .and_then(|()| fs::set_permissions(&self.settings, Permissions::from_mode(0o755)))
                .map_err(failure_at(&self.settings))?;
        }
        let directory = File::open(&self.settings).map_err(failure_at(&self.settings))?;
        let shown = self.settings.display();
        let busy = |_| CliError::Other(format!("{shown}: another command is changing it; wait for that"));
        directory.try_lock().map_err(busy)?;
        Ok(directory)
    }

    pub(in crate::cli) fn read(&self, name: &str) -> Option<String> {
        fs::read_to_string(self.path(name)).ok()
    }

    pub(in crate::cli) fn write(&self, name: &str, text: &str) -> Result<()> {
        write_secret(&self.path(name), text.as_bytes()).map_err(failure_at(&self.path(name)))
    }

    pub(in crate::cli) fn remove(&self, name: &str) -> Result<()> {
        match fs::remove_file(self.path(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed
                .and_then(|()| File::open(&self.settings)?.sync_all())
                .map_err(failure_at(&self.path(name))),
        }
    }

    pub(in crate::cli) fn is_member(&self) -> bool {
        self.host_settings().exists()
    }

    /// The note that an unfinished command has passed to [`Self::install`].
    pub(in crate::cli) fn unfinished(&self) -> Option<String> {
        self.read(STARTING)
    }

    pub(in crate::cli) fn finish(&self) -> Result<()> {
        self.remove(STARTING)
    }

    /// Refuses to overwrite a key that may be the only copy.
    pub(in crate::cli) fn check_unused(&self) -> Result<()> {
        let keys =
            [self.master_key(), self.host_credential(true), self.host_credential(false), self.path("disks")];
        match keys.iter().find(|path| path.exists()) {
            Some(path) => Err(CliError::Other(format!(
                "{}: exists, and may belong to another cluster; move it away",
                path.display()
            ))),
            None => Ok(()),
        }
    }

    pub(in crate::cli) fn load(&self) -> Result<HostConfig> {
        let mut config = parse(&self.host_settings(), |table| {
            let members = table.get("client")?.get("metadata")?.as_array().filter(|all| !all.is_empty())?;
            Some(HostConfig {
                cluster: ClusterId(text(table, "host", "cluster")?.parse().ok()?),
                number: ServerId(table.get("host")?.get("number")?.as_integer()?.try_into().ok()?),
                name: text(table, "host", "name")?.to_owned(),
                rack: text(table, "host", "rack")?.to_owned(),
                address: text(table, "host", "address")?.to_owned(),
                has_metadata: table.contains_key("meta"),
                members: members.iter().map(|one| one.as_str().map(Address::new)).collect::<Option<_>>()?,
                disks: Vec::new(),
            })
        })?;
        for path in disk_files(&self.path("disks")).unwrap_or_default() {
            let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
            let DiskFile { server, data, .. } = DiskFile::read(&path)?;
            config.disks.push((DiskPlan { name, data }, server));
        }
        config.disks.sort_by_key(|(_, server)| *server);
        Ok(config)
    }

    pub(super) fn has_console(&self) -> bool {
        parse(&self.host_settings(), |table| table.get("console").map(drop)).is_ok()
    }

    /// `None` without a metadata server.
    pub(in crate::cli) fn meta_data(&self) -> Option<PathBuf> {
        self.meta_setting("data").map(PathBuf::from)
    }

    /// A text from the `[meta]` section of `host.toml`.
    pub(super) fn meta_setting(&self, name: &str) -> Option<String> {
        parse(&self.host_settings(), |table| text(table, "meta", name).map(str::to_owned)).ok()
    }

    pub(in crate::cli) fn save_credentials(&self, enrolment: &Enrolment) -> Result<()> {
        if let Some((credential, master_key)) = &enrolment.metadata {
            master_keys::add(
                &self.master_key(),
                [master_key].into_iter().chain(&enrolment.stored_master_keys),
            )?;
            credentials::save(&self.server_credential(&Principal::meta(enrolment.host)), credential)?;
        }
        let path = self.host_credential(enrolment.metadata.is_some());
        Ok(credentials::save_with_servers(&path, &enrolment.credential, &enrolment.members)?)
    }

    pub(in crate::cli) fn save_chunk_credential(
        &self,
        config: &HostConfig,
        credential: &Credential,
    ) -> Result<()> {
        Ok(credentials::save(
            &self.server_credential(&Principal::chunk(chunk_process(config.number))),
            credential,
        )?)
    }

    /// The keys that all servers of a host have.
    fn server_keys(&self, config: &HostConfig, principal: &Principal) -> [(&'static str, Value); 5] {
        [
            ("host", config.name.as_str().into()),
            ("cluster", config.cluster.0.to_string().into()),
            ("credential", path_value(&self.server_credential(principal))),
            ("host-credential", path_value(&self.host_credential(config.has_metadata))),
            ("members-file", path_value(&self.members_file(principal.role() == Role::Meta))),
        ]
    }

    /// A running chunk server finds the new file.
    pub(in crate::cli) fn install_disk(
        &self,
        disk: &DiskPlan,
        server: ServerId,
        kind: Option<&str>,
    ) -> Result<()> {
        create_data_dir(&disk.data)?;
        sync_ancestors(&disk.data)?;
        let mut entries = vec![("server", Value::from(server.0 as i64)), ("data", path_value(&disk.data))];
        entries.extend(kind.map(|kind| ("kind", Value::from(kind))));
        publish(&self.disk_settings(&disk.name), &section("disk", &entries))?;
        let directory = self.path("disks");
        fs::set_permissions(&directory, Permissions::from_mode(0o755)).map_err(failure_at(&directory))
    }

    /// Stores the chunk server's credential, and writes its settings unless it has some.
    pub(in crate::cli) fn install_chunk_server(
        &self,
        config: &HostConfig,
        port: u16,
        credential: &Credential,
    ) -> Result<()> {
        self.save_chunk_credential(config, credential)?;
        if self.chunk_settings().exists() {
            return Ok(());
        }
        // The server notes there that it runs.
        create_dir(&self.members_file(false).with_file_name(""), 0o700)?;
        let process = chunk_process(config.number);
        let own: [(&str, Value); 5] = [
            ("server", (process.0 as i64).into()),
            ("disks", path_value(&self.path("disks"))),
            ("listen", with_port(&config.address, port).as_str().into()),
            ("rack", config.rack.as_str().into()),
            ("metadata", config.members_value()),
        ];
        let mut entries = [own, self.server_keys(config, &Principal::chunk(process))].concat();
        entries.push(("buckets", path_value(&self.path("buckets"))));
        // Only the metadata server may renew an operator's credential.
        entries.retain(|(name, _)| !(config.has_metadata && *name == "host-credential"));
        publish(&self.chunk_settings(), &section("chunk", &entries))
    }

    /// Writes all files of a new host. `chunks` has an entry for each disk of the plan.
    pub(in crate::cli) fn install(
        &self,
        plan: &HostPlan,
        enrolment: &Enrolment,
        chunks: &[(ServerId, Credential)],
        note: &str,
    ) -> Result<()> {
        let has_metadata = enrolment.metadata.is_some();
        let mut members = enrolment.members.clone();
        members
            .extend(Some(plan.meta_address()).filter(|own| has_metadata && !enrolment.members.contains(own)));
        let (name, rack, address) = (plan.name.clone(), plan.rack.clone(), plan.address.clone());
        let (cluster, number) = (enrolment.cluster, enrolment.host);
        let config =
            HostConfig { cluster, number, name, rack, address, has_metadata, members, disks: Vec::new() };
        // An earlier attempt may have had other disks, and an earlier cluster other members.
        let _ = fs::remove_dir_all(self.path("disks"));
        self.remove(CHUNK)?;
        for is_metadata in [true, false] {
            let _ = fs::remove_file(self.members_file(is_metadata));
        }
        self.save_credentials(enrolment)?;
        for (disk, (server, _)) in plan.disks.iter().zip(chunks) {
            self.install_disk(disk, *server, None)?;
        }
        if let Some((_, credential)) = chunks.last() {
            self.install_chunk_server(&config, plan.chunk_port, credential)?;
        }
        if has_metadata {
            create_data_dir(&plan.meta_data)?;
            sync_ancestors(&plan.meta_data)?;
        }
        self.write(STARTING, note)?;
        sync_ancestors(&self.settings)?;
        let own = [("data", path_value(&plan.meta_data)), ("listen", plan.meta_address().as_str().into())];
        publish(&self.host_settings(), &self.host_text(&config, &own))
    }

    /// Writes `host.toml` for a restored metadata server. `own` are keys of its section, and replace the usual ones.
    pub(in crate::cli) fn install_restored(
        &self,
        config: &HostConfig,
        own: &[(&'static str, Value)],
    ) -> Result<()> {
        if self.is_installed {
            // It would take precedence, and lists the old group.
            let _ = fs::remove_file(self.members_file(true));
        }
        publish(&self.host_settings(), &self.host_text(config, own))
    }

    fn host_text(&self, config: &HostConfig, own: &[(&'static str, Value)]) -> String {
        let (cluster, number) =
            (Value::from(config.cluster.0.to_string()), Value::from(config.number.0 as i64));
        let saved = ("members-file", path_value(&self.members_file(config.has_metadata)));
        let node: [(&str, Value); 5] = [
            ("cluster", cluster.clone()),
            ("number", number.clone()),
            ("name", config.name.as_str().into()),
            ("rack", config.rack.as_str().into()),
            ("address", config.address.as_str().into()),
        ];
        let mut usual =
            vec![("join", config.members_value()), ("master-key", path_value(&self.master_key()))];
        usual.extend(self.server_keys(config, &Principal::meta(config.number)));
        usual.retain(|(name, _)| own.iter().all(|(other, _)| other != name));
        let meta = [&[("server", number)], own, &usual].concat();
        let credential = ("credential", path_value(&self.host_credential(config.has_metadata)));
        let console = [
            ("address", config.address.as_str().into()),
            ("data", path_value(&self.data.join("console"))),
            ("metadata", config.members_value()),
            saved.clone(),
            credential.clone(),
        ];
        let sections = [
            Some(section("host", &node)),
            config.has_metadata.then(|| section("meta", &meta)),
            config.has_metadata.then(|| section("console", &console)),
            Some(section("client", &[("metadata", config.members_value()), saved.clone(), credential])),
            Some(section("mount", &[("metadata", config.members_value()), saved, ("cluster", cluster)])),
        ];
        sections.into_iter().flatten().collect::<Vec<_>>().join("\n")
    }
}

/// Writes a file that holds no secret. A running server can read it as soon as it has its name.
pub(super) fn publish(path: &Path, text: &str) -> Result<()> {
    let new = path.with_added_extension("new");
    let written = write_secret(&new, text.as_bytes()).and_then(|()| {
        fs::set_permissions(&new, Permissions::from_mode(0o644))?;
        fs::rename(&new, path)?;
        File::open(path.with_file_name(""))?.sync_all()
    });
    written.map_err(failure_at(path))
}
