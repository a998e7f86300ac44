//! The runner behind `cargo sim`: seed sweeps, the planted bug scoreboard, the determinism check and stories.
//! [`mooseng_sim`] executes the runs.

pub mod bench;
pub mod bugs;
pub mod corpus;
pub mod determinism;
pub mod exhaustive;
pub mod filter;
pub mod output;
pub mod probes;
pub mod scaling;
pub mod search;
pub mod source;
pub mod story;
pub mod sweep;
pub mod tally;
pub mod variation;

use mooseng_sim::components;
use mooseng_sim::plan::{FaultBudget, Plan, Weights};
use std::time::Duration;

/// Seeds run up to a tenth faster than with glibc's allocator. It is set here, so that the tests use it too.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// All scenarios for which plans can be generated.
pub fn scenarios() -> Vec<&'static str> {
    OF_CLUSTERS.into_iter().chain(components::all().map(|component| component.name)).collect()
}

/// The scenarios that run whole clusters.
///
/// - `swarm`: metadata only. `cluster`: with file data.
/// - `mounts`, `races`: through mounts, one at a time or concurrently.
/// - `stripes`, `cluster-beyond`: losses within or beyond what each storage class tolerates.
/// - `failover`, `flaps`: one long or short failure at a time, with default settings.
/// - `attacks`: `swarm` or `cluster`, with attackers and with clocks that jump beyond all certificates.
/// - `stalls`: ten minutes of load on stalling disks.
/// - `hung-disks`: `failover`, `cluster` or `swarm`, with disks that answer nothing for up to 15 s.
/// - `full-disks`: `swarm`, with most metadata disks full at the same time.
/// - `minority`: `swarm` or `cluster`, but a minority of the metadata servers dies for good.
/// - `recovery`: a second fault hits the recovery from the first.
/// - `idle`: one scene on a cluster that is otherwise idle.
/// - `repairs`: `stripes` or `cluster`, with tiny limits for repair.
/// - `outages`: one scene on the data path, with no chunk server to spare.
/// - `drains`: an operator drains, maintains, retires and rebalances chunk servers.
/// - `exports`: mounts with exports, and hostile clients.
/// - `group-exports`: the same with several groups, between which slots move.
/// - `backup`: backups and `fsck` under faults, then the loss of all metadata servers and a restore.
/// - `group-backup`: the same with several groups, between which files and slots move.
/// - `upgrades`: servers of two builds, restarts with permission, and a rise of the format level.
/// - `recover`: a new group starts from the last of three metadata servers, and the others return.
/// - `probes`: `swarm`, `cluster` or `mounts`, with more faults that hit at probes.
/// - `hosts`: a cluster is formed by joining, and its hosts are replaced.
/// - `preemption`: `cluster`, `swarm`, `mounts` or `races`, with tasks that wait while others run.
/// - `evictions`: the same four, with an operator who evicts sessions.
/// - `distance`: the same four, with clients that are far from all servers.
/// - `limits`: other scenarios, with small internal limits and slow tasks.
/// - `churn`: metadata servers restart, take snapshots and change members all the time.
/// - `sharing`: mounts with several threads compete for a few files while their leases are in danger.
/// - `groups`: `swarm`, `cluster`, `mounts` or `races`, with two to six Raft groups.
/// - `layout`: an operator adds groups, moves their leaders and replaces their servers.
/// - `moves`: eight clients move directories into one another across groups.
/// - `slots`: operators and the balancer move slots between groups.
/// - `operators`: `drains`, `evictions`, `repairs` or restarts with permission, with two to six Raft groups.
/// - `beyond`: faults that no replica can detect.
const OF_CLUSTERS: [&str; 39] = [
    "swarm",
    "cluster",
    "mounts",
    "races",
    "stripes",
    "failover",
    "flaps",
    "attacks",
    "stalls",
    "hung-disks",
    "full-disks",
    "minority",
    "recovery",
    "idle",
    "repairs",
    "outages",
    "drains",
    "exports",
    "group-exports",
    "recover",
    "backup",
    "group-backup",
    "upgrades",
    "probes",
    "hosts",
    "preemption",
    "evictions",
    "distance",
    "limits",
    "churn",
    "sharing",
    "groups",
    "layout",
    "replicas",
    "moves",
    "operators",
    "slots",
    "beyond",
    "cluster-beyond",
];

/// The scenarios that cover all kinds of clients.
const WITH_CLIENTS: [&str; 4] = ["cluster", "swarm", "mounts", "races"];

/// The scenarios that `limits` varies.
const WITH_LIMITS: [&str; 6] = ["cluster", "swarm", "mounts", "races", "repairs", "drains"];

/// The scenarios in which a third of the seeds have clients that connect to all metadata servers.
const CONNECTING_AHEAD: [&str; 4] = ["failover", "flaps", "minority", "upgrades"];

/// Generates the plan for a scenario and seed, before its [`variation`].
pub fn draw(scenario: &str, seed: u64) -> Plan {
    let mut plan = draw_story(scenario, seed);
    plan.knobs.clients_connect_ahead = CONNECTING_AHEAD.contains(&scenario) && seed % 3 == 2;
    plan
}

fn draw_story(scenario: &str, seed: u64) -> Plan {
    match scenario {
        "cluster" => Plan::draw(seed, &Weights::cluster()),
        "mounts" if seed % 5 == 4 => {
            Plan::draw(seed, &Weights { spares_ppm: 500_000, ..Weights::mounts() }).with_clock_faults()
        }
        "mounts" => Plan::draw(seed, &Weights::mounts()),
        "races" => Plan::draw(seed, &Weights::races()),
        "stripes" => Plan::stripes(seed, FaultBudget::Within),
        "cluster-beyond" => Plan::stripes(seed, FaultBudget::Beyond),
        "failover" => Plan::draw(seed, &Weights::failover()),
        "flaps" => Plan::draw(seed, &Weights::flaps()),
        "attacks" => draw(["swarm", "cluster"][seed as usize % 2], seed).with_attacks(),
        "stalls" => Plan::draw(seed, &Weights::stalls()),
        "minority" if seed % 4 == 3 => Plan::draw(seed, &Weights::cluster().with_dead_minority()),
        "minority" => Plan::draw(seed, &Weights::swarm().with_dead_minority()),
        "hung-disks" => Plan::hung_disks(seed),
        "full-disks" => Plan::full_disks(seed),
        "recovery" => Plan::recovery(seed),
        "idle" => Plan::idle(seed),
        "repairs" => Plan::repairs(seed),
        "outages" => Plan::outages(seed),
        "recover" => Plan::recover(seed),
        "drains" => Plan::drains(seed),
        "group-exports" => mooseng_sim::exports::with_groups(seed),
        "exports" => Plan::quiet(mooseng_sim::exports::STORY, seed),
        "backup" => Plan::backup(seed),
        "group-backup" => Plan::group_backup(seed),
        "upgrades" => Plan::upgrades(seed),
        "probes" => {
            draw(["swarm", "cluster", "swarm", "mounts"][seed as usize % 4], seed).with_faults_at_probes()
        }
        "hosts" => Plan::hosts(seed),
        "preemption" => draw(WITH_CLIENTS[seed as usize % 4], seed).with_preemption(),
        "evictions" => draw(WITH_CLIENTS[seed as usize % 4], seed).with_evictions(),
        "distance" => draw(WITH_CLIENTS[seed as usize % 4], seed).with_distant_clients(),
        "limits" => draw(WITH_LIMITS[seed as usize % WITH_LIMITS.len()], seed).with_small_limits(scenario),
        "churn" => Plan::churn(seed),
        "sharing" => Plan::sharing(seed),
        "groups" => Plan::groups(seed),
        "layout" => Plan::layout(seed),
        "replicas" => Plan::replicas(seed),
        "moves" => Plan::moves(seed, Duration::from_secs(5)),
        "operators" => Plan::operators(seed),
        "slots" => Plan::slots(seed),
        "beyond" => Plan::draw(seed, &Weights::beyond()),
        _ => components::find(scenario).map_or_else(|| Plan::swarm(seed), |component| component.plan(seed)),
    }
}
