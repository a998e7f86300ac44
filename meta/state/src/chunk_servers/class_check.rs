//! Whether the disks can satisfy a storage class. Each error is one line for the operator. `apply` checks none of this.

use crate::{Dependence, FailureDomains, ServerPlace, State, Tolerance};
use mooseng_core::class::{ClassDefinition, Classes, FileClass, Stage, StorageClass};
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::label::Label;
use mooseng_core::placement::{Candidate, Placer, host_of};
use mooseng_net::proto::cluster::{ChunkServerLiveness, ChunkServerStatus};

/// Placement is random within its rules, so a class is judged by the worst of this many slices.
const TRIAL_SLICES: u64 = 256;

/// Checks that each stage has its disks and, unless forced, that it survives a host and a rack, and that the class keeps
/// its key.
pub fn check_definition(
    root: &State,
    new: &ClassDefinition,
    disks: &[ChunkServerStatus],
    is_forced: bool,
) -> Result<(), String> {
    for (number, stage) in (1..).zip(&new.stages) {
        check_stage(root, stage, disks, is_forced).map_err(|why| format!("stage {number}: {why}"))?;
    }
    let old = root.classes.records().iter().find(|(_, old)| old.name == new.name);
    match old.and_then(|(_, old)| old.key.as_ref()) {
        Some(key) if new.key.is_none() && !is_forced => Err(format!(
            "key: the data of {} would no longer be encrypted with {key}; add `--key {key}`, or accept that with --force",
            new.name
        )),
        _ => Ok(()),
    }
}

/// Checks that the cluster can store files of a class.
pub fn check_file_class(
    class: FileClass,
    classes: &Classes,
    disks: &[ChunkServerStatus],
    is_forced: bool,
) -> Result<(), String> {
    let checked = match (class, classes.definition(class).and_then(|definition| definition.stages.first())) {
        (FileClass::Plain(redundancy), _) => check_in_pool(redundancy, None, disks, is_forced),
        // The operator has accepted its risks with the definition, and its later stages can wait.
        (_, Some(first)) => {
            first.redundancy.map_or(Ok(()), |redundancy| check_in_pool(redundancy, first.pool, disks, true))
        }
        (_, None) => Err(format!("{class} is not defined; see `mooseng class ls`")),
    };
    checked.map_err(|why| format!("class: {why}"))
}

fn check_stage(
    root: &State,
    stage: &Stage,
    disks: &[ChunkServerStatus],
    is_forced: bool,
) -> Result<(), String> {
    match (stage.redundancy, stage.pool) {
        (Some(redundancy), Some(label)) if root.disks.has_bucket(label) => {
            Err(format!("{label} is a bucket, which supplies the redundancy; leave out {redundancy}"))
        }
        (Some(redundancy), pool) => check_in_pool(redundancy, pool, disks, is_forced),
        (None, Some(label)) if !root.disks.has_bucket(label) => Err(format!(
            "no chunk server serves a bucket {label}; run `mooseng disk bucket add`, or add copies=N or ec=K+M for disks"
        )),
        (None, _) => Ok(()),
    }
}

/// Checks that the pool has a disk for each part and, unless forced, that new data would survive a host and a rack.
fn check_in_pool(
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
            0 => format!("no disk has the label {label}; see `mooseng disk ls` and `mooseng host label`"),
            _ => format!(
                "{class} has {parts} parts on separate disks, but pool {label} has {total} {}; use fewer parts, or add disks",
                if total == 1 { "disk" } else { "disks" }
            ),
        });
    }
    if total == 0 {
        return Err(format!("{class} needs chunk servers, but there are none yet; add servers"));
    }
    if parts > total {
        return Err(format!(
            "{class} has {parts} parts on separate servers, but there are {total} chunk servers; \
             use a class with at most {total} parts, or add servers"
        ));
    }
    if is_forced {
        return Ok(());
    }
    let domain = match dependence(class, pool, servers) {
        Some(Dependence::Host) => "host",
        Some(Dependence::Rack) => "rack",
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
    use crate::StateConfig;
    use crate::command::ClassCommand;
    use mooseng_core::class::{ClassId, Since};

    /// Each letter is the host, or the rack, of one server.
    fn refusal(class: &str, hosts: &str, racks: &str) -> String {
        let servers =
            (1..).zip(hosts.chars().zip(racks.chars())).map(|(server, (host, rack))| ChunkServerStatus {
                server,
                address: format!("{host}:{server}"),
                rack: rack.into(),
                ..Default::default()
            });
        check_in_pool(class.parse().unwrap(), None, &Vec::from_iter(servers), false).err().unwrap_or_default()
    }

    #[test]
    fn a_class_must_fit_the_servers_hosts_and_racks() {
        assert!(refusal("ec=4+2", "abcde", "xxxxx").contains("6 parts on separate servers, but there are 5"));
        let why = refusal("ec=5+1", "aabbcc", "xxxxxx");
        assert!(why.contains("one host would make ec=5+1 unreadable; use a class such as ec=4+2"));
        assert!(refusal("ec=4+2", "aaabbc", "xxxxxx").contains("one host"));
        assert!(refusal("ec=4+2", "abcdef", "xxxyyy").contains("one rack"));
        assert!(refusal("copies=1", "ab", "xx").contains("such as copies=2"));
        assert_eq!(refusal("ec=4+2", "aabbcc", "xxxxxx"), "");
        assert_eq!(refusal("ec=5+1", "aaaaaa", "xyzxyz"), "", "as under `mooseng up`");
    }

    #[test]
    fn a_definition_must_fit_its_pools_and_keep_its_key() {
        let disks = (1..).zip([("a", "fast"), ("a", "fast"), ("b", "")]).map(|(server, (host, labels))| {
            let address = format!("{host}:1");
            ChunkServerStatus { server, address, labels: labels.into(), ..Default::default() }
        });
        let disks = Vec::from_iter(disks);
        let media =
            |stages: &[&str], key| ClassDefinition::parse("media", stages, Since::Write, key).unwrap();
        let mut root = State::new(StateConfig::default());
        root.classes.records.insert(ClassId::new(1).unwrap(), media(&["copies=2"], Some("acme")));
        let bucket = ServerId::of_bucket("token");
        root.apply_classes(&ClassCommand::AddBucket {
            label: "cloud".parse().unwrap(),
            bucket,
            servers: [ServerId(1)].into(),
        })
        .unwrap();
        for (stage, phrase, may_be_forced) in [
            ("after=1d copies=2 on=hdd", "stage 2: no disk has the label hdd", false),
            ("after=1d on=fast", "no chunk server serves a bucket fast", false),
            ("after=1d copies=2 on=cloud", "cloud is a bucket", false),
            ("after=1d ec=2+1 on=fast", "but pool fast has 2 disks", false),
            ("after=1d copies=2 on=fast", "the loss of one host", true),
            ("after=1d copies=2 on=ssd", "add `--key acme`", true),
            ("after=1d on=cloud", "add `--key acme`", true),
        ] {
            let check =
                |is_forced| check_definition(&root, &media(&["copies=2", stage], None), &disks, is_forced);
            assert!(check(false).unwrap_err().contains(phrase), "{:?}", check(false));
            assert_eq!(check(true).is_ok(), may_be_forced, "{stage}");
        }
    }
}
