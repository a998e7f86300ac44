//! `mooseng host ok-to-stop`: says whether hosts or servers may stop now. It changes nothing.

use super::chunk_servers::{Node, call};
use crate::cli::client::{ClientSettings, parse_subcommand, run_client};
use crate::cli::failure::{CliError, EXIT_WARNING};
use crate::cli::leader::Leader;
use crate::cli::output::{escaped, print_line};
use crate::cli::status::survey;
use clap::ArgMatches;
use clap::Args;
use mooseng_admin::stop::Stop;
use mooseng_admin::survey::Survey;
use mooseng_machine::RealEnv;
use serde_json::json;

/// Check that all data stay readable, and all quorums hold, if these hosts stop
#[derive(Args)]
pub(in crate::cli) struct HostOkToStop {
    /// The hosts that would be down together, with the numbers of any further servers
    #[arg(required = true, value_name = "HOST")]
    hosts: Vec<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Check that all data stay readable if these disks stop
#[derive(Args)]
pub(in crate::cli) struct DiskOkToStop {
    /// The numbers of the disks that would be down together
    #[arg(required = true, value_name = "DISK")]
    disks: Vec<u64>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(in crate::cli) fn of_hosts(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, HostOkToStop { hosts, json }) = parse_subcommand(matches)?;
    run_client(settings, async |env, settings| check(&env, settings, &hosts, json).await)
}

pub(in crate::cli) fn of_disks(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, DiskOkToStop { disks, json }) = parse_subcommand(matches)?;
    let names = Vec::from_iter(disks.iter().map(u64::to_string));
    run_client(settings, async |env, settings| check(&env, settings, &names, json).await)
}

async fn check(
    env: &RealEnv,
    settings: ClientSettings,
    names: &[String],
    is_json: bool,
) -> Result<(), CliError> {
    let survey = survey(env, &settings).await?;
    let leader = &mut Leader::new(env, settings);
    let mut stop = Stop::default();
    for name in names {
        // A metadata server that was started by hand has no host.
        let member = survey.members().iter().find(|member| name.parse() == Ok(member.server));
        match (Node::find(leader, name).await?, member) {
            (Some(node), _) => node.add_to(&mut stop),
            (None, Some(member)) => stop.metadata_servers.push(member.server),
            (None, None) => {
                let line = format!("host: there is no host or server `{name}`; `mooseng host ls` lists them");
                return Err(CliError::Other(escaped(&line)));
            }
        }
    }
    let found = obstacles(leader, &survey, &stop).await?;
    let warning = stop.warning(&survey);
    let names = names.join(", ");
    if is_json {
        print_line(format_args!(
            "{:#}",
            json!({ "ok": found.is_empty(), "reasons": found, "warning": warning })
        ))?;
    } else if found.is_empty() {
        print_line(format_args!("{names} may stop: no data become unreadable, and no quorum is lost"))?;
        warning.iter().try_for_each(|warning| print_line(format_args!("warning: {warning}")))?;
    }
    if !found.is_empty() {
        return Err(CliError::Found(refusal(&names, &found, "see `mooseng status`")));
    }
    warning.map_or(Ok(()), |_| Err(CliError::Reported { exit_code: EXIT_WARNING }))
}

pub(super) async fn obstacles(
    leader: &mut Leader,
    survey: &Survey,
    stop: &Stop,
) -> Result<Vec<String>, CliError> {
    let request = stop.request(survey);
    let reply = call(leader, async |client, deadline| client.check_stop(&request, deadline).await).await?;
    Ok(stop.obstacles(survey, &reply))
}

pub(super) fn refusal(names: &str, obstacles: &[String], remedy: &str) -> String {
    format!("{} must not stop: {}; {remedy}", escaped(names), obstacles.join("; "))
}
