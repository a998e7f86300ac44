//! `mooseng host drain`: moves all parts off chunk servers while they still serve.

use super::chunk_servers::{Subject, resolve};
use crate::action::{Done, Outcome, all_done};
use crate::consent::Consent;
use crate::context::Admin;
use crate::error::{AdminError, Result};
use crate::value::parse_value;
use crate::verdict::{DrainState, drain_state};
use clap::Args;
use mooseng_net::proto::drain::{DrainClient, DrainMode, SetDrainRequest};
use std::time::Duration;

const POLL_PAUSE: Duration = Duration::from_millis(500);
/// The polls between two lines of progress. A drain that is stuck for as many has outlasted any restart of a server.
const POLLS_PER_LINE: u32 = 20;
/// Writers learn of a drain within 2 s, and use the server until then. So it must stay empty for this many polls.
const DRAINED_POLLS_MIN: u32 = 7;

#[derive(Args)]
struct DrainOptions {
    /// Stop the drain. Parts that have moved stay where they are
    #[arg(long, conflicts_with_all = ["wait", "ignore_racks"])]
    cancel: bool,
    /// Return when no part is left; fail if the remaining ones cannot move, or after TIME
    #[arg(long, value_name = "TIME", require_equals = true, value_parser = parse_value::<Duration>)]
    wait: Option<Option<Duration>>,
    /// Also move parts whose slices then lie in fewer racks or on fewer hosts
    #[arg(long)]
    ignore_racks: bool,
    #[command(flatten)]
    consent: Consent,
}

/// Move all data off a host, while it still serves
#[derive(Args)]
pub struct HostDrain {
    /// The host's name or number
    host: String,
    #[command(flatten)]
    options: DrainOptions,
}

pub(crate) async fn of_host(admin: &Admin, command: HostDrain) -> Result<Outcome<Done>> {
    execute(admin, &Subject::Host(command.host), &command.options).await
}

/// Move all data off a disk, while it still serves
#[derive(Args)]
pub struct DiskDrain {
    /// The disk's number, from `disk ls`
    disk: u64,
    #[command(flatten)]
    options: DrainOptions,
}

pub(crate) async fn of_disk(admin: &Admin, command: DiskDrain) -> Result<Outcome<Done>> {
    execute(admin, &Subject::Disk(command.disk), &command.options).await
}

async fn execute(admin: &Admin, subject: &Subject, options: &DrainOptions) -> Result<Outcome<Done>> {
    let leader = &mut admin.leader();
    let node = resolve(leader, subject).await?;
    if let Some(host) = &node.host
        && !options.cancel
    {
        let effect = format!(
            "This drains the WHOLE HOST {} (number {}): {}.",
            host.name,
            host.number,
            node.describe_data()
        );
        options.consent.ask(admin.surface, &effect).await?;
    }
    let servers = node.chunk_servers();
    let (mode, state) = match (options.cancel, options.ignore_racks) {
        (true, _) => (DrainMode::Off, "takes new parts again"),
        (false, true) => (DrainMode::IgnoreRacks, "is draining"),
        (false, false) => (DrainMode::KeepSpread, "is draining"),
    };
    options.consent.announce(&format!("Afterwards, {subject} {state}."))?;
    let mut lines = Vec::new();
    for &server in &servers {
        let request = SetDrainRequest { server, mode: mode.into() };
        leader.call_drain(DrainClient::set_drain, &request).await?;
        lines.push(format!("chunk server {server} {state}"));
    }
    match (options.cancel, options.wait) {
        (true, _) => all_done(lines),
        (false, Some(limit)) => {
            lines.iter().try_for_each(|line| admin.surface.say(line))?;
            let late = |_| {
                AdminError::Unanswered(
                    "wait: the drain goes on; `mooseng status` shows the parts that are left".to_owned(),
                )
            };
            tokio::time::timeout(limit.unwrap_or(Duration::MAX), wait(admin, &servers))
                .await
                .map_err(late)?
                .and_then(all_done)
        }
        (false, None) => {
            lines.push("`mooseng status` shows the parts that are left".to_owned());
            all_done(lines)
        }
    }
}

/// Waits until these draining servers hold no parts. Returns a line for each.
pub async fn wait(admin: &Admin, servers: &[u64]) -> Result<Vec<String>> {
    let leader = &mut admin.leader();
    let (mut polls, mut stuck_polls) = (0_u32, 0);
    let mut drained_polls = 0;
    loop {
        let report = leader.report().await?;
        let mut states = Vec::new();
        // A server that is no longer listed has been retired meanwhile.
        for chunk in report.chunk_servers.iter().filter(|chunk| servers.contains(&chunk.server)) {
            let cancelled =
                || AdminError::Other(format!("the drain of chunk server {} was cancelled", chunk.server));
            let (state, text) = drain_state(&report, chunk).ok_or_else(cancelled)?;
            states.push((state, format!("chunk server {} {text}", chunk.server)));
        }
        let is_empty = states.iter().all(|(state, _)| *state == DrainState::Drained);
        // A report without counts, as during a slot move, says nothing about new parts.
        if is_empty {
            drained_polls += 1;
        } else if report.slices.is_some() {
            drained_polls = 0;
        }
        let is_drained = drained_polls >= DRAINED_POLLS_MIN;
        let is_moving =
            states.iter().any(|(state, _)| matches!(state, DrainState::Moving | DrainState::Hindered));
        let stuck = states.iter().find(|(state, _)| *state == DrainState::Stuck && !is_moving);
        (polls, stuck_polls) = (polls.wrapping_add(1), if stuck.is_some() { stuck_polls + 1 } else { 0 });
        if let Some((_, text)) = stuck.filter(|_| stuck_polls >= POLLS_PER_LINE) {
            return Err(AdminError::Other(text.clone()));
        }
        if is_drained {
            return Ok(states.into_iter().map(|(_, text)| text).collect());
        }
        if !is_empty && polls.is_multiple_of(POLLS_PER_LINE) {
            states.iter().try_for_each(|(_, text)| admin.surface.say(text))?;
        }
        tokio::time::sleep(POLL_PAUSE).await;
    }
}
