//! One fault at a time delays an operation of a mount. Its report to the console must name that cause, and its length.
//! A second console freezes, which must delay nothing.

use super::cluster::{Cluster, READ_WRITE, ROOT, SharedMount, needed, session_config};
use super::support::name;
use crate::{Checked, Trial, ensure};
use mooseng_client::mount::{HandleId, Mount, MountConfig, NewFile, WriteMode};
use mooseng_core::env::{Address, Env};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Op;
use mooseng_core::random::Rng;
use mooseng_core::sync::Mutex;
use mooseng_core::telemetry::{Family, Recorder, Span};
use mooseng_net::hosts::LeaderRoute;
use mooseng_net::proto::telemetry::{
    ConsoleAddress, ConsoleAnswer, ConsoleQuestion, ReportedEvent, SlowCall, Telemetry, TelemetryHandler,
    TelemetryReply, TelemetryReport,
};
use mooseng_net::rpc::route::MemberList;
use mooseng_net::rpc::{self, Admission, Call, ChannelConfig, Revoked, ServerConfig, Status};
use mooseng_net::telemetry::{ProcessFacts, ReportSource, announce_console, keep_reporting};
use mooseng_sim_machine::simulated::Simulated;
use mooseng_sim_machine::{Fault, lock};
use mooseng_sim_plan::NodeName;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

const CHUNK_SERVERS: u32 = 3;
const REPORT_WAIT: Duration = Duration::from_millis(1_100);
const ROUNDS: usize = 4;
/// An operation takes less without a fault.
const USUAL_MS_MAX: u64 = 50;
/// An operation that takes this long must be reported while it hangs.
const HANGING_MS: u64 = 2_200;

#[derive(Clone, Default)]
struct Console(Arc<Mutex<Vec<TelemetryReport>>>);

impl Telemetry for Console {
    async fn ask(&self, _: Call, _: ConsoleQuestion) -> Result<ConsoleAnswer, Status> {
        Ok(ConsoleAnswer::default())
    }

    async fn report(&self, _: Call, report: TelemetryReport) -> Result<TelemetryReply, Status> {
        lock(&self.0).push(report);
        Ok(TelemetryReply {})
    }
}

impl Console {
    fn start(trial: &mut Trial, name: NodeName) -> Self {
        let node = trial.add_node(name);
        trial.sim.boot_idle(node);
        let env = trial.sim.env(node).acting_as("console/admin".parse().expect("a valid principal"));
        let own = ConsoleAddress { address: format!("{name}:9441"), url: format!("https://{name}") };
        let address = Address::new(own.address.as_str());
        let servers = session_config().servers;
        env.spawn(
            "announce",
            announce_console(env.clone(), own, servers, MemberList::default(), Revoked::default()),
        );
        let console = Self::default();
        let handler = TelemetryHandler::new(console.clone());
        trial.sim.spawn(node, "console", async move {
            let listener = env.net().listen(&address).await.expect("a free port");
            let config = ServerConfig::default();
            rpc::serve(env, listener, handler, config, Admission::new(&config)).await;
        });
        console
    }
}

struct NoFacts;

impl ReportSource for NoFacts {
    async fn facts(&self) -> ProcessFacts {
        ProcessFacts::default()
    }

    fn take_events(&self) -> Vec<ReportedEvent> {
        Vec::new()
    }
}

/// A fault, and what the report must say about it.
#[derive(Debug)]
struct Cause {
    fault: Fault,
    peer: String,
    stage: &'static str,
    ms: u64,
}

fn draw_cause(rng: &mut impl Rng) -> Cause {
    let number = rng.between(1, CHUNK_SERVERS.into());
    let node = NodeName::Chunk(number as u32).to_string();
    let chunk = format!("chunk/{}", 100 + number);
    let meta = "meta/1".to_owned();
    let kind = rng.below(5);
    let ms = if kind == 0 { HANGING_MS } else { rng.between(200, 400) };
    let (fault, peer, stage) = match kind {
        0 | 1 => (Fault::DiskStall { node, for_ms: ms }, chunk, "disk"),
        2 => (
            Fault::SlowLink {
                source: node,
                target: NodeName::Client(1).to_string(),
                extra_us: ms * 1_000,
                bytes_per_second: None,
                for_ms: Some(ms),
            },
            chunk,
            "network",
        ),
        3 => (Fault::DiskStall { node: NodeName::Server(1).to_string(), for_ms: ms }, meta, "commit"),
        _ => (Fault::Pause { node: NodeName::Client(2).to_string(), for_ms: Some(ms) }, meta, "recall"),
    };
    Cause { fault, peer, stage, ms }
}

pub(super) fn play(trial: &mut Trial) -> Checked {
    let mut cluster = Cluster::start(trial, 1)?;
    let [_, other] = cluster.mount()?;
    (2..=CHUNK_SERVERS).for_each(|number| cluster.add_chunk_server(number));
    let [frozen, console] = [3, 4].map(|number| Console::start(cluster.trial, NodeName::Client(number)));
    let env = cluster.trial.sim.env(cluster.clients[0]).recording(Arc::new(Recorder::new(1)));
    let servers =
        LeaderRoute::new(&env, session_config().servers, ChannelConfig::default(), Duration::from_secs(1));
    env.spawn("reporter", keep_reporting(env.clone(), servers, NoFacts));
    cluster.trial.sim.run_for(Duration::from_secs(3));
    ensure!(!lock(&frozen.0).is_empty(), "a console gets no report");
    cluster.inject(&Fault::Pause { node: NodeName::Client(3).to_string(), for_ms: None });
    let file = cluster.run(0, MeasuredFile::create(env))?;
    // A new connection would cross a slow link several times.
    cluster.run(0, file.clone().operate(None))?;
    cluster.trial.sim.run_for(REPORT_WAIT);
    for round in 1..=ROUNDS {
        let cause = draw_cause(&mut cluster.trial.rng);
        cluster.trial.log.step(|| format!("{cause:?}"));
        let leased = if cause.stage == "recall" {
            Some(cluster.run(1, create(other.clone(), round))?.0)
        } else {
            None
        };
        cluster.pause();
        lock(&console.0).clear();
        cluster.inject(&cause.fault);
        cluster.run(0, file.clone().operate(leased))?;
        cluster.trial.sim.run_for(REPORT_WAIT);
        check(&cause, &lock(&console.0))?;
    }
    Ok(())
}

async fn create(mount: SharedMount, number: usize) -> Checked<(InodeId, HandleId)> {
    let (attr, handle) =
        needed(mount.create(ROOT, NewFile::plain(InodeId::ROOT, name(number)), READ_WRITE).await)?;
    Ok((attr.inode, handle))
}

#[derive(Clone)]
struct MeasuredFile {
    env: Env,
    mount: SharedMount,
    inode: InodeId,
    handle: HandleId,
}

impl MeasuredFile {
    /// The file needs every chunk server.
    async fn create(env: Env) -> Checked<Self> {
        let mount = Arc::new(needed(Mount::open(&env, MountConfig::new(session_config())).await)?);
        let class = "copies=3,strict".parse().expect("a valid class");
        needed(mount.change(ROOT, &Op::SetClass { inode: InodeId::ROOT, class }).await)?;
        let (inode, handle) = create(mount.clone(), 0).await?;
        Ok(Self { env, mount, inode, handle })
    }

    /// Opens a file on which another mount has a lease, or else writes and syncs this one.
    async fn operate(self, leased: Option<InodeId>) -> Checked {
        let work = pin!(async {
            if let Some(inode) = leased {
                return self.mount.open_file(ROOT, inode, READ_WRITE).await.map(drop);
            }
            self.mount.write(self.handle, 0, &vec![7; 70_000], WriteMode::default()).await?;
            self.mount.fsync(self.handle).await
        });
        needed(
            Span::begin(&self.env, Family::Request, "operate", leased.or(Some(self.inode))).run(work).await,
        )
    }
}

fn check(cause: &Cause, reports: &[TelemetryReport]) -> Checked {
    let histograms = reports.iter().flat_map(|report| &report.histograms);
    let requests = histograms.filter(|sample| sample.name == Family::Request.metric());
    let count: u64 = requests.map(|sample| sample.histogram().count()).sum();
    ensure!(count == 1, "one operation is counted {count} times");
    let calls =
        reports.iter().flat_map(|report| &report.slow_calls).filter(|call| call.operation == "operate");
    let (hanging, ended): (Vec<&SlowCall>, Vec<_>) = calls.partition(|call| call.hanging);
    let [call] = ended[..] else { return Err(format!("{cause:?} is reported {} times", ended.len())) };
    let main = call.causes().into_iter().next().unwrap_or_default();
    let is_as_long = |nanos: u64| (nanos / 1_000_000).abs_diff(cause.ms) <= USUAL_MS_MAX;
    ensure!(is_as_long(call.duration_ns), "{cause:?} is not the only delay: {call:?}");
    let is_named = main.peer == cause.peer && main.stage == cause.stage && is_as_long(main.duration_ns);
    ensure!(is_named, "{cause:?} is explained as: {}", call.explanation());
    let names_server = |early: &&SlowCall| early.trace == call.trace && early.causes()[0].peer == cause.peer;
    ensure!(hanging.iter().any(names_server) == (cause.ms >= HANGING_MS), "during {cause:?}: {hanging:?}");
    Ok(())
}
