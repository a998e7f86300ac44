//! Keeps totals and quotas in force across groups.

pub(crate) mod allowances;
pub(crate) mod borders;
mod owners;
