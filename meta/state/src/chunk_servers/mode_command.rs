//! The commands that label, drain, maintain and retire a chunk server, and their encoding.

use crate::{Maintenance, fields};
use mooseng_core::label::Labels;
use mooseng_core::setting::Drain;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ModeChange {
    /// Replaces the operator's labels.
    Label(Labels),
    Drain(Drain),
    /// Starts a maintenance period, in place of an earlier one. 0 ends it.
    Maintain {
        duration_ms: u64,
    },
    /// Shortens the maintenance period to `left_ms`, if it still counts from the log index `since`.
    CountDown(Maintenance),
    /// Retires a draining server. The leader found that safe in the state at the log index `checked`. Refused if the
    /// server has got a part since, or another one was retired.
    Retire {
        checked: u64,
    },
    RetireByForce,
    /// Refuses new parts on the server, while all groups are checked for its retirement. `since` is the log index of
    /// the root group's own `Seal`, in which it is 0.
    Seal {
        since: u64,
    },
    /// Ends a seal that began at or before this log index of the root group. A `Retire` that relies on it fails.
    Unseal {
        map_index: u64,
    },
}

fields!(enum ModeChange {
    1 => Label(labels),
    2 => Drain(drain),
    3 => Maintain { duration_ms },
    4 => CountDown(period),
    5 => Retire { checked },
    6 => RetireByForce,
    7 => Seal { since },
    8 => Unseal { map_index },
});
