//! Joins new regions with the commands that an operator would use, and creates a volume in each mode.

use super::Region;
use crate::cli::credential;
use crate::cli::failure::{CliError, Result};
use crate::cli::output::announce;
use crate::cli::up::formed::failure_at;
use crate::cli::up::{MOUNT_POLL_INTERVAL, chunk_servers, console, credentials, user};
use futures::future::try_join_all;
use mooseng_admin::actions::federation::RegionSession;
use mooseng_admin::actions::volume::adding::{self, VolumeCreate, VolumeJoin};
use mooseng_admin::context::{Admin, ClientSettings, Surface};
use mooseng_admin::error::{AdminError, failed};
use mooseng_admin::namespace::Namespace;
use mooseng_admin::path::{NsPath, PathOr};
use mooseng_client::{Session, SessionConfig};
use mooseng_machine::{RealEnv, stderr};
use mooseng_volume::{Mode, Order};
use std::path::Path;
use std::time::Duration;
use tokio::time::sleep;

const VOLUMES: [(&str, Mode); 3] =
    [("/shared", Mode::Convergent), ("/mirror", Mode::Home), ("/strong", Mode::Strong)];
/// Exists once all is set up. A later start brings back nothing that the user has removed.
const JOINED: &str = "joined";
const STEP_MAX: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The first attempts may find no gateway yet.
const FAILURES_PER_LINE: u32 = 5;

/// Sets all up, and prints `ready` when programs can use the volumes.
pub(super) async fn report(data: &Path, regions: &[Region]) {
    let mut failures = 0_u32;
    let sessions = loop {
        match set_up(data, regions).await {
            Ok(sessions) => break sessions,
            Err(error) => {
                failures += 1;
                if failures.is_multiple_of(FAILURES_PER_LINE) {
                    stderr::log(format_args!("the regions are not ready yet: {error}"));
                }
            }
        }
        sleep(RETRY_PAUSE).await;
    };
    for Region { name, cluster, .. } in regions {
        announce(format_args!("{name} is served at {}", cluster.addresses()));
        let Some(place) = &cluster.mount else { continue };
        while !place.is_mounted() {
            sleep(MOUNT_POLL_INTERVAL).await;
        }
        announce(format_args!("{name} is mounted at {}", place.path().display()));
    }
    announce("ready: see `mooseng volume ls`; commands go to r1, or to their --region");
    if regions[0].cluster.console.is_some() {
        console::print_link(&sessions[0].admin.env, regions[0].cluster.servers()).await;
    }
}

/// Returns a closed session of each region.
async fn set_up(data: &Path, regions: &[Region]) -> Result<Vec<Namespace>> {
    let sessions = try_join_all(regions.iter().map(open)).await?;
    let marker = data.join(JOINED);
    let result = if marker.exists() { Ok(()) } else { federate(regions, &sessions).await };
    for namespace in &sessions {
        let _ = namespace.session.clone().close().await;
    }
    result?;
    std::fs::write(&marker, "").map_err(failure_at(&marker))?;
    Ok(sessions)
}

async fn open(region: &Region) -> Result<Namespace> {
    let cluster = &region.cluster;
    let env = RealEnv::without_disk()?;
    credential::adopt(&env, &credentials::path(&cluster.data, &credentials::operator()))?;
    let mut config = SessionConfig { operation_timeout: STEP_MAX, ..SessionConfig::new(cluster.servers()) };
    config.channel.cluster = cluster.id;
    let session = Session::open(&env, config).await?;
    user::take_new_root(&session).await.map_err(|error| failed(format!("the root directory: {error}")))?;
    chunk_servers::wait(&env, cluster).await;
    let settings = ClientSettings { servers: cluster.servers(), timeout: STEP_MAX, credential: None };
    Ok(Namespace { session, admin: Admin::new(env, settings, Surface::Text) })
}

/// Each step can be repeated.
async fn federate(regions: &[Region], sessions: &[Namespace]) -> Result<()> {
    let all = Vec::from_iter(sessions.iter().cloned().map(RegionSession::new));
    let first = &all[0];
    if first.operator.federation().await.map_err(failed)?.table.is_none() {
        first.operator.init(&regions[0].name).await.map_err(failed)?;
    }
    for (region, joiner) in regions.iter().zip(&all).skip(1) {
        if joiner.operator.federation().await.map_err(failed)?.table.is_none() {
            let token = first.operator.token(STEP_MAX).await.map_err(failed)?;
            joiner.operator.join(&region.name, &token).await.map_err(failed)?;
        }
    }
    for (path, mode) in VOLUMES {
        let path = path.parse().map_err(CliError::Other)?;
        let options = VolumeCreate { path, mode, regions: Vec::new(), group: None };
        adding::create_in(first, &options).await?;
    }
    for (path, _) in VOLUMES {
        let path: NsPath = path.parse().map_err(CliError::Other)?;
        let (volume, _) = first.find_volume(&PathOr::Path(path.clone())).await?;
        let reply = first.namespace.session.mutate(&user::take(volume.root())).await?;
        reply.outcome.map_err(|refusal| AdminError::Refused { path: path.to_string(), refusal })?;
        for joiner in &all[1..] {
            adding::join_in(joiner, &VolumeJoin { path: path.clone(), cache_size: None, group: None })
                .await?;
        }
        try_join_all(all.iter().map(|member| member.order(Order::Sync(volume)))).await?;
    }
    Ok(())
}
