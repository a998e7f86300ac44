//! The wrong code of planted bugs that need more than one line. None of it runs unless its bug is active.

#![allow(dead_code, reason = "unused in builds without planted bugs")]

use super::layout::Put;
use mooseng_core::checksum::{Root, leaves, root};

/// Computes a new root and new checksums, which match `data` even if it is corrupt.
pub(super) fn checksums(put: &Put, data: &[u8]) -> (Root, Vec<u32>) {
    let sums = leaves(put.part, 0, data);
    (root(put.part, u64::from(put.length), &sums), sums)
}
