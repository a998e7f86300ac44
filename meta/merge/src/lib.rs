//! The merge rules of volumes.
