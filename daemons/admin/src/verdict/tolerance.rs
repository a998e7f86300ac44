//! Says which failures the cluster survives, and warns of redundant data that depend on one host or rack.

use super::Topic;
use crate::survey::Survey;
use crate::tolerance::{class_names, describe, describe_data, of_metadata};
use mooseng_meta_state::Tolerance;
use mooseng_net::proto::admin::LeaderReport;

pub(super) fn judge_metadata(topic: &mut Topic, survey: &Survey) {
    if let Some(Tolerance { hosts, racks, .. }) = of_metadata(survey) {
        topic.facts.push(format!("the quorum survives {}", describe(&[(hosts, "host"), (racks, "rack")])));
    }
}

pub(super) fn judge_data(topic: &mut Topic, report: &LeaderReport) {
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
                 {domain}, or set a class with more parity; `mooseng file ls --at-risk` lists the files",
                class_names(classes).join(" and ")
            ));
        }
    }
}
