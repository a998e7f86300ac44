//! `mooseng bench`: runs benchmarks, and shows their results. The suite itself is in `benches/suite`.

mod fill;

use super::actions::json_flag;
use super::client;
use super::failure::{CliError, Result};
use super::output::{count, print_bytes, print_line};
use super::process::{run_main, stop_signal};
use clap::{Arg, ArgMatches, Command, Subcommand};
use futures::future::{Either, select};
use indicatif::{ProgressBar, ProgressStyle};
use mooseng_admin::action::to_json;
use mooseng_suite::export::text;
use mooseng_suite::{
    Comparison, Database, Error, ExportFormat, HistoryFilter, Job, Progress, Request, Run, Stop,
};
use serde::Serialize;
use serde_json::Value;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::pin::pin;

const RUNS_LISTED: u32 = 200;
const IMPORT_BYTES_MAX: u64 = 256 << 20;
const PROGRESS_STEPS: u64 = 1_000;
const NO_RUNS: &str = "there are no such results yet; `mooseng bench run` makes some";

#[derive(Subcommand)]
enum BenchCommand {
    /// List the benchmarks
    Ls,
    /// Measure targets in turns, and save the results
    Run(Request),
    /// Compare the targets of one run, or the last targets of two runs
    Compare {
        /// The number of a run [default: the newest]
        run: Option<i64>,
        /// A run to compare with the first
        other: Option<i64>,
    },
    /// List the runs, or follow one benchmark through them
    History {
        /// A benchmark, or one of its figures
        benchmark: Option<String>,
        /// Show only the results of this machine
        #[arg(long, value_name = "NAME", requires = "benchmark")]
        machine: Option<String>,
    },
    /// Print a run as a table, a report, a chart or raw data
    Export {
        /// The number of a run [default: the newest]
        run: Option<i64>,
        /// `import` reads json
        #[arg(long, value_enum, default_value = "json")]
        format: ExportFormat,
    },
    /// Add the runs of JSON exports, except those that the database has
    Import {
        /// Each may hold several runs
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
    /// Serve the target `memory`
    #[command(hide = true)]
    ServeMemory { directory: PathBuf },
}

pub(super) fn command() -> Command {
    let database = Arg::new("database").long("database").value_name("FILE|URL").global(true).help(
        "A SQLite file or a postgres:// URL [default: MOOSENG_BENCH_DATABASE, or ~/.local/state/mooseng/bench.sqlite]",
    );
    BenchCommand::augment_subcommands(Command::new("bench").args([database, json_flag().global(true)]))
        .about("Measure file systems and clusters, and compare the results")
        .subcommand(fill::command())
        .subcommand_required(true)
}

pub(super) fn run(matches: &ArgMatches) -> Result<()> {
    if let Some(matches) = matches.subcommand_matches(fill::NAME) {
        return fill::run(matches);
    }
    let options = Options { location: matches.get_one("database").cloned(), json: matches.get_flag("json") };
    if matches!(matches.subcommand_name(), Some("compare" | "history" | "export"))
        && let Some(file) = &options.location
        && !file.contains("://")
        && matches!(Path::new(file).try_exists(), Ok(false))
    {
        return Err(CliError::Other(format!(
            "database: {file}: does not exist; specify a file with results"
        )));
    }
    match client::parse::<BenchCommand>(matches)? {
        BenchCommand::Ls => {
            let benchmarks = mooseng_suite::list();
            let text = text::benchmarks(&benchmarks);
            options.print(Output::of_list("benchmarks", &benchmarks, text))
        }
        BenchCommand::Run(request) => {
            let job = Job::new(request)?;
            options.with_database(async |database| measure(database, job).await)
        }
        BenchCommand::Compare { run, other } => {
            options.with_database(async |database| compare(database, run, other).await)
        }
        BenchCommand::History { benchmark: None, .. } => options.with_database(list_runs),
        BenchCommand::History { benchmark, machine } => options
            .with_database(async |database| history(database, HistoryFilter { benchmark, machine }).await),
        BenchCommand::Export { run, format } => options.with_database(async |database| {
            let run = find(database, run).await?;
            Ok(Output { json: to_json(&run), text: format.render(&run) })
        }),
        BenchCommand::Import { files } => {
            options.with_database(async |database| import(database, &files).await)
        }
        BenchCommand::ServeMemory { directory } => mooseng_suite::serve_memory(&directory)
            .map_err(|error| CliError::Other(format!("{}: {error}", directory.display()))),
    }
}

struct Options {
    location: Option<String>,
    json: bool,
}

struct Output {
    json: Value,
    text: String,
}

impl Output {
    fn of_list(key: &str, list: &[impl Serialize], text: String) -> Self {
        Self { json: Value::from_iter([(key, to_json(&list))]), text }
    }
}

impl Options {
    fn with_database(&self, work: impl AsyncFnOnce(&Database) -> Result<Output>) -> Result<()> {
        let location = self.location.clone().map_or_else(Database::default_location, Ok)?;
        run_main(async {
            let database = Database::open(&location).await?;
            let output = work(&database).await;
            database.close().await;
            self.print(output?)
        })
    }

    fn print(&self, output: Output) -> Result<()> {
        if self.json { print_line(output.json) } else { print_bytes(output.text.as_bytes()) }
    }
}

async fn measure(database: &Database, job: Job) -> Result<Output> {
    let first_signal = stop_signal()?;
    let job = job.start(database).await?;
    let id = job.id();
    let style = ProgressStyle::with_template("{bar:30} {percent:>3} % {elapsed:>4}  {wide_msg}");
    let bar = ProgressBar::new(PROGRESS_STEPS).with_style(style.expect("a valid template"));
    let stop = Stop::default();
    let finished = job.finish(stop.clone(), |progress: &Progress| {
        bar.set_position((progress.fraction * PROGRESS_STEPS as f64) as u64);
        bar.set_message(format!("{}: {}", progress.benchmark, progress.step));
    });
    // The second signal is for a target that hangs.
    let abandoned = async {
        first_signal.await;
        stop.request();
        bar.set_message("cleaning up; press Ctrl-C again to leave at once");
        stop_signal()?.await;
        Err(CliError::Other("interrupted twice; directories named mooseng-bench-* may remain".to_owned()))
    };
    let result = match select(pin!(finished), pin!(abandoned)).await {
        Either::Left((Ok(run), _)) => Ok(run),
        Either::Left((Err(error @ Error::Database(_)), _)) => Err(error.into()),
        Either::Left((Err(error), _)) => Err(CliError::Other(format!(
            "{error}; `mooseng bench compare {id}` shows the finished benchmarks"
        ))),
        Either::Right((result, _)) => result,
    };
    bar.finish_and_clear();
    let run = result?;
    let table = text::comparison(&Comparison::within(&run));
    let text = format!(
        "{table}run {id} saved; for a report: mooseng bench export {id} --format html > report.html\n"
    );
    Ok(Output { json: to_json(&run), text })
}

async fn find(database: &Database, id: Option<i64>) -> Result<Run> {
    let id = match id {
        Some(id) => id,
        None => database.runs(1).await?.first().ok_or_else(|| CliError::Other(NO_RUNS.to_owned()))?.id,
    };
    Ok(database.run(id).await?)
}

async fn compare(database: &Database, run: Option<i64>, other: Option<i64>) -> Result<Output> {
    let run = find(database, run).await?;
    let comparison = match other {
        Some(other) => Comparison::between(&run, &database.run(other).await?)?,
        None => Comparison::within(&run),
    };
    Ok(Output { json: to_json(&comparison), text: text::comparison(&comparison) })
}

async fn list_runs(database: &Database) -> Result<Output> {
    let runs = database.runs(RUNS_LISTED).await?;
    let text = if runs.is_empty() { format!("{NO_RUNS}\n") } else { text::runs(&runs) };
    Ok(Output::of_list("runs", &runs, text))
}

async fn history(database: &Database, filter: HistoryFilter) -> Result<Output> {
    let histories = database.history(&filter).await?;
    let text = if histories.is_empty() { format!("{NO_RUNS}\n") } else { text::histories(&histories) };
    Ok(Output::of_list("histories", &histories, text))
}

async fn import(database: &Database, files: &[PathBuf]) -> Result<Output> {
    let mut ids = Vec::new();
    for file in files {
        let failed = |why: String| CliError::Other(format!("{}: {why}", file.display()));
        let json = read_export(file).map_err(|error| failed(error.to_string()))?;
        match database.import(&json).await {
            Err(Error::Invalid(why)) => return Err(failed(why)),
            imported => ids.extend(imported?),
        }
    }
    let text = format!("imported {}\n", count(ids.len() as u64, "new run"));
    Ok(Output::of_list("ids", &ids, text))
}

fn read_export(path: &Path) -> std::io::Result<Vec<u8>> {
    let mut json = Vec::new();
    if std::fs::File::open(path)?.take(IMPORT_BYTES_MAX).read_to_end(&mut json)? as u64 == IMPORT_BYTES_MAX {
        return Err(std::io::Error::other("the limit is 256 MiB; split the file between its lines"));
    }
    Ok(json)
}

impl From<Error> for CliError {
    fn from(error: Error) -> Self {
        match error {
            Error::Invalid(line) => Self::Usage(line),
            other => Self::Other(other.to_string()),
        }
    }
}
