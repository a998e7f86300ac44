//! The cases that a sweep of each scenario must reach. A short sweep would reach the rare ones only by luck.

use mooseng_scenarios::probes::{CLUSTER_PROBES, MOUNT_PROBES};
use mooseng_scenarios::source::swarm_probes;
use mooseng_scenarios::tally::{Tally, percentile};

const WRITE_BEHIND_PROBES: [&str; 9] = [
    "a local mkdir is committed",
    "a truncation is local",
    "an upload joins the queue of write-behind",
    "local changes are committed",
    "local changes are committed late",
    "a file goes to lost+found",
    "a forger's honest batch takes effect",
    "a holder flushes for a reader",
    "the quota of an owner refuses a change",
];

const REGION_PROBES: [&str; 9] = [
    "slots are released",
    "local changes are committed",
    "a restored voter refuses a deposed home",
    "a resync loses its source",
    "all followers lose the source of their resync",
    "a snapshot in a volume is compared with the model",
    "a file in the trash of a volume is compared with the model",
    "a merge fills the trash",
    "a schedule removes a snapshot",
];

const HISTORY_PROBES: [&str; 12] = [
    "a write waits until old data are saved",
    "a range is copied from a view",
    "bytes are copied from a view",
    "the copier links to a file that was there",
    "the copier finds an unfinished copy",
    "a listing of a view asks for attributes",
    "trash is purged for disk space",
    "a listing of a snapshot skips many newer names",
    "a file is read in the trash",
    "a snapshot outlives its metadata servers",
    "the removal of a snapshot ends a shortage",
    "slots are released",
];

const TIER_PROBES: [&str; 5] = [
    "a slice is rewritten",
    "a compressed block is read",
    "all slices rest in their stage",
    "an old key is destroyed after a rewrite",
    "an erased file cannot be read",
];

/// The probes that the sweep lacks, although even a short one must reach them.
pub(super) fn missing_common(scenario: &str, tally: &Tally) -> Vec<&'static str> {
    let mut missing = match scenario {
        "swarm" | "cluster" | "races" | "slots" => vec!["a diff is checked"],
        "mounts" => vec!["local changes are committed"],
        "write-behind" => vec!["local changes are committed", "a diff is checked"],
        "backup" => vec!["a snapshot outlives its metadata servers"],
        "exports" => vec!["a hostile client gets a map in a view"],
        "regions" => vec!["a snapshot in a volume is compared with the model"],
        "history" => vec!["a clone, a restore and a rollback are checked"],
        "tiers" => TIER_PROBES.to_vec(),
        "metalogger" => vec!["a restore point is complete", "a restore point releases an older one"],
        "combined" => vec![
            "a host is removed",
            "a mount works until its export is revoked",
            "a slice is held for a backup",
            "slots are released",
        ],
        _ => Vec::new(),
    };
    missing.retain(|probe| !tally.probes.contains_key(*probe));
    missing
}

/// The probes, faults and amounts of work that the sweep lacks.
pub(super) fn missing(scenario: &str, tally: &Tally) -> Vec<&'static str> {
    let mut missing = probes(scenario);
    missing.retain(|probe| !tally.probes.contains_key(*probe));
    missing.extend(missing_common(scenario, tally));
    if ["swarm", "cluster"].contains(&scenario) {
        missing.extend(tally.faults_missing());
    }
    if !has_enough_work(scenario, tally) {
        missing.push("the amounts in `has_enough_work`");
    }
    missing
}

fn has_enough_work(scenario: &str, tally: &Tally) -> bool {
    let faults = |kind| tally.faults.get(kind).copied().unwrap_or(0);
    let hits = |probe| tally.probes.get(probe).copied().unwrap_or(0);
    let acknowledged = percentile(&tally.acknowledged_each, 50);
    let failovers = tally.failovers_ms.len() as u64;
    let seeds = tally.seeds;
    match scenario {
        "mounts" => acknowledged > 300,
        "races" => acknowledged > 150,
        "exports" => acknowledged > 200,
        "stripes" => faults("empty") > seeds / 3 && faults("bit-rot") > seeds / 3,
        "cluster-beyond" => hits("a slice has too few parts to be read") > seeds * 2 / 15,
        "minority" => faults("die") >= seeds && hits("dead servers are revived") < seeds / 10,
        "limits" | "churn" | "sharing" => faults("slow-task") > 0,
        "failover" => failovers >= seeds * 9 / 10,
        "hung-disks" => failovers >= seeds * 2 / 15,
        _ => true,
    }
}

fn probes(scenario: &str) -> Vec<&'static str> {
    match scenario {
        "swarm" => swarm_probes(),
        "cluster" => {
            let of_workloads =
                ["a part is stored again under an old name", "a late upload stores a deleted part again"];
            [CLUSTER_PROBES, &of_workloads].concat()
        }
        "mounts" => MOUNT_PROBES.to_vec(),
        "metalogger" => vec![
            "a reader fetches retained log entries",
            "a server evicts log entries that a reader lacks",
            "no replica has the entries that a metalogger needs",
            "an archive has a gap",
        ],
        "drains" => vec![
            "a part leaves a draining server",
            "a part moves to an emptier server",
            "a slice cannot wait for the end of maintenance",
            "a chunk server is still needed",
            "a commit names a retired chunk server",
            "a retired chunk server tries to register",
        ],
        "hosts" => vec![
            "a join is repeated",
            "a certificate is renewed",
            "a certificate is extended after an outage",
            "the CA is replaced",
            "a forced rotation skips a member",
            "a host is removed",
            "a leaving leader hands over",
            "no voter confirms the leader's clock",
        ],
        "regions" => REGION_PROBES.to_vec(),
        "limits" => vec!["a file takes another slot than its directory"],
        "cluster-beyond" => vec!["a rebuild outlasts its round"],
        "recover" => vec!["a replica learns that its group was replaced"],
        "groups" => vec!["another server is asked for a session", "a session ends in another group"],
        "layout" => vec![
            "a server learns of a group that it must join",
            "a group follows the voters of the root group",
            "the balancer moves a leader",
            "the operator moves a leader",
        ],
        "replicas" => vec!["a server deletes the replica of a moved group", "a quiescent replica wakes"],
        "group-backup" => vec!["slots are released", "a slice is held for a backup"],
        "exports" => vec!["a slice of a snapshot may have later bytes"],
        "group-exports" => vec!["slots are released", "an ascent goes on in another group"],
        "history" => HISTORY_PROBES.to_vec(),
        "write-behind" => WRITE_BEHIND_PROBES.to_vec(),
        "slots" => vec![
            "slots are released",
            "a slot move is aborted",
            "a range is copied across groups",
            "a borrowed slice of another group is copied",
            "a map has a slice of another group",
            "a loan ends",
        ],
        "hung-disks" => {
            vec!["a leader with a failing disk hands over", "a replica with a hung disk falls silent"]
        }
        "impairments" => vec![
            "a leader without large packets steps down",
            "a client reaches the leader through another server",
        ],
        "full-disks" => {
            vec!["no majority of the voters has disk space", "no space for the retry of an uncertain change"]
        }
        _ => Vec::new(),
    }
}
