//! What the state knows about chunk servers, and what the operator has ordered for them.

pub(crate) mod buckets;
pub(crate) mod class_check;
pub(crate) mod domains;
pub(crate) mod mode;
pub(crate) mod mode_command;
pub(crate) mod part_index;
mod pools;
pub(crate) mod rebalance;
pub(crate) mod rebalance_command;
pub(crate) mod record;
pub(crate) mod set_mode;
