//! Tests what the status says about keys.

use super::*;
use mooseng_net::proto::keys::{KeyReport, KeyUse};

#[test]
fn a_wrong_master_key_is_an_error_on_a_leader_and_a_warning_elsewhere() {
    check(Level::Error, "cannot open 2 key versions", |survey| health(survey).locked_keys = 2);
    check(Level::Warning, "copy master.key", |survey| {
        survey.servers[2].health.as_mut().unwrap().locked_keys = 1
    });
}

#[test]
fn data_without_a_key_and_erased_data_are_facts() {
    let used = Some(KeyUse { slices: 3, bytes: 5 << 20, held_slices: 1 });
    let keys = KeyReport { versions: Vec::new(), without_key: used, erased: used, complete: true };
    let facts = "5.0 MiB are not encrypted 5.0 MiB in 2 slices are erased";
    check(Level::Healthy, facts, |survey| report(survey).keys = Some(keys.clone()));
}
