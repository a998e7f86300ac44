//! Says which failures the cluster survives, and warns of redundant data that depend on one host or rack.

use super::Topic;
use crate::survey::Survey;
use crate::tolerance::{class_names, describe, describe_data, of_metadata};
use crate::words::human_size;
use mooseng_core::class::StorageClass;
use mooseng_meta_state::Tolerance;
use mooseng_net::proto::admin::LeaderReport;
use std::collections::BTreeSet;

/// From this many disks on, a second failure during a repair must be expected.
const MANY_DISKS: usize = 100;

pub(super) fn judge_metadata(topic: &mut Topic, survey: &Survey) {
    if let Some(Tolerance { hosts, racks, .. }) = of_metadata(survey) {
        topic.facts.push(format!("the quorum survives {}", describe(&[(hosts, "host"), (racks, "rack")])));
    }
}

pub(super) fn judge_data(topic: &mut Topic, report: &LeaderReport) {
    judge_single_parity(topic, report);
    let Some(reported) = &report.tolerance else {
        if report.slices.is_some() && report.counting {
            topic.facts.push("the leader is checking which failures the data survive".to_owned());
        }
        return;
    };
    topic.facts.extend(describe_data(report));
    for (domain, classes) in
        [("host", &reported.classes_needing_a_host), ("rack", &reported.classes_needing_a_rack)]
    {
        if !classes.is_empty() {
            topic.warn(format!(
                "the loss of one {domain} would make data in {} unreadable; if repair cannot spread them, add a \
                 {domain}, or set a class with more parity; `mooseng file find --at-risk` lists the files",
                class_names(classes).join(" and ")
            ));
        }
    }
}

/// Placement is random, so nearly any two disks share a slice. A class without redundancy asks for no safety.
fn judge_single_parity(topic: &mut Topic, report: &LeaderReport) {
    let mut classes = BTreeSet::new();
    let mut bytes = 0u64;
    for count in &report.slice_kinds {
        if let Some(class) = count.kind.and_then(|kind| StorageClass::from_raw(kind.class))
            && class.parity() == 1
        {
            classes.insert(class.to_string());
            bytes = bytes.saturating_add(count.bytes);
        }
    }
    let disks = report.chunk_servers.len();
    if disks >= MANY_DISKS && bytes > 0 {
        topic.warn(format!(
            "{} in {} survive only one failure, but among {disks} disks a second may come before a repair ends; \
             convert them with `mooseng class set -r PATH copies=3`, or to a class such as ec=8+3",
            human_size(bytes),
            Vec::from_iter(classes).join(" and ")
        ));
    }
}
