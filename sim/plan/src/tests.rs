//! Tests of drawing, serializing, parsing and validating plans.

use super::*;
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::{Fault, OperationKind, Timing};

fn example() -> Plan {
    let mut plan = Plan::quiet("an example", 0x1828).with_bug("vote-not-persisted");
    plan.faults = vec![
        PlannedFault {
            when: When::at(Duration::from_millis(3_200)),
            fault: Fault::Partition {
                left: vec!["meta-1".to_owned()],
                right: vec!["meta-2".to_owned(), "meta-3".to_owned()],
                for_ms: Some(900),
            },
        },
        PlannedFault {
            when: When::after(Milestone::Elected, 2).then("leader", OperationKind::Sync, 2, Timing::During),
            fault: Fault::Crash { node: "leader".to_owned(), restart_ms: Some(800) },
        },
    ];
    plan.knobs.snapshot_entries = 4;
    plan.machine.network.reset_ppm = 20;
    plan.clients = vec![
        vec!["mkdir /a as @1".parse().unwrap(), "12ms: rename /a /b".parse().unwrap()],
        vec!["create @1/x".parse().unwrap()],
    ];
    plan
}

const EXAMPLE: &str = r#"version = 1
story = "an example"
seed = "0x1828"
schedules = ["0x0"]
planted = "vote-not-persisted"
budget = "within"
faults_end = "10000ms"
end = "20000ms"

faults = [
  { at_ms = 3200, fault = "partition", for_ms = 900, left = ["meta-1"], right = ["meta-2", "meta-3"] },
  { after = "elected", times = 2, on = "sync", of = "leader", count = 2, timing = "during", fault = "crash", node = "leader", restart_ms = 800 },
]

[topology]
servers = 3
spares = 0

[knobs]
snapshot_entries = 4

[machine]
network.reset_ppm = 20

[[client]]
steps = [
  "mkdir /a as @1",
  "12ms: rename /a /b",
]

[[client]]
steps = [
  "create @1/x",
]
"#;

#[test]
fn a_plan_is_a_readable_file() {
    assert_eq!(example().to_text(), EXAMPLE);
    assert_eq!(Plan::from_text(EXAMPLE).unwrap(), example());
}

#[test]
fn some_seeds_draw_each_rare_workload() {
    for weights in [Weights::swarm(), Weights::cluster(), Weights::mounts()] {
        let plans: Vec<Plan> = (0..400).map(|seed| Plan::draw(seed, &weights)).collect();
        let steps = || plans.iter().flat_map(|plan| plan.clients.iter().flatten());
        let mut faults = plans.iter().flat_map(|plan| &plan.faults);
        assert!(faults.any(|planned| planned.fault.lasts_ms() > Some(30_000)), "a long cut");
        assert!(steps().any(|step| step.action.join_ms().is_some()), "a late client");
        assert!(!weights.mounts || steps().any(|step| step.caller.uid != 0), "several users");
        assert!(plans.iter().any(|plan| plan.knobs.rpc_calls_max == 1), "a small limit on calls");
        plans.iter().for_each(|plan| assert_eq!(plan.check(), Ok(())));
    }
}

#[test]
fn the_seed_determines_the_plan() {
    let swarm = |seed| Plan::draw(seed, &Weights::swarm());
    assert_eq!(swarm(7), swarm(7));
    assert_ne!(swarm(7).clients, swarm(8).clients);
}

#[test]
fn an_invalid_plan_gives_a_one_line_error_naming_the_field() {
    for (from, to, words) in [
        ("version = 1", "version = 2", "version: 2 is not supported"),
        ("version = 1", "", "version: missing field"),
        ("seed = \"0x1828\"", "seed = \"lucky\"", "seed: `lucky` is not a 64-bit number"),
        ("seed = \"0x1828\"", "sead = \"0x1828\"", "seed: missing field"),
        ("story = ", "stories = 3\nstory = ", "stories: unknown field"),
        ("\"within\"", "\"huge\"", "budget: "),
        ("\"10000ms\"", "\"later\"", "faults_end: `later` is not a duration"),
        ("\"20000ms\"", "\"2s\"", "end: must be between faults_end"),
        ("[\"0x0\"]", "[]", "schedules: empty"),
        ("at_ms = 3200, ", "", "faults.0.at_ms: missing field"),
        ("for_ms = 900", "for_sm = 900", "faults.0.for_sm: `partition` has no such field"),
        ("\"partition\"", "\"party\"", "faults.0: unknown variant `party`"),
        ("[\"meta-1\"]", "[\"meta-9\"]", "faults.0: there is no node `meta-9`"),
        ("[\"meta-1\"]", "[\"moose\"]", "faults.0: there is no node `moose`"),
        ("count = 2", "count = 0", "faults.1.count: `count` and `times`"),
        ("after = \"elected\", ", "", "faults.1.times: requires a milestone"),
        ("servers = 3", "servers = 0", "topology.servers: must be 1 to 64"),
        ("snapshot_entries = 4", "snapshot_entries = 0", "knobs.snapshot_entries: must be at least 1"),
        ("snapshot_entries = 4", "snapshot_entries = \"4\"", "knobs.snapshot_entries: must have the same"),
        ("snapshot_entries = 4", "snapshots = 4", "knobs.snapshots: unknown setting"),
        ("snapshot_entries = 4", "lease_ms = 400", "knobs.lease_ms: must be below"),
        ("network.reset_ppm = 20", "network.reset_ppm = -1", "machine: "),
        ("\"mkdir /a as @1\"", "\"mkdir\"", "client.0.steps.0: `mkdir` needs a path"),
        ("\"create @1/x\"", "\"create @1/x as @1\"", "client: the label @1 is given twice"),
        ("[topology]", "[topology", "line 15: "),
        ("\"crash\", node", "\"sync-lies\", node", "faults.1"),
    ] {
        assert!(EXAMPLE.contains(from), "{from}");
        let line = Plan::from_text(&EXAMPLE.replacen(from, to, 1)).unwrap_err().to_string();
        assert!(line.contains(words) && !line.contains('\n'), "{from} -> {to}: {line}");
    }
}

#[test]
fn faults_beyond_the_budget_are_refused_within_it() {
    let mut plan = example();
    let empty = |node: &str| PlannedFault {
        when: When::at(Duration::ZERO),
        fault: Fault::Empty { node: node.to_owned(), restart_ms: None },
    };
    plan.faults = vec![empty("meta-1"), empty("meta-1")];
    assert_eq!(plan.check(), Ok(()));
    plan.faults = vec![empty("meta-1"), empty("leader")];
    assert!(plan.check().unwrap_err().to_string().contains("may damage 2 of 3 voters"));
    plan.budget = FaultBudget::Beyond;
    assert_eq!(plan.check(), Ok(()));
    plan.budget = FaultBudget::Within;
    let swap = |left: &str, right: &str, for_ms| PlannedFault {
        when: When::at(Duration::ZERO),
        fault: Fault::SwapDisks { left: left.to_owned(), right: right.to_owned(), restart_ms: None, for_ms },
    };
    plan.topology.chunk_servers = 3;
    plan.faults = vec![swap("meta-1", "meta-2", None)];
    assert!(plan.check().unwrap_err().to_string().contains("may damage 2 of 3 voters"));
    // A temporary swap does no damage, but damage during it may affect either node.
    plan.faults =
        vec![swap("meta-1", "chunk-2", Some(5)), swap("chunk-2", "meta-3", Some(5)), empty("chunk-1")];
    assert_eq!(plan.check(), Ok(()));
    plan.faults[2] = empty("meta-2");
    assert_eq!(plan.check(), Ok(()));
    plan.faults[2] = empty("chunk-2");
    assert!(plan.check().unwrap_err().to_string().contains("may damage 2 of 3 voters"));
    plan.faults[2] = empty("leader");
    assert!(plan.check().unwrap_err().to_string().contains("may damage 2 of 3 voters"));
    plan.faults = vec![PlannedFault {
        fault: Fault::Drift { node: "meta-1".to_owned(), ppm: 20_000 },
        ..empty("meta-1")
    }];
    assert!(plan.check().unwrap_err().to_string().contains("needs `budget = \"beyond\"`"));
}

/// Any input gives a plan or a one-line error.
#[test]
fn parsing_never_panics() {
    let texts = [EXAMPLE.to_owned(), Plan::swarm(11).to_text()];
    let mut refused = 0;
    for round in 0..3_000 {
        let mut rng = random::stream(round, "fuzz", 0, 0);
        let mut bytes = rng.pick(&texts).clone().into_bytes();
        for _ in 0..rng.between(1, 4) {
            let at = rng.below(bytes.len() as u64) as usize;
            match rng.below(4) {
                0 => bytes[at] = *rng.pick(b"\"'[]{}=,.-@/%#\n 0123456789xems"),
                1 => drop(bytes.remove(at)),
                2 => bytes.insert(at, rng.word() as u8),
                _ => {
                    let end = (at + rng.below(40) as usize).min(bytes.len());
                    bytes.drain(at..end);
                }
            }
        }
        if let Err(line) = Plan::from_text(&String::from_utf8_lossy(&bytes)) {
            refused += 1;
            assert!(!line.to_string().contains('\n'), "{line}");
        }
    }
    assert!(refused > 1_000, "{refused}");
}

#[test]
fn settings_can_be_reset_to_defaults_individually() {
    let knobs = Knobs { lease_ms: 100, links_max: 3, ..Knobs::default() };
    let differences = Differences::of(&knobs, &Knobs::default());
    let names: Vec<String> = differences.lines().map(|(path, _)| path).collect();
    assert_eq!(names, ["lease_ms", "links_max"]);
    let kept: Knobs = differences.keep(|number| number == 1).unwrap();
    assert_eq!(kept, Knobs { links_max: 3, ..Knobs::default() });
}

#[test]
fn renaming_covers_every_node_of_a_fault() {
    let planned = &example().faults[0];
    let other = planned.renamed(&|name| Some(name.replace("meta", "disk"))).unwrap();
    assert_eq!(other.nodes(), ["disk-1", "disk-2", "disk-3"]);
    assert_eq!(planned.renamed(&|name| (name != "meta-3").then(|| name.to_owned())), None);
}
