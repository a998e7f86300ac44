//! A network namespace. Servers in it take no port of the host, and no command in it can reach a real cluster.

use super::{Host, Process, command};
use crate::Result;
use std::ffi::OsStr;
use std::process::Command;

pub(crate) struct Namespace {
    /// The namespace has no name, and so ends with its processes.
    holder: Process,
}

impl Namespace {
    pub(crate) fn new(host: &Host) -> Result<Self> {
        let script = "ip link set lo up && echo ready && exec sleep infinity";
        let mut holder = Process::spawn(command("unshare").args(["--net", "sh", "-c", script]))?;
        host.wait_until("a network namespace exists", || {
            holder.check_running()?;
            Ok(!holder.output()?.is_empty())
        })?;
        Ok(Self { holder })
    }

    /// The ID of a process inside.
    pub(crate) fn id(&self) -> i32 {
        self.holder.id()
    }

    pub(crate) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        Self::command_beside(self.id(), program)
    }

    /// A command in the namespace of this process.
    pub(crate) fn command_beside(process: i32, program: impl AsRef<OsStr>) -> Command {
        let mut command = command("nsenter");
        command.arg(format!("--net=/proc/{process}/ns/net")).arg("--").arg(program);
        command
    }

    pub(crate) fn ip(&self, host: &Host, arguments: &str) -> Result<()> {
        host.run(self.command("ip").args(arguments.split(' '))).map(drop)
    }

    pub(crate) fn listens(&self, host: &Host, port: u16) -> Result<bool> {
        Ok(!host.run(self.command("ss").arg("-Hlt").arg(format!("sport = :{port}")))?.is_empty())
    }

    pub(crate) fn packets(&self) -> Result<u64> {
        let devices = procfs::process::Process::new(self.id()).and_then(|process| process.dev_status());
        Ok(devices.map_err(std::io::Error::other)?.values().map(|device| device.sent_packets).sum())
    }
}
