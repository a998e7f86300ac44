//! `mooseng cluster session`: lists the clients of a cluster, shows what they hold, and evicts them.

use super::client::{parse_subcommand, run_client, with_subcommands};
use super::consent::Consent;
use super::failure::CliError;
use super::leader::Leader;
use super::output::{human_duration, or_dash, print_line, silent_groups, table};
use clap::{ArgMatches, Command, Subcommand, value_parser};
use mooseng_admin::holders::{Holders, Subject};
use mooseng_net::proto::admin::{EvictSessionRequest, ListSessionsRequest, SessionStatus};
use mooseng_net::proto::metadata::ClientInfo;
use serde_json::{Value, json};
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

const EVICT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Subcommand)]
enum SessionCommand {
    /// List the sessions: which program runs where, and in which version
    Ls {
        /// Print JSON, with more details
        #[arg(long)]
        json: bool,
    },
    /// Show what a session has open, locked or delegated, what it waits for, and who waits for its files
    Show {
        /// The number that `cluster session ls` shows
        #[arg(value_parser = value_parser!(u64).range(1..))]
        session: u64,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// End a session as soon as its leases have expired, and release its locks and open files
    Evict {
        /// The number that `cluster session ls` shows
        #[arg(value_parser = value_parser!(u64).range(1..))]
        session: u64,
        #[command(flatten)]
        consent: Consent,
    },
}

pub(super) fn command() -> Command {
    with_subcommands::<SessionCommand>("session", "List, inspect or evict mounts and other clients")
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, subcommand) = parse_subcommand(matches)?;
    run_client(settings, async |env, settings| {
        let mut leader = Leader::new(&env, settings);
        match subcommand {
            SessionCommand::Ls { json: true } => {
                let sessions: Value = list(&mut leader).await?.iter().map(session_json).collect();
                print_line(format_args!("{sessions:#}"))
            }
            SessionCommand::Ls { json: false } => {
                lines(&list(&mut leader).await?).iter().try_for_each(print_line)
            }
            SessionCommand::Evict { session, consent } => evict(&mut leader, session, consent).await,
            SessionCommand::Show { session, json } => show(&mut leader, session, json).await,
        }
    })
}

/// Describes this process for `cluster session ls`.
pub(super) fn client_info(program: &str, mount_point: Option<&Path>) -> ClientInfo {
    ClientInfo {
        levels: Some(super::upgrade::own_levels().into()),
        mount_point: mount_point.map(|path| path.display().to_string()).unwrap_or_default(),
        ..mooseng_fs::process::client_info(program)
    }
}

pub(super) async fn list(leader: &mut Leader) -> Result<Vec<SessionStatus>, CliError> {
    let mut sessions = Vec::<SessionStatus>::new();
    loop {
        let request = ListSessionsRequest { after: sessions.last().map_or(0, |last| last.session) };
        let page = leader.call(async |admin, deadline| admin.list_sessions(&request, deadline).await).await?;
        if page.sessions.is_empty() {
            return Ok(sessions);
        }
        if let Some(silent) = silent_groups(&page.silent_groups) {
            let _ = writeln!(io::stderr(), "warning: {silent}, so locks and open files may be missing");
        }
        sessions.extend(page.sessions);
    }
}

async fn show(leader: &mut Leader, session: u64, json: bool) -> Result<(), CliError> {
    let mut listed = list(leader).await?;
    listed.retain(|status| status.session == session);
    let holders = Holders::fetch(leader.route(), Subject::Session(session)).await?;
    if json {
        let mut object = holders.to_json();
        object["session"] = listed.first().map(session_json).into();
        return print_line(format_args!("{object:#}"));
    }
    let held = holders.lines("it has nothing open, locked or delegated");
    print_line(format_args!("{}\n\n{}", lines(&listed).join("\n"), held.join("\n")))
}

/// Repeats the request until the session is gone, because a new leader does not know of it.
async fn evict(leader: &mut Leader, session: u64, consent: Consent) -> Result<(), CliError> {
    if consent.has_audience()
        && let Some(status) = list(leader).await?.into_iter().find(|status| status.session == session)
    {
        lines(&[status]).iter().try_for_each(print_line)?;
        consent.ask("This client loses its locks, and may lose writes that it has not synced.").await?;
    }
    consent.announce("There is no such session.")?;
    let (request, mut existed) = (EvictSessionRequest { session }, false);
    while leader.call(async |admin, deadline| admin.evict_session(&request, deadline).await).await?.exists {
        existed = true;
        tokio::time::sleep(EVICT_PAUSE).await;
    }
    if !existed {
        return Err(CliError::Other(format!(
            "session {session} does not exist; see `mooseng cluster session ls`"
        )));
    }
    print_line(format_args!("session {session} has ended; a client that still runs opens a new one"))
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

pub(super) fn session_json(status: &SessionStatus) -> Value {
    let client = status.client.as_ref();
    json!({
        "session": status.session,
    "principal": Some(&status.principal).filter(|principal| !principal.is_empty()),
        "program": client.map(|client| &client.program),
        "mount_point": client.map(|client| &client.mount_point).filter(|path| !path.is_empty()),
        "host": client.map(|client| &client.host),
        "process": client.map(|client| client.process),
        "address": client.map(|_| &status.peer),
        "build": client.map(|client| &client.build),
        "idle_ms": status.idle_ms,
        "open_files": status.open_files,
        "locks": status.locks,
        "delegations": status.delegations,
        "evicting": status.evicting,
    })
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
