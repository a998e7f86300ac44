//! A generic process supervisor: starts a set of processes, restarts those that exit, and stops them
//! together.

use super::logs;
use crate::cli::process::open_log;
use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures::channel::oneshot;
use futures::future::{Either, select};
use futures::{Stream, StreamExt, stream};
use mooseng_machine::stderr;
use rustix::fd::OwnedFd;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::pin::pin;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// How to start a process.
#[derive(Clone, Debug)]
pub(in crate::cli) struct ProcessSpec {
    pub(in crate::cli) name: String,
    pub(in crate::cli) program: PathBuf,
    pub(in crate::cli) arguments: Vec<OsString>,
    /// Standard error is appended to this file, or else is that of the supervisor.
    pub(in crate::cli) log: Option<PathBuf>,
    /// The process depends on the others, so it is stopped before them.
    pub(in crate::cli) stop_first: bool,
    /// The others can run without this process. It is not restarted after a clean exit. After failures it is
    /// restarted with exponential backoff, and finally abandoned.
    pub(in crate::cli) optional: bool,
}

impl ProcessSpec {
    /// The end of a message about the process.
    fn log_hint(&self) -> String {
        self.log.as_ref().map(|log| format!("; see {}", log.display())).unwrap_or_default()
    }
}

/// The longest pause is 64 times the first.
const PAUSE_DOUBLINGS_MAX: u32 = 6;

#[derive(Clone, Copy, Debug)]
pub(in crate::cli) struct SupervisorConfig {
    /// Delay before restarting a process.
    pub(super) pause: Duration,
    /// A process is abandoned after this many consecutive exits without running for `stable_after`. Unless it
    /// is optional, all others are then stopped.
    pub(super) exits_max: u32,
    pub(super) stable_after: Duration,
    /// How long to wait for a process to exit after a signal.
    pub(super) stop_timeout: Duration,
    /// How often to check logs against `log_bytes_max`. The rotated log has the same size limit.
    pub(super) rotate_every: Duration,
    pub(super) log_bytes_max: u64,
}

impl Default for SupervisorConfig {
    fn default() -> Self {
        Self {
            pause: Duration::from_millis(500),
            exits_max: 10,
            stable_after: Duration::from_secs(10),
            stop_timeout: Duration::from_secs(5),
            rotate_every: Duration::from_secs(5),
            log_bytes_max: 16 << 20,
        }
    }
}

/// Kills the processes whose names have this prefix and leaves them down, or starts them again.
pub(super) struct Switch {
    pub(super) prefix: String,
    pub(super) is_on: bool,
    pub(super) done: oneshot::Sender<()>,
}

struct Supervised {
    spec: ProcessSpec,
    /// Set while the process runs. Unlike a PID, a pidfd never refers to another process.
    pidfd: Option<OwnedFd>,
    started: Instant,
    exits: u32,
    /// Set while the process waits to be started.
    start_at: Option<Instant>,
    is_on: bool,
}

pub(in crate::cli) struct Supervisor {
    children: Vec<Supervised>,
    config: SupervisorConfig,
    exit_receiver: UnboundedReceiver<(usize, ExitStatus)>,
    exit_sender: UnboundedSender<(usize, ExitStatus)>,
}

impl Supervisor {
    pub(in crate::cli) fn new(children: Vec<ProcessSpec>, config: SupervisorConfig) -> Self {
        let (exit_sender, exit_receiver) = unbounded();
        let now = Instant::now();
        let children = children.into_iter().map(|spec| Supervised {
            spec,
            pidfd: None,
            started: now,
            exits: 0,
            start_at: Some(now),
            is_on: true,
        });
        Self { children: children.collect(), config, exit_receiver, exit_sender }
    }

    /// Supervises until `stop` resolves or a required process keeps failing. Stops all processes before
    /// returning.
    pub(in crate::cli) async fn run(self, stop: impl Future<Output = ()>) -> Result<(), String> {
        self.run_switched(stop, stream::empty()).await
    }

    pub(super) async fn run_switched(
        mut self,
        stop: impl Future<Output = ()>,
        switches: impl Stream<Item = Switch> + Unpin,
    ) -> Result<(), String> {
        let result = match select(pin!(stop), pin!(self.follow(switches))).await {
            Either::Left(((), _)) => Ok(()),
            Either::Right((why, _)) => Err(why),
        };
        self.stop_matching(|spec| spec.stop_first).await;
        self.stop_matching(|_| true).await;
        result
    }

    async fn follow(&mut self, mut switches: impl Stream<Item = Switch> + Unpin) -> String {
        loop {
            let switch = match select(switches.next(), pin!(self.supervise())).await {
                Either::Left((switch, _)) => switch,
                Either::Right((why, _)) => return why,
            };
            match switch {
                Some(switch) => self.switch(switch),
                None => return self.supervise().await,
            }
        }
    }

    fn switch(&mut self, Switch { prefix, is_on, done }: Switch) {
        for running in self.children.iter_mut().filter(|running| running.spec.name.starts_with(&prefix)) {
            running.is_on = is_on;
            running.exits = 0;
            running.start_at = (is_on && running.pidfd.is_none()).then(Instant::now);
            if !is_on && let Some(pidfd) = &running.pidfd {
                // Fails if the process has already exited, which is fine.
                let _ = pidfd_send_signal(pidfd, Signal::KILL);
            }
        }
        let _ = done.send(());
    }

    /// Returns only on a fatal error.
    async fn supervise(&mut self) -> String {
        let mut rotate_at = Instant::now();
        loop {
            if let Err(why) = self.start_due() {
                return why;
            }
            if rotate_at <= Instant::now() {
                rotate_at = Instant::now() + self.config.rotate_every;
                self.rotate_logs();
            }
            let next = self.children.iter().filter_map(|running| running.start_at).min();
            let next = next.map_or(rotate_at, |next| next.min(rotate_at));
            let exit = match select(self.exit_receiver.next(), pin!(sleep_until(next))).await {
                Either::Left((exit, _)) => exit,
                Either::Right(((), _)) => None,
            };
            if let Some((index, status)) = exit
                && let Err(why) = self.on_exit(index, status)
            {
                return why;
            }
        }
    }

    /// A failed rotation is reported but does not stop the process.
    fn rotate_logs(&self) {
        for running in &self.children {
            let ProcessSpec { name, log: Some(log), .. } = &running.spec else { continue };
            if let Err(error) = logs::rotate(log, self.config.log_bytes_max) {
                stderr::log(format_args!("{name}: cannot rotate log {}: {error}", log.display()));
            }
        }
    }

    fn start_due(&mut self) -> Result<(), String> {
        let now = Instant::now();
        for index in 0..self.children.len() {
            if self.children[index].start_at.is_some_and(|start_at| start_at <= now) {
                self.start(index)?;
            }
        }
        Ok(())
    }

    fn start(&mut self, index: usize) -> Result<(), String> {
        let running = &mut self.children[index];
        let ProcessSpec { name, program, arguments, log, .. } = &running.spec;
        let failed =
            |error: std::io::Error| format!("{name} cannot be started: {}: {error}", program.display());
        let mut command = Command::new(program);
        command.args(arguments).stdin(Stdio::null()).stdout(Stdio::null());
        if let Some(log) = log {
            logs::protect(log);
            let failed = |error| format!("{name} cannot be started: log {}: {error}", log.display());
            command.stderr(open_log(log).map_err(failed)?);
        }
        // Use a separate process group, so that Ctrl-C reaches only the supervisor, which controls the stop
        // order.
        command.process_group(0);
        let mut child = command.spawn().map_err(failed)?;
        let pid = Pid::from_child(&child);
        running.pidfd = Some(pidfd_open(pid, PidfdFlags::empty()).map_err(|error| failed(error.into()))?);
        running.started = Instant::now();
        running.start_at = None;
        let exit_sender = self.exit_sender.clone();
        std::thread::spawn(move || {
            if let Ok(status) = child.wait() {
                // Fails only if the supervisor is gone.
                let _ = exit_sender.unbounded_send((index, status));
            }
        });
        Ok(())
    }

    fn on_exit(&mut self, index: usize, status: ExitStatus) -> Result<(), String> {
        let SupervisorConfig { pause, exits_max, stable_after, .. } = self.config;
        let running = &mut self.children[index];
        let name = &running.spec.name;
        let hint = running.spec.log_hint();
        running.pidfd = None;
        if !running.is_on {
            return Ok(());
        }
        if running.spec.optional && status.success() {
            stderr::log(format_args!("{name} exited and stays down until the cluster restarts"));
            return Ok(());
        }
        running.exits = if running.started.elapsed() >= stable_after { 1 } else { running.exits + 1 };
        let exits = running.exits;
        if exits >= exits_max && running.spec.optional {
            stderr::log(format_args!(
                "{name} exited {exits} times in a row ({status}) and will not be restarted{hint}"
            ));
            return Ok(());
        }
        if exits >= exits_max {
            return Err(format!("{name} exited {exits} times in a row ({status}){hint}"));
        }
        stderr::log(format_args!("{name} exited ({status}), restarting{hint}"));
        let doublings =
            if running.spec.optional { exits.saturating_sub(1).min(PAUSE_DOUBLINGS_MAX) } else { 0 };
        running.start_at = Some(Instant::now() + pause * (1 << doublings));
        Ok(())
    }

    /// Sends SIGTERM to the selected processes, then SIGKILL after `stop_timeout`.
    async fn stop_matching(&mut self, selected: impl Fn(&ProcessSpec) -> bool) {
        for signal in [Signal::TERM, Signal::KILL] {
            let matching = self.children.iter().filter(|running| selected(&running.spec));
            for pidfd in matching.filter_map(|running| running.pidfd.as_ref()) {
                // Fails if the process has already exited, which is fine.
                let _ = pidfd_send_signal(pidfd, signal);
            }
            let gone = async {
                while self.children.iter().any(|running| selected(&running.spec) && running.pidfd.is_some()) {
                    if let Some((index, _)) = self.exit_receiver.next().await {
                        self.children[index].pidfd = None;
                    }
                }
            };
            if timeout(self.config.stop_timeout, gone).await.is_ok() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests;
