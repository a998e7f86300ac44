//! Compares the creates per second of a cluster that holds many files with those of an empty one.
//!
//! `creates [--mount] BINARY [FILES]` starts its own clusters in the temporary directory. It fills one with `FILES`
//! files, a million by default, and measures half as many more: a shorter run could fall between two snapshots. The
//! speed of a host drifts, so this takes ten rounds, and in each a new cluster gets as many files. The result is the
//! total of several such passes. A session makes the creates, so that the metadata servers are the bottleneck. With
//! `--mount`, ten threads make the measured ones on a mount.
//!
//! `creates --groups BINARY [FILES]` instead compares new clusters of 1, 2 and 4 groups, with a tenth of `FILES` each.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a benchmark measures the real world"
)]

use futures::future::try_join_all;
use mooseng_client::{Session, SessionConfig};
use mooseng_core::env::{Address, Net};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Name, Op};
use mooseng_machine::RealEnv;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// A cluster uses four ports.
const PORT: u16 = 9781;
const EMPTY_PORT: u16 = PORT + 4;
/// Creates in flight. In each step, each of these streams fills a new directory.
const STREAMS: u64 = 100;
/// On a mount, this many threads share the streams.
const THREADS: usize = 10;
const FILL_STEPS: u64 = 20;
const ROUNDS: u64 = 10;
const PASSES: u64 = 3;
const WARM_UP_FILES: u64 = 1_000;
const IDLE_MIN: Duration = Duration::from_millis(8);
const BUSY_MAX: Duration = Duration::from_secs(60);
const GROUPS: [u32; 3] = [1, 2, 4];
/// The numbers of groups take turns this often, because the speed of a host drifts.
const GROUP_ROUNDS: usize = 5;

fn main() -> ExitCode {
    let mut arguments: Vec<String> = std::env::args().skip(1).collect();
    let on_mount = arguments.extract_if(.., |argument| argument == "--mount").count() > 0;
    let by_groups = arguments.extract_if(.., |argument| argument == "--groups").count() > 0;
    let files = arguments.get(1).map_or(Ok(1_000_000), |text| text.parse::<u64>());
    let files = files.ok().filter(|files| *files > 0 && files.is_multiple_of(STREAMS * FILL_STEPS));
    let (1..=2, Some(files)) = (arguments.len(), files) else {
        let multiple = STREAMS * FILL_STEPS;
        eprintln!(
            "usage: creates [--mount] [--groups] BINARY [FILES], where FILES is a multiple of {multiple}"
        );
        return ExitCode::from(2);
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let result = match by_groups {
        true => runtime.block_on(compare_groups(&arguments[0], files / FILL_STEPS, on_mount)),
        false => runtime.block_on(compare(&arguments[0], files / FILL_STEPS, on_mount)),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("creates: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn compare(binary: &str, step_files: u64, on_mount: bool) -> Result<()> {
    let rate = |steps: u64, time: Duration| (steps * step_files) as f64 / time.as_secs_f64();
    let (mut empty_total, mut full_total) = (Duration::ZERO, Duration::ZERO);
    println!("files before  creates/s  when empty  ratio");
    for _ in 0..PASSES {
        let mut full = Creator::start(binary, PORT, 1, on_mount).await?;
        for _ in 0..FILL_STEPS {
            full.step(step_files, false).await?;
        }
        for round in 0..ROUNDS {
            let mut empty = Creator::start(binary, EMPTY_PORT, 1, on_mount).await?;
            empty.step(WARM_UP_FILES, on_mount).await?;
            wait_for_idle_host().await?;
            let empty_time = empty.step(step_files, on_mount).await?;
            wait_for_idle_host().await?;
            // Otherwise the full cluster could write its snapshots between the rounds.
            let full_time = full.step(step_files, on_mount).await? + wait_for_idle_host().await?;
            empty.session.close().await?;
            (empty_total, full_total) = (empty_total + empty_time, full_total + full_time);
            let (before, full, empty) =
                ((FILL_STEPS + round) * step_files, rate(1, full_time), rate(1, empty_time));
            println!("{before:12}  {full:9.0}  {empty:10.0}  {:5.2}", full / empty);
        }
        full.session.close().await?;
    }
    let [empty, full] = [empty_total, full_total].map(|time| rate(PASSES * ROUNDS, time));
    let files = step_files * FILL_STEPS;
    println!(
        "empty: {empty:.0} creates/s; from {files} files on: {full:.0} creates/s; ratio {:.2}",
        full / empty
    );
    Ok(())
}

/// The first step of each cluster is not measured: the session still has to find the leaders.
async fn compare_groups(binary: &str, step_files: u64, on_mount: bool) -> Result<()> {
    let mut times = GROUPS.map(|_| Vec::new());
    for _ in 0..GROUP_ROUNDS {
        for (groups, times) in GROUPS.into_iter().zip(&mut times) {
            let mut creator = Creator::start(binary, PORT, groups, on_mount).await?;
            creator.step(step_files, false).await?;
            times.push(creator.step(step_files, on_mount).await?);
            creator.session.close().await?;
            times.sort();
        }
    }
    let rates = times.map(|times| {
        [GROUP_ROUNDS / 2, GROUP_ROUNDS - 1, 0].map(|at| step_files as f64 / times[at].as_secs_f64())
    });
    println!("groups  median creates/s      min      max  ratio");
    for (groups, [median, min, max]) in GROUPS.into_iter().zip(rates) {
        println!("{groups:6}  {median:16.0}  {min:7.0}  {max:7.0}  {:5.2}", median / rates[0][0]);
    }
    Ok(())
}

/// Creates files on a cluster of its own.
struct Creator {
    session: Session,
    cluster: LocalCluster,
    steps: u64,
}

impl Creator {
    async fn start(binary: &str, port: u16, groups: u32, on_mount: bool) -> Result<Self> {
        let cluster = LocalCluster::start(binary, port, groups, on_mount)?;
        let (env, credential) = (RealEnv::without_disk()?, cluster.data.join("credentials/operator.pem"));
        env.net().adopt(&mooseng::credentials::load(&credential)?)?;
        let servers = (port..port + 3).map(|port| Address::new(format!("127.0.0.1:{port}"))).collect();
        let session = Session::open(&env, SessionConfig::new(servers)).await?;
        // The disk must finish with the start of this cluster, and with the removal of the last one.
        rustix::fs::syncfs(File::open(&cluster.data)?)?;
        Ok(Self { session, cluster, steps: 0 })
    }

    /// Creates files in new directories.
    async fn step(&mut self, files: u64, on_mount: bool) -> Result<Duration> {
        self.steps += 1;
        let names: Vec<String> = (0..STREAMS).map(|stream| format!("{}-{stream}", self.steps)).collect();
        let (began, files) = (Instant::now(), files / STREAMS);
        if on_mount {
            let mount = self.cluster.data.join("mount");
            tokio::task::spawn_blocking(move || fill_on_mount(&mount, &names, files)).await??;
        } else {
            try_join_all(names.into_iter().map(|name| fill_directory(&self.session, name, files))).await?;
        }
        Ok(began.elapsed())
    }
}

/// Waits until no other thread runs or waits for a disk. Returns how long the host was busy.
async fn wait_for_idle_host() -> Result<Duration> {
    let (began, mut busy) = (Instant::now(), Duration::ZERO);
    while began.elapsed() < busy + IDLE_MIN {
        if !std::fs::read_to_string("/proc/stat")?.contains("procs_running 1\nprocs_blocked 0\n") {
            busy = began.elapsed();
        }
        if busy > BUSY_MAX {
            return Err("the host stays busy: stop other programs".into());
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(busy)
}

fn fill_on_mount(mount: &Path, names: &[String], files: u64) -> std::io::Result<()> {
    let fill = |name: &String| {
        let directory = mount.join(name);
        std::fs::create_dir(&directory)?;
        (0..files).try_for_each(|file| File::create(directory.join(format!("file-{file:06}"))).map(drop))
    };
    std::thread::scope(|scope| {
        let shares = names.chunks(names.len() / THREADS);
        let threads: Vec<_> = shares.map(|share| scope.spawn(|| share.iter().try_for_each(fill))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("the thread does not panic"))
    })
}

async fn fill_directory(session: &Session, name: String, files: u64) -> Result<()> {
    let named = |text: String| Name::new(text).expect("a valid name");
    let op = Op::Mkdir { parent: InodeId::ROOT, name: named(name), mode: 0o755, umasked: 0, uid: 0, gid: 0 };
    let parent = match session.mutate(&op).await?.outcome {
        Ok(Answer::Attr(attr)) => attr.inode,
        other => return Err(format!("mkdir: {other:?}").into()),
    };
    for file in 0..files {
        let op = Op::Create {
            parent,
            name: named(format!("file-{file:06}")),
            mode: 0o644,
            umasked: 0,
            uid: 0,
            gid: 0,
        };
        session.mutate(&op).await?.outcome.map_err(|refusal| format!("create: {refusal:?}"))?;
    }
    Ok(())
}

/// A `mooseng up` that is stopped and deleted on drop.
struct LocalCluster {
    up: Child,
    data: PathBuf,
}

impl LocalCluster {
    fn start(binary: &str, port: u16, groups: u32, on_mount: bool) -> Result<Self> {
        let data = std::env::temp_dir().join(format!("mooseng-creates-{}-{port}", std::process::id()));
        std::fs::create_dir_all(data.join("mount"))?;
        let mut command = Command::new(binary);
        command.args(["up", "--chunks", "1", "--data"]).arg(&data);
        if groups > 1 {
            command.args(["--groups", &groups.to_string()]);
        }
        command.arg("--mount").arg(if on_mount { data.join("mount") } else { "none".into() });
        command.args(["--port", &port.to_string(), "--chunk-port", &(port + 3).to_string()]);
        let up = command.stdout(Stdio::piped()).spawn().map_err(|error| format!("{binary}: {error}"))?;
        let mut cluster = Self { up, data };
        let lines = BufReader::new(cluster.up.stdout.as_mut().expect("piped")).lines();
        let last = if on_mount { "mounted at " } else { "ready: " };
        if !lines.map_while(std::io::Result::ok).any(|line| line.starts_with(last)) {
            return Err("the cluster did not start".into());
        }
        Ok(cluster)
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.up), Signal::TERM);
        let _ = self.up.wait();
        let _ = std::fs::remove_dir_all(&self.data);
    }
}
