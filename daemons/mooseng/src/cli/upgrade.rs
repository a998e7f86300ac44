//! `mooseng cluster upgrade`: shows which builds run, and raises the cluster's format level.

mod status;

use super::client::{parse_subcommand, run_client, with_subcommands};
use super::consent::Consent;
use super::failure::CliError;
use super::leader::Leader;
use super::output::{escaped, print_line};
use super::session;
use clap::{ArgMatches, Command, Subcommand};
use mooseng_core::level::{Level, LevelRange};
use mooseng_net::proto::upgrade::{FinishUpgradeRequest, UpgradeClient, UpgradeStatusRequest};
use std::path::Path;
use std::process::Stdio;
use std::sync::LazyLock;

/// Begins a line of `--version`. It must never change.
const LEVELS: &str = "format levels ";

#[derive(Subcommand)]
enum UpgradeCommand {
    /// Show the build of each server, and which servers wait to restart
    Show {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Let the servers write the formats of their build; older builds cannot run afterwards
    Finish(Consent),
}

pub(super) fn command() -> Command {
    with_subcommands::<UpgradeCommand>("upgrade", "Follow and finish an upgrade of the servers")
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, subcommand) = parse_subcommand(matches)?;
    run_client(settings, async |env, settings| {
        let mut leader = Leader::new(&env, settings);
        match subcommand {
            UpgradeCommand::Show { json } => show(&mut leader, json).await,
            UpgradeCommand::Finish(consent) => {
                consent.ask("The servers will write the formats of their build. No older build can run afterwards.").await?;
                finish(&mut leader).await
            }
        }
    })
}

async fn show(leader: &mut Leader, is_json: bool) -> Result<(), CliError> {
    let reply = leader
        .call(async |admin, deadline| {
            let client = UpgradeClient::new(admin.channel().clone());
            client.upgrade_status(&UpgradeStatusRequest {}, deadline).await
        })
        .await?;
    let sessions = session::list(leader).await?;
    let clients = sessions.into_iter().filter_map(|session| session.client);
    let mounts: Vec<_> = clients.filter(|client| !client.mount_point.is_empty()).collect();
    let has_large_host = reply.servers.iter().any(|server| server.disks.len() > 1);
    let warning =
        if has_large_host { status::pause_warning(&super::node::report(leader).await?) } else { None };
    if is_json {
        let mut json = status::json(&reply, &mounts);
        json["warning"] = warning.into();
        return print_line(format_args!("{json:#}"));
    }
    warning.iter().try_for_each(|warning| print_line(format_args!("warning: {warning}")))?;
    status::lines(&reply, &mounts).iter().try_for_each(print_line)
}

async fn finish(leader: &mut Leader) -> Result<(), CliError> {
    let reply = leader
        .call(async |admin, deadline| {
            let client = UpgradeClient::new(admin.channel().clone());
            client.finish_upgrade(&FinishUpgradeRequest {}, deadline).await
        })
        .await?;
    if !reply.refusal.is_empty() {
        return Err(CliError::Other(format!(
            "{}; see `mooseng cluster upgrade show`",
            escaped(&reply.refusal)
        )));
    }
    let formats = format!("the formats of {} (level {})", escaped(&reply.build), reply.level);
    print_line(match reply.raised {
        true => format!("servers now write {formats}; returning to an older version is no longer possible"),
        false => format!("servers already write {formats}"),
    })
}

/// The levels that this binary supports.
pub(super) fn own_levels() -> LevelRange {
    // Tests make a newer build by changing this byte string in a copy of the binary (`daemons/tests/harness.py`).
    // Unlike a setting, that is installed together with the binary, and no operator can do it by accident.
    static MARK: [u8; 21] = *b"mooseng test level: 0";
    let has_test_level = std::hint::black_box(&MARK).ends_with(b"1");
    LevelRange::up_to(if has_test_level { Level::TEST } else { Level::NEWEST })
}

/// The output of `--version` after the program's name. Servers of other builds read its second line.
pub(super) fn version() -> &'static str {
    static VERSION: LazyLock<String> = LazyLock::new(|| {
        let LevelRange { oldest, newest } = own_levels();
        format!("{}\n{LEVELS}{oldest} to {newest}", env!("CARGO_PKG_VERSION"))
    });
    &VERSION
}

/// Asks another build for its levels. That also shows that it can run here.
pub(super) fn installed_levels(program: &Path) -> Result<LevelRange, String> {
    let output = std::process::Command::new(program).arg("--version").stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("{error}; install MooseNG there"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let numbers = text.lines().find_map(|line| line.strip_prefix(LEVELS)).unwrap_or_default();
    let mut levels = numbers.split(" to ").map(|word| word.parse().ok().and_then(Level::new));
    match (levels.next().flatten(), levels.next().flatten()) {
        (Some(oldest), Some(newest)) if output.status.success() => Ok(LevelRange { oldest, newest }),
        _ => Err("it does not report its format levels; install version 0.1 or later".to_owned()),
    }
}
