//! `mooseng cluster session`: lists the clients of a cluster, shows what they hold, and evicts them.

use crate::action::{Done, Outcome, done};
use crate::actions::upgrade::own_levels;
use crate::call;
use crate::consent::Consent;
use crate::context::{Admin, Surface};
use crate::error::{AdminError, Result};
use crate::holders::{Holdings, Subject};
use crate::leader::Leader;
use crate::words::{human_duration, or_dash, present, silent_groups, table};
use clap::{Args, value_parser};
use mooseng_net::proto::admin::{AdminClient, EvictSessionRequest, ListSessionsRequest, SessionStatus};
use mooseng_net::proto::metadata::ClientInfo;
use serde::Serialize;
use std::path::Path;
use std::time::Duration;
use utoipa::ToSchema;

const EVICT_PAUSE: Duration = Duration::from_millis(100);

/// List the sessions: which program runs where, and in which version
#[derive(Args)]
pub struct SessionLs {}

pub(crate) async fn ls(admin: &Admin, _: SessionLs) -> Result<Outcome<Sessions>> {
    let all = list(&mut admin.leader(), admin.surface).await?;
    Ok(Outcome::new(Sessions { sessions: all.iter().map(ListedSession::of).collect() }, lines(&all)))
}

/// Show what a session has open, locked or delegated, what it waits for, and who waits for its files
#[derive(Args)]
pub struct SessionShow {
    /// The number that `cluster session ls` shows
    #[arg(value_parser = value_parser!(u64).range(1..))]
    session: u64,
}

pub(crate) async fn show(admin: &Admin, options: SessionShow) -> Result<Outcome<SessionHoldings>> {
    let mut leader = admin.leader();
    let mut listed = list(&mut leader, admin.surface).await?;
    listed.retain(|status| status.session == options.session);
    let holdings = Holdings::fetch(leader.route(), Subject::Session(options.session)).await?;
    let held = holdings.lines("it has nothing open, locked or delegated");
    let reply = SessionHoldings { session: listed.first().map(ListedSession::of), holdings };
    Ok(Outcome::new(reply, [lines(&listed), vec![String::new()], held].concat()))
}

/// End a session as soon as its leases have expired, and release its locks and open files
#[derive(Args)]
pub struct SessionEvict {
    /// The number that `cluster session ls` shows
    #[arg(value_parser = value_parser!(u64).range(1..))]
    session: u64,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) async fn evict(admin: &Admin, options: SessionEvict) -> Result<Outcome<Done>> {
    let SessionEvict { session, consent } = options;
    let leader = &mut admin.leader();
    if consent.has_audience(admin.surface)
        && let Some(status) =
            list(leader, admin.surface).await?.into_iter().find(|status| status.session == session)
    {
        lines(&[status]).iter().try_for_each(|line| admin.surface.say(line))?;
        let effect = "This client loses its locks, and may lose writes that it has not synced.";
        consent.ask(admin.surface, effect).await?;
    }
    consent.announce("There is no such session.")?;
    // A new leader does not know of the request.
    let (request, mut existed) = (EvictSessionRequest { session }, false);
    while call!(leader, AdminClient::evict_session, request)?.exists {
        existed = true;
        tokio::time::sleep(EVICT_PAUSE).await;
    }
    if !existed {
        return Err(AdminError::NotFound(format!(
            "session {session} does not exist; see `mooseng cluster session ls`"
        )));
    }
    done(format_args!("session {session} has ended; a client that still runs opens a new one"))
}

/// Describes this process for `cluster session ls`.
pub fn client_info(program: &str, mount_point: Option<&Path>) -> ClientInfo {
    ClientInfo {
        levels: Some(own_levels().into()),
        mount_point: mount_point.map(|path| path.display().to_string()).unwrap_or_default(),
        ..mooseng_fs::process::client_info(program)
    }
}

pub async fn list(leader: &mut Leader, surface: Surface) -> Result<Vec<SessionStatus>> {
    let mut sessions = Vec::<SessionStatus>::new();
    loop {
        let request = ListSessionsRequest { after: sessions.last().map_or(0, |last| last.session) };
        let page = call!(leader, AdminClient::list_sessions, request)?;
        if page.sessions.is_empty() {
            return Ok(sessions);
        }
        if let Some(silent) = silent_groups(&page.silent_groups) {
            surface.warn(format_args!("warning: {silent}, so locks and open files may be missing"));
        }
        sessions.extend(page.sessions);
    }
}

fn lines(sessions: &[SessionStatus]) -> Vec<String> {
    let rows = sessions.iter().map(|status| {
        let client = status.client.as_ref();
        let program = client.map(|client| format!("{} {}", client.program, client.mount_point));
        [
            status.session.to_string(),
            or_dash(Some(&status.principal).filter(|principal| !principal.is_empty())),
            or_dash(client.map(|client| &client.host)),
            or_dash(status.peer.rsplit_once(':').map(|(host, _port)| host)),
            or_dash(client.map(|client| &client.build)),
            if status.evicting { "evicting".to_owned() } else { human_duration(status.idle_ms) },
            or_dash(status.open_files),
            status.locks.to_string(),
            status.delegations.to_string(),
            or_dash(program),
        ]
    });
    table(
        ["SESSION", "PRINCIPAL", "HOST", "ADDRESS", "BUILD", "IDLE", "OPEN", "LOCKS", "DELEGATED", "CLIENT"],
        rows,
    )
}

#[derive(Clone, Serialize, ToSchema)]
pub struct Sessions {
    sessions: Vec<ListedSession>,
}

#[derive(Clone, Serialize, ToSchema)]
pub struct SessionHoldings {
    session: Option<ListedSession>,
    #[serde(flatten)]
    holdings: Holdings,
}

#[derive(Clone, Serialize, ToSchema)]
pub struct ListedSession {
    pub session: String,
    principal: Option<String>,
    program: Option<String>,
    pub mount_point: Option<String>,
    pub host: Option<String>,
    pid: Option<u32>,
    address: Option<String>,
    build: Option<String>,
    idle_ms: u64,
    open_files: Option<u64>,
    locks: u64,
    delegations: u64,
    evicting: bool,
}

impl ListedSession {
    pub fn of(status: &SessionStatus) -> Self {
        let client = status.client.as_ref();
        Self {
            session: status.session.to_string(),
            principal: present(&status.principal),
            program: client.map(|client| client.program.clone()),
            mount_point: client.and_then(|client| present(&client.mount_point)),
            host: client.map(|client| client.host.clone()),
            pid: client.map(|client| client.process),
            address: client.map(|_| status.peer.clone()),
            build: client.map(|client| client.build.clone()),
            idle_ms: status.idle_ms,
            open_files: status.open_files,
            locks: status.locks,
            delegations: status.delegations,
            evicting: status.evicting,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_print_as_pinned() {
        let info = client_info("mount", Some(Path::new("/mnt/a\nb")));
        let client = Some(ClientInfo { host: "laptop".into(), build: "0.4.0".into(), ..info });
        let peer = "10.0.0.7:40112".to_owned();
        let mount = SessionStatus {
            session: 7,
            principal: "operator/root".into(),
            client,
            peer,
            open_files: Some(12),
            locks: 1,
            delegations: 3,
            ..Default::default()
        };
        let unknown = SessionStatus { session: 19, idle_ms: 14_000, ..Default::default() };
        let expected = "\
SESSION  PRINCIPAL      HOST    ADDRESS   BUILD  IDLE  OPEN  LOCKS  DELEGATED  CLIENT
7        operator/root  laptop  10.0.0.7  0.4.0  0 s   12    1      3          mount /mnt/a\\nb
19       -              -       -         -      14 s  -     0      0          -";
        assert_eq!(lines(&[mount, unknown]).join("\n"), expected);
    }
}
