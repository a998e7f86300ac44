//! The scenario `hosts`: one host founds a cluster, and the others join it with tokens, under faults. Then an
//! operator replaces, removes and moves hosts, while thieves try tokens and certificates are renewed. At the
//! end, the whole cluster is off for months, or the operator replaces its CA.
//!
//! Host N runs on the nodes `meta-N` and `chunk-N`. The operator and the thieves run on `client-1`.

mod actions;
mod faults;
mod groups;
mod host;
mod model;
mod outage;
mod rotation;
mod thieves;

use crate::machine::{Fault, NodeConfig, NodeId, Sim, Simulated};
use crate::oracle::Violation;
use crate::plan::{NodeName, Plan, WIRE_VERSION};
use crate::run::{Report, RunOptions, RunTrace, shortened};
use crate::trace::TraceRecorder;
use crate::{lock, panic};
use host::Host;
use model::Model;
use mooseng_core::env::{Address, Authority, Clock, Env, Net};
use mooseng_core::identity::{CertificateAuthority, Claims, Principal, Validity};
use mooseng_core::random;
use mooseng_core::time::Instant;
use mooseng_meta::group::handle::GroupView;
use mooseng_meta::state::State;
use mooseng_net::hosts::LeaderRoute;
use mooseng_net::rpc::ChannelConfig;
use rand_chacha::ChaCha8Rng;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Max time for one step of the operator, under faults.
const STEP_MAX: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

type Shared<T> = Arc<Mutex<T>>;
type Checked<T = ()> = Result<T, Violation>;

struct HostsRun<'a> {
    plan: &'a Plan,
    sim: Sim,
    rng: ChaCha8Rng,
    model: Shared<Model>,
    hosts: Vec<Host>,
    /// How many of them have been started.
    started: usize,
    /// How many groups are ready.
    groups: u64,
    client: NodeId,
    /// Set once the cluster is founded.
    authority: Option<CertificateAuthority>,
}

/// Runs a plan under one schedule.
pub(crate) fn run(plan: &Plan, schedule: u64, options: &RunOptions) -> Report {
    let mut sim = Sim::with_schedule(plan.seed, schedule, plan.machine.clone());
    if options.trace {
        sim.record();
    }
    let model = Arc::new(Mutex::new(Model::new(plan)));
    let mut rng = random::stream(plan.seed, "hosts: operator", 0, 0);
    let count = plan.topology.servers + plan.topology.spares;
    let hosts = (1..=count).map(|number| Host::install(&mut sim, number, &model, &mut rng)).collect();
    let client = sim.add_node(&NodeName::Client(1).to_string(), NodeConfig { wire_version: WIRE_VERSION });
    let mut run = HostsRun { plan, sim, rng, model, hosts, started: 0, groups: 1, client, authority: None };
    let failure = match panic::catch(|| run.execute()) {
        Ok(result) => result.err(),
        Err(message) => Some(Violation { at: run.sim.now(), ..Violation::panic(message) }),
    };
    let report = run.report(failure.map(shortened), options);
    // Destructors may panic on what a first panic left behind.
    let _ = panic::catch(|| drop(run));
    report
}

impl HostsRun<'_> {
    /// Fails if an oracle has found a violation.
    fn checked(&self) -> Checked {
        lock(&self.model).violation.clone().map_or(Ok(()), Err)
    }

    fn ensure(&self, holds: bool, oracle: &'static str, what: impl FnOnce() -> String) -> Checked {
        lock(&self.model).ensure(holds, oracle, self.sim.now(), what);
        self.checked()
    }

    fn pause(&mut self, span: Duration) -> Checked {
        self.sim.run_for(span);
        self.checked()
    }

    /// Waits until `check` succeeds. Its error says what is missing.
    fn wait<T>(&mut self, check: impl FnMut(&mut Self) -> Result<T, String>) -> Checked<T> {
        self.wait_as("progress", check)
    }

    fn wait_as<T>(
        &mut self,
        oracle: &'static str,
        mut check: impl FnMut(&mut Self) -> Result<T, String>,
    ) -> Checked<T> {
        let latest = self.sim.now() + STEP_MAX;
        loop {
            match check(self) {
                Ok(value) => return self.checked().map(|()| value),
                Err(what) => self.ensure(self.sim.now() < latest, oracle, || what)?,
            }
            self.pause(POLL_INTERVAL)?;
        }
    }

    /// The view and state of the newest leader.
    fn leader(&mut self) -> Result<(GroupView, State), String> {
        let node = lock(&self.model).leader.filter(|node| self.sim.is_up(*node));
        let host = self.hosts.iter().find(|host| Some(host.meta) == node);
        let (node, handle) =
            host.and_then(|host| Some((host.meta, host.files().handle.clone()?))).ok_or("no leader")?;
        let copy = self.sim.run(node, POLL_INTERVAL, async move { handle.copy().await });
        let (view, state) = copy.and_then(Result::ok).ok_or("the leader does not reply")?;
        if view.leader.as_ref().map(|(leader, _)| *leader) != view.answer.replica
            || view.applied < view.answer.end.index
        {
            return Err("no leader has applied its whole log".into());
        }
        for view in self.other_leaders().values().chain([&view]) {
            lock(&self.model).check_leader(view, &state, self.sim.now());
        }
        Ok((view, state))
    }

    /// A program on the client's node, with a new certificate for this principal.
    fn acting_as(&self, principal: Principal) -> Env {
        let env = self.sim.env(self.client).without_credential();
        let validity = Validity::starting(env.clock().wall(), Duration::from_secs(3_600));
        let authority = self.authority.as_ref().expect("the cluster is founded");
        let credential = env.authority().issue(authority, &Claims { principal, validity, serial: 1 });
        env.net().adopt(&credential.expect("the CA is valid")).expect("the credential is valid");
        env
    }

    fn operator(&self) -> Env {
        self.acting_as("operator/root".parse().expect("a valid name"))
    }

    fn addresses(&self) -> Vec<Address> {
        self.hosts.iter().filter(|host| host.is_metadata_member()).map(Host::address).collect()
    }

    fn route(&self, env: &Env, timeout: Duration) -> LeaderRoute {
        LeaderRoute::new(env, self.addresses(), ChannelConfig::default(), timeout)
    }

    /// Runs a task on the client's node. It must end within `STEP_MAX`.
    fn finish<T: Send + 'static>(&mut self, task: impl Future<Output = T> + Send + 'static) -> Checked<T> {
        let result = self.sim.run(self.client, 2 * STEP_MAX, task).expect("every call has a timeout");
        self.checked().map(|()| result)
    }

    fn inject(&self, fault: &Fault) {
        self.sim.apply(fault).expect("the node was added");
    }

    fn report(&mut self, failure: Option<Violation>, options: &RunOptions) -> Report {
        let stats = self.sim.take_stats();
        let trace = options.trace.then(|| self.trace(failure.as_ref()));
        let model = lock(&self.model);
        let faults = stats.faults.iter().map(|(kind, count)| (*kind, count.struck));
        Report {
            failure,
            operations: model.enrolments,
            acknowledged: model.enrolments,
            faults: faults.filter(|(_, struck)| *struck > 0).collect(),
            elections: model.elections(),
            simulated: self.sim.now().since(Instant::ZERO),
            events: stats.polls + stats.events,
            trace_hash: self.sim.trace_hash(),
            trace,
            ..Report::default()
        }
    }

    fn trace(&mut self, failure: Option<&Violation>) -> RunTrace {
        let (lines, mut recorder) = (self.sim.take_lines(), TraceRecorder::default());
        let name = |node| self.sim.name(node).parse().expect("a node's name");
        recorder.machine(&lines, name);
        failure.into_iter().for_each(|failure| recorder.violation(failure));
        RunTrace {
            history: Default::default(),
            members: (0..=self.client.0).map(NodeId).map(name).collect(),
            lines: recorder.finish(),
            turns: lines.iter().map(ToString::to_string).collect(),
            end: self.sim.now(),
        }
    }
}
