//! Compares the creates per second of a cluster that holds many files with those of an empty one.
//!
//! `creates BINARY [FILES]` starts its own clusters in the temporary directory. It fills one with `FILES` files, a
//! million by default, and measures half as many more: a shorter run could fall between two snapshots. The baseline is
//! the first twentieth of `FILES` on new clusters, before and after. It uses a session, not a mount, so that the
//! metadata servers are the bottleneck.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a benchmark measures the real world"
)]

use futures::future::try_join_all;
use mooseng::machine::RealEnv;
use mooseng_client::{Session, SessionConfig};
use mooseng_core::env::{Address, Clock, Env};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Name, Op};
use mooseng_net::proto::cluster::{ClusterClient, StatusRequest};
use mooseng_net::rpc::{Channel, ChannelConfig};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const PORT: u16 = 9781;
/// Creates in flight. In each step, each of these streams fills a new directory.
const STREAMS: u64 = 100;
const FILL_STEPS: u64 = 20;
const FULL_STEPS: u64 = 10;
/// New clusters that are measured before the full one, and again after it.
const EMPTY_CLUSTERS: u64 = 2;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let files = arguments.get(1).map_or(Ok(1_000_000), |text| text.parse::<u64>());
    let files = files.ok().filter(|files| *files > 0 && files.is_multiple_of(STREAMS * FILL_STEPS));
    let (1..=2, Some(files)) = (arguments.len(), files) else {
        eprintln!("usage: creates BINARY [FILES], where FILES is a multiple of {}", STREAMS * FILL_STEPS);
        return ExitCode::from(2);
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    match runtime.block_on(compare(&arguments[0], files / FILL_STEPS)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("creates: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn compare(binary: &str, step_files: u64) -> Result<()> {
    println!("files before  creates/s  newest snapshot at");
    let (mut empty, mut full) = (Vec::new(), Vec::new());
    for cluster in 0..=2 * EMPTY_CLUSTERS {
        if cluster == EMPTY_CLUSTERS {
            full = measure(binary, step_files, FILL_STEPS + FULL_STEPS).await?.split_off(FILL_STEPS as usize);
        } else {
            empty.extend(measure(binary, step_files, 1).await?);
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

/// Creates files on a new cluster. Prints a line for each step, and returns the steps' durations.
async fn measure(binary: &str, step_files: u64, steps: u64) -> Result<Vec<Duration>> {
    let _cluster = LocalCluster::start(binary)?;
    let env = RealEnv::without_disk()?;
    let servers: Vec<_> = (PORT..PORT + 3).map(|port| Address::new(format!("127.0.0.1:{port}"))).collect();
    let first = ClusterClient::new(Channel::new(&env, servers[0].clone(), ChannelConfig::default()));
    let session = Session::open(&env, SessionConfig::new(servers)).await?;
    let mut times = Vec::new();
    for step in 0..steps {
        let began = Instant::now();
        let fill = |stream| fill_directory(&session, format!("{step}-{stream}"), step_files / STREAMS);
        try_join_all((0..STREAMS).map(fill)).await?;
        let time = began.elapsed();
        let status = first.status(&StatusRequest {}, env.clock().now() + Duration::from_secs(60)).await?;
        let snapshot = status.groups.first().map_or(0, |group| group.snapshot_index);
        println!("{:12}  {:9.0}  {snapshot:18}", step * step_files, step_files as f64 / time.as_secs_f64());
        times.push(time);
    }
    session.close().await?;
    Ok(times)
}

async fn fill_directory(session: &Session<RealEnv>, name: String, files: u64) -> Result<()> {
    let named = |text: String| Name::new(text).expect("a valid name");
    let op = Op::Mkdir { parent: InodeId::ROOT, name: named(name), mode: 0o755, uid: 0, gid: 0 };
    let parent = match session.mutate(&op).await?.outcome {
        Ok(Answer::Attr(attr)) => attr.inode,
        other => return Err(format!("mkdir: {other:?}").into()),
    };
    for file in 0..files {
        let op = Op::Create { parent, name: named(format!("file-{file:06}")), mode: 0o644, uid: 0, gid: 0 };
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
    fn start(binary: &str) -> Result<Self> {
        let data = std::env::temp_dir().join(format!("mooseng-creates-{}", std::process::id()));
        let mut command = Command::new(binary);
        command.args(["up", "--mount", "none", "--chunks", "1", "--data"]).arg(&data);
        command.args(["--port", &PORT.to_string(), "--chunk-port", &(PORT + 3).to_string()]);
        let up = command.stdout(Stdio::piped()).spawn().map_err(|error| format!("{binary}: {error}"))?;
        let mut cluster = Self { up, data };
        let lines = BufReader::new(cluster.up.stdout.as_mut().expect("piped")).lines();
        if !lines.map_while(std::io::Result::ok).any(|line| line.starts_with("ready: ")) {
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
