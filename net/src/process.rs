//! A server's side of an upgrade: it reports its build, and asks the leader for permission to restart. Metadata
//! servers and chunk servers share this. The leader's rules are in `meta/maintenance/src/upgrade/`.

mod gate;

pub use gate::PERMIT_WINDOW;

use crate::diagnostics::Diagnostics;
use crate::proto::cluster::{DiskReport, DiskState};
use crate::proto::level::Levels;
use crate::proto::upgrade::{
    AskRestartRequest, DescribeProcessRequest, PermitRestartReply, PermitRestartRequest, ProcessReport,
    SurveyId, UpgradeClient,
};
use crate::rpc::{Channels, Code, Status};
use futures::channel::oneshot;
use futures::future::join_all;
use gate::RestartGate;
use mooseng_core::env::{Address, Env};
use mooseng_core::level::{Level, LevelRange};
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use std::sync::Arc;
use std::time::Duration;

/// Max disks of one chunk server.
pub const DISKS_MAX: usize = 128;
/// Max length of the reason that a chunk server reports for a failed disk.
pub const FAULT_BYTES_MAX: usize = 512;
/// How often a server repeats its request. A new leader knows nothing of earlier ones.
const ASK_INTERVAL: Duration = Duration::from_millis(500);

/// What a server reports about its process.
#[derive(Clone, Debug, Default)]
pub struct ProcessConfig {
    /// The name of the host, for operators.
    pub host: String,
    /// The path of the data directory, for operators.
    pub data_path: String,
    /// Tests widen this to play a newer build.
    pub levels: LevelRange,
    pub restart: Restart,
    pub diagnostics: Diagnostics,
}

impl ProcessConfig {
    /// The fields of a report that all servers have.
    pub fn describe(&self, request: DescribeProcessRequest, now: Instant) -> Result<ProcessReport, Status> {
        let gate = &mut self.restart.0.lock().gate;
        if request.survey.is_some_and(|survey| !gate.on_survey(order(survey), now)) {
            return Err(Status::new(Code::Unavailable, "a later survey has begun"));
        }
        Ok(ProcessReport {
            host: self.host.clone(),
            build: env!("CARGO_PKG_VERSION").to_owned(),
            levels: Some(self.levels.into()),
            next_levels: gate.next.map(Levels::from),
            permitted: gate.is_permitted,
            ..ProcessReport::default()
        })
    }

    /// Checks the level in a reply of the leader.
    pub fn check_cluster(&self, level: u32) -> Result<(), String> {
        Level::new(level).map_or(Ok(()), |level| self.levels.check("the cluster", level))
    }
}

fn order(survey: SurveyId) -> (u64, u64) {
    (survey.term, survey.number)
}

/// Connects a server with the owner of its process, which requests a restart and carries it out. Clones share their
/// state, so each process needs a new one.
#[derive(Clone, Debug, Default)]
pub struct Restart(Arc<Mutex<RestartState>>);

#[derive(Debug, Default)]
struct RestartState {
    gate: RestartGate,
    /// Dropped at each change of the gate. One each for the server and its owner.
    waiters: Vec<oneshot::Sender<()>>,
}

impl Restart {
    fn change<T>(&self, change: impl FnOnce(&mut RestartGate) -> T) -> T {
        let mut state = self.0.lock();
        let (result, waiters) = (change(&mut state.gate), std::mem::take(&mut state.waiters));
        drop(state);
        drop(waiters);
        result
    }

    async fn until(&self, holds: fn(&RestartGate) -> bool) {
        loop {
            let (waiter, changed) = oneshot::channel();
            {
                let mut state = self.0.lock();
                if holds(&state.gate) {
                    return;
                }
                state.waiters.retain(|waiter| !waiter.is_canceled());
                state.waiters.push(waiter);
            }
            let _ = changed.await;
        }
    }

    /// Requests a restart into a build with these levels. Replaces an earlier request; `None` withdraws it.
    pub fn request(&self, next: Option<LevelRange>) {
        self.change(|gate| gate.request(next));
    }

    /// Restarts without a permit, for a server that has no group left to harm.
    pub fn force(&self) {
        self.change(RestartGate::force);
    }

    pub fn is_requested(&self) -> bool {
        self.0.lock().gate.next.is_some()
    }

    /// Resolves when the leader has permitted the restart. The process must then stop at once.
    pub async fn permitted(&self) {
        self.until(|gate| gate.is_permitted).await;
    }

    pub fn on_permit(&self, request: PermitRestartRequest, now: Instant) -> PermitRestartReply {
        let accept = |survey| self.change(|gate| gate.on_permit(order(survey), now));
        PermitRestartReply { accepted: request.survey.is_some_and(accept) }
    }

    /// Once a restart is requested, keeps asking the metadata servers for it. Never returns.
    pub async fn ask<F: Future<Output = Vec<Address>>>(
        &self,
        env: &Env,
        channels: &Channels,
        servers: impl Fn() -> F,
    ) {
        loop {
            self.until(|gate| gate.next.is_some()).await;
            let deadline = env.clock().now() + ASK_INTERVAL;
            let ask = |address: Address| async move {
                UpgradeClient::new(channels.to(&address)).ask_restart(&AskRestartRequest {}, deadline).await
            };
            join_all(servers().await.into_iter().map(ask)).await;
            env.clock().sleep_until(deadline).await;
        }
    }
}

impl DiskReport {
    pub fn is_serving(&self) -> bool {
        self.condition.as_ref().is_some_and(|condition| condition.state() == DiskState::Serving)
    }
}

impl From<LevelRange> for Levels {
    fn from(range: LevelRange) -> Self {
        Self { oldest: range.oldest.get().into(), newest: range.newest.get().into() }
    }
}

impl Levels {
    pub fn contains(self, level: Level) -> bool {
        (self.oldest..=self.newest).contains(&level.get().into())
    }
}
