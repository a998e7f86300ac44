//! Keeps totals and quotas in force across groups.

pub(crate) mod allowances;
pub(crate) mod borders;
mod owners;

pub(crate) use borders::{Announce, Deliver, Vacate};
pub(crate) use owners::{ExchangeCaps, ListOwners};

use crate::groups::Leaders;
use std::sync::Arc;

/// Exchanges totals, allowances and caps with the other leaders.
#[derive(Clone)]
pub(crate) struct Quotas {
    pub(crate) leaders: Arc<Leaders>,
}
