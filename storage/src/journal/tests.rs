//! Journal tests with fault injection.

use super::StreamId;

mod behaviour;
mod crash;
mod damage;
mod format;
mod refusal;
mod workload;
