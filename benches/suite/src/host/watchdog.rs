//! Kills a FUSE client that hangs. Nothing else ends the system calls that wait for it.

use super::Process;
use mooseng_core::sync::Mutex;
use rustix::process::{Signal, pidfd_send_signal};
use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

#[derive(Default)]
pub(crate) struct Watchdog {
    watched: Mutex<Vec<OwnedFd>>,
    has_killed: AtomicBool,
}

impl Watchdog {
    pub(crate) fn watch(&self, process: &Process) -> io::Result<()> {
        let mut watched = self.watched.lock();
        // Each new mount adds a process, so forget those that have ended.
        watched.retain(|descriptor| pidfd_send_signal(descriptor, Signal::CONT).is_ok());
        watched.push(process.descriptor.try_clone()?);
        Ok(())
    }

    /// Kills the watched processes each time that `work` has run for another `time_max`.
    pub(crate) fn guard<T>(&self, time_max: Duration, work: impl FnOnce() -> T) -> T {
        std::thread::scope(|scope| {
            let (_running, ended) = channel::<()>();
            scope.spawn(move || {
                while ended.recv_timeout(time_max) == Err(RecvTimeoutError::Timeout) {
                    for descriptor in self.watched.lock().drain(..) {
                        self.has_killed.store(true, Relaxed);
                        let _ = pidfd_send_signal(descriptor, Signal::KILL);
                    }
                }
            });
            work()
        })
    }

    pub(crate) fn has_killed(&self) -> bool {
        self.has_killed.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Stop;
    use std::process::Command;

    #[test]
    fn only_work_that_is_late_kills_the_watched_process() {
        let mut process = Process::spawn(Command::new("sleep").arg("600")).unwrap();
        let watchdog = Watchdog::default();
        watchdog.watch(&process).unwrap();
        watchdog.guard(Duration::from_secs(600), || process.check_running()).unwrap();
        assert!(!watchdog.has_killed());
        let status = watchdog.guard(Duration::from_millis(1), || process.wait(&Stop::default())).unwrap();
        assert!(watchdog.has_killed() && !status.success());
    }
}
