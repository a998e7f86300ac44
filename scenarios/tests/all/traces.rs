//! What the trace and the timeline page show about a run.

use mooseng_core::id::InodeId;
use mooseng_core::time::Instant;
use mooseng_scenarios::draw;
use mooseng_sim_cluster::run::{RunOptions, run};
use mooseng_sim_machine::Fault;
use mooseng_sim_model::contents::{DataChange, SeenRead, bytes_of};
use mooseng_sim_oracle::{Judge, RunSettings};
use mooseng_sim_plan::{Milestone, Plan, PlannedFault, When};
use std::time::Duration;

const TRACED: RunOptions = RunOptions { trace: true };
/// Max seeds in the search for a run that suits a test.
const SEEDS_MAX: u64 = 50;

#[test]
fn a_panic_is_reported_with_its_node_time_and_events() {
    let mut plan = Plan::quiet("a panic", 1);
    // `Plan::check` would refuse this step, because the plan has no such server.
    plan.clients = vec![["mkdir /a", "2000ms: add-server meta-9"].map(|step| step.parse().unwrap()).to_vec()];
    let report = run(&plan, &TRACED);
    let failure = report.failure.as_ref().unwrap();
    assert_eq!(failure.oracle, "panic");
    assert!(failure.what.starts_with("client-1, task `main`: the node was added"), "{failure}");
    assert!(failure.at.as_nanos() > Duration::from_secs(2).as_nanos() as u64, "{failure}");
    assert_eq!(report.reached.steps[0].len(), 2, "the shrinker needs to know how far the run got");
    let lines: Vec<String> = report.trace.as_ref().unwrap().lines.iter().map(ToString::to_string).collect();
    assert!(lines.iter().any(|line| line.contains("mkdir d1/a")));
    assert!(lines.last().unwrap().contains("VIOLATION: G9 panic: client-1"));
    assert!(report.html(&plan, String::new()).is_some());
}

#[test]
fn filters_select_lines_by_node_kind_and_time() {
    let trace = |seed: u64, options: &str| -> Vec<String> {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_cargo-sim"));
        command
            .args(format!("replay swarm --seed {seed} --trace").split(' '))
            .args(options.split_whitespace());
        let text = String::from_utf8(command.output().unwrap().stdout).unwrap();
        text.lines().filter(|line| line.starts_with('+')).map(str::to_owned).collect()
    };
    let by_kind =
        |seed| ["call", "state", "fault", "network,disk"].map(|kind| trace(seed, &format!("--kind {kind}")));
    let mut runs = (0..SEEDS_MAX).map(|seed| (seed, by_kind(seed)));
    let (seed, by_kind) =
        runs.find(|(_, by_kind)| !by_kind.contains(&Vec::new())).expect("lines of each kind");
    let all = trace(seed, "");
    assert_eq!(by_kind.iter().map(Vec::len).sum::<usize>(), all.len());
    let is_wanted = |line: &String| {
        let seconds: f64 = line[1..11].trim().parse().unwrap();
        (2.5..=9.0).contains(&seconds) && ["meta-1", "client-2", "-"].contains(&line[13..22].trim())
    };
    let wanted: Vec<String> = all.into_iter().filter(is_wanted).collect();
    assert!(!wanted.is_empty());
    assert_eq!(trace(seed, "--node meta-1,client-2 --since 2.5 --until 9"), wanted);
}

#[test]
fn the_page_shows_file_operations() {
    for scenario in ["cluster", "mounts"] {
        let shows_them = |seed| {
            let plan = draw(scenario, seed);
            let page = run(&plan, &TRACED).html(&plan, String::new()).unwrap();
            page.matches(r#""kind":"file""#).count() > 10 && page.contains("read all files (ends at")
        };
        assert!((0..SEEDS_MAX).any(shows_them), "{scenario}");
    }
}

#[test]
fn a_wrong_read_is_reported_with_the_expected_and_received_bytes() {
    let (file, mut judge) = (InodeId::ROOT, Judge::new(&RunSettings::default()));
    let model = judge.contents();
    for _ in 0..2 {
        let now = model.tick();
        let id = model.begin(file, 0, 1, DataChange::Write { offset: 0, length: 4 }, now);
        model.committed(file, id, now);
    }
    let (old, new, now) = (bytes_of(1, 0, 4), bytes_of(2, 0, 4), model.tick());
    let mut report = |bytes: &[u8]| {
        let read =
            SeenRead { file, client: 1, opened: now, began: now, ended: now, offset: 0, wanted: 4, bytes };
        judge.read(Instant::ZERO, &read, false).unwrap_err()
    };
    for wrong in [&old[..], b"junk"] {
        let violation = report(wrong);
        assert!(violation.what.contains(&format!("{wrong:02x?}")), "{violation}");
        assert_eq!(violation.expected, Some(format!("{new:02x?} of change 2 at offset 0")));
    }
    assert_eq!(report(&new[..3]).expected.unwrap(), "more than 3 bytes from offset 0");
}

#[test]
fn a_fault_at_a_probe_hits_its_node_before_any_task_runs_again() {
    let fault = Fault::Kill { node: "there".to_owned(), restart_ms: Some(100) };
    let faults = vec![PlannedFault { when: When::after(Milestone::Probe, 5), fault }];
    let plans = (0..SEEDS_MAX).map(|seed| Plan { faults: faults.clone(), ..Plan::swarm(seed) });
    let mut reports = plans.map(|plan| run(&Plan::from_text(&plan.to_text()).unwrap(), &TRACED));
    let report =
        reports.find(|report| report.faults.contains_key("kill")).expect("a run reaches five probes");
    assert_eq!(report.failure, None);
    let turns = report.trace.unwrap().turns;
    let probes = turns.iter().enumerate().filter(|(_, turn)| turn.contains(" Probe("));
    assert_eq!(probes.clone().count(), report.probes.len(), "each probe is reported once");
    let (index, probe) = probes.clone().nth(4).unwrap();
    let (time_and_node, _) = probe.split_once("Probe(").unwrap();
    let mut before_next_poll = turns[index..].iter().take_while(|turn| !turn.contains(" poll "));
    assert!(before_next_poll.any(|turn| *turn == format!("{time_and_node}Killed")), "{probe}");
}
