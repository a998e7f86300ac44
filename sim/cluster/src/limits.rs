//! Shrinks configured limits that have no knob of their own, as `limit!` does for constants.

use mooseng_client::cache::CacheConfig;
use mooseng_core::limit;
use mooseng_meta_maintenance::compaction::REGION_BYTES;
use mooseng_meta_server::MetaServerConfig;
use mooseng_meta_state::query::{EXTENTS_MAX, INLINE_BYTES};
use std::time::Duration;

/// Does this run shrink the constant? Only its name decides that, so the macro makes the compiler check the name.
macro_rules! is_small {
    ($constant:ident) => {{
        let _ = $constant;
        limit::is_small(stringify!($constant))
    }};
}

/// Does this run shrink the replies to map queries?
pub(super) fn has_short_maps() -> bool {
    is_small!(EXTENTS_MAX) || is_small!(INLINE_BYTES)
}

pub(super) fn shrink_server(config: &mut MetaServerConfig, slice_bytes_max: u64) {
    let MetaServerConfig { driver, compaction, maintenance, files, .. } = config;
    files.leases_max = limit!(files.leases_max, 16);
    driver.batch_inputs_max = limit!(driver.batch_inputs_max, 2);
    driver.persisting_max = limit!(driver.persisting_max, 4);
    driver.log_trailing_entries = limit!(driver.log_trailing_entries, 0);
    driver.fetch_bytes = limit!(driver.fetch_bytes, 1_000);
    driver.recent_hashes_max = limit!(driver.recent_hashes_max, 8);
    driver.group.apply_bytes_max = limit!(driver.group.apply_bytes_max, 1);
    driver.group.promotion_lag_max = limit!(driver.group.promotion_lag_max, 2);
    compaction.scan_max = limit!(compaction.scan_max, 8);
    compaction.found_max = limit!(compaction.found_max, 3);
    // Defragmentation ends only if a worker can store a region in at most `joins_min` slices.
    if is_small!(REGION_BYTES) && slice_bytes_max.min(compaction.bytes_max.into()) >= 16 << 10 {
        (compaction.joins_min, compaction.quiet_min) = (2, Duration::ZERO);
    }
    maintenance.rebuilds_max = limit!(maintenance.rebuilds_max, 2);
}

pub(super) fn cache_config() -> CacheConfig {
    let cache = CacheConfig::default();
    CacheConfig { bytes_max: limit!(cache.bytes_max, 1_900) }
}
