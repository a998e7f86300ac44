//! Mounts as `fuseblk` on an empty loop device. No other FUSE mount gets SYNCFS, or delays its unmount.
//!
//! The machine's sync(2) then depends on this process, and the last unmount waits for it beyond any signal. So this
//! process must never make that unmount itself, not even when it dies.

use super::mount_point::{BLOCK_TYPE, DEVICE};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, fsconfig_create, fsmount, fsopen,
};
use rustix::thread::UnshareFlags;
use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, symlink};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// The first version of Linux that sends SYNCFS.
const LINUX_MIN: [u32; 2] = [6, 18];
/// The inode number of the initial PID namespace.
const HOST_PID_NAMESPACE: u64 = 0xefff_fffc;
const PROGRAM_PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
/// Attaches the file `$0`, and keeps its device open until the input ends. An open device is detached only at its last
/// close. The shell outlives a kill of this process, so it leaves no device behind.
const ATTACH: &str = r#"trap '' HUP INT TERM
device=$(losetup --find --show "$0") && exec 3<"$device" && losetup --detach "$device" && echo "$device" && read -r _"#;

/// Fails with the reason if the mount must be an ordinary one. `wanted` is the setting `syncfs`.
pub(super) fn check(wanted: Option<bool>) -> io::Result<()> {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease")?;
    let version =
        release.split(|letter: char| !letter.is_ascii_digit()).map_while(|part| part.parse::<u32>().ok());
    let reason = if wanted == Some(false) {
        "the setting syncfs is false"
    } else if !rustix::process::geteuid().is_root() {
        "that needs root"
    } else if version.lt(LINUX_MIN) {
        "that needs Linux 6.18"
    } else if wanted.is_none() && fs::metadata("/proc/self/ns/pid")?.ino() != HOST_PID_NAMESPACE {
        // A container is paused or killed as a whole, with the watchdog, and its host cannot see the mount.
        "a container needs the setting syncfs"
    } else {
        return Ok(());
    };
    Err(io::Error::other(reason))
}

/// Returns the connection, whose first request is INIT.
pub(super) fn mount(
    source: &str,
    point: &Path,
    flags: MountFlags,
    checks_permissions: bool,
) -> io::Result<OwnedFd> {
    // The last process of a mount namespace ends its mounts before the kernel closes its files, and would wait for its
    // own reply. A descriptor of the namespace reverses that order.
    std::mem::forget(File::open("/proc/self/ns/mnt")?);
    let (device, _open) = attach_loop_device()?;
    let connection = File::options().read(true).write(true).open(DEVICE)?;
    let checks = if checks_permissions { ",default_permissions" } else { "" };
    let descriptor = connection.as_raw_fd();
    let options = CString::new(format!(
        "fd={descriptor},rootmode=40000,user_id=0,group_id=0,blksize=4096,allow_other{checks}"
    ))?;
    let mount = || {
        let name = link_as(source, &device)?;
        io::Result::Ok(rustix::mount::mount(name, point, BLOCK_TYPE, flags, options.as_c_str())?)
    };
    std::thread::scope(|scope| scope.spawn(mount).join())
        .map_err(|_| io::Error::other("a thread has panicked"))??;
    Ok(connection.into())
}

/// Returns the path of a new device, which lasts as long as the open file or a mount.
fn attach_loop_device() -> io::Result<(String, File)> {
    let backing = memfd_create(format!("mooseng-{}", std::process::id()), MemfdFlags::CLOEXEC)?;
    let path = fs::canonicalize("/proc/self")?.join(format!("fd/{}", backing.as_raw_fd()));
    let mut command = Command::new("sh");
    command.args(["-c", ATTACH]).arg(path).env("PATH", PROGRAM_PATH).process_group(0);
    let mut shell = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    let line = shell.stdout.take().and_then(|output| BufReader::new(output).lines().next());
    let device = line.unwrap_or_else(|| Err(io::Error::other("losetup provides no loop device")));
    let opened = device.and_then(|device| File::open(&device).map(|open| (device, open)));
    shell.wait()?;
    opened
}

/// Makes `source` a path to the device, in a private directory of this thread. The mount table shows that path, by
/// which `mount -a` recognizes its line, and `df -l` a remote file system.
fn link_as<'a>(source: &'a str, device: &str) -> io::Result<&'a Path> {
    #[expect(deprecated, reason = "it is unsafe only for the table of descriptors")]
    rustix::thread::unshare(UnshareFlags::FS)?;
    let context = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    rustix::process::fchdir(fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?)?;
    let name = Path::new(source.trim_matches('/'));
    name.parent().map_or(Ok(()), fs::create_dir_all)?;
    symlink(device, name)?;
    Ok(name)
}

/// Unmounts through a child process. Returns false if that has failed within `wait_max`.
pub(super) async fn unmount(point: &Path, is_lazy: bool, wait_max: Duration) -> bool {
    let mut command = tokio::process::Command::new("umount");
    command.arg(if is_lazy { "-cil" } else { "-ci" }).arg(point).env("PATH", PROGRAM_PATH).current_dir("/");
    command.process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let ended = tokio::time::timeout(wait_max, command.status()).await;
    ended.ok().is_none_or(|status| status.is_ok_and(|status| status.success()))
}
