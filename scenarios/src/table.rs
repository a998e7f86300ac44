//! The table of scenarios. A scenario draws a plan from a seed, and the plan's data select the workloads.

use Groups::{Drawn, Often, OftenWithMoves, One, Optional, Several};
use mooseng_sim_components as components;
use mooseng_sim_plan::{FaultBudget, Plan, Weights};
use std::time::Duration;

/// The scenarios that run whole clusters.
const OF_CLUSTERS: &[Scenario] = &[
    // Metadata only.
    row("swarm", OftenWithMoves, Plan::swarm),
    // With file data.
    row("cluster", OftenWithMoves, |seed| Plan::draw(seed, &Weights::cluster())),
    // Through mounts, one at a time. In one seed in ten, they write behind and work at once.
    row("mounts", OftenWithMoves, |seed| if seed % 10 == 8 { Plan::trees(seed) } else { mounts(seed) }),
    // Through mounts, concurrently.
    row("races", Often, |seed| Plan::draw(seed, &Weights::races())),
    // Losses within what each storage class tolerates.
    row("stripes", Optional, |seed| Plan::stripes(seed, FaultBudget::Within)),
    // One long failure at a time, with default settings.
    row("failover", Optional, |seed| connecting_ahead(Plan::draw(seed, &Weights::failover()), seed)),
    // The same with short failures.
    row("flaps", Optional, |seed| connecting_ahead(Plan::draw(seed, &Weights::flaps()), seed)),
    // `swarm` or `cluster`, with attackers and with clocks that jump beyond all certificates.
    row("attacks", Often, |seed| one_of(&["swarm", "cluster"], seed).with_attacks()),
    // Ten minutes of load on stalling disks.
    row("stalls", Optional, |seed| Plan::draw(seed, &Weights::stalls())),
    // `failover`, `cluster` or `swarm`, with disks that answer nothing for up to 15 s.
    row("hung-disks", Optional, Plan::hung_disks),
    // `failover` or `swarm`, with very slow disks, dropped large packets, or a client that is cut off from the leader.
    row("impairments", Drawn, Plan::impairments),
    // `swarm`, with most metadata disks full at the same time.
    row("full-disks", Optional, Plan::full_disks),
    // `swarm` or `cluster`, but a minority of the metadata servers dies for good.
    row("minority", Optional, |seed| connecting_ahead(minority(seed), seed)),
    // A second fault hits the recovery from the first.
    row("recovery", Often, Plan::recovery),
    // One scene on a cluster that is otherwise idle.
    row("idle", Often, Plan::idle),
    // `stripes` or `cluster`, with tiny limits for repair.
    row("repairs", Often, Plan::repairs),
    // One scene on the data path, with no chunk server to spare.
    row("outages", Often, Plan::outages),
    // An operator drains, maintains, retires and rebalances chunk servers.
    row("drains", Often, Plan::drains),
    // Mounts with exports, and hostile clients.
    row("exports", One, Plan::exports),
    // The same with several groups, between which slots move.
    row("group-exports", Several, Plan::group_exports),
    // Mounts with write-behind, their rivals and a forger; or `mounts` or `races` with it, and without faults.
    row("write-behind", Drawn, Plan::write_behind),
    // Two S3 servers and a mount work on the same keys, under the faults of `write-behind`.
    row("objects", Drawn, Plan::objects),
    // Mounts fill slow links with large files, beside a repair.
    row("streams", One, Plan::streams),
    // The trash, snapshots and the copier: alone, with full disks or memory, or beside other workloads.
    row("history", Drawn, Plan::history),
    // Stages, codecs and keys, beside the workloads of `history`, `cluster`, `write-behind`, `backup` or `regions`.
    row("tiers", Drawn, Plan::tiers),
    // Metaloggers with their own faults, beside slot moves, write-behind, new groups, volumes or a disaster.
    row("metalogger", Drawn, Plan::metalogger),
    // A new group starts from the last of three metadata servers, and the others return.
    row("recover", Several, Plan::recover),
    // Backups and `fsck` under faults, then the loss of all metadata servers and a restore.
    row("backup", One, Plan::backup),
    // The same with several groups, between which files and slots move.
    row("group-backup", Several, Plan::group_backup),
    // Servers of two builds, restarts with permission, and a rise of the format level.
    row("upgrades", OftenWithMoves, |seed| connecting_ahead(Plan::upgrades(seed), seed)),
    // `swarm`, `cluster` or `mounts`, with more faults that hit at probes.
    row("probes", Often, |seed| {
        one_of(&["swarm", "cluster", "swarm", "mounts"], seed).with_faults_at_probes()
    }),
    // A cluster is formed by joining, and its hosts are replaced.
    row("hosts", Optional, Plan::hosts),
    // `cluster`, `swarm`, `mounts` or `races`, with tasks that wait while others run.
    row("preemption", Often, |seed| one_of(WITH_CLIENTS, seed).with_preemption()),
    // The same four, with an operator who evicts sessions.
    row("evictions", Often, |seed| one_of(WITH_CLIENTS, seed).with_evictions()),
    // The same four, with clients that are far from all servers.
    row("distance", Often, |seed| one_of(WITH_CLIENTS, seed).with_distant_clients()),
    // Other scenarios, with small internal limits and slow tasks.
    row("limits", Often, |seed| one_of(WITH_LIMITS, seed).with_small_limits("limits")),
    // Metadata servers restart, take snapshots and change members all the time.
    row("churn", Optional, Plan::churn),
    // Mounts with several threads compete for a few files while their leases are in danger.
    row("sharing", Optional, Plan::sharing),
    // `swarm`, `cluster`, `mounts` or `races`, with two to six Raft groups.
    row("groups", Several, Plan::groups),
    // An operator adds groups, moves their leaders and replaces their servers.
    row("layout", Several, Plan::layout),
    // The same, and the operator moves replicas between servers.
    row("replicas", Several, Plan::replicas),
    // Eight clients move directories into one another across groups.
    row("moves", Several, |seed| Plan::moves(seed, Duration::from_secs(5))),
    // `drains`, `evictions`, `repairs` or restarts with permission, with two to six Raft groups.
    row("operators", Several, Plan::operators),
    // Operators and the balancer move slots between groups.
    row("slots", Several, Plan::slots),
    // Two to five regions share volumes. Most are small.
    row("regions", Drawn, Plan::regions),
    // The same for longer, always with replicas, groups and erasure coding.
    row("large-regions", Several, Plan::large_regions),
    // Faults that no replica can detect.
    row("beyond", One, |seed| Plan::draw(seed, &Weights::beyond())),
    // Losses beyond what each storage class tolerates.
    row("cluster-beyond", One, |seed| Plan::stripes(seed, FaultBudget::Beyond)),
    // The topology, the clients, operators, attackers and faults are drawn independently.
    row("mixed", Drawn, Plan::mixed),
    // `mixed`, always with hosts, exports, backups and slot moves.
    row("combined", Several, Plan::combined),
];

/// The scenarios that cover all kinds of clients. Some of their seeds have slow links.
const WITH_CLIENTS: &[&str] = &["cluster", "swarm", "mounts", "races"];

/// Some seeds of these have faults that coincide, or background work that lags.
const WITH_COINCIDENCES: &[&str] = &[
    "swarm",
    "cluster",
    "mounts",
    "races",
    "write-behind",
    "objects",
    "history",
    "tiers",
    "metalogger",
    "groups",
    "slots",
];

/// The scenarios that `limits` varies.
const WITH_LIMITS: &[&str] = &["cluster", "swarm", "mounts", "races", "repairs", "drains"];

/// An operator takes snapshots in some seeds of these scenarios, and of those that vary them.
const WITH_SNAPSHOTS: &[&str] = &[
    "swarm",
    "cluster",
    "mounts",
    "races",
    "full-disks",
    "repairs",
    "drains",
    "exports",
    "group-exports",
    "write-behind",
    "objects",
    "metalogger",
    "recover",
    "backup",
    "group-backup",
    "groups",
    "layout",
    "operators",
    "slots",
    "mixed",
    "combined",
];

/// Some seeds of these have stages or keys, like some of [`WITH_SNAPSHOTS`].
const WITH_TIERS: &[&str] = &["history", "hosts", "regions", "large-regions"];

/// Metaloggers run in some seeds of these scenarios.
const WITH_METALOGGERS: &[&str] = &[
    "swarm",
    "cluster",
    "mounts",
    "races",
    "write-behind",
    "objects",
    "history",
    "tiers",
    "recover",
    "backup",
    "group-backup",
    "groups",
    "layout",
    "replicas",
    "slots",
    "regions",
    "mixed",
];

struct Scenario {
    name: &'static str,
    groups: Groups,
    draw: fn(u64) -> Plan,
}

/// How many Raft groups the plans of a scenario have.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Groups {
    One,
    /// One, unless `--groups` asks for more.
    Optional,
    /// One seed in four has several. The others check totals, quotas and inode numbers exactly.
    Often,
    /// The same, and slots move in one seed in sixteen.
    OftenWithMoves,
    Several,
    /// The seed decides, also whether slots move.
    Drawn,
}

const fn row(name: &'static str, groups: Groups, draw: fn(u64) -> Plan) -> Scenario {
    Scenario { name, groups, draw }
}

fn find(name: &str) -> Option<&'static Scenario> {
    OF_CLUSTERS.iter().find(|scenario| scenario.name == name)
}

/// All scenarios for which plans can be generated.
pub fn scenarios() -> Vec<&'static str> {
    let of_clusters = OF_CLUSTERS.iter().map(|scenario| scenario.name);
    of_clusters.chain(components::all().map(|component| component.name)).collect()
}

/// Generates the plan for one of the [`scenarios`] and a seed, before its [`variation`](crate::variation).
pub fn draw(scenario: &str, seed: u64) -> Plan {
    let plan = draw_without_metaloggers(scenario, seed);
    let plan = if WITH_CLIENTS.contains(&scenario) { plan.with_some_slow_links() } else { plan };
    let plan = if WITH_COINCIDENCES.contains(&scenario) { plan.with_some_coincidences() } else { plan };
    if WITH_METALOGGERS.contains(&scenario) { plan.with_some_metaloggers() } else { plan }
}

fn draw_without_metaloggers(scenario: &str, seed: u64) -> Plan {
    let plan = match find(scenario) {
        Some(row) if WITH_SNAPSHOTS.contains(&scenario) => {
            let plan = (row.draw)(seed).with_trash();
            // Volumes take their own snapshots.
            if plan.workloads.has_volumes() { plan } else { plan.with_some_snapshots() }.with_some_tiers()
        }
        Some(row) if WITH_TIERS.contains(&scenario) => (row.draw)(seed).with_trash().with_some_tiers(),
        Some(row) => (row.draw)(seed).with_trash(),
        None => components::find(scenario).expect("the scenario exists").plan(seed),
    };
    plan.with_shared_host()
}

pub(crate) fn groups(scenario: &str) -> Groups {
    find(scenario).map_or(One, |row| row.groups)
}

fn one_of(scenarios: &[&str], seed: u64) -> Plan {
    match scenarios[seed as usize % scenarios.len()] {
        // The callers add steps and faults that no script bears.
        "mounts" => mounts(seed),
        scenario => draw_without_metaloggers(scenario, seed),
    }
}

/// In a third of the seeds, the clients connect to all metadata servers.
fn connecting_ahead(mut plan: Plan, seed: u64) -> Plan {
    plan.knobs.clients_connect_ahead = seed % 3 == 2;
    plan
}

fn mounts(seed: u64) -> Plan {
    match seed % 5 {
        4 => Plan::draw(seed, &Weights { spares_ppm: 500_000, ..Weights::mounts() }).with_clock_faults(),
        _ => Plan::draw(seed, &Weights::mounts()),
    }
}

fn minority(seed: u64) -> Plan {
    let weights = if seed % 4 == 3 { Weights::cluster() } else { Weights::swarm() };
    Plan::draw(seed, &weights.with_dead_minority())
}
