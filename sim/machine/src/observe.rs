//! Everything that happens in a simulation. Observers, the trace and the timeline all use these events.

use super::control::Control;
use super::fault::Fault;
use super::node::NodeId;
use super::trigger::Trigger;
use mooseng_core::event::Event;
use mooseng_core::time::Instant;
use std::fmt;

/// An event with its true time and node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TimedEvent {
    pub time: Instant,
    pub node: Option<NodeId>,
    pub event: SimEvent,
}

/// An event on one node. `Node` identifies its peer. Observers receive only `Logic` and `Machine`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SimEvent<Node = NodeId> {
    /// The code under test reported a state change.
    Logic(Event),
    /// A process started or stopped, or a fault began or ended.
    Machine(MachineEvent),
    /// The executor polled a task.
    Poll { task: &'static str },
    /// A timer expired.
    Timer,
    /// The node sent a frame. `serial` numbers the frames on this link and matches `Delivered`.
    Sent { target: Node, serial: u64, bytes: u64 },
    /// A frame from `source` arrived.
    Delivered { source: Node, serial: u64 },
    /// A connection to `peer` changed state.
    Connection { what: &'static str, peer: Node },
    /// A disk operation began.
    DiskBegun { what: &'static str, path: String, offset: u64, bytes: u64 },
    /// A disk operation completed or failed.
    DiskDone { what: &'static str, error: Option<String> },
}

impl SimEvent {
    /// Replaces the peer's id with its name.
    pub fn with_names<Name>(self, name: impl Fn(NodeId) -> Name) -> SimEvent<Name> {
        match self {
            Self::Logic(event) => SimEvent::Logic(event),
            Self::Machine(event) => SimEvent::Machine(event),
            Self::Poll { task } => SimEvent::Poll { task },
            Self::Timer => SimEvent::Timer,
            Self::Sent { target, serial, bytes } => SimEvent::Sent { target: name(target), serial, bytes },
            Self::Delivered { source, serial } => SimEvent::Delivered { source: name(source), serial },
            Self::Connection { what, peer } => SimEvent::Connection { what, peer: name(peer) },
            Self::DiskBegun { what, path, offset, bytes } => {
                SimEvent::DiskBegun { what, path, offset, bytes }
            }
            Self::DiskDone { what, error } => SimEvent::DiskDone { what, error },
        }
    }
}

/// Prints every field of `Logic` and `Machine`, so that two runs can be compared.
impl<Node: fmt::Display> fmt::Display for SimEvent<Node> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Logic(event) => write!(f, "{event:?}"),
            Self::Machine(event) => write!(f, "{event:?}"),
            Self::Poll { task } => write!(f, "poll {task}"),
            Self::Timer => write!(f, "timer"),
            Self::Sent { target, serial, bytes } => write!(f, "-> {target} #{serial}, {bytes} bytes"),
            Self::Delivered { source, serial } => write!(f, "<- {source} #{serial}"),
            Self::Connection { what, peer } => write!(f, "{what} ({peer})"),
            Self::DiskBegun { what, path, offset: 0, bytes: 0 } => write!(f, "{what} {path}"),
            Self::DiskBegun { what, path, offset, bytes } => {
                write!(f, "{what} {path} at {offset}, {bytes} bytes")
            }
            Self::DiskDone { what, error: None } => write!(f, "{what} done"),
            Self::DiskDone { what, error: Some(error) } => write!(f, "{what} failed: {error}"),
        }
    }
}

/// An event of the simulated machine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MachineEvent {
    /// The process started. Incarnations count from 1.
    Booted { incarnation: u32 },
    /// Its power failed.
    Crashed,
    /// Its process was killed.
    Killed,
    /// Its server stopped itself, for this reason.
    Halted { reason: String },
    /// The process's main task returned.
    Finished,
    /// A `Pause` fault began.
    Paused,
    /// A `Pause` fault ended.
    Resumed,
    /// A `Suspend` fault began.
    Suspended,
    /// A `Suspend` fault ended.
    Woke,
    /// A fault was injected.
    Fault(Fault),
    /// A fault with a duration is over.
    FaultOver(Fault),
    /// A pending fault took effect.
    Struck { kind: &'static str, what: String },
    /// A trigger fired.
    Triggered(Trigger),
    /// The node is the first of the run to reach this probe. Reported only after [`super::Sim::report_probes`].
    Probe(&'static str),
    /// All links, clocks and disks work again.
    Healed,
}

/// Called synchronously for every observed event, before any task continues. It may inject faults and arm
/// triggers through the `Control`.
pub type Observer = Box<dyn FnMut(&TimedEvent, &Control) + Send>;
