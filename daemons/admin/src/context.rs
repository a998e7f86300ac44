//! What an action works with: a cluster, a credential, and the surface on which its user sees it.

use crate::actions::session::client_info;
use crate::error::{AdminError, Result};
use crate::leader::Leader;
use crate::namespace::Namespace;
use crate::survey::Survey;
use crate::words::escaped;
use mooseng_client::{Session, SessionConfig};
use mooseng_core::env::Address;
use mooseng_core::id::InodeId;
use mooseng_machine::{RealEnv, stderr};
use std::fmt::Display;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

#[derive(Clone)]
pub struct ClientSettings {
    pub servers: Vec<Address>,
    pub timeout: Duration,
    pub credential: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Surface {
    Text,
    /// A command with `--json`. Its standard output has only the reply.
    Json,
    /// The console. Its own output is a log, which must name no file.
    Rest,
}

impl Surface {
    /// Shows progress, before the reply.
    pub fn say(self, line: impl Display) -> Result<()> {
        let line = escaped(&line.to_string());
        if self == Self::Text {
            return write_output(format!("{line}\n").as_bytes());
        }
        self.warn(line);
        Ok(())
    }

    pub fn warn(self, line: impl Display) {
        if self != Self::Rest {
            stderr::log(line);
        }
    }
}

pub fn write_output(bytes: &[u8]) -> Result<()> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes).and_then(|()| stdout.flush()).map_err(|error| match error.kind() {
        io::ErrorKind::BrokenPipe => AdminError::BrokenPipe,
        _ => AdminError::Other(format!("standard output: {error}")),
    })
}

#[derive(Clone)]
pub struct Admin {
    /// Has the user's certificate, so the servers decide what the user may do.
    pub env: RealEnv,
    pub settings: ClientSettings,
    pub surface: Surface,
    session: Arc<tokio::sync::OnceCell<Session>>,
    subject: Arc<OnceLock<InodeId>>,
}

impl Admin {
    pub fn new(env: RealEnv, settings: ClientSettings, surface: Surface) -> Self {
        Self { env, settings, surface, session: Arc::default(), subject: Arc::default() }
    }

    pub fn leader(&self) -> Leader {
        Leader::new(&self.env, self.settings.clone())
    }

    /// The first call opens a session, which [`Self::close`] ends.
    pub async fn namespace(&self) -> Result<Namespace> {
        let program = if self.surface == Surface::Rest { "console" } else { "command" };
        let config = SessionConfig {
            operation_timeout: self.settings.timeout,
            client: Some(client_info(program, None)),
            ..SessionConfig::new(self.settings.servers.clone())
        };
        let session = self.session.get_or_try_init(|| Session::open(&self.env, config)).await?;
        Ok(Namespace { session: session.clone(), admin: self.clone() })
    }

    pub async fn close(&self) {
        if let Some(session) = self.session.get() {
            // If this fails, the session expires.
            let _ = session.clone().close().await;
        }
    }

    /// Asks all servers. Fails if they refuse the credential.
    pub async fn survey(&self) -> Result<Survey> {
        let survey = Survey::take(&self.env, &self.settings.servers, self.settings.timeout).await;
        match survey.refusal() {
            Some(why) => Err(AdminError::Denied(format!("credential: {}", escaped(&why)))),
            None => Ok(survey),
        }
    }

    /// The first inode that the action has changed. The console records it in place of a path.
    pub fn subject(&self) -> Option<InodeId> {
        self.subject.get().copied()
    }

    pub(crate) fn note_subject(&self, inode: InodeId) {
        let _ = self.subject.set(inode);
    }
}
