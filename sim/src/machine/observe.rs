//! Events reported to observers: those noted by the code under test, and those of the simulated machine.

use super::control::Control;
use super::fault::Fault;
use super::node::NodeId;
use super::trigger::Trigger;
use mooseng_core::event::Event;
use mooseng_core::time::Instant;

/// An event with its true time and node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Observation {
    pub time: Instant,
    pub node: Option<NodeId>,
    pub event: Observed,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Observed {
    Logic(Event),
    Machine(MachineEvent),
}

/// An event of the simulated machine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MachineEvent {
    /// The process started. Incarnations count from 1.
    Booted {
        incarnation: u32,
    },
    /// Its power failed.
    Crashed,
    /// Its process was killed.
    Killed,
    /// Its server stopped itself, for this reason.
    Halted {
        reason: String,
    },
    /// The process's main task returned.
    Finished,
    Paused,
    Resumed,
    Suspended,
    Woke,
    /// A fault was injected.
    Fault(Fault),
    /// A fault with a duration is over.
    FaultOver(Fault),
    /// A pending fault took effect.
    Struck {
        kind: &'static str,
        what: String,
    },
    /// A trigger fired.
    Triggered(Trigger),
    /// All links, clocks and disks work again.
    Healed,
}

/// Called synchronously for every observation, before any task continues. It may inject faults and arm
/// triggers through the `Control`.
pub type Observer = Box<dyn FnMut(&Observation, &Control) + Send>;
