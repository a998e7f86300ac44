//! The merge rules of volumes, M1 to M9. They turn a change into edits of the tree that programs see.
//!
//! The tree is a function of the set of merged changes. This crate knows no slices, sessions or members.

mod attributes;
mod claims;
mod conflict_list;
mod copies;
mod describing;
mod directories;
mod edits;
mod forgetting;
mod links;
mod moves;
mod names;
mod order;
mod pass;
mod queries;
mod sweeps;
mod table;
#[cfg(test)]
mod tests;
mod unfinished;
mod validation;
mod versions;

pub use conflict_list::{conflict_of, conflicts, has_lost_against};
pub use describing::describe;
pub use forgetting::{can_forget, forget};
pub use queries::{
    collected_with, conflicts_count, has_contested, has_history, history_bytes, needs_version, on_collected,
    place, version,
};
pub use unfinished::{is_unfinished, resume};
pub use validation::validate;

use mooseng_core::id::{RegionId, VolumeId};
use mooseng_volume::{Change, TreeEdit, VolumeError, VolumeStore, malformed, require};
use pass::Pass;
use std::collections::BTreeMap;

type Result<T, E = VolumeError> = std::result::Result<T, E>;

/// The usual [`Context::work_max`].
pub const PASS_WORK_MAX: u64 = 4_096;

pub struct Context<'a> {
    pub volume: VolumeId,
    /// Only a convergent volume has concurrent changes.
    pub keeps_history: bool,
    pub region_names: &'a BTreeMap<RegionId, String>,
    /// A merge that unites or separates directories pauses when it has read this many records.
    pub work_max: u64,
}

#[derive(Default, Debug)]
pub struct Merged {
    pub edits: Vec<TreeEdit>,
    /// The number of records read.
    pub work: u64,
}

/// Records a change of this region, whose steps the tree shows already. It needs edits only if [`has_contested`].
pub fn record(store: &mut dyn VolumeStore, context: &Context<'_>, change: &Change) -> Result<Merged> {
    let mut pass = Pass::new(store, context)?;
    pass.is_local = true;
    pass.apply(change)
}

/// Merges a valid change, once and after its causes. After an error the caller discards the written records.
///
/// The caller must then [`resume`] it while it [`is_unfinished`].
pub fn merge(store: &mut dyn VolumeStore, context: &Context<'_>, change: &Change) -> Result<Merged> {
    Pass::new(store, context)?.apply(change)
}
