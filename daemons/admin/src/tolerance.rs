//! Which failures the data and the metadata survive, and which a storage class would. Pure.

use crate::groups::summaries;
use crate::survey::Survey;
use crate::words::count;
use mooseng_core::class::StorageClass;
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::label::Label;
use mooseng_core::placement::{Candidate, Placer, host_of};
use mooseng_meta_state::{Dependence, FailureDomains, ServerPlace, Tolerance};
use mooseng_net::proto::admin::LeaderReport;
use mooseng_net::proto::cluster::{ChunkServerLiveness, ChunkServerStatus};
use serde_json::{Value, json};

/// Placement is random within its rules, so a class is judged by the worst of this many slices.
const TRIAL_SLICES: u64 = 256;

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

pub fn to_json(survey: &Survey) -> Value {
    let reported = survey.report().and_then(|report| report.tolerance.as_ref());
    json!({
        "data": survey.report().and_then(of_data).map(|Tolerance { servers, disks, hosts, racks }| {
            json!({ "servers": servers, "disks": disks, "hosts": hosts, "racks": racks })
        }),
        "metadata": of_metadata(survey).map(|Tolerance { servers, hosts, racks, .. }| {
            json!({ "servers": servers, "hosts": hosts, "racks": racks })
        }),
        "classes_needing_a_host": reported.map(|reported| class_names(&reported.classes_needing_a_host)),
        "classes_needing_a_rack": reported.map(|reported| class_names(&reported.classes_needing_a_rack)),
    })
}

/// Checks that there is a server for each part and, unless forced, that new data would survive a host and a rack.
pub fn check_class(
    class: StorageClass,
    servers: &[ChunkServerStatus],
    is_forced: bool,
) -> Result<(), String> {
    check_in_pool(class, None, servers, is_forced).map_err(|why| format!("class: {why}"))
}

/// Like [`check_class`], for the disks with one label.
pub(crate) fn check_in_pool(
    class: StorageClass,
    pool: Option<Label>,
    servers: &[ChunkServerStatus],
    is_forced: bool,
) -> Result<(), String> {
    let parts = usize::from(class.parts());
    let total = servers.iter().filter(|status| status.pools().any(|other| other == pool)).count();
    if let Some(label) = pool
        && parts > total
    {
        return Err(match total {
            0 => format!(
                "no disk has the label {label}; see `mooseng node ls --disks` and `mooseng node label`"
            ),
            _ => format!(
                "{class} has {parts} parts on separate disks, but pool {label} has {}; use fewer parts, or add disks",
                count(total as u64, "disk")
            ),
        });
    }
    if parts > total {
        return Err(format!(
            "{class} has {parts} parts on separate servers, but there are {total} chunk servers; \
             use a class with at most {total} parts, or add servers"
        ));
    }
    let domain = match dependence(class, pool, servers) {
        Some(Dependence::Host) if !is_forced => "host",
        Some(Dependence::Rack) if !is_forced => "rack",
        _ => return Ok(()),
    };
    // The same parts with more parity, or else two copies.
    let others = (2..class.data())
        .rev()
        .filter_map(|data| StorageClass::new(data, class.parts() - data, class.strict()));
    let remedy =
        match others.chain(StorageClass::copies(2)).find(|other| dependence(*other, pool, servers).is_none())
        {
            Some(other) => format!("use a class such as {other}"),
            None => format!("add a {domain}"),
        };
    Err(format!(
        "on these servers, the loss of one {domain} would make {class} unreadable; {remedy}, or accept that \
         with --force"
    ))
}

/// Places slices on the servers that stay, as a mount would.
fn dependence(class: StorageClass, pool: Option<Label>, servers: &[ChunkServerStatus]) -> Option<Dependence> {
    let domains = FailureDomains::new(servers.iter().map(|status| ServerPlace {
        server: ServerId(status.server),
        disk: status.disk,
        address: &status.address,
        rack: &status.rack,
    }));
    let staying =
        servers.iter().filter(|status| !status.draining && status.liveness() != ChunkServerLiveness::Lost);
    let staying = staying.filter(|status| status.pools().any(|other| other == pool));
    let placer = Placer::new(staying.map(|status| Candidate {
        server: ServerId(status.server),
        rack: status.rack.as_str().into(),
        host: host_of(&status.address).into(),
        weight: 1,
    }));
    let trials = (1..=TRIAL_SLICES).filter_map(SliceId::from_raw).map(|slice| {
        domains.tolerance(placer.place(slice, &[], |_| true).take(class.parts().into()), class.data().into())
    });
    domains.dependence(Tolerance::least(trials)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is the host, or the rack, of one server.
    fn refusal(class: &str, hosts: &str, racks: &str) -> String {
        let servers =
            (1..).zip(hosts.chars().zip(racks.chars())).map(|(server, (host, rack))| ChunkServerStatus {
                server,
                address: format!("{host}:{server}"),
                rack: rack.into(),
                ..Default::default()
            });
        check_class(class.parse().unwrap(), &Vec::from_iter(servers), false).err().unwrap_or_default()
    }

    #[test]
    fn a_class_must_fit_the_servers_hosts_and_racks() {
        assert!(refusal("ec=4+2", "abcde", "xxxxx").contains("6 parts on separate servers, but there are 5"));
        assert!(
            refusal("ec=5+1", "aabbcc", "xxxxxx")
                .contains("one host would make ec=5+1 unreadable; use a class such as ec=4+2")
        );
        assert!(refusal("ec=4+2", "aaabbc", "xxxxxx").contains("one host"));
        assert!(refusal("ec=4+2", "abcdef", "xxxyyy").contains("one rack"));
        assert!(refusal("copies=1", "ab", "xx").contains("such as copies=2"));
        assert_eq!(refusal("ec=4+2", "aabbcc", "xxxxxx"), "");
        assert_eq!(refusal("ec=5+1", "aaaaaa", "xyzxyz"), "", "as under `mooseng up`");
    }
}
