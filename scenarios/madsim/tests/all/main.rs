//! Tests on madsim: the `Env` contract suite, fault stories and determinism checks.

mod cluster;
mod contract;
mod fault;
mod leaks;
mod oracle;
mod planted;
mod stories;
mod verify;
mod work;
