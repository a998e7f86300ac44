//! A mount's local socket. For each byte that it receives, it sends the length of a report, and that report. For the
//! byte [`ORIGIN`], it sends a [`MountOrigin`] as JSON, and closes.
//!
//! The socket is abstract, so it needs no directory and ends with its process. Only root and the mount's user get a
//! report.

use crate::cli::up::connect_to_own;
use mooseng_core::env::{Env, FRAME_HEAD_BYTES_MAX};
use mooseng_net::proto::telemetry::TelemetryReport;
use mooseng_net::rpc::route::MemberList;
use mooseng_net::rpc::{Payload, decode_request};
use mooseng_net::telemetry::ReportBuilder;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use serde::{Deserialize, Serialize};
use std::ffi::OsString;
use std::io::{self, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

const CLIENTS_MAX: usize = 16;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const REPLY_MAX: Duration = Duration::from_secs(10);
const PREFIX: &str = "mooseng-mount-";
const ORIGIN: u8 = 1;

/// The cluster and the directory that a mount shows.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(in crate::cli) struct MountOrigin {
    pub(in crate::cli) servers: Vec<String>,
    /// An absolute path.
    pub(in crate::cli) credential: OsString,
    /// The path that `inode` had when it was mounted or exported.
    pub(in crate::cli) directory: Vec<u8>,
    pub(in crate::cli) inode: u64,
}

/// Asks the mount with the device number `MAJOR:MINOR`.
pub(in crate::cli) fn ask_origin(device: &str) -> Option<MountOrigin> {
    let mut stream = connect_to_own(&SocketAddr::from_abstract_name(format!("{PREFIX}{device}")).ok()?)?;
    stream.write_all(&[ORIGIN]).ok()?;
    serde_json::from_reader(io::BufReader::new(stream)).ok()
}

/// Names the socket after the mount's device number. The kernel knows that even if the mount hangs.
fn socket_name(point: &Path) -> io::Result<String> {
    let stat = statx(CWD, point, AtFlags::STATX_DONT_SYNC, StatxFlags::empty())?;
    Ok(format!("\0{PREFIX}{}:{}", stat.stx_dev_major, stat.stx_dev_minor))
}

/// Serves for as long as the process runs. Call it once the file system is mounted.
pub(in crate::cli) async fn start(env: &Env, point: &Path, origin: MountOrigin, members: MemberList) {
    let point = point.to_owned();
    if let Ok(Ok(Ok(name))) = timeout(REPLY_MAX, spawn_blocking(move || socket_name(&point))).await {
        tokio::spawn(serve(env.clone(), name, origin, members));
    }
}

async fn serve(env: Env, name: String, origin: MountOrigin, members: MemberList) {
    let listener = loop {
        match UnixListener::bind(&name) {
            Ok(listener) => break listener,
            // An earlier mount with this device number may still be storing its data.
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    };
    let mut clients = JoinSet::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(RETRY_PAUSE).await;
            continue;
        };
        while clients.try_join_next().is_some() {}
        let users = [0, rustix::process::geteuid().as_raw()];
        if clients.len() < CLIENTS_MAX && stream.peer_cred().is_ok_and(|peer| users.contains(&peer.uid())) {
            let mut origin = origin.clone();
            let current = Vec::from_iter(members.get().iter().map(ToString::to_string));
            if !current.is_empty() {
                origin.servers = current;
            }
            clients.spawn(answer(ReportBuilder::new(&env), origin, stream));
        }
    }
}

async fn answer(mut builder: ReportBuilder, origin: MountOrigin, mut stream: UnixStream) -> io::Result<()> {
    while stream.read_u8().await? != ORIGIN {
        let report = Payload::of(&builder.build(Vec::new()));
        stream.write_u32(report.message().len() as u32).await?;
        stream.write_all(report.message()).await?;
    }
    stream.write_all(&serde_json::to_vec(&origin)?).await
}

/// Its errors complete a line about the mount point.
pub(super) struct ProfileClient(UnixStream);

impl ProfileClient {
    pub(super) async fn connect(point: &Path) -> Result<Self, String> {
        let name = socket_name(point).map_err(|error| format!("{error}; specify a mount point"))?;
        let absent = "is not a MooseNG mount of this network namespace; specify a mount point";
        Ok(Self(UnixStream::connect(name).await.map_err(|_| absent)?))
    }

    pub(super) async fn next_report(&mut self) -> Result<TelemetryReport, String> {
        let exchange = async {
            self.0.write_u8(0).await.ok()?;
            let length = self.0.read_u32().await.ok()? as usize;
            let mut bytes = vec![0; length.min(FRAME_HEAD_BYTES_MAX)];
            self.0.read_exact(&mut bytes).await.ok()?;
            decode_request("report", bytes.into()).ok()
        };
        let report = timeout(REPLY_MAX, exchange)
            .await
            .map_err(|_| "the mount's process does not answer; check that it runs")?;
        Ok(report
            .ok_or("the mount has ended, or refuses this user; run this as root or as the mount's user")?)
    }
}
