//! `cargo sim`: run, replay and shrink simulations, and measure how good the simulator is.
#![allow(clippy::disallowed_methods, reason = "a command line reads and writes files")]

use clap::{Args, Parser, Subcommand};
use mooseng_scenarios::bugs::{self, BUGS, Check, Hints, SearchConfig};
use mooseng_scenarios::costs::{self, CostTable};
use mooseng_scenarios::filter::TraceFilter;
use mooseng_scenarios::scaling::{Scaling, ScalingArgs};
use mooseng_scenarios::search::Search;
use mooseng_scenarios::source::PLANTED;
use mooseng_scenarios::sweep::{Sweep, run_caught, shrink_counting};
use mooseng_scenarios::variation::Variation;
use mooseng_scenarios::{bench, determinism, errln, exhaustive, outln, output, scenarios};
use mooseng_sim_cluster::aims::Aims;
use mooseng_sim_cluster::run::{Report, RunOptions};
use mooseng_sim_components::exhaustive::Groups;
use mooseng_sim_oracle::Violation;
use mooseng_sim_plan::Plan;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

#[derive(Parser)]
#[command(name = "cargo sim", about = "Run whole clusters in a deterministic simulator with fault injection")]
struct Cli {
    #[command(subcommand)]
    command: SimCommand,
}

#[derive(Subcommand)]
enum SimCommand {
    /// Run many seeds and report failures.
    Run(SweepArgs),
    /// Run one seed or plan again.
    Replay(ReplayArgs),
    /// Reduce a failing seed or plan to the few events that matter.
    Shrink {
        #[command(flatten)]
        source: PlanSource,
        /// Where to write the smaller plan; it is printed otherwise.
        #[arg(long)]
        out: Option<PathBuf>,
    },
    /// Plant each known bug and report whether it is caught.
    Bugs(BugsArgs),
    /// Find the scenarios and oracles that catch new planted bugs.
    Search(SearchArgs),
    /// Measure the simulator's speed relative to its bare executor.
    Bench {
        #[arg(long, default_value_t = 400)]
        seeds: u64,
        #[arg(long)]
        json: bool,
        #[arg(long, default_value_t = 1)]
        threads: usize,
    },
    /// Compare the frames, syncs and log entries of each operation with scenarios/costs.txt.
    Costs(CostsArgs),
    /// Measure creates per simulated second with 1, 2, 4 and 8 groups.
    Scaling(ScalingArgs),
    /// Measure latencies, failover and traffic between regions, and the merges after a long cut.
    Regions {
        /// The changes on each side of the cut.
        #[arg(long, default_value_t = 100_000)]
        changes: u64,
        #[arg(long)]
        json: bool,
    },
    /// Check that seeds replay identically in this process, a fresh one and another environment.
    Determinism {
        #[arg(long, default_value_t = 50)]
        seeds: u64,
        #[arg(long, default_value = "0", value_parser = parse_number)]
        from: u64,
    },
    /// Crash-test every small workload of the journal, the chunk store and the shard.
    Exhaustive {
        /// The longest workload, in operations.
        #[arg(long, default_value_t = 2)]
        longest: usize,
        /// Crash the shard at every Nth crash point.
        #[arg(long, default_value_t = 20)]
        stride: u64,
        /// Test only the changes that span two groups.
        #[arg(long)]
        two_groups: bool,
        #[arg(long, default_value_t = cores())]
        threads: usize,
    },
    /// Print the plan that a seed expands into.
    Plan {
        #[command(flatten)]
        source: PlanSource,
    },
    /// Print the trace hashes of some seeds.
    #[command(hide = true)]
    Hashes {
        #[arg(long)]
        seeds: u64,
        #[arg(long, value_parser = parse_number)]
        from: u64,
    },
}

#[derive(Args)]
struct SweepArgs {
    #[arg(value_parser = scenarios())]
    scenario: String,
    #[arg(long, default_value_t = 1_000)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value = "0", value_parser = parse_number)]
    from: u64,
    #[command(flatten)]
    variation: Variation,
    /// Plant this bug, or several that are separated by commas.
    #[arg(long)]
    bug: Option<String>,
    #[arg(long)]
    json: bool,
    #[arg(long, default_value_t = cores())]
    threads: usize,
    /// Stop at the first finding.
    #[arg(long)]
    until_found: bool,
    /// Also fail if a fault kind was never injected or a probe never reached.
    #[arg(long)]
    complete: bool,
}

#[derive(Args)]
struct CostsArgs {
    /// Instead, measure how fast a mount writes and reads a large file on one spinning disk.
    #[arg(long, conflicts_with = "update")]
    spinning: bool,
    /// Write the table instead.
    #[arg(long, conflicts_with_all = ["bug", "seed"])]
    update: bool,
    #[arg(long, default_value = "0", value_parser = parse_number)]
    seed: u64,
    /// Plant this bug, or several that are separated by commas.
    #[arg(long)]
    bug: Option<String>,
}

#[derive(Args)]
struct BugsArgs {
    /// Search only for these bugs, separated by commas.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Try the seeds in this file first, and write each seed that catches a bug to it.
    #[arg(long, value_name = "FILE")]
    hints: Option<PathBuf>,
    /// Shrink each finding and count the events left.
    #[arg(long)]
    shrink: bool,
    /// Max seeds for each bug.
    #[arg(long, default_value_t = 2_000)]
    seeds: u64,
    /// Seeds for each harmless change.
    #[arg(long, default_value_t = 100)]
    control_seeds: u64,
    #[arg(long)]
    json: bool,
    #[arg(long, default_value_t = cores())]
    threads: usize,
}

#[derive(Args)]
struct SearchArgs {
    /// The bugs, separated by commas. They need not be listed in scenarios/bugs.txt yet.
    bugs: String,
    /// The scenarios, separated by commas; all by default.
    #[arg(long, value_parser = scenarios(), value_delimiter = ',', default_values = scenarios(), hide_default_value = true)]
    scenarios: Vec<String>,
    /// Max seeds of each scenario.
    #[arg(long, default_value_t = 2_000)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value = "0", value_parser = parse_number)]
    from: u64,
    /// Max processor time of each scenario.
    #[arg(long, default_value_t = 600)]
    seconds: u64,
    #[arg(long)]
    json: bool,
    #[arg(long, default_value_t = cores())]
    threads: usize,
}

#[derive(Args)]
struct ReplayArgs {
    #[command(flatten)]
    source: PlanSource,
    /// Print one line per event.
    #[arg(long)]
    trace: bool,
    #[command(flatten)]
    filter: TraceFilter,
    /// Print every scheduler turn, including tasks and timers.
    #[arg(long)]
    turns: bool,
    /// Write an HTML timeline with one lane per node.
    #[arg(long)]
    html: Option<PathBuf>,
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
struct PlanSource {
    #[arg(value_parser = scenarios())]
    scenario: Option<String>,
    #[arg(long, value_parser = parse_number)]
    seed: Option<u64>,
    /// A plan file, instead of a seed.
    #[arg(long, conflicts_with_all = ["seed", "groups", "seconds"])]
    plan: Option<PathBuf>,
    #[command(flatten)]
    variation: Variation,
    /// Plant this bug, or several that are separated by commas.
    #[arg(long)]
    bug: Option<String>,
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Parses a decimal or `0x` hexadecimal number.
fn parse_number(text: &str) -> Result<u64, String> {
    let parsed = match text.strip_prefix("0x") {
        Some(digits) => u64::from_str_radix(digits, 16),
        None => text.parse(),
    };
    parsed.map_err(|_| format!("{text:?} is not a number from 0 to 2^64 - 1, decimal or with 0x"))
}

fn main() -> ExitCode {
    if !mooseng_core::plant::ENABLED {
        errln!("cargo sim: this build has no planted bugs or probes; run `cargo sim`, without --release");
        return ExitCode::from(2);
    }
    match dispatch(Cli::parse().command) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(line) => {
            errln!("cargo sim: {line}");
            ExitCode::from(2)
        }
    }
}

/// Runs a command and returns whether its checks passed.
fn dispatch(command: SimCommand) -> Result<bool, String> {
    match command {
        SimCommand::Run(args) => sweep(&args),
        SimCommand::Replay(args) => replay(args),
        SimCommand::Shrink { source, out } => shrink_one(&source, out),
        SimCommand::Bugs(args) => score_bugs(args),
        SimCommand::Search(args) => search(args),
        SimCommand::Bench { seeds, json, threads } => {
            let speed = bench::measure(seeds, threads);
            print_as(json, &speed);
            Ok(speed.findings == 0)
        }
        SimCommand::Costs(args) => check_costs(&args),
        SimCommand::Scaling(args) => scaling(&args),
        SimCommand::Regions { changes, json } => regions(changes, json),
        SimCommand::Determinism { seeds, from } => {
            let result = determinism::check(from, seeds);
            outln!("{}", result.as_ref().unwrap_or_else(|differs| differs));
            Ok(result.is_ok())
        }
        SimCommand::Exhaustive { longest, stride, two_groups: true, threads } => {
            outln!("two groups: {}, all survived", exhaustive::shard(Groups::Two, longest, stride, threads)?);
            Ok(true)
        }
        SimCommand::Exhaustive { longest, stride, two_groups: false, threads } => {
            let journal = mooseng_sim_components::exhaustive::journal(longest)?;
            outln!("journal: {} workloads, {} crashes, all survived", journal.workloads, journal.crashes);
            let store = mooseng_sim_components::exhaustive::store(longest)?;
            outln!("chunk store: {} workloads, {} crashes, all survived", store.workloads, store.crashes);
            outln!("shard: {}, all survived", exhaustive::shard(Groups::One, longest, stride, threads)?);
            Ok(true)
        }
        SimCommand::Plan { source } => {
            output::write_stdout(format_args!("{}", source.plan()?.to_text()));
            Ok(true)
        }
        SimCommand::Hashes { seeds, from } => {
            determinism::hashes(from, seeds).iter().for_each(|line| outln!("{line}"));
            Ok(true)
        }
    }
}

fn print_as<T: serde::Serialize + std::fmt::Display>(json: bool, value: &T) {
    if json {
        outln!("{}", serde_json::to_string_pretty(value).expect("results serialize to JSON"));
    } else {
        outln!("{value}");
    }
}

fn planted(plan: Plan, bug: Option<&str>) -> Result<Plan, String> {
    let Some(bug) = bug else { return Ok(plan) };
    planted_names(bug)?;
    Ok(plan.with_bug(bug))
}

/// Splits a list of bugs, and checks that the source has each.
fn planted_names(bugs: &str) -> Result<Vec<String>, String> {
    match bugs.split(',').find(|bug| !PLANTED.contains(bug)) {
        Some(bug) => Err(format!("unknown bug {bug:?}: scenarios/bugs.txt lists them")),
        None => Ok(bugs.split(',').map(str::to_owned).collect()),
    }
}

fn score_bugs(args: BugsArgs) -> Result<bool, String> {
    let BugsArgs { only, hints, shrink, seeds, control_seeds, json, threads } = args;
    let mut rows: Vec<_> = BUGS.iter().filter(|bug| bug.check != Check::Test).collect();
    if let Some(unknown) = only.iter().find(|name| rows.iter().all(|bug| bug.name != *name)) {
        return Err(format!("only: scenarios/bugs.txt has no scenario or plan for `{unknown}`"));
    }
    if !only.is_empty() {
        rows.retain(|bug| only.iter().any(|name| name == bug.name));
    }
    let config = SearchConfig { seeds, control_seeds, threads, shrink };
    let hints = hints.map(Hints::load).unwrap_or_default();
    let scores = bugs::scoreboard(&rows, &config, hints, |score| errln!("{}", bugs::line(score)));
    Ok(print_scores(&scores, json))
}

fn search(args: SearchArgs) -> Result<bool, String> {
    let SearchArgs { bugs, scenarios, seeds, from, seconds, json, threads } = args;
    let (bugs, seeds) = (planted_names(&bugs)?, from..from.saturating_add(seeds));
    let catches = Search { bugs, scenarios, seeds, time_max: Duration::from_secs(seconds), threads }.run();
    print_as(json, &catches);
    Ok(catches.missed.is_empty())
}

fn check_costs(args: &CostsArgs) -> Result<bool, String> {
    if let Some(bugs) = &args.bug {
        mooseng_core::plant::activate(planted_names(bugs)?.iter().map(String::as_str));
    }
    if args.spinning {
        let rates = mooseng_sim_cluster::costs::spinning_rates(args.seed)?;
        outln!("one disk of 200 MB/s: write {} MB/s, read {} MB/s", rates.write, rates.read);
        return Ok(true);
    }
    let table = CostTable::measure(args.seed)?;
    output::write_stdout(format_args!("{table}"));
    let failed = |error| format!("{}: {error}", costs::PATH);
    if args.update {
        std::fs::write(costs::PATH, table.to_string()).map_err(failed)?;
    }
    let differences = table.differences(&std::fs::read_to_string(costs::PATH).map_err(failed)?.parse()?);
    if !differences.is_empty() {
        errln!("{}\nIf this is intended, run `cargo sim costs --update`.", differences.join("\n"));
    }
    Ok(differences.is_empty())
}

fn scaling(args: &ScalingArgs) -> Result<bool, String> {
    let scaling = Scaling::measure(args)?;
    print_as(args.json, &scaling);
    if let Some(path) = &args.svg {
        std::fs::write(path, scaling.svg()).map_err(|error| format!("{}: {error}", path.display()))?;
    }
    Ok(true)
}

fn regions(changes: u64, json: bool) -> Result<bool, String> {
    let aims = Aims::measure(0, changes)?;
    print_as(json, &aims);
    Ok(aims.are_met())
}

fn sweep(args: &SweepArgs) -> Result<bool, String> {
    let SweepArgs { ref scenario, seeds, from, variation, until_found, complete, .. } = *args;
    let bug = args.bug.as_deref();
    let plan = |seed| planted(variation.draw(scenario, seed)?, bug);
    plan(from)?;
    let sweep = Sweep {
        first: from,
        count: seeds,
        threads: args.threads,
        until_found,
        progress: !args.json,
        plan: &|seed| plan(seed).expect("the options were checked"),
        replay_line: &|seed, failure| replay_line(args, seed, failure),
    };
    let tally = sweep.run();
    print_as(args.json, &tally);
    if !args.json {
        outln!("excluded combinations of faults:");
        mooseng_sim_plan::EXCLUDED
            .iter()
            .for_each(|excluded| outln!("  {}: {}", excluded.what, excluded.why));
    }
    let covered = tally.faults_missing().is_empty() && tally.probes_missing().is_empty();
    Ok(tally.findings.is_empty() && (covered || !complete))
}

/// The command that reproduces a failure.
fn replay_line(args: &SweepArgs, seed: u64, failure: &Violation) -> String {
    let SweepArgs { scenario, variation, bug, .. } = args;
    let bug = bug.as_ref().map(|name| format!(" --bug {name}")).unwrap_or_default();
    let revision = commit().map(|commit| format!("commit {commit}, ")).unwrap_or_default();
    format!(
        "cargo sim replay {scenario} --seed {seed:#x}{variation}{bug}   # {revision}at {}: {} {}",
        failure.at, failure.promise, failure.oracle
    )
}

fn commit() -> Option<String> {
    let output = std::process::Command::new("git").args(["rev-parse", "--short", "HEAD"]).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

impl PlanSource {
    fn plan(&self) -> Result<Plan, String> {
        if let Some(path) = &self.plan {
            let text =
                std::fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
            let plan = Plan::from_text(&text).map_err(|error| format!("{}: {error}", path.display()))?;
            return planted(plan, self.bug.as_deref());
        }
        let seed = self.seed.ok_or("specify --seed N or --plan FILE")?;
        planted(self.variation.draw(self.scenario.as_deref().unwrap_or("swarm"), seed)?, self.bug.as_deref())
    }
}

fn replay(args: ReplayArgs) -> Result<bool, String> {
    let plan = args.source.plan()?;
    let trace = args.trace || args.turns || args.html.is_some();
    let report = run_caught(&plan, &RunOptions { trace });
    if let (true, Some(trace)) = (args.turns, &report.trace) {
        trace.turns.iter().for_each(|line| outln!("{line}"));
    }
    if let (true, Some(trace)) = (args.trace, &report.trace) {
        trace.lines.iter().filter(|line| args.filter.matches(line)).for_each(|line| outln!("{line}"));
    }
    if let Some(path) = args.html {
        let command = std::env::args().skip(1).collect::<Vec<_>>().join(" ");
        let page =
            report.html(&plan, format!("cargo sim {command}")).ok_or("no timeline: the set-up panicked")?;
        std::fs::write(&path, page).map_err(|error| format!("{}: {error}", path.display()))?;
        errln!("wrote {}", path.display());
    }
    if args.json {
        outln!("{}", serde_json::to_string_pretty(&report.summary()).expect("a report serializes to JSON"));
    } else {
        outln!("{}", describe(&report));
    }
    Ok(report.failure.is_none())
}

fn describe(report: &Report) -> String {
    let what = report.failure.as_ref().map_or("nothing found".to_owned(), Violation::to_string);
    format!(
        "{what}\n{} operations, {} acknowledged, {} simulated, {} events, trace {:032x}",
        report.operations,
        report.acknowledged,
        format_args!("{:.3} s", report.simulated.as_secs_f64()),
        report.events,
        report.trace_hash
    )
}

fn shrink_one(source: &PlanSource, out: Option<PathBuf>) -> Result<bool, String> {
    let plan = source.plan()?;
    let failure = run_caught(&plan, &RunOptions::default())
        .failure
        .ok_or("this run does not fail: nothing to shrink")?;
    errln!("{} events fail with {} {}: {}", plan.events(), failure.promise, failure.oracle, failure.what);
    let (small, runs) = shrink_counting(&plan, &failure);
    errln!("{} events after {runs} runs", small.events());
    match out {
        None => output::write_stdout(format_args!("{}", small.to_text())),
        Some(path) => {
            std::fs::write(&path, small.to_text()).map_err(|error| format!("{}: {error}", path.display()))?;
            outln!("cargo sim replay --plan {}", path.display());
        }
    }
    Ok(true)
}

fn print_scores(scores: &[bugs::Score], json: bool) -> bool {
    let wrong = scores.iter().filter(|score| !score.passed).count();
    if json {
        outln!("{}", serde_json::to_string_pretty(&scores).expect("scores serialize to JSON"));
    } else {
        outln!("");
        scores.iter().for_each(|score| outln!("{}", bugs::line(score)));
        let mut events: Vec<usize> =
            scores.iter().filter_map(|score| score.shrunk.map(|shrunk| shrunk.events)).collect();
        events.sort_unstable();
        if let (Some(median), Some(max)) = (events.get(events.len() / 2), events.last()) {
            outln!("events per shrunk plan: median {median}, max {max}");
        }
        outln!("{} bugs and controls, {wrong} failed", scores.len());
    }
    wrong == 0
}
