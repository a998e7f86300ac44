//! Facts about the calling process that FUSE requests omit: supplementary groups, capabilities, pending signals and
//! the current system call. They are read from /proc on demand.
//!
//! A process cannot die while its request is being served. FUSE_INTERRUPT reports only the first signal, without its
//! number, and none during direct I/O. So slow requests poll their caller for a fatal one.

use fuser::Request;
use mooseng_core::namespace::Caller;
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// Delay before the first poll for signals, so that fast requests pay nothing.
const SIGNAL_POLL_DELAY: Duration = Duration::from_millis(200);
const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Polls for the system call of a thread that has not blocked yet: this many without a pause, the rest with
/// one.
const SYSCALL_SPINS: u32 = 50;
const SYSCALL_POLLS_MAX: u32 = 300;
const SYSCALL_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The signals that end no process by default: SIGCHLD (17) to SIGURG (23), and SIGWINCH (28).
const HARMLESS_SIGNALS: u64 = 0x7f << 16 | 1 << 27;

/// The numbers are those of capabilities(7).
#[derive(Clone, Copy)]
pub(super) enum Capability {
    Chown = 0,
    DacOverride = 1,
    DacReadSearch = 2,
    Fowner = 3,
    LinuxImmutable = 9,
    SysAdmin = 21,
}

/// What /proc shows of RWF_APPEND and RWF_NOAPPEND.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AppendFlag {
    Neither,
    Append,
    NoAppend,
    Unknown,
}

/// The caller of a request. 0 means the kernel itself, as in page write-back.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Process(u32);

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "thread {}", self.0)
    }
}

impl Process {
    pub(super) fn of(request: &Request) -> Self {
        Self(request.pid())
    }

    /// Adds the supplementary groups to a caller other than root. If the process has none, has exited or is not
    /// visible, they are its primary group.
    pub(super) fn add_groups(self, caller: Caller) -> Caller {
        if caller.is_root() || !caller.groups.is_empty() {
            return caller;
        }
        let groups = self.status().map(|status| groups(&status)).filter(|groups| !groups.is_empty());
        Caller { groups: groups.unwrap_or_else(|| vec![caller.gid]), ..caller }
    }

    /// Does it have a capability that applies to the files of this user? Any user has all of them in a user namespace
    /// of their own, but only for the users that it maps.
    pub(super) fn has_over(self, capability: Capability, uid: u32) -> bool {
        self.status().is_some_and(|status| mask(&status, "CapEff") & 1 << capability as u32 != 0)
            && self.read("uid_map").is_some_and(|map| maps_user(&map, uid))
    }

    /// Does it have a capability for the whole mount? Root in a container can make a user namespace that maps all users.
    pub(super) fn has(self, capability: Capability) -> bool {
        let namespace = |process: Self| std::fs::read_link(format!("/proc/{}/ns/user", process.0)).ok();
        self.has_over(capability, Caller::ROOT.uid)
            && namespace(self).is_some_and(|own| Some(own) == namespace(Self::current()))
    }

    /// Resolves when a signal is pending that will end the process. As on a local disk, one with a handler waits.
    pub(super) async fn fatal_signal(self) {
        tokio::time::sleep(SIGNAL_POLL_DELAY).await;
        while self.status().is_none_or(|status| fatal_signals(&status) == 0) {
            tokio::time::sleep(SIGNAL_POLL_INTERVAL).await;
        }
    }

    /// Resolves when the thread has exited. Only read-ahead and asynchronous I/O outlive their thread.
    pub(super) async fn exited(self) {
        tokio::time::sleep(SIGNAL_POLL_DELAY).await;
        while !self.has_exited() {
            tokio::time::sleep(SIGNAL_POLL_INTERVAL).await;
        }
    }

    fn has_exited(self) -> bool {
        match self.status() {
            Some(status) => field(&status, "State").starts_with(['Z', 'X']),
            // /proc may hide the threads of other users.
            None => Pid::from_raw(self.0.cast_signed())
                .is_some_and(|pid| test_kill_process(pid) == Err(Errno::SRCH)),
        }
    }

    /// False if /proc shows that the blocked thread does not read an extended attribute.
    pub(super) async fn may_read_xattr(self) -> bool {
        self.syscall().await.is_none_or(|call| may_read_xattr(&call))
    }

    /// False if /proc shows that the thread is in another call than syncfs(2) of x86 or ARM.
    pub(super) async fn may_call_syncfs(self) -> bool {
        self.syscall()
            .await
            .is_none_or(|call| matches!(call.split(' ').next(), Some("306" | "344" | "373" | "267")))
    }

    /// Does /proc show the thread in ftruncate(2) of x86 or ARM?
    pub(super) async fn calls_ftruncate(self) -> bool {
        self.syscall()
            .await
            .is_some_and(|call| matches!(call.split(' ').next(), Some("77" | "46" | "93" | "194")))
    }

    /// Does /proc show the thread in rename(2) or one of its variants, on x86 or ARM?
    pub(super) async fn calls_rename(self) -> bool {
        const RENAMES: &[&str] = if cfg!(target_arch = "x86_64") {
            &["82", "264", "316", "38", "302", "353"]
        } else {
            &["38", "276", "329", "382"]
        };
        self.syscall()
            .await
            .is_some_and(|call| call.split(' ').next().is_some_and(|number| RENAMES.contains(&number)))
    }

    /// Is it sync(1) or the helper of umount(8)? They ask about all files, unlike a program that syncs its directory.
    /// Any caller outside the PID namespace of the mount may be one of them.
    pub(super) fn may_be_sync_command(self) -> bool {
        self.read("comm").is_none_or(|name| name == "sync\n" || name.starts_with("umount."))
    }

    pub(super) fn is_umount(self) -> bool {
        self.read("comm").is_some_and(|name| name == "umount\n")
    }

    /// The flag with which the thread writes to `file`.
    pub(super) async fn append_flag(self, file: u64) -> AppendFlag {
        let Some(call) = self.syscall().await.filter(|call| !is_asynchronous(call)) else {
            return AppendFlag::Unknown;
        };
        match append_flag(&call) {
            // After an asynchronous write, the thread may be in another call.
            Some((descriptor, _)) if !self.may_have_open(descriptor, file) => AppendFlag::Neither,
            Some((_, true)) => AppendFlag::Append,
            Some((_, false)) => AppendFlag::NoAppend,
            None => AppendFlag::Neither,
        }
    }

    /// The links in /proc to its open files with this inode number, on any file system.
    pub(super) fn links_to(self, file: u64) -> impl Iterator<Item = PathBuf> {
        let links = std::fs::read_dir(format!("/proc/{}/fd", self.0)).into_iter().flatten().flatten();
        links.filter(move |link| self.may_have_open(link.file_name().display(), file)).map(|link| link.path())
    }

    /// Linux before 5.14 shows no inode.
    fn may_have_open(self, descriptor: impl fmt::Display, file: u64) -> bool {
        let info = self.read(&format!("fdinfo/{descriptor}"));
        info.is_some_and(|info| field(&info, "ino").parse().ok().is_none_or(|number: u64| number == file))
    }

    /// The calling thread.
    pub(super) fn current() -> Self {
        Self(rustix::thread::gettid().as_raw_nonzero().get().cast_unsigned())
    }

    /// False if /proc shows that the thread is in no uninterruptible wait, such as that for a locked page.
    pub(super) fn may_be_blocked(self) -> bool {
        self.status().is_none_or(|status| field(&status, "State").starts_with('D'))
    }

    /// The contents of /proc/TID/syscall, once the thread has blocked.
    async fn syscall(self) -> Option<String> {
        for poll in 0..SYSCALL_POLLS_MAX {
            let call = self.read("syscall")?;
            if !call.starts_with("running") {
                return Some(call);
            }
            if poll < SYSCALL_SPINS {
                tokio::task::yield_now().await;
            } else {
                tokio::time::sleep(SYSCALL_POLL_INTERVAL).await;
            }
        }
        None
    }

    fn status(self) -> Option<String> {
        self.read("status")
    }

    fn read(self, file: &str) -> Option<String> {
        if self.0 == 0 {
            return None;
        }
        std::fs::read_to_string(format!("/proc/{}/{file}", self.0)).ok()
    }
}

/// Can the line of /proc/TID/syscall stand for getxattr(2) or one of its variants, on x86 or ARM? So can that of
/// io_uring, and that of a kernel thread, which ends with a program counter of 0.
fn may_read_xattr(call: &str) -> bool {
    let mut words = call.split_ascii_whitespace();
    let number = words.next().and_then(|number| number.parse::<i32>().ok());
    let is_kernel_thread = words.next_back() == Some("0x0");
    is_kernel_thread || matches!(number, None | Some(..0 | 8..=10 | 191..=193 | 229..=231 | 426 | 464))
}

/// Is the line of /proc/TID/syscall that of io_submit(2) on x86 or ARM, of io_uring, or of a kernel thread?
fn is_asynchronous(call: &str) -> bool {
    let mut words = call.split_ascii_whitespace();
    matches!(words.next(), Some("2" | "209" | "246" | "248" | "426")) || words.next_back() == Some("0x0")
}

/// Each line of a `uid_map` has the first ID inside, the first ID outside, and a count.
fn maps_user(map: &str, uid: u32) -> bool {
    map.lines().any(|line| {
        let numbers: Vec<u32> = line.split_ascii_whitespace().filter_map(|word| word.parse().ok()).collect();
        matches!(numbers[..], [_, first, count] if uid >= first && uid - first < count)
    })
}

fn field<'a>(status: &'a str, name: &str) -> &'a str {
    let mut lines = status.lines().filter_map(|line| line.split_once(':'));
    lines.find(|(key, _)| *key == name).map_or("", |(_, value)| value.trim())
}

/// The descriptor and the flag, if the line of /proc/TID/syscall is a pwritev2(2) with RWF_APPEND or RWF_NOAPPEND.
fn append_flag(call: &str) -> Option<(u64, bool)> {
    /// For x86-64, 32-bit x86 and ARM, and 64-bit ARM and RISC-V.
    const PWRITEV2: [&str; 4] = ["328", "379", "393", "287"];
    const RWF_APPEND: u64 = 0x10;
    const RWF_NOAPPEND: u64 = 0x20;
    let words = Vec::from_iter(call.split_ascii_whitespace());
    let argument = |index: usize| u64::from_str_radix(words.get(index)?.strip_prefix("0x")?, 16).ok();
    let flags = argument(6)? & (RWF_APPEND | RWF_NOAPPEND);
    (PWRITEV2.contains(words.first()?) && flags != 0).then_some((argument(1)?, flags == RWF_APPEND))
}

fn groups(status: &str) -> Vec<u32> {
    field(status, "Groups").split_ascii_whitespace().filter_map(|group| group.parse().ok()).collect()
}

/// Mask of the signals pending for the thread or its process that will end it.
fn fatal_signals(status: &str) -> u64 {
    let mask = |name| mask(status, name);
    (mask("SigPnd") | mask("ShdPnd")) & !(mask("SigBlk") | mask("SigIgn") | mask("SigCgt") | HARMLESS_SIGNALS)
}

fn mask(status: &str, name: &str) -> u64 {
    u64::from_str_radix(field(status, name), 16).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const STATUS: &str = "Name:\tcat\nState:\tD (disk sleep)\nGroups:\t4 24 1000 \n\
        SigQ:\t1/95847\nSigPnd:\t0000000000000100\nShdPnd:\t0000000000000002\n\
        SigBlk:\t0000000000000000\nSigIgn:\t0000000000000002\nSigCgt:\t0000000000000000\n";

    #[test]
    fn parses_groups_and_pending_signals() {
        assert_eq!(groups(STATUS), [4, 24, 1000]);
        assert_eq!(fatal_signals(STATUS), 1 << 8, "SIGKILL is pending; SIGINT is ignored");
        assert_eq!(
            fatal_signals(&STATUS.replace("SigBlk:\t0000000000000000", "SigBlk:\t00000000ffffffff")),
            0
        );
        assert_eq!((groups("invalid"), fatal_signals("SigPnd:\tx")), (vec![], 0));
    }

    #[test]
    fn a_handled_or_harmless_signal_is_not_fatal() {
        assert_eq!(fatal_signals("ShdPnd:\t1\nSigCgt:\t0"), 1);
        assert_eq!(fatal_signals("ShdPnd:\t1\nSigCgt:\t1"), 0);
        assert_eq!(fatal_signals("ShdPnd:\t40000"), 0, "SIGSTOP");
    }

    #[test]
    fn a_user_namespace_maps_only_its_ranges() {
        let mapped = [0, 1000, 1001, 100_009].map(|uid| maps_user("0 1000 1\n1 100000 10\n", uid));
        assert_eq!(mapped, [false, true, false, true]);
    }

    #[test]
    fn only_a_known_system_call_reads_no_xattr() {
        assert!(!may_read_xattr("257 0xffffff9c 0x7ffd 0x0 0x0 0x0 0x0 0x7ffd 0x7f2a\n"));
        for call in ["191 0x7ffd 0x7f2a\n", "0 0x0 0x0 0x0 0x0 0x0 0x0 0x0 0x0\n", "-1 0x7ffd 0x7f2a\n", ""] {
            assert!(may_read_xattr(call), "{call}");
        }
    }

    #[test]
    fn only_pwritev2_has_an_append_flag() {
        let flag =
            |call, flags| append_flag(&format!("{call} 0x1a 0x7ffd 0x1 0x0 0x0 {flags} 0x7ffd 0x7f2a\n"));
        assert_eq!([flag(328, "0x12"), flag(328, "0x20")], [Some((26, true)), Some((26, false))]);
        assert_eq!([flag(328, "0x2"), flag(18, "0x10"), append_flag("")], [None; 3]);
    }

    #[test]
    fn reads_own_status() {
        let own = Process(std::process::id());
        assert!(own.status().is_some_and(|status| field(&status, "Name").len() > 1));
        assert_eq!(Process(0).add_groups(Caller { uid: 7, gid: 8, groups: vec![] }).groups, [8]);
    }
}
