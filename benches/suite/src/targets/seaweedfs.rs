//! SeaweedFS from the program `weed`: a master, three volume servers, two copies, and a filer that also serves S3.

use super::Mounted;
use crate::Result;
use crate::host::{Host, Namespace, Process, Watchdog};
use rustix::process::Signal;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

/// Each server, and the port of its gRPC service.
const SERVERS: [(&str, u16); 5] = [
    (
        "master -ip=127.0.0.1 -mdir=. -peers=none -defaultReplication=001 -volumeSizeLimitMB=1024 -telemetry=false",
        19_333,
    ),
    ("volume -ip=127.0.0.1 -port=8081 -dir=. -max=100 -master=127.0.0.1:9333", 18_081),
    ("volume -ip=127.0.0.1 -port=8082 -dir=. -max=100 -master=127.0.0.1:9333", 18_082),
    ("volume -ip=127.0.0.1 -port=8083 -dir=. -max=100 -master=127.0.0.1:9333", 18_083),
    (
        "filer -ip=127.0.0.1 -master=127.0.0.1:9333 -localSocket=filer.sock -s3 -s3.port=9000 -s3.localSocket=s3.sock",
        18_888,
    ),
];
const MOUNT: &str = "mount -filer=127.0.0.1:8888 -cacheDir=. -localSocket=mount.sock -dir";
/// It precedes that of a real SeaweedFS on this computer.
const FILER_SETTINGS: &str = "[leveldb2]\nenabled = true\ndir = \"store\"\n";

pub(super) struct SeaweedFs {
    pub(super) servers: Vec<Process>,
    pub(super) namespace: Namespace,
    host: Host,
    watchdog: Arc<Watchdog>,
}

impl SeaweedFs {
    pub(super) fn start(host: &Host, watchdog: Arc<Watchdog>) -> Result<Self> {
        let mut system =
            Self { servers: Vec::new(), namespace: Namespace::new(host)?, host: host.clone(), watchdog };
        for (number, (arguments, port)) in SERVERS.into_iter().enumerate() {
            let directory = system.empty_directory(&format!("server-{number}"))?;
            fs::write(directory.join("filer.toml"), FILER_SETTINGS)?;
            system.servers.push(Process::spawn(&mut system.command(arguments, &directory))?);
            // A server that finds no master waits for seconds.
            host.wait_until("a server of SeaweedFS listens", || {
                system.servers.iter_mut().try_for_each(Process::check_running)?;
                system.namespace.listens(host, port)
            })?;
        }
        Ok(system)
    }

    /// In its first 15 s, the master creates one volume at most. A small file may fit, but large writes fail.
    pub(super) fn wait_for_volumes(&self, mount: &Path) -> Result<()> {
        let write = || -> io::Result<()> {
            let mut file = File::create(mount.join("first"))?;
            file.write_all(&[1; 4_096])?;
            file.sync_all()
        };
        let has_second_volume = |number| self.host.path(format!("server-{number}/2.dat")).exists();
        self.host.wait_until("SeaweedFS has created its volumes", || {
            Ok((write().is_ok() && (0..SERVERS.len()).any(has_second_volume)) || self.watchdog.has_killed())
        })
    }

    /// The mount starts with an empty cache. It can hang, so the watchdog gets it.
    pub(super) fn mount(&self, name: &str) -> Result<Mounted> {
        let cache = self.empty_directory(&format!("{name}-cache"))?;
        let mounted = Mounted::start(&self.host, name, &mut self.command(MOUNT, &cache))?;
        self.watchdog.watch(&mounted.process)?;
        Ok(mounted)
    }

    fn empty_directory(&self, name: &str) -> Result<PathBuf> {
        let directory = self.host.path(name);
        if fs::exists(&directory)? {
            fs::remove_dir_all(&directory)?;
        }
        fs::create_dir(&directory)?;
        Ok(directory)
    }

    fn command(&self, arguments: &str, directory: &Path) -> Command {
        let mut command = super::s3::peer_command(&self.host, &self.namespace, "weed");
        command.args(arguments.split(' ')).current_dir(directory);
        command
    }
}

impl Drop for SeaweedFs {
    /// An orderly stop takes seconds, and the data are deleted next.
    fn drop(&mut self) {
        self.servers.iter_mut().for_each(|server| server.end(Signal::KILL));
    }
}
