//! Stories about metadata servers: one property each.

use mooseng_scenarios::story::Story;
use mooseng_sim_cluster::run::{RunOptions, run};
use mooseng_sim_machine::{Fault, OperationKind, Spot, Timing};
use mooseng_sim_plan::{Milestone, Plan, PlannedFault, When};
use std::time::Duration;

fn crash(node: &str, restart_ms: u64) -> Fault {
    Fault::Crash { node: node.to_owned(), restart_ms: Some(restart_ms) }
}

fn isolate(node: &str, for_ms: u64) -> Fault {
    Fault::Isolate { node: node.to_owned(), for_ms: Some(for_ms) }
}

const BUSY: &[&str] =
    &["20ms: mkdir /d#", "create /d#/a", "rename /d#/a /b#", "link /b# /d#/c", "lookup /d#/c"];

#[test]
fn a_quiet_cluster_serves_everything() {
    let reports =
        Story::new("a quiet cluster").busy_client(40, BUSY).busy_client(40, &["30ms: readdir /"]).check();
    assert!(reports.iter().all(|report| report.acknowledged >= 240 && report.elections == 1));
}

#[test]
fn a_leader_that_dies_between_write_and_sync_loses_nothing() {
    let when = When::after(Milestone::Answered, 20).then("leader", OperationKind::Sync, 1, Timing::Before);
    Story::new("a leader dies before its sync")
        .busy_client(60, BUSY)
        .fault(when, crash("leader", 3_000))
        .check();
}

#[test]
fn a_leader_is_replaced_within_a_second() {
    let reports = Story::new("a leader dies")
        .busy_client(600, &["10ms: create /f#"])
        .at(4_000, crash("leader", 5_000))
        .check();
    let failovers: Vec<Duration> = reports.iter().flat_map(|report| report.failovers.clone()).collect();
    assert!(failovers.len() >= 8, "the loss of the leader was measured only {} times", failovers.len());
    assert!(failovers.iter().all(|took| *took < Duration::from_secs(1)), "{failovers:?}");
}

#[test]
fn a_deposed_leader_serves_no_stale_reads() {
    Story::new("a leader is cut off")
        .busy_client(80, &["10ms: create /f#", "lookup /f#"])
        .busy_client(80, &["15ms: readdir /"])
        .at(3_000, isolate("leader", 2_000))
        .at(7_000, isolate("leader", 2_000))
        .check();
}

/// Each round, one of the two moves must fail.
#[test]
fn clients_that_move_directories_into_one_another_make_no_cycle() {
    let rounds = |own: &str, other: &str| -> Vec<String> {
        let first = [format!("mkdir /{own}"), format!("mkdir /{own}/below")];
        let round = |round| {
            let (home, away) = (format!("/{own}"), format!("/{other}/below/{own}"));
            let wait = format!("wait-until ms={}", 1_000 + 100 * round);
            [wait, format!("rename {home} {away}"), format!("30ms: rename {away} {home}")]
        };
        first.into_iter().chain((0..20).flat_map(round)).collect()
    };
    let [one, other] = [rounds("a", "b"), rounds("b", "a")];
    let reports = Story::new("directories move into one another")
        .lasting(3, 9)
        .with(|plan| (plan.topology.groups, plan.knobs.remote_directories_percent) = (3, 100))
        .client(&Vec::from_iter(one.iter().map(String::as_str)))
        .client(&Vec::from_iter(other.iter().map(String::as_str)))
        .at(2_003, crash("leader-2", 500))
        .check();
    assert!(reports.iter().all(|report| report.acknowledged >= 100));
}

#[test]
fn a_hung_leader_wakes_up_deposed() {
    Story::new("a leader hangs")
        .busy_client(80, &["10ms: mkdir /d#", "lookup /d#"])
        .busy_client(80, &["15ms: readdir /"])
        .at(3_000, Fault::Pause { node: "leader".to_owned(), for_ms: Some(2_500) })
        .at(7_000, Fault::Suspend { node: "leader".to_owned(), for_ms: Some(2_500) })
        .check();
}

#[test]
fn a_power_cut_of_all_servers_loses_nothing() {
    let mut story = Story::new("the power fails").busy_client(60, BUSY).busy_client(60, BUSY);
    for (number, millis) in [(1, 4_000), (2, 4_000), (3, 4_001)] {
        story = story.at(millis, crash(&format!("meta-{number}"), 1_500));
    }
    story.check();
}

#[test]
fn dead_servers_stay_dead_after_healing() {
    let failed_oracle = |dead: &[&str]| {
        let mut plan = Plan::quiet("servers die", 0);
        plan.clients = vec![vec!["mkdir /a".parse().unwrap()]];
        for node in dead {
            // The restart that the crash schedules must not take place.
            for fault in [crash(node, 500), Fault::Die { node: (*node).to_owned() }] {
                plan.faults.push(PlannedFault { when: When::at(Duration::from_secs(3)), fault });
            }
        }
        run(&plan, &RunOptions::default()).failure.map(|failure| failure.oracle)
    };
    assert_eq!(failed_oracle(&["leader"]), None);
    assert_eq!(failed_oracle(&["meta-1", "meta-2"]), Some("progress"));
}

#[test]
fn a_server_that_lost_its_disk_rejoins_as_a_new_replica() {
    Story::new("a disk is emptied")
        .lasting(12, 12)
        .busy_client(120, &["20ms: create /f#"])
        .at(4_000, Fault::Empty { node: "follower-1".to_owned(), restart_ms: Some(500) })
        .check();
}

#[test]
fn a_damaged_journal_is_not_truncated_silently() {
    let spot = Spot { prefix: "journal/".to_owned(), ..Spot::default() };
    Story::new("a journal rots")
        .lasting(12, 12)
        .busy_client(120, &["20ms: create /f#"])
        .at(4_000, Fault::BitRot { node: "follower-1".to_owned(), spot, sectors: 3 })
        .at(4_100, crash("follower-1", 500))
        .check();
}

#[test]
fn a_follower_that_was_away_catches_up_by_snapshot() {
    Story::new("a follower was away")
        .with(|plan| plan.knobs.snapshot_entries = 16)
        .busy_client(150, &["10ms: create /f#"])
        .at(2_000, crash("follower-1", 4_000))
        .check();
}

#[test]
fn disk_stalls_cause_no_election() {
    let mut story = Story::new("disks stall").busy_client(150, &["20ms: create /f#"]);
    for second in 2..9 {
        for server in 1..=3 {
            let node = format!("meta-{server}");
            story = story.at(second * 1_000 + server * 170, Fault::DiskStall { node, for_ms: 200 });
        }
    }
    assert!(story.check().iter().all(|report| report.elections == 1));
}

#[test]
fn a_failed_sync_stops_the_server_and_nothing_else() {
    Story::new("a sync fails")
        .busy_client(100, &["20ms: create /f#"])
        .at(3_000, Fault::SyncFails { node: "leader".to_owned(), prefix: "journal/".to_owned() })
        .check();
}

/// Scaled down: the file has 2,048 extents, each takes a millisecond to delete, and an entry may delete 64.
#[test]
fn deleting_a_large_file_causes_no_election() {
    for deletion in ["unlink /f", "setattr /f size=0"] {
        let mut steps = vec!["create /f".to_owned(), "write /f length=1".to_owned()];
        let offsets = [1, 2, 4, 8, 16, 32].into_iter().chain((64..2_048).step_by(64));
        steps.extend(offsets.map(|offset| format!("copy /f /f offset={offset} length={}", offset.min(64))));
        steps.push(deletion.to_owned());
        let story = Story::new("a large file is deleted")
            .with(|plan| (plan.machine.step_ns, plan.knobs.deleted_extents_max) = (1_000_000, 64))
            .client(&steps.iter().map(String::as_str).collect::<Vec<_>>())
            .busy_client(80, &["100ms: create /g#"]);
        assert!(story.check().iter().all(|report| report.elections == 1), "{deletion}");
    }
}

/// Four clients overwrite 8 extents at a time. An entry may delete 2, so their file keeps reaching its limit of 2 cuts.
/// Returns the most writes that one client finished during a single write of another.
fn most_overtakings(seed: u64, adjust: fn(&mut Plan)) -> usize {
    const WRITES: usize = 40;
    let mut plan = Plan::quiet("writers at the limit of cuts", seed);
    (plan.faults_end, plan.end) = (Duration::from_secs(4), Duration::from_secs(4));
    plan.knobs.deleted_extents_max = 2;
    adjust(&mut plan);
    let copy = |offset: u64, length: u64| format!("copy @1 @1 offset={offset} length={length}");
    let mut clients = vec![vec!["create /f as @1".to_owned(), "write /f length=1".to_owned()]];
    clients[0].extend([1, 2, 4, 8, 16, 32].map(|offset| copy(offset, offset)));
    clients.extend((1..=4).map(|writer| {
        let writes = (0..WRITES).map(|_| format!("{}us: {}", writer * 150, copy(8 * writer, 8)));
        ["1500ms: getattr /".to_owned()].into_iter().chain(writes).collect()
    }));
    plan.clients = clients
        .iter()
        .map(|steps| steps.iter().map(|step| step.parse().expect("a step")).collect())
        .collect();
    let report = run(&plan, &RunOptions::default());
    assert_eq!(report.failure, None);
    let starts: Vec<_> = report.reached.steps[1..].iter().map(|starts| &starts[1..]).collect();
    assert!(starts.iter().all(|starts| starts.len() == WRITES));
    // The queue forms only once the file has reached its limit. Until then, `apply` refuses and the client backs off.
    let writes = starts.iter().flat_map(|starts| starts[1..].windows(2));
    let overtakings = writes.flat_map(|write| {
        starts.iter().map(move |other| other.iter().filter(|at| write[0] < **at && **at < write[1]).count())
    });
    overtakings.max().expect("there are writes")
}

#[test]
fn writers_take_turns_at_the_limit_of_cuts() {
    for seed in 0..10 {
        let most = most_overtakings(seed, |_| {});
        assert!(most <= 2, "seed {seed}: {most}");
    }
}

/// The disks are slow, so the leader refuses most writes before their turn comes.
#[test]
fn a_refused_writer_keeps_its_turn_at_the_limit_of_cuts() {
    for seed in 0..10 {
        let most = most_overtakings(seed, |plan| {
            plan.end = Duration::from_secs(10);
            plan.faults_end = plan.end;
            plan.knobs.recall_poll_ms = 20;
            plan.machine.disk.sync_ns.low = 5_000_000;
            plan.machine.disk.sync_ns.high = 15_000_000;
        });
        // A client without retry tokens stays away for up to 400 ms, which is four rounds.
        assert!(most <= 5, "seed {seed}: {most}");
    }
}
