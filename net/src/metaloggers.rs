//! Chooses the metalogger from which a client reads events.

use crate::proto::metalogger::ListMetaloggersReply;
use mooseng_core::env::Address;
use std::time::Duration;

/// A metalogger announces itself every second.
pub const SILENT_AFTER: Duration = Duration::from_secs(10);

/// The addresses of the metaloggers that have a feed. Silent ones come last. The order is otherwise that of the
/// names, because a cursor belongs to one metalogger.
pub fn addresses(list: &ListMetaloggersReply) -> Vec<Address> {
    let mut listed = Vec::from_iter(&list.metaloggers);
    listed.sort_by_key(|one| Duration::from_millis(one.silent_ms) >= SILENT_AFTER);
    let reports = listed.into_iter().filter_map(|one| one.report.as_ref());
    reports.filter(|report| !report.address.is_empty()).map(|report| Address::new(&*report.address)).collect()
}
