//! The rules of changes that the metadata server and the mounts share. They know no table and no cache.

pub mod effects;
pub mod links;
pub mod permission;
mod prediction;

pub use prediction::{Facts, Prediction, predict};
