//! Turns a request into a job, and saves the job's results while a thread measures.

mod runner;

use crate::benchmarks::{self, Description};
use crate::error::one_line;
use crate::profile::Sizes;
use crate::run::ROUNDS_MAX;
use crate::targets::{System, Target};
use crate::{
    BenchmarkKind, Database, Error, ExportFormat, Profile, Progress, Result, Run, RunInfo, RunState, Stop,
    host,
};
use runner::{Runner, Update};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

const SAVE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default, clap::Args)]
#[command(about = None, long_about = None)]
pub struct Request {
    /// Benchmarks or kinds, separated by commas; see `mooseng bench ls` [default: a short selection]
    #[arg(value_delimiter = ',', num_args = 1, action = clap::ArgAction::Set)]
    pub benchmarks: Vec<String>,
    /// Directories, binaries of mooseng, or mooseng, moosefs, minio, seaweedfs, memory and disk; the first is the baseline
    #[arg(value_name = "TARGET")]
    pub targets: Vec<String>,
    /// The size of the workloads
    #[arg(long, value_enum, default_value_t)]
    pub profile: Profile,
    /// Rounds after the warm-up; a verdict needs 10 [default: that of the profile]
    #[arg(long, value_name = "NUMBER")]
    pub rounds: Option<u32>,
    /// Max rounds of the warm-up [default: that of the profile]
    #[arg(long, value_name = "NUMBER")]
    pub warm_ups: Option<u8>,
    /// Mount each build from another network namespace, through TLS
    #[arg(long)]
    pub remote: bool,
    /// Where the suite's own clusters keep their data [default: /var/tmp]
    #[arg(long, value_name = "DIRECTORY")]
    pub work: Option<PathBuf>,
    /// The commit to record [default: that of the checkout that holds this binary]
    #[arg(long)]
    pub commit: Option<String>,
    /// The machine to record [default: the host name]
    #[arg(long, value_name = "NAME")]
    pub machine: Option<String>,
}

/// A request that this computer can run.
pub struct Job {
    steps: Vec<Step>,
    targets: Vec<Target>,
    work: PathBuf,
    sizes: Sizes,
    run: Run,
}

/// A benchmark, and the indices of the targets that can run it.
struct Step {
    benchmark: &'static Description,
    targets: Vec<u32>,
}

/// A job whose run has a number.
pub struct StartedJob {
    job: Job,
    database: Database,
}

impl Job {
    pub fn new(request: Request) -> Result<Self> {
        let selected = benchmarks::select(&request.benchmarks, request.profile)?;
        let work = request.work.clone().unwrap_or_else(|| "/var/tmp".into());
        if !work.is_dir() {
            return Err(Error::Invalid(format!("work: {}: not found; specify a directory", work.display())));
        }
        let mut sizes = request.profile.sizes();
        sizes.rounds = request.rounds.unwrap_or(sizes.rounds);
        sizes.warm_ups_max = request.warm_ups.map_or(sizes.warm_ups_max, u32::from);
        if !(1..=ROUNDS_MAX).contains(&sizes.rounds) {
            return Err(Error::Invalid(format!("rounds: specify 1 to {ROUNDS_MAX}")));
        }
        let targets = targets(&request, selected[0].kind, &work)?;
        let mut info = RunInfo {
            id: 0,
            started_ms: host::now_ms(),
            machine: host::machine(request.machine.as_deref()),
            commit: request.commit.or_else(host::commit).unwrap_or_default(),
            profile: request.profile,
            targets: targets.iter().map(|target| target.name.clone()).collect(),
            state: RunState::Running,
            progress: Some(Progress::default()),
            notes: Vec::new(),
        };
        let steps = steps(selected, &targets, &mut info.notes)?;
        if request.targets.is_empty() && info.targets == ["disk"] {
            info.notes.push(
                "A cluster needs root and /dev/fuse. To measure a mount, specify its directory.".to_owned(),
            );
        }
        let run = Run { info, measurements: Vec::new() };
        run.validate().map_err(Error::Invalid)?;
        Ok(Self { steps, targets, work, sizes, run })
    }

    /// Saves the empty run, so that a broken database shows before anything is measured.
    pub async fn start(mut self, database: &Database) -> Result<StartedJob> {
        self.run.info.id = database.begin(&self.run).await?;
        Ok(StartedJob { job: self, database: database.clone() })
    }
}

fn targets(request: &Request, kind: BenchmarkKind, work: &Path) -> Result<Vec<Target>> {
    let texts = match kind {
        _ if !request.targets.is_empty() => request.targets.iter().map(String::as_str).collect(),
        BenchmarkKind::Mount if host::can_mount() => vec!["disk", "mooseng"],
        BenchmarkKind::Mount => vec!["disk"],
        BenchmarkKind::Cluster | BenchmarkKind::S3 => vec!["mooseng"],
        BenchmarkKind::Micro => vec!["checkout=."],
    };
    let mut targets: Vec<Target> = Vec::new();
    for text in texts {
        let mut target = Target::parse(text, work)?;
        if let System::Build(build) = &mut target.system
            && request.remote
            && !build.remote
        {
            build.remote = true;
            target.name += ",remote";
        }
        target.check()?;
        target.name = target.label();
        if targets.iter().any(|earlier| earlier.name == target.name) {
            target.name += &format!(" ({})", targets.len() + 1);
        }
        targets.push(target);
    }
    Ok(targets)
}

fn steps(
    selected: Vec<&'static Description>,
    targets: &[Target],
    notes: &mut Vec<String>,
) -> Result<Vec<Step>> {
    let mut steps = Vec::new();
    let mut first_obstacle = None;
    for benchmark in selected {
        let mut step = Step { benchmark, targets: Vec::new() };
        for (index, target) in (0..).zip(targets) {
            match benchmark.missing(&target.system) {
                None => step.targets.push(index),
                Some(need) => {
                    notes.push(one_line(format_args!(
                        "{} is left out on {}: it needs {need}.",
                        benchmark.name, target.name
                    )));
                    first_obstacle
                        .get_or_insert_with(|| format!("benchmarks: {} needs {need}", benchmark.name));
                }
            }
        }
        if !step.targets.is_empty() {
            steps.push(step);
        }
    }
    match first_obstacle {
        Some(line) if steps.is_empty() => Err(Error::Invalid(line)),
        _ => Ok(steps),
    }
}

impl StartedJob {
    pub fn id(&self) -> i64 {
        self.job.run.info.id
    }

    /// Measures until the end, a failure or a stop. In each case, the database keeps the finished benchmarks.
    pub async fn finish(self, stop: Stop, mut on_progress: impl FnMut(&Progress)) -> Result<Run> {
        let Self { job, database } = self;
        let mut run = job.run.clone();
        let rescue = job.work.join(format!("mooseng-run-{}.json", run.info.started_ms));
        let (updates, mut receiver) = tokio::sync::mpsc::unbounded_channel();
        let runner = tokio::task::spawn_blocking(move || Runner { job, stop, updates }.run());
        let mut saved = 0;
        let mut next_save = Instant::now() + SAVE_INTERVAL;
        loop {
            match timeout_at(next_save, receiver.recv()).await {
                Ok(Some(Update::Progress(progress))) => on_progress(run.info.progress.insert(progress)),
                Ok(Some(Update::Measured(measurements))) => run.measurements.extend(measurements),
                Ok(Some(Update::Note(note))) => run.info.notes.push(note),
                Ok(None) => break,
                Err(_) => {
                    // The next save makes up for one that fails.
                    if database.update(&run.info, &run.measurements[saved..]).await.is_ok() {
                        saved = run.measurements.len();
                    }
                    next_save = Instant::now() + SAVE_INTERVAL;
                }
            }
        }
        let result = runner.await.unwrap_or_else(|error| Err(Error::Failed(error.to_string())));
        run.info.progress = None;
        run.info.state = match &result {
            Ok(()) => RunState::Complete,
            Err(Error::Interrupted) => RunState::Interrupted,
            Err(error) => {
                run.info.notes.push(one_line(error));
                RunState::Failed
            }
        };
        let last_save = database.update(&run.info, &run.measurements[saved..]).await;
        last_save.map_err(|error| save_to_file(&run, &rescue, error))?;
        result.map(|()| run)
    }
}

/// Keeps the results of a run whose database has failed meanwhile.
fn save_to_file(run: &Run, path: &Path, error: Error) -> Error {
    let json = ExportFormat::Json.render(run);
    let written = std::fs::File::create_new(path).and_then(|mut file| file.write_all(json.as_bytes()));
    match error {
        Error::Database(why) if written.is_ok() => {
            Error::Database(format!("{why}; `mooseng bench import {}` adds this run", path.display()))
        }
        other => other,
    }
}
