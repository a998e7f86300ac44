//! Facts about the calling process that FUSE requests omit: supplementary groups, pending signals and the
//! current system call. They are read from /proc on demand.
//!
//! fuser does not forward FUSE_INTERRUPT, and a process cannot be killed while its request is being served.
//! So slow requests poll their caller for signals.

use fuser::Request;
use mooseng_core::namespace::{Caller, LockKind};
use std::fmt;
use std::time::Duration;

/// Delay before the first poll for signals, so that fast requests pay nothing.
const SIGNAL_POLL_DELAY: Duration = Duration::from_millis(200);
const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Polls for which a process-wide signal must stay pending to interrupt a thread other than the main one. If
/// the main thread does not take such a signal another thread does, but /proc does not show which.
const OTHER_THREAD_POLLS: u32 = 3;
/// Polls for the system call of a thread that has not blocked yet: this many without a pause, the rest with
/// one.
const SYSCALL_SPINS: u32 = 50;
const SYSCALL_POLLS_MAX: u32 = 300;
const SYSCALL_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// SIGHUP, SIGINT, SIGQUIT, SIGKILL, SIGTERM. The kernel turns unhandled fatal signals into SIGKILL, so the
/// other four matter when the process handles them. Routine signals (timers, children, runtimes) do not
/// interrupt.
const TERMINATION_SIGNALS: u64 = 1 << 0 | 1 << 1 | 1 << 2 | 1 << 8 | 1 << 14;

/// The caller of a request. 0 means the kernel itself, as in page write-back.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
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

    /// Resolves when a termination signal is pending.
    pub(super) async fn termination_signal(self) {
        tokio::time::sleep(SIGNAL_POLL_DELAY).await;
        while self.status().map_or(0, |status| pending(&status)) & TERMINATION_SIGNALS == 0 {
            tokio::time::sleep(SIGNAL_POLL_INTERVAL).await;
        }
    }

    /// Resolves when any signal is pending for the thread. Every signal interrupts a lock wait.
    pub(super) async fn signalled(self) {
        tokio::time::sleep(SIGNAL_POLL_DELAY).await;
        let mut polls = 0;
        loop {
            let signals = self.status().map(|status| PendingSignals::of(&status)).unwrap_or_default();
            polls = if signals.for_process { polls + 1 } else { 0 };
            let enough = if signals.is_main_thread { 1 } else { OTHER_THREAD_POLLS };
            if signals.for_thread || polls >= enough {
                return;
            }
            tokio::time::sleep(SIGNAL_POLL_INTERVAL).await;
        }
    }

    /// Whether the blocked thread called flock(2) or fcntl(2). `None` if /proc does not show it.
    pub(super) async fn lock_kind(self) -> Option<LockKind> {
        lock_kind(&self.syscall().await?)
    }

    /// False if /proc shows that the blocked thread does not read an extended attribute.
    pub(super) async fn may_read_xattr(self) -> bool {
        self.syscall().await.is_none_or(|call| may_read_xattr(&call))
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

/// Maps the number in /proc/TID/syscall to a lock kind, for x86-64, 32-bit x86 and ARM, and 64-bit ARM. The
/// thread is known to be in a lock call, so the numbers are unambiguous.
fn lock_kind(call: &str) -> Option<LockKind> {
    match call.split_ascii_whitespace().next()? {
        "73" | "143" | "32" => Some(LockKind::Flock),
        "72" | "55" | "221" | "25" => Some(LockKind::Fcntl),
        _ => None,
    }
}

/// Can the line of /proc/TID/syscall stand for getxattr(2) or one of its variants, on the same architectures? So can
/// that of io_uring, and that of a kernel thread, which ends with a program counter of 0.
fn may_read_xattr(call: &str) -> bool {
    let mut words = call.split_ascii_whitespace();
    let number = words.next().and_then(|number| number.parse::<i32>().ok());
    let is_kernel_thread = words.next_back() == Some("0x0");
    is_kernel_thread || matches!(number, None | Some(..0 | 8..=10 | 191..=193 | 229..=231 | 426 | 464))
}

/// Pending signals that are neither blocked nor ignored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct PendingSignals {
    for_thread: bool,
    for_process: bool,
    is_main_thread: bool,
}

impl PendingSignals {
    fn of(status: &str) -> Self {
        let deliverable = !(mask(status, "SigBlk") | mask(status, "SigIgn"));
        Self {
            for_thread: mask(status, "SigPnd") & deliverable != 0,
            for_process: mask(status, "ShdPnd") & deliverable != 0,
            is_main_thread: field(status, "Tgid") == field(status, "Pid"),
        }
    }
}

fn field<'a>(status: &'a str, name: &str) -> &'a str {
    let mut lines = status.lines().filter_map(|line| line.split_once(':'));
    lines.find(|(key, _)| *key == name).map_or("", |(_, value)| value.trim())
}

fn groups(status: &str) -> Vec<u32> {
    field(status, "Groups").split_ascii_whitespace().filter_map(|group| group.parse().ok()).collect()
}

/// Mask of the signals pending for the thread or its process, without blocked and ignored ones.
fn pending(status: &str) -> u64 {
    let mask = |name| mask(status, name);
    (mask("SigPnd") | mask("ShdPnd")) & !mask("SigBlk") & !mask("SigIgn")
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
        assert_eq!(pending(STATUS), 1 << 8, "SIGKILL is pending; SIGINT is ignored");
        assert_eq!(pending(&STATUS.replace("SigBlk:\t0000000000000000", "SigBlk:\t00000000ffffffff")), 0);
        assert_eq!((groups("invalid"), pending("SigPnd:\tx")), (vec![], 0));
    }

    #[test]
    fn distinguishes_thread_and_process_signals() {
        let (for_thread, for_process) = (true, true);
        let first = "Tgid:\t7\nPid:\t7\n".to_owned() + STATUS;
        assert_eq!(
            PendingSignals::of(&first),
            PendingSignals { for_thread, for_process: false, is_main_thread: true }
        );
        let other =
            "Tgid:\t7\nPid:\t8\n".to_owned() + &STATUS.replace("SigIgn:\t0000000000000002", "SigIgn:\t0");
        assert_eq!(
            PendingSignals::of(&other),
            PendingSignals { for_thread, for_process, is_main_thread: false }
        );
    }

    #[test]
    fn system_call_number_gives_the_lock_kind() {
        assert_eq!(lock_kind("73 0x3 0x2 0x0 0x0 0x0 0x0 0x7ffd 0x7f2a\n"), Some(LockKind::Flock));
        assert_eq!(lock_kind("72 0x3 0x7 0x7ffd\n"), Some(LockKind::Fcntl));
        assert_eq!((lock_kind("-1 0x7ffd 0x7f2a\n"), lock_kind("")), (None, None));
    }

    #[test]
    fn only_a_known_system_call_reads_no_xattr() {
        assert!(!may_read_xattr("257 0xffffff9c 0x7ffd 0x0 0x0 0x0 0x0 0x7ffd 0x7f2a\n"));
        for call in ["191 0x7ffd 0x7f2a\n", "0 0x0 0x0 0x0 0x0 0x0 0x0 0x0 0x0\n", "-1 0x7ffd 0x7f2a\n", ""] {
            assert!(may_read_xattr(call), "{call}");
        }
    }

    #[test]
    fn reads_own_status() {
        let own = Process(std::process::id());
        assert!(own.status().is_some_and(|status| field(&status, "Name").len() > 1));
        assert_eq!(Process(0).add_groups(Caller { uid: 7, gid: 8, groups: vec![] }).groups, [8]);
    }
}
