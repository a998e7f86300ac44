//! Runs a driver as one future beside the machine. It calls from a client node whose clock is exact.

use crate::{Checked, StepLog, Trial, ensure};
use futures::task::{ArcWake, waker};
use mooseng_core::env::{Address, Env, sleep};
use mooseng_core::random::{self, Rng};
use mooseng_core::time::Instant;
use mooseng_net::rpc::{self, Handler};
use mooseng_sim_machine::{Control, Fault, MachineConfig, NanosRange};
use mooseng_sim_plan::NodeName;
use rand_chacha::ChaCha8Rng;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

/// Enough time for a few calls and disk operations.
pub(super) const SLACK: Duration = ms(10);
const RUN_MAX: Duration = Duration::from_secs(600);

pub(super) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A fast machine without faults of its own, on which the models can predict times.
pub(super) fn machine(_: &mut ChaCha8Rng) -> MachineConfig {
    let mut config = MachineConfig::calm();
    config.clock.drift_ppm_max = 0;
    config.clock.uptime_ns = NanosRange::new(0, 0);
    config.disk.late_ns = 1_000_000;
    config
}

pub(super) struct Driver {
    pub(super) env: Env,
    pub(super) control: Control,
    pub(super) log: StepLog,
    pub(super) rng: ChaCha8Rng,
}

impl Driver {
    pub(super) fn new(trial: &mut Trial) -> Self {
        let (env, rng) =
            (idle_node(trial, NodeName::Client(1)), random::stream(trial.rng.word(), "driver", 0, 0));
        Self { env, control: trial.sim.control().clone(), log: trial.log.clone(), rng }
    }

    pub(super) fn now(&self) -> Instant {
        self.env.clock().now()
    }

    pub(super) async fn sleep(&self, wait: Duration) {
        sleep(&self.env, wait).await;
    }

    pub(super) fn apply(&self, fault: Fault) {
        self.control.apply(&fault).expect("the node was added");
    }

    pub(super) fn one_in(&mut self, count: u64) -> bool {
        self.rng.below(count) == 0
    }

    pub(super) fn below(&mut self, bound: usize) -> usize {
        self.rng.below(bound as u64) as usize
    }

    pub(super) fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        self.rng.pick(items).clone()
    }
}

pub(super) fn idle_node(trial: &mut Trial, name: NodeName) -> Env {
    let node = trial.add_node(name);
    trial.sim.boot_idle(node);
    trial.sim.env(node)
}

pub(super) async fn serve(env: Env, address: Address, handler: impl Handler) {
    let listener = env.net().listen(&address).await.expect("the address is free");
    let config = rpc::ServerConfig::default();
    rpc::serve(env, listener, handler, config, rpc::Admission::new(&config)).await;
}

/// The reply of a modelled server to a call that the component never makes.
pub(super) fn unsupported<T>() -> Result<T, rpc::Status> {
    Err(rpc::Status::new(rpc::Code::Unimplemented, "not modelled"))
}

#[derive(Default)]
struct WakeFlag(AtomicBool);

impl ArcWake for WakeFlag {
    fn wake_by_ref(flag: &Arc<Self>) {
        flag.0.store(true, Ordering::Relaxed);
    }
}

/// Runs the machine until `steps` ends. Unlike a task, it may borrow.
pub(super) fn drive(trial: &mut Trial, steps: impl Future<Output = Checked>) -> Checked {
    let flag = Arc::new(WakeFlag::default());
    let (waker, mut steps) = (waker(flag.clone()), pin!(steps));
    loop {
        if let Poll::Ready(result) = steps.as_mut().poll(&mut Context::from_waker(&waker)) {
            return result;
        }
        trial.sim.run_while(Instant::ZERO + RUN_MAX, || !flag.0.load(Ordering::Relaxed));
        trial.log.checked()?;
        ensure!(flag.0.swap(false, Ordering::Relaxed), "the last step never ends");
    }
}
