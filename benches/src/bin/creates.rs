//! Compares the creates per second of a cluster that holds many files with those of an empty one.
//!
//! `creates [--mount] BINARY [FILES]` starts its own clusters in the temporary directory. It fills one with `FILES`
//! files, a million by default, and measures half as many more: a shorter run could fall between two snapshots. The
//! baseline is the first twentieth of `FILES` on new clusters, before and after. A session makes the creates, so that
//! the metadata servers are the bottleneck. With `--mount`, ten threads make the measured ones on a mount.
//!
//! `creates --groups BINARY [FILES]` instead compares new clusters of 1, 2 and 4 groups, with a tenth of `FILES` each.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a benchmark measures the real world"
)]

use futures::future::try_join_all;
use mooseng::machine::RealEnv;
use mooseng_client::{Session, SessionConfig};
use mooseng_core::env::{Address, Clock, Env, Net};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Name, Op};
use mooseng_net::proto::cluster::{ClusterClient, StatusRequest};
use mooseng_net::rpc::{Channel, ChannelConfig};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const PORT: u16 = 9781;
/// Creates in flight. In each step, each of these streams fills a new directory.
const STREAMS: u64 = 100;
/// On a mount, this many threads share the streams.
const THREADS: usize = 10;
const FILL_STEPS: u64 = 20;
const FULL_STEPS: u64 = 10;
/// New clusters that are measured before the full one, and again after it.
const EMPTY_CLUSTERS: u64 = 2;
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
    println!("files before  creates/s  newest snapshot at");
    let (mut empty, mut full) = (Vec::new(), Vec::new());
    for cluster in 0..=2 * EMPTY_CLUSTERS {
        if cluster == EMPTY_CLUSTERS {
            full = measure(binary, 1, step_files, FILL_STEPS..FILL_STEPS + FULL_STEPS, on_mount).await?;
        } else {
            empty.extend(measure(binary, 1, step_files, 0..1, on_mount).await?);
        }
    }
    let rate = |steps: &[Duration]| {
        (step_files * steps.len() as u64) as f64 / steps.iter().sum::<Duration>().as_secs_f64()
    };
    let (empty, full, files) = (rate(&empty), rate(&full), step_files * FILL_STEPS);
    println!(
        "empty: {empty:.0} creates/s; from {files} files on: {full:.0} creates/s; ratio {:.2}",
        full / empty
    );
    Ok(())
}

/// The first step of each cluster is not measured: the session still has to find the leaders.
async fn compare_groups(binary: &str, step_files: u64, on_mount: bool) -> Result<()> {
    println!("files before  creates/s  newest snapshot at");
    let mut times = GROUPS.map(|_| Vec::new());
    for _ in 0..GROUP_ROUNDS {
        for (groups, times) in GROUPS.into_iter().zip(&mut times) {
            println!("groups: {groups}");
            times.extend(measure(binary, groups, step_files, 1..2, on_mount).await?);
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

/// Creates files on a new cluster. Prints a line for each step, and returns the durations of the `measured` ones.
async fn measure(
    binary: &str,
    groups: u32,
    step_files: u64,
    measured: Range<u64>,
    on_mount: bool,
) -> Result<Vec<Duration>> {
    let cluster = LocalCluster::start(binary, groups, on_mount)?;
    let (env, credential) = (RealEnv::without_disk()?, cluster.data.join("credentials/operator.pem"));
    env.net().adopt(&mooseng::credentials::load(&credential)?)?;
    let servers: Vec<_> = (PORT..PORT + 3).map(|port| Address::new(format!("127.0.0.1:{port}"))).collect();
    let first = ClusterClient::new(Channel::new(&env, servers[0].clone(), ChannelConfig::default()));
    let session = Session::open(&env, SessionConfig::new(servers)).await?;
    let mut times = Vec::new();
    for step in 0..measured.end {
        let began = Instant::now();
        let names: Vec<String> = (0..STREAMS).map(|stream| format!("{step}-{stream}")).collect();
        let files = step_files / STREAMS;
        if on_mount && measured.contains(&step) {
            let mount = cluster.data.join("mount");
            tokio::task::spawn_blocking(move || fill_on_mount(&mount, &names, files)).await??;
        } else {
            try_join_all(names.into_iter().map(|name| fill_directory(&session, name, files))).await?;
        }
        let time = began.elapsed();
        let status = first.status(&StatusRequest {}, env.clock().now() + Duration::from_secs(60)).await?;
        let snapshot = status.groups.first().map_or(0, |group| group.snapshot_index);
        println!("{:12}  {:9.0}  {snapshot:18}", step * step_files, step_files as f64 / time.as_secs_f64());
        times.push(time);
    }
    session.close().await?;
    Ok(times.split_off(measured.start as usize))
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

async fn fill_directory(session: &Session<RealEnv>, name: String, files: u64) -> Result<()> {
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
    fn start(binary: &str, groups: u32, on_mount: bool) -> Result<Self> {
        let data = std::env::temp_dir().join(format!("mooseng-creates-{}", std::process::id()));
        std::fs::create_dir_all(data.join("mount"))?;
        let mut command = Command::new(binary);
        command.args(["up", "--chunks", "1", "--data"]).arg(&data);
        if groups > 1 {
            command.args(["--groups", &groups.to_string()]);
        }
        command.arg("--mount").arg(if on_mount { data.join("mount") } else { "none".into() });
        command.args(["--port", &PORT.to_string(), "--chunk-port", &(PORT + 3).to_string()]);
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
