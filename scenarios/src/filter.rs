//! Selects the lines that `cargo sim replay --trace` prints.

use clap::{Args, ValueEnum};
use mooseng_sim_cluster::trace::{Line, LineKind};
use mooseng_sim_machine::SimEvent;
use mooseng_sim_plan::NodeName;

/// A line must match every option that is given. A violation always matches.
#[derive(Args, Clone, Debug)]
pub struct TraceFilter {
    /// Trace only these nodes, such as meta-1,client-2, and the faults between nodes.
    #[arg(long, value_delimiter = ',', requires = "trace")]
    node: Vec<NodeName>,
    /// Trace only these kinds of events.
    #[arg(long, value_delimiter = ',', requires = "trace")]
    kind: Vec<TraceKind>,
    /// Trace from this simulated time on.
    #[arg(long, value_name = "SECONDS", requires = "trace")]
    since: Option<f64>,
    /// Trace up to this simulated time.
    #[arg(long, value_name = "SECONDS", requires = "trace")]
    until: Option<f64>,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum TraceKind {
    /// The clients' requests and file operations.
    Call,
    /// What the nodes report: votes, elections, applied entries and notes.
    State,
    /// Faults, and processes that start or stop.
    Fault,
    /// Frames and connections.
    Network,
    /// Disk operations.
    Disk,
}

impl TraceFilter {
    pub fn matches(&self, line: &Line) -> bool {
        let kind = match &line.what {
            LineKind::Violation(_) => return true,
            LineKind::Called { .. } | LineKind::Ended { .. } | LineKind::File { .. } => TraceKind::Call,
            LineKind::Event(event) => match event {
                SimEvent::Logic(_) | SimEvent::Poll { .. } | SimEvent::Timer => TraceKind::State,
                SimEvent::Machine(_) => TraceKind::Fault,
                SimEvent::Sent { .. } | SimEvent::Delivered { .. } | SimEvent::Connection { .. } => {
                    TraceKind::Network
                }
                SimEvent::DiskBegun { .. } | SimEvent::DiskDone { .. } => TraceKind::Disk,
            },
        };
        // The trace prints whole microseconds, so a time copied from it matches its line.
        let seconds = (line.at.as_nanos() / 1_000) as f64 / 1e6;
        (self.kind.is_empty() || self.kind.contains(&kind))
            && (self.node.is_empty() || line.who.is_none_or(|who| self.node.contains(&who)))
            && self.since.is_none_or(|since| seconds >= since)
            && self.until.is_none_or(|until| seconds <= until)
    }
}
