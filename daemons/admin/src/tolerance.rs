//! Which failures the data and the metadata survive. Pure.

use crate::groups::summaries;
use crate::survey::Survey;
use crate::words::count;
use mooseng_core::class::StorageClass;
use mooseng_core::id::ServerId;
use mooseng_meta_state::{FailureDomains, ServerPlace, Tolerance};
use mooseng_net::proto::admin::LeaderReport;
use serde::Serialize;
use utoipa::ToSchema;

/// `None` if it is unknown, if there are no data, or if some are unreadable already.
fn of_data(report: &LeaderReport) -> Option<Tolerance> {
    let counts = report.slices?;
    let least = report.tolerance.as_ref()?.least?;
    (counts.unavailable == 0 && counts.lost == 0).then(|| least.into())
}

/// The further failures that leave every group its quorum. `None` unless all have a leader.
pub(crate) fn of_metadata(survey: &Survey) -> Option<Tolerance> {
    let groups = summaries(survey);
    if survey.report().is_none() || groups.iter().any(|group| group.leader.is_none()) {
        return None;
    }
    let domains = FailureDomains::new(survey.members().iter().map(|member| ServerPlace {
        server: ServerId(member.server),
        disk: 0,
        address: &member.address,
        rack: survey.hosts.iter().find(|host| host.number == member.server).map_or("", |host| &host.rack),
    }));
    Tolerance::least(
        groups
            .iter()
            .map(|group| domains.tolerance(group.following.iter().copied().map(ServerId), group.quorum())),
    )
}

pub fn describe_data(report: &LeaderReport) -> Option<String> {
    of_data(report).map(|Tolerance { servers, disks, hosts, racks }| {
        let domains = [(servers, "chunk server"), (disks, "disk"), (hosts, "host"), (racks, "rack")];
        match servers {
            0 => "some data would not survive the loss of one disk, host or rack".to_owned(),
            _ if servers == disks => format!("all data survive {}", describe(&domains[1..])),
            _ => format!("all data survive {}", describe(&domains)),
        }
    })
}

/// Such as `the loss of any 2 disks or 1 host, but of no rack`.
pub(crate) fn describe(domains: &[(u8, &str)]) -> String {
    let survived =
        domains.iter().filter(|(number, _)| *number > 0).map(|(number, name)| count((*number).into(), name));
    let fatal = domains.iter().filter(|(number, _)| *number == 0).map(|(_, name)| (*name).to_owned());
    match (alternatives(survived.collect()), alternatives(fatal.collect())) {
        (Some(survived), Some(fatal)) => format!("the loss of any {survived}, but of no {fatal}"),
        (Some(survived), None) => format!("the loss of any {survived}"),
        (None, fatal) => format!("the loss of no {}", fatal.unwrap_or_default()),
    }
}

fn alternatives(mut words: Vec<String>) -> Option<String> {
    let last = words.pop()?;
    Some(if words.is_empty() { last } else { format!("{} or {last}", words.join(", ")) })
}

pub fn class_names(classes: &[u32]) -> Vec<String> {
    classes.iter().filter_map(|raw| StorageClass::from_raw(*raw)).map(|class| class.to_string()).collect()
}

/// How many may fail at once.
#[derive(Clone, Serialize, ToSchema)]
pub struct Tolerances {
    data: Option<DataTolerance>,
    metadata: Option<MetadataTolerance>,
    classes_needing_a_host: Option<Vec<String>>,
    classes_needing_a_rack: Option<Vec<String>>,
}

impl Tolerances {
    pub fn of(survey: &Survey) -> Self {
        let reported = survey.report().and_then(|report| report.tolerance.as_ref());
        let data = survey.report().and_then(of_data);
        Self {
            data: data.map(|Tolerance { servers, disks, hosts, racks }| DataTolerance {
                servers,
                disks,
                hosts,
                racks,
            }),
            metadata: of_metadata(survey).map(|Tolerance { servers, hosts, racks, .. }| MetadataTolerance {
                servers,
                hosts,
                racks,
            }),
            classes_needing_a_host: reported.map(|reported| class_names(&reported.classes_needing_a_host)),
            classes_needing_a_rack: reported.map(|reported| class_names(&reported.classes_needing_a_rack)),
        }
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct DataTolerance {
    servers: u8,
    disks: u8,
    hosts: u8,
    racks: u8,
}

#[derive(Clone, Serialize, ToSchema)]
pub struct MetadataTolerance {
    servers: u8,
    hosts: u8,
    racks: u8,
}
