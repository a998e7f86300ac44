//! MooseFS from the system's packages: one master, three chunk servers, and its default of two copies.

use super::Mounted;
use crate::Result;
use crate::host::{Host, Link, Namespace, Process};
use rustix::process::Signal;
use std::fs;
use std::path::Path;

pub(super) const PROGRAMS: [&str; 3] = ["mfsmaster", "mfschunkserver", "mfsmount"];
/// MooseFS refuses loopback addresses.
const MASTER: &str = "10.99.7.1";
const CHUNK_SERVERS: [&str; 3] = ["10.99.7.2", "10.99.7.3", "10.99.7.4"];

pub(super) struct MooseFs {
    pub(super) servers: Vec<Process>,
    namespace: Namespace,
    link: Option<Link>,
    host: Host,
}

impl MooseFs {
    /// With `syncs`, the master syncs each change, and a chunk server each chunk that it closes.
    pub(super) fn start(host: &Host, syncs: bool, link_mbit: Option<u32>) -> Result<Self> {
        let namespace = Namespace::new(host)?;
        let link = link_mbit.map(|mbit| Link::new(host, &namespace, Some(mbit))).transpose()?;
        let mut system = Self { servers: Vec::new(), namespace, link, host: host.clone() };
        let exports = host.path("exports");
        fs::write(&exports, "* / rw,alldirs,admin,maproot=0:0\n")?;
        fs::create_dir(host.path(MASTER))?;
        fs::write(host.path(MASTER).join("metadata.mfs"), "MFSM NEW")?;
        let settings = format!(
            "EXPORTS_FILENAME = {}\nTOPOLOGY_FILENAME = /dev/null\nCHANGELOG_SAVE_MODE = {}",
            exports.display(),
            if syncs { 2 } else { 0 }
        );
        system.start_server("mfsmaster", MASTER, &settings)?;
        system.wait_until("the master listens", |system| system.namespace.listens(host, 9_421))?;
        for address in CHUNK_SERVERS {
            let disk = host.path(address).join("disk");
            let disks = host.path(address).join("disks");
            fs::create_dir_all(&disk)?;
            fs::write(&disks, format!("{}\n", disk.display()))?;
            let settings = format!(
                "HDD_CONF_FILENAME = {}\nMASTER_HOST = {MASTER}\nBIND_HOST = {address}\nCSSERV_LISTEN_HOST = {address}\n\
                 HDD_FSYNC_BEFORE_CLOSE = {}",
                disks.display(),
                u8::from(syncs)
            );
            system.start_server("mfschunkserver", address, &settings)?;
        }
        Ok(system)
    }

    pub(super) fn wait_for_chunk_servers(&mut self, mount: &Path) -> Result<()> {
        // Each chunk server adds a little less than the size of the local disk.
        let two_disks = 2 * capacity(&self.host.path(""))?;
        self.wait_until("all chunk servers have registered", |_| Ok(capacity(mount)? > two_disks))
    }

    /// By default, MooseFS would raise its priority above that of the workload.
    fn start_server(&mut self, program: &str, address: &str, settings: &str) -> Result<()> {
        self.namespace.ip(&self.host, &format!("address add {address}/32 dev lo"))?;
        let data = self.host.path(address);
        let file = data.join("settings");
        let common = "WORKING_USER = root\nWORKING_GROUP = root\nNICE_LEVEL = 0";
        fs::write(&file, format!("{common}\nDATA_PATH = {}\n{settings}\n", data.display()))?;
        self.servers
            .push(Process::spawn(self.namespace.command(program).args(["-f", "-c"]).arg(file).arg("start"))?);
        Ok(())
    }

    fn wait_until(&mut self, condition: &str, holds: impl Fn(&Self) -> Result<bool>) -> Result<()> {
        self.host.clone().wait_until(condition, || {
            self.servers.iter_mut().try_for_each(Process::check_running)?;
            holds(self)
        })
    }

    pub(super) fn mount(&self, name: &str) -> Result<Mounted> {
        let namespace = self.link.as_ref().map_or(&self.namespace, |link| &link.client);
        let mut command = namespace.command("mfsmount");
        Mounted::start(&self.host, name, command.args(["-f", "-H", MASTER, "-o", "mfsnice=0"]))
    }
}

impl Drop for MooseFs {
    /// An orderly stop takes seconds, and the data are deleted next.
    fn drop(&mut self) {
        self.servers.iter_mut().for_each(|server| server.end(Signal::KILL));
    }
}

/// In bytes, without the blocks that are reserved for root.
fn capacity(path: &Path) -> std::io::Result<u64> {
    let space = rustix::fs::statvfs(path)?;
    Ok((space.f_blocks + space.f_bavail).saturating_sub(space.f_bfree) * space.f_frsize)
}
