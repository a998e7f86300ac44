//! Stories about several Raft groups: one property each. Every new directory is in another group than its parent.

use mooseng_scenarios::story::Story;
use mooseng_sim_cluster::run::{RunOptions, run};
use mooseng_sim_cluster::scaling::{Costs, Shape, measure};
use mooseng_sim_machine::Fault;
use std::time::Duration;

fn story(name: &str, groups: u32) -> Story {
    Story::new(name)
        .lasting(2, 9)
        .with(|plan| (plan.topology.groups, plan.knobs.remote_directories_percent) = (groups, 100))
}

/// JuiceFS loses directories to these two moves (its bug 4800). They share no name, parent or moved directory.
#[test]
fn two_moves_that_would_form_a_cycle_do_not_both_succeed() {
    let set_up = ["mkdir /a as @1", "mkdir /a/c as @2", "mkdir /b as @3", "mkdir /b/d", "mkdir /b/d/e as @4"];
    let story = story("two moves would form a cycle", 3)
        .client(&[&set_up[..], &["wait-until ms=1500", "rename /a @4/a"]].concat())
        .client(&["wait-until ms=1400", "getattr @2", "wait-until ms=1500", "rename @3/d @2/d"]);
    assert!(story.catches("path-not-pinned", "tree"));
    story.check();
}

/// The directory `@1` learns of each rename 20 ms after the root directory.
#[test]
fn a_reader_never_finds_a_renamed_file_under_both_names() {
    let (source, target) = ("leader-1".to_owned(), "leader-2".to_owned());
    let delay = Fault::SlowLink { source, target, extra_us: 20_000, bytes_per_second: None, for_ms: None };
    let looks = ["4ms: lookup /f", "lookup @1/f"].repeat(30);
    let story = story("a reader looks at both names", 2)
        .client(&["mkdir /a as @1", "create @1/f", "wait-until ms=1500", "rename @1/f /f", "rename /f @1/f"])
        .client(&[&["wait-until ms=1500"], &looks[..]].concat())
        .at(1_450, delay);
    assert!(story.catches("read-ignores-intent", "linearizable"));
    story.check();
}

/// Clients keep exchanging names of `@1` with names of the root, while another one runs `step` four times. Returns the
/// most exchanges that one client began during one such step.
fn most_overtakings(step: &str, seed: u64) -> usize {
    let waiter = ["mkdir /a as @1", "wait-until ms=1505", step, step, step, step, "getattr /"];
    let mut story = story("a directory is busy", 2).client(&waiter);
    for client in 0..16 {
        let (inner, outer) = (format!("@1/f{client}"), format!("/f{client}"));
        let set_up = [
            "wait-until ms=1400".to_owned(),
            format!("create {inner}"),
            format!("create {outer}"),
            "wait-until ms=1500".to_owned(),
            format!("{}us: getattr /", 1 + client * 110),
        ];
        let exchange = format!("exchange {inner} {outer}");
        let steps = set_up.iter().chain(std::iter::repeat_n(&exchange, 16));
        story = story.client(&Vec::from_iter(steps.map(String::as_str)));
    }
    let mut plan = story.plan(seed);
    // A leader whose clock lags must not get precedence.
    plan.machine.clock.wall_error_ns = 2_000_000_000;
    let report = run(&plan, &RunOptions::default());
    assert_eq!(report.failure, None);
    let (waiter, others) = report.reached.steps.split_first().expect("there are clients");
    let overtakings = waiter[2..].windows(2).flat_map(|step| {
        others.iter().map(move |other| other.iter().filter(|at| step[0] < **at && **at < step[1]).count())
    });
    overtakings.max().expect("there are steps")
}

#[test]
fn renames_across_groups_do_not_starve_their_directory() {
    for step in ["setattr @1 mode=700", "rmdir /a", "readdir @1"] {
        for seed in 0..4 {
            let most = most_overtakings(step, seed);
            assert!(most <= 4, "{step}, seed {seed}: {most} overtakings");
        }
    }
}

/// The first client hangs with a lease on the file. A rename learns of that only after it has locked the old name.
#[test]
fn a_rename_that_waits_for_a_lease_blocks_no_other_change() {
    let story = story("a rename waits for a hung client", 2)
        .lasting(8, 20)
        .with(|plan| plan.knobs.clients_caching = 1)
        .client(&[
            "wait-until ms=2000",
            "getattr /",
            "wait-until ms=3000",
            "getattr @2",
            "wait-until ms=7000",
        ])
        .client(&[
            "mkdir /a as @1",
            "create /f as @2",
            "rename /f @1/f",
            "wait-until ms=3200",
            "rename @1/f /f",
        ])
        .client(&["wait-until ms=3300", "setattr @1 mode=700", "getattr @1"])
        .at(3_100, Fault::Pause { node: "client-1".to_owned(), for_ms: Some(3_000) });
    let report = run(&story.plan(0), &RunOptions::default());
    assert_eq!(report.failure, None);
    let wait = report.reached.steps[2][2].since(report.reached.steps[2][1]);
    assert!(wait < Duration::from_millis(100), "{wait:?}");
}

/// A lone server leads all groups, so one connection carries all polls and keep-alives.
#[test]
fn a_client_that_polls_many_groups_keeps_its_session() {
    let mut plan =
        story("a client caches in many groups", 24).busy_client(96, &["mkdir /d#", "readdir /d#"]).plan(0);
    (plan.topology.servers, plan.knobs.clients_caching, plan.knobs.session_lifetime_ms) = (1, 1, 2_000);
    assert_eq!(run(&plan, &RunOptions::default()).failure, None);
}

/// With these costs, a core applies 10,000 entries a second.
#[test]
fn two_groups_create_twice_as_fast_if_each_has_a_core() {
    for (cores, expected) in [(1, 10_000.0), (2, 20_000.0)] {
        let (shape, costs) =
            (Shape { groups: 2, servers: 1, cores }, Costs { entry_us: 100, operation_us: 0 });
        let rate = measure(shape, costs, Duration::from_millis(400)).unwrap().creates_per_second;
        assert!((0.85..1.1).contains(&(rate / expected)), "{cores} cores: {rate}");
    }
}

/// The leader of group 2 fails at 1,505 ms, while each of four clients repeats `steps`. `%` is the client's number.
fn check_workers(name: &str, steps: &[&str], reader: &[&str]) {
    let start = ["mkdir /new as @1", "mkdir /new/tmp as @2", "wait-until ms=1500"];
    let mut story = story(name, 2).client(&[&start, &reader.repeat(12)[..]].concat());
    for client in 0..4 {
        let own =
            ["wait-until ms=1500"].iter().chain(steps).map(|step| step.replace('%', &client.to_string()));
        story = story.busy_client(4, &Vec::from_iter(Vec::from_iter(own).iter().map(String::as_str)));
    }
    story.at(1_505, Fault::Crash { node: "leader-2".to_owned(), restart_ms: Some(200) }).check();
}

/// As in Spark, several attempts at a task rename their directories to the same name, and only one may succeed.
#[test]
fn tasks_commit_their_directories_into_one() {
    check_workers(
        "tasks commit",
        &["mkdir @2/t#a%", "create @2/t#a%/part", "rename @2/t#a% @1/t#"],
        &["2ms: readdir @1"],
    );
}

#[test]
fn a_mail_spool_spans_two_groups() {
    let deliver = ["create @2/m#c%", "link @2/m#c% @1/m#c%", "unlink @2/m#c%", "rename @1/m#c0 /m#c%"];
    check_workers("mail is delivered", &deliver, &["2ms: readdir @1", "readdir /"]);
}
