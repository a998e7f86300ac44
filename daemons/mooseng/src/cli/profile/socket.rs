//! A mount's local socket. For each byte that it receives, it sends the length of a report, and that report.
//!
//! The socket is abstract, so it needs no directory and ends with its process. Only root and the mount's user get a
//! report.

use mooseng_core::env::{Env, FRAME_HEAD_BYTES_MAX};
use mooseng_net::proto::telemetry::TelemetryReport;
use mooseng_net::rpc::{Payload, decode_request};
use mooseng_net::telemetry::ReportBuilder;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use std::io;
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

const CLIENTS_MAX: usize = 16;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const REPLY_MAX: Duration = Duration::from_secs(10);

/// Names the socket after the mount's device number. The kernel knows that even if the mount hangs.
fn socket_name(point: &Path) -> io::Result<String> {
    let stat = statx(CWD, point, AtFlags::STATX_DONT_SYNC, StatxFlags::empty())?;
    Ok(format!("\0mooseng-profile-{}-{}", stat.stx_dev_major, stat.stx_dev_minor))
}

/// Serves for as long as the process runs. Call it once the file system is mounted.
pub(in crate::cli) async fn start(env: &Env, point: &Path) {
    let point = point.to_owned();
    if let Ok(Ok(Ok(name))) = timeout(REPLY_MAX, spawn_blocking(move || socket_name(&point))).await {
        tokio::spawn(serve(env.clone(), name));
    }
}

pub(in crate::cli) async fn listen(name: &str) -> UnixListener {
    loop {
        match UnixListener::bind(name) {
            Ok(listener) => break listener,
            // An earlier mount with this device number may still be storing its data.
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    }
}

async fn serve(env: Env, name: String) {
    let listener = listen(&name).await;
    let mut clients = JoinSet::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(RETRY_PAUSE).await;
            continue;
        };
        while clients.try_join_next().is_some() {}
        let users = [0, rustix::process::geteuid().as_raw()];
        if clients.len() < CLIENTS_MAX && stream.peer_cred().is_ok_and(|peer| users.contains(&peer.uid())) {
            clients.spawn(send_reports(ReportBuilder::new(&env), stream));
        }
    }
}

async fn send_reports(mut builder: ReportBuilder, mut stream: UnixStream) -> io::Result<()> {
    loop {
        stream.read_u8().await?;
        let report = Payload::of(&builder.build(Vec::new()));
        stream.write_u32(report.message().len() as u32).await?;
        stream.write_all(report.message()).await?;
    }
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
