//! `--fallback`: moves the mount of a volume to another region once its own cluster is silent.
//!
//! The second session is opened at the start. So a wrong credential shows at once, and the right one stays renewed.

use super::super::credential::CREDENTIAL;
use super::super::failure::{CliError, Result};
use super::health::MountRole;
use super::origin::OriginSource;
use super::request::MountRequest;
use super::silence::SILENCE_MIN;
use super::{CLOSE_MAX, connect};
use crate::credentials::{self, CredentialError};
use mooseng_client::mount::Mount;
use mooseng_client::{LeaderSilence, WITHOUT_LIMIT};
use mooseng_fuse::{MountPoint, Mounted, Subtree};
use mooseng_machine::{LogLevel, RealEnv};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const CONNECT_PAUSE: Duration = Duration::from_secs(30);
const PROBE_MAX: Duration = Duration::from_secs(2);
/// The first mount never gets this far.
const FIRST_HANDLE: u64 = 1 << 62;

pub(super) struct Fallback {
    /// Has the identity for the other region.
    env: RealEnv,
    request: MountRequest,
    /// That of the first region.
    silence: LeaderSilence,
    /// The other region's mount while it is not in use.
    standby: Option<Arc<Mount>>,
}

impl Fallback {
    /// `None` without the setting.
    pub(super) fn prepare(env: &RealEnv, first: &MountRequest, subtree: &Subtree) -> Result<Option<Self>> {
        let Some(path) = &first.fallback else { return Ok(None) };
        if !subtree.is_in_volume() {
            return Err(CliError::Other(format!(
                "fallback: {} is in no volume; mount one from `mooseng volume ls`",
                first.directory
            )));
        }
        let env = env
            .acting_as(&credentials::load(path)?)
            .map_err(|error| CredentialError::damaged(path, error))?;
        let servers = Vec::from_iter(credentials::servers(path).iter().map(ToString::to_string));
        if servers.is_empty() {
            let problem = "names no metadata servers; get a credential by a token";
            return Err(CredentialError::new(path, problem).into());
        }
        let mut settings = first.settings.clone();
        settings.set_from_command_line(CREDENTIAL.name, path.display().to_string());
        settings.set_from_command_line("metadata", servers.join(","));
        let mut request = MountRequest {
            cluster: None,
            directory: first.directory.clone(),
            timeout: WITHOUT_LIMIT,
            ..MountRequest::check(settings, None)?
        };
        request.config.first_handle = FIRST_HANDLE;
        request.config.session.client.clone_from(&first.config.session.client);
        Ok(Some(Self { env, request, silence: first.config.session.silence.clone(), standby: None }))
    }

    /// Replaces `current` when that is due. Returns afterwards, or if the other region is of no use.
    pub(super) async fn watch(
        &mut self,
        mounted: &Mounted,
        place: &MountPoint,
        role: &MountRole,
        origin: &watch::Sender<OriginSource>,
        current: &mut Arc<Mount>,
    ) {
        let super::Connected { mount: other, subtree, origin: other_origin } = loop {
            match connect(&self.env, &self.request, Arc::new(MountRole::new(place.clone()))).await {
                Ok(connected) => break connected,
                Err(error) => self.env.log(LogLevel::Error, format_args!("fallback: {error}")),
            }
            sleep(CONNECT_PAUSE).await;
        };
        self.standby = Some(other.clone());
        if let Err(why) = mounted.check_fallback(&subtree) {
            return self.env.log(LogLevel::Error, format_args!("fallback: {why}"));
        }
        // If this host itself is cut off, a move would only cost its open files.
        while !(self.is_silent() && answers(&other).await && !answers(current).await) {
            sleep(CHECK_INTERVAL).await;
        }
        let lost = current.stats().unwritten_bytes;
        let line =
            format!("the cluster is silent; moving to the fallback region, without {lost} buffered bytes");
        self.env.log(LogLevel::Warning, line);
        self.standby = None;
        role.set_mount(other.clone());
        origin.send_replace(other_origin);
        let first = std::mem::replace(current, other);
        tokio::spawn(async move { first.abandon().await });
        tokio::spawn(super::silence::log_changes(
            self.env.clone(),
            self.request.config.session.silence.clone(),
        ));
        mounted.fall_back(&subtree).await;
    }

    fn is_silent(&self) -> bool {
        self.silence.get().is_some_and(|(span, _)| span + PROBE_MAX >= SILENCE_MIN)
    }

    /// Ends the session that was not needed.
    pub(super) async fn close(self) {
        if let Some(standby) = self.standby {
            let _ = timeout(CLOSE_MAX, standby.close()).await;
        }
    }
}

/// Free space is not cached, so this reaches the metadata service.
async fn answers(mount: &Mount) -> bool {
    matches!(timeout(PROBE_MAX, mount.space(mount.root())).await, Ok(Ok(_)))
}
