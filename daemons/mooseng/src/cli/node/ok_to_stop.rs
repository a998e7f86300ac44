//! `mooseng node ok-to-stop`: says whether hosts or servers may stop now. It changes nothing.

use super::chunk_servers::{Node, call};
use crate::cli::failure::CliError;
use crate::cli::leader::Leader;
use crate::cli::output::{escaped, print_line};
use clap::Args;
use mooseng_admin::stop::Stop;
use mooseng_admin::survey::Survey;
use serde_json::json;

#[derive(Args)]
pub(super) struct OkToStopOptions {
    /// Host names, or numbers of servers, that would be down together. The exit code is 0 if they may be
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(
    leader: &mut Leader,
    survey: impl AsyncFn() -> Result<Survey, CliError>,
    options: &OkToStopOptions,
) -> Result<(), CliError> {
    let survey = survey().await?;
    let mut stop = Stop::default();
    for name in &options.nodes {
        // A metadata server that was started by hand has no host.
        let member = survey.members().iter().find(|member| name.parse() == Ok(member.server));
        match (Node::find(leader, name).await?, member) {
            (Some(node), _) => node.add_to(&mut stop),
            (None, Some(member)) => stop.metadata_servers.push(member.server),
            (None, None) => {
                let line = format!("node: there is no host or server `{name}`; `mooseng node ls` lists them");
                return Err(CliError::Other(escaped(&line)));
            }
        }
    }
    let found = obstacles(leader, &survey, &stop).await?;
    let warning = stop.warning(&survey);
    let names = options.nodes.join(", ");
    if options.json {
        print_line(format_args!(
            "{:#}",
            json!({ "ok": found.is_empty(), "reasons": found, "warning": warning })
        ))?;
        return if found.is_empty() { Ok(()) } else { Err(CliError::Reported { exit_code: 1 }) };
    }
    if !found.is_empty() {
        return Err(refusal(&names, &found, "see `mooseng status`"));
    }
    print_line(format_args!("{names} may stop: no data become unreadable, and no quorum is lost"))?;
    warning.map_or(Ok(()), |warning| print_line(format_args!("warning: {warning}")))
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

pub(super) fn refusal(names: &str, obstacles: &[String], remedy: &str) -> CliError {
    CliError::Other(format!("node: {} must not stop: {}; {remedy}", escaped(names), obstacles.join("; ")))
}
