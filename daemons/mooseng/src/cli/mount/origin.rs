//! Tells commands which cluster and directory a mount shows. Each client of its abstract socket gets one JSON object.
//! That holds no secret, so any user may ask.

use crate::cli::profile::socket::listen;
use crate::cli::up::connect_to_own;
use crate::credentials;
use mooseng_admin::path::MountOrigin;
use mooseng_net::rpc::route::MemberList;
use std::io::{self, BufReader};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixListener;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const PREFIX: &str = "mooseng-origin-";
const SEND_MAX: Duration = Duration::from_secs(1);
const FAILURE_PAUSE: Duration = Duration::from_millis(10);

/// The servers and the CAs change while a mount runs.
#[derive(Clone)]
pub(super) struct OriginSource {
    pub(super) at_start: MountOrigin,
    pub(super) members: MemberList,
}

impl OriginSource {
    fn current(self) -> MountOrigin {
        let mut origin = self.at_start;
        let members = self.members.get();
        if !members.is_empty() {
            origin.servers = members.iter().map(ToString::to_string).collect();
        }
        if let Ok(credential) = credentials::load(Path::new(&origin.credential)) {
            origin.authorities =
                credential.authorities.iter().map(|authority| authority.0.to_vec()).collect();
        }
        origin
    }
}

/// Asks the mount with the device number `MAJOR:MINOR`.
pub(in crate::cli) fn ask(device: &str) -> Option<MountOrigin> {
    let stream = connect_to_own(&SocketAddr::from_abstract_name(format!("{PREFIX}{device}")).ok()?)?;
    serde_json::from_reader(BufReader::new(stream)).ok()
}

/// Serves for as long as the process runs. A fallback replaces the source through the result.
pub(super) fn start(point: &Path, source: OriginSource) -> watch::Sender<OriginSource> {
    let (sender, source) = watch::channel(source);
    if let Some(mounted) = mooseng_fuse::locate(point) {
        tokio::spawn(async move {
            let listener = listen(&format!("\0{PREFIX}{}", mounted.device)).await;
            loop {
                if answer_one(&listener, &source).await.is_err() {
                    sleep(FAILURE_PAUSE).await;
                }
            }
        });
    }
    sender
}

async fn answer_one(listener: &UnixListener, source: &watch::Receiver<OriginSource>) -> io::Result<()> {
    let (mut stream, _) = listener.accept().await?;
    let source = source.borrow().clone();
    let origin = tokio::task::spawn_blocking(|| source.current()).await?;
    timeout(SEND_MAX, stream.write_all(&serde_json::to_vec(&origin)?)).await?
}
