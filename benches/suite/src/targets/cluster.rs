//! A new cluster of some build of `mooseng`, in a network namespace.

use super::{Mounted, write_behind_at};
use crate::error::ensure;
use crate::host::{Host, Link, Namespace, Paused, Process, usage};
use crate::{Error, Result};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;

const SECOND_REGION_SERVERS: &str = "127.0.0.1:9521,127.0.0.1:9522,127.0.0.1:9523";
const SERVER_HOST: &str = Link::SERVER_ADDRESS;
const META_PORTS: [u32; 3] = [9_421, 9_422, 9_423];
const EXPORT_CREDENTIAL: &str = "export.pem";
const CHUNK_PORT_FIRST: u32 = 9_501;
const CHUNK_SERVER_FIRST: u32 = 101;

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Build {
    pub(crate) binary: PathBuf,
    pub(crate) chunks: u32,
    pub(crate) groups: u32,
    /// Empty files that exist before the benchmark starts.
    pub(crate) files: u32,
    /// The benchmark creates them itself.
    pub(crate) starts_empty: bool,
    pub(crate) class: Option<String>,
    /// `lz4` or `zstd`.
    pub(crate) codec: Option<String>,
    /// The cluster has the key `default`.
    pub(crate) encrypted: bool,
    /// `on` or `off`. With `auto`, a result would depend on the kernel.
    pub(crate) write_behind: &'static str,
    pub(crate) lazy_io: bool,
    /// Mounts are in another network namespace, so their traffic is encrypted.
    pub(crate) remote: bool,
    /// Mounts have the credential of an export, and not that of an operator.
    pub(crate) has_export: bool,
    /// Limits the link of remote mounts.
    pub(crate) link_mbit: Option<u32>,
    /// A console runs, so all processes send reports.
    pub(crate) console: bool,
    /// It is the first of three regions.
    pub(crate) has_regions: bool,
    pub(crate) lost_after: &'static str,
}

impl Build {
    pub(crate) fn s3_binary(&self) -> PathBuf {
        self.binary.with_file_name("mooseng-s3")
    }

    pub(super) fn new(binary: PathBuf) -> Self {
        Self {
            binary,
            chunks: 3,
            groups: 1,
            files: 0,
            starts_empty: false,
            class: None,
            codec: None,
            encrypted: false,
            write_behind: "on",
            lazy_io: false,
            remote: false,
            has_export: false,
            link_mbit: None,
            console: false,
            has_regions: false,
            lost_after: "60s",
        }
    }
}

pub(crate) struct Cluster {
    pub(super) processes: Vec<Process>,
    pub(crate) namespace: Namespace,
    link: Option<Link>,
    pub(crate) build: Build,
    pub(crate) host: Host,
}

impl Cluster {
    pub(super) fn start(host: &Host, build: Build) -> Result<Self> {
        let namespace = Namespace::new(host)?;
        let mut cluster = Self { processes: Vec::new(), namespace, link: None, build, host: host.clone() };
        cluster.up()?;
        if cluster.build.remote {
            cluster.restart_on_a_link()?;
        }
        cluster.set_class()?;
        if cluster.build.has_export {
            cluster.export()?;
        }
        if cluster.build.files > 0 && !cluster.build.starts_empty {
            cluster.run(&format!("bench fill existing {}", cluster.build.files))?;
        }
        Ok(cluster)
    }

    fn set_class(&self) -> Result<()> {
        if self.build.encrypted {
            self.run("security key create default")?;
        }
        let mut class = self.build.class.as_deref();
        if let Some(codec) = &self.build.codec {
            let stage = format!("{} {codec}", class.unwrap_or("copies=2"));
            self.host.run(self.client("class create compressed").arg(stage))?;
            class = Some("compressed");
        }
        if let Some(class) = class {
            self.host.run(self.client("class set /").arg(class))?;
        }
        Ok(())
    }

    fn export(&self) -> Result<()> {
        let created = self.query("export create bench / rw squash=none")?;
        let token = created["token"].as_str().ok_or(Error::Failed("the export has no token".to_owned()))?;
        let arguments = format!("token redeem env:TOKEN --export --out {EXPORT_CREDENTIAL}");
        self.host.run(self.client(&arguments).env("TOKEN", token)).map(drop)
    }

    fn up(&mut self) -> Result<()> {
        let Build { chunks, groups, lost_after, .. } = self.build;
        let arguments = format!(
            "up --data data --mount none --raft-groups {groups} --chunks {chunks} \
             --chunk-port {CHUNK_PORT_FIRST} --lost-after {lost_after}"
        );
        let mut command = self.command(&self.namespace, &arguments);
        if self.build.has_regions {
            command.args(["--regions", "3"]);
        }
        if !self.build.console {
            // A build without a console would refuse the flag.
            command.env("MOOSENG_UP_CONSOLE", "none");
        }
        let ready = if self.build.console { "console: http" } else { "ready" };
        let mut up = Process::spawn(&mut command)?;
        self.host.wait_until("the cluster is ready", || {
            up.check_running()?;
            Ok(up.output()?.lines().any(|line| line.starts_with(ready)))
        })?;
        self.processes.push(up);
        Ok(())
    }

    /// Stops all servers, and starts them with their data.
    pub(super) fn restart(&mut self) -> Result<()> {
        self.processes.clear();
        self.up()
    }

    /// `up` listens only on loopback, so its servers start again with the address of the link.
    fn restart_on_a_link(&mut self) -> Result<()> {
        self.processes.clear();
        self.link = Some(Link::new(&self.host, &self.namespace, self.build.link_mbit)?);
        for (server, port) in (1..).zip(META_PORTS) {
            let options = format!(
                "--listen 0.0.0.0:{port} --advertise {SERVER_HOST}:{port} --journal-segment 16MiB \
                 --master-key data/credentials/master.key"
            );
            self.start_server("meta", server, &options)?;
        }
        let metadata = meta_addresses("127.0.0.1");
        for number in 0..self.build.chunks {
            let port = CHUNK_PORT_FIRST + number;
            let options =
                format!("--listen {SERVER_HOST}:{port} --metadata {metadata} --rack {number} --segment 4MiB");
            self.start_server("chunk", CHUNK_SERVER_FIRST + number, &options)?;
        }
        self.host.clone().wait_until("the servers are on the link", || {
            self.processes.iter_mut().try_for_each(Process::check_running)?;
            let status = self.query("status")?.to_string();
            let chunk_ports = CHUNK_PORT_FIRST..CHUNK_PORT_FIRST + self.build.chunks;
            Ok(chunk_ports.chain(META_PORTS).all(|port| status.contains(&format!("{SERVER_HOST}:{port}")))
                && !status.contains("127.0.0.1"))
        })
    }

    fn start_server(&mut self, role: &str, server: u32, options: &str) -> Result<()> {
        let arguments = format!("server {role} --data data/{role}-{server} --server {server} {options}");
        self.processes.push(Process::spawn(&mut self.command(&self.namespace, &arguments))?);
        Ok(())
    }

    /// The mount is soft, so that a failed cluster ends the benchmark.
    pub(crate) fn mount(&self, name: &str) -> Result<Mounted> {
        let namespace = self.link.as_ref().map_or(&self.namespace, |link| &link.client);
        let mut arguments = format!("mount --soft --state state --metadata {}", self.addresses());
        if self.build.lazy_io {
            arguments += " --lazy-io";
        }
        if self.build.has_export {
            arguments += &format!(" --credential {EXPORT_CREDENTIAL}");
        }
        let mounted = Mounted::start(&self.host, name, &mut self.command(namespace, &arguments))?;
        let mode = write_behind_at(&mounted.path).unwrap_or("off");
        ensure(
            mode == self.build.write_behind,
            format_args!("the mount has another mode; specify write-behind={mode}"),
        )?;
        Ok(mounted)
    }

    pub(crate) fn mount_second_region(&self, name: &str) -> Result<Mounted> {
        let arguments = format!("mount --soft --state state --metadata {SECOND_REGION_SERVERS}");
        Mounted::start(&self.host, name, &mut self.command(&self.namespace, &arguments))
    }

    fn addresses(&self) -> String {
        meta_addresses(if self.build.remote { SERVER_HOST } else { "127.0.0.1" })
    }

    fn command(&self, namespace: &Namespace, arguments: &str) -> Command {
        self.program(namespace, &self.build.binary, arguments)
    }

    /// The user's variables belong to another cluster, so the command gets none of them.
    pub(super) fn program(&self, namespace: &Namespace, binary: &Path, arguments: &str) -> Command {
        let mut command = namespace.command(binary);
        for (name, _) in std::env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"MOOSENG_") {
                command.env_remove(name);
            }
        }
        command.args(arguments.split(' ')).current_dir(self.host.path(""));
        command.env("MOOSENG_MOUNT_WRITE_BEHIND", self.build.write_behind);
        command.env("MOOSENG_CREDENTIALS", self.path("credentials"));
        command
    }

    fn client(&self, arguments: &str) -> Command {
        self.command(&self.namespace, &format!("{arguments} --metadata {}", self.addresses()))
    }

    /// Runs an operator's command.
    pub(crate) fn run(&self, arguments: &str) -> Result<String> {
        self.host.run(&mut self.client(arguments))
    }

    /// The JSON of a command whose exit code reflects the cluster's health. Null if the cluster does not answer.
    pub(crate) fn query(&self, arguments: &str) -> Result<Value> {
        let mut process = Process::spawn(self.client(arguments).arg("--json"))?;
        process.wait(&self.host.stop)?;
        Ok(serde_json::from_str(&process.output()?).unwrap_or_default())
    }

    /// Polls a query until `find` finds something in its result.
    pub(crate) fn wait_for<T>(
        &self,
        condition: &str,
        query: &str,
        find: impl Fn(&Value) -> Option<T>,
    ) -> Result<T> {
        let mut found = None;
        self.host.wait_until(condition, || {
            found = find(&self.query(query)?);
            if found.is_none() {
                self.host.sleep(std::time::Duration::from_millis(200))?;
            }
            Ok(found.is_some())
        })?;
        Ok(found.expect("the wait has ended"))
    }

    /// A path in the data directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.host.path("data").join(name)
    }

    pub(crate) fn chunk_servers(&self) -> impl Iterator<Item = u64> {
        (0..self.build.chunks).map(|number| u64::from(CHUNK_SERVER_FIRST + number))
    }

    /// The process of a metadata or chunk server.
    pub(crate) fn process(&self, server: u64) -> Result<i32> {
        let flag = ["--server".to_owned(), server.to_string()];
        let processes = usage::with_descendants(self.processes.iter().map(Process::id).collect());
        let found = processes
            .into_iter()
            .find(|process| usage::arguments(*process).windows(2).any(|pair| pair == flag));
        found.ok_or_else(|| Error::Failed(format!("server {server} is not running")))
    }

    pub(crate) fn pause(&self, server: u64) -> Result<Paused> {
        Ok(Paused::new(self.process(server)?)?)
    }
}

fn meta_addresses(host: &str) -> String {
    META_PORTS.map(|port| format!("{host}:{port}")).join(",")
}
