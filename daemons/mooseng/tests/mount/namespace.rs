//! A private mount namespace in which the binary is installed as a helper of mount(8). It has its own /etc,
//! /sbin, /run, /mnt and /dev, so that nothing outside changes.

use crate::binary::failure;
use crate::support::{KillOnDrop, TempDir, wait_for};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::net::UnixDatagram;
use std::process::{Command, Output, Stdio};

/// Runs in the temporary directory. `$0` is the binary.
const SETUP: &str = r#"
    # The copies of other tests' mounts would keep them alive.
    findmnt -rno TARGET -t fuse,fuse.mooseng,fuseblk.mooseng | xargs -rn1 umount -lci 2>/dev/null || true
    mkdir private && mount -t tmpfs tmpfs private && cd private
    for directory in /etc $(realpath /sbin); do
        mkdir -p upper$directory work$directory
        mount -nt overlay -o lowerdir=$directory,upperdir=upper$directory,workdir=work$directory overlay $directory
    done
    mkdir dev && cp -a /dev/null /dev/zero /dev/urandom /dev/fuse dev && ln -s "$OLDPWD/syslog" dev/log
    mount -n --bind dev /dev
    mount -nt tmpfs tmpfs /run
    touch /sbin/mooseng && mount --bind "$0" /sbin/mooseng
    mount -t tmpfs tmpfs /mnt
    ln -sf mooseng /sbin/mount.mooseng && ln -sf mooseng /sbin/mount.fuse.mooseng
    rm -rf /etc/fstab /etc/mooseng && mkdir /etc/mooseng && touch /etc/fstab
    echo ready && exec cat
"#;

pub(super) struct MountNamespace {
    /// Exits when its standard input is closed.
    holder: KillOnDrop,
    syslog: UnixDatagram,
    _directory: TempDir,
}

impl MountNamespace {
    pub(super) fn create() -> Self {
        let directory = TempDir::fresh();
        let syslog = UnixDatagram::bind(directory.path().join("syslog")).expect("bind");
        syslog.set_nonblocking(true).expect("fcntl");
        let mut holder = Command::new("unshare");
        holder.args(["--mount", "--propagation", "private", "sh", "-euc", SETUP, &crate::binary::path()]);
        holder.current_dir(directory.path()).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut holder = KillOnDrop(holder.spawn().expect("unshare"));
        let line = BufReader::new(holder.0.stdout.take().expect("piped")).lines().next();
        assert_eq!(line.and_then(Result::ok).as_deref(), Some("ready"), "the namespace was not set up");
        Self { holder, syslog, _directory: directory }
    }

    /// A shell that runs `script` in the namespace's /mnt.
    pub(super) fn command(&self, script: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--mount", "--target", &self.holder.0.id().to_string(), "sh", "-euc"]);
        command.arg(format!("PATH=/sbin:$PATH; cd /mnt; {script}")).env("LC_ALL", "C");
        command
    }

    /// The standard output of a script that must succeed without any message.
    #[track_caller]
    pub(super) fn shell(&self, script: &str) -> String {
        let Output { status, stdout, stderr } = self.command(script).output().expect("nsenter");
        assert!(
            status.success() && stderr.is_empty(),
            "{script}\n{status}: {}",
            String::from_utf8_lossy(&stderr)
        );
        String::from_utf8(stdout).expect("UTF-8")
    }

    /// The exit code and standard error of a script.
    pub(super) fn failure(&self, script: &str) -> (Option<i32>, String) {
        failure(self.command(script).output().expect("nsenter"))
    }

    /// Discards syslog messages until one contains `text`, and returns it.
    #[track_caller]
    pub(super) fn wait_for_syslog(&self, text: &str) -> String {
        let receive = || {
            let mut buffer = [0; 2_048];
            let length = self.syslog.recv(&mut buffer).unwrap_or(0);
            String::from_utf8_lossy(&buffer[..length]).into_owned()
        };
        wait_for(&format!("syslog gets {text:?}"), receive, |message| message.contains(text))
    }

    /// The processes in the namespace that have this argument.
    pub(super) fn processes_with(&self, argument: &str) -> Vec<Pid> {
        let has_argument = |process: &Pid| {
            let line = fs::read(format!("/proc/{}/cmdline", process.as_raw_nonzero())).unwrap_or_default();
            line.split(|byte| *byte == 0).any(|other| other == argument.as_bytes())
        };
        self.processes().into_iter().filter(has_argument).collect()
    }

    fn processes(&self) -> Vec<Pid> {
        let namespace = |process: u32| fs::read_link(format!("/proc/{process}/ns/mnt")).ok();
        let Some(own) = namespace(self.holder.0.id()) else { return Vec::new() };
        let entries = fs::read_dir("/proc").expect("readdir");
        let numbers = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        let inside = numbers.filter(|process| namespace(*process).as_ref() == Some(&own));
        inside.filter_map(|process| Pid::from_raw(process.cast_signed())).collect()
    }
}

impl Drop for MountNamespace {
    /// Background mounts would outlive the test.
    fn drop(&mut self) {
        self.processes().into_iter().for_each(|process| _ = kill_process(process, Signal::KILL));
    }
}
