//! Harness for the single-disk searches. Boots a node three times and cuts power after each incarnation, in
//! addition to the injected fault. Independent of the data that the node stores.

use mooseng_core::env::Env;
use mooseng_sim_machine::{Fault, MachineConfig, NodeConfig, NodeId, OperationKind, Sim, Timing, Trigger};
use std::future::Future;
use std::time::Duration;

pub(super) const NODE: &str = "disk";
const UPTIME: Duration = Duration::from_secs(5);
pub(super) const MIDWAY: Duration = Duration::from_secs(1);
const INCARNATIONS: u32 = 3;
const KINDS: [OperationKind; 4] =
    [OperationKind::Write, OperationKind::Sync, OperationKind::SyncDir, OperationKind::Names];
const TIMINGS: [Timing; 3] = [Timing::Before, Timing::During, Timing::After];

/// The disk operation at which a fault is injected, counted across incarnations.
#[derive(Clone, Copy, Debug)]
pub(super) struct FaultPoint {
    pub(super) kind: OperationKind,
    pub(super) count: u32,
    pub(super) timing: Timing,
}

/// A simulation with a single node.
pub(super) struct Harness {
    sim: Sim,
    node: NodeId,
    /// Faults to apply at `MIDWAY` in the first incarnation.
    pub(super) midway: Vec<Fault>,
}

impl Harness {
    /// Creates the node and formats its disk.
    pub(super) fn begin<F, T, E>(seed: u64, format: impl FnOnce(Env) -> F) -> Result<Self, String>
    where
        F: Future<Output = Result<T, E>> + Send + 'static,
        T: Send + 'static,
        E: std::fmt::Display + Send + 'static,
    {
        let mut sim = Sim::new(seed, MachineConfig::calm());
        let node = sim.add_node(NODE, NodeConfig::default());
        let formatted = sim.run_process(node, UPTIME, format);
        formatted.ok_or("formatting timed out")?.map_err(|error| format!("formatting: {error}"))?;
        Ok(Self { sim, node, midway: Vec::new() })
    }

    pub(super) fn power_cut() -> Fault {
        Fault::Crash { node: NODE.to_owned(), restart_ms: None }
    }

    pub(super) fn inject_at(&mut self, point: FaultPoint, fault: Fault) -> Result<(), String> {
        let FaultPoint { kind, count, timing } = point;
        let (node, prefix) = (NODE.to_owned(), String::new());
        let trigger = Trigger { node, kind, count, timing, prefix, faults: vec![fault] };
        self.sim.arm(trigger).map_err(|error| error.to_string())
    }

    /// Runs `program` once per incarnation, and calls `failure` after each run to collect its error.
    pub(super) fn run<F>(
        &mut self,
        program: impl Fn(Env) -> F + Clone + Send + Sync + 'static,
        failure: impl Fn() -> Option<String>,
    ) -> Result<(), String>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        for _ in 0..INCARNATIONS {
            self.sim.boot(self.node, program.clone());
            self.sim.run_for(MIDWAY);
            for fault in std::mem::take(&mut self.midway) {
                self.sim.apply(&fault).map_err(|error| error.to_string())?;
            }
            self.sim.run_for(UPTIME.saturating_sub(MIDWAY));
            if let Some(reason) = self.sim.halted(self.node) {
                return Err(format!("the server halted: {reason}"));
            }
            failure().map_or(Ok(()), Err)?;
            self.sim.apply(&Self::power_cut()).map_err(|error| error.to_string())?;
            self.sim.run_for(Duration::from_millis(1));
        }
        Ok(())
    }

    /// Number of operations of this kind across all incarnations.
    pub(super) fn count(&self, kind: OperationKind) -> u32 {
        self.sim.counts(self.node).of(kind) as u32
    }

    /// The points before, during and after each disk operation of all incarnations.
    pub(super) fn fault_points(&self) -> Vec<FaultPoint> {
        let of_kind = |kind| (1..=self.count(kind)).map(move |count| (kind, count));
        let operations = KINDS.into_iter().flat_map(of_kind);
        operations
            .flat_map(|(kind, count)| TIMINGS.map(|timing| FaultPoint { kind, count, timing }))
            .collect()
    }
}
