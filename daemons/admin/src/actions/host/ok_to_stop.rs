//! `mooseng host ok-to-stop`: says whether hosts or servers may stop now. It changes nothing.

use super::chunk_servers::{Node, Subject, resolve};
use crate::action::Outcome;
use crate::context::Admin;
use crate::error::{AdminError, EXIT_ERROR, EXIT_WARNING, Result};
use crate::leader::Leader;
use crate::stop::Stop;
use crate::survey::Survey;
use crate::words::escaped;
use clap::Args;
use mooseng_net::proto::drain::DrainClient;
use serde::Serialize;
use utoipa::ToSchema;

/// Check that all data stay readable, and all quorums hold, if these hosts stop
#[derive(Args)]
pub struct HostOkToStop {
    /// The hosts that would be down together, with the numbers of any further servers
    #[arg(required = true, value_name = "HOST")]
    hosts: Vec<String>,
}

pub(crate) async fn of_hosts(admin: &Admin, options: HostOkToStop) -> Result<Outcome<StopCheck>> {
    check(admin, &options.hosts).await
}

/// Check that all data stay readable if these disks stop
#[derive(Args)]
pub struct DiskOkToStop {
    /// The numbers of the disks that would be down together
    #[arg(required = true, value_name = "DISK")]
    disks: Vec<u64>,
}

pub(crate) async fn of_disks(admin: &Admin, options: DiskOkToStop) -> Result<Outcome<StopCheck>> {
    for disk in &options.disks {
        resolve(&mut admin.leader(), &Subject::Disk(*disk)).await?;
    }
    check(admin, &Vec::from_iter(options.disks.iter().map(u64::to_string))).await
}

#[derive(Clone, Serialize, ToSchema)]
pub struct StopCheck {
    ok: bool,
    reasons: Vec<String>,
    warning: Option<String>,
}

async fn check(admin: &Admin, names: &[String]) -> Result<Outcome<StopCheck>> {
    let survey = admin.survey().await?;
    let leader = &mut admin.leader();
    let mut stop = Stop::default();
    for name in names {
        // A metadata server that was started by hand has no host.
        let member = survey.members().iter().find(|member| name.parse() == Ok(member.server));
        match (Node::find(leader, name).await?, member) {
            (Some(node), _) => node.add_to(&mut stop),
            (None, Some(member)) => stop.metadata_servers.push(member.server),
            (None, None) => {
                let line = format!("host: there is no host or server `{name}`; `mooseng host ls` lists them");
                return Err(AdminError::NotFound(escaped(&line)));
            }
        }
    }
    let found = obstacles(leader, &survey, &stop).await?;
    let warning = stop.warning(&survey);
    let names = names.join(", ");
    let reply = StopCheck { ok: found.is_empty(), reasons: found.clone(), warning: warning.clone() };
    if !found.is_empty() {
        return Ok(Outcome::new(reply, Vec::new())
            .failing(EXIT_ERROR, Some(refusal(&names, &found, "see `mooseng status`"))));
    }
    let mut outcome = Outcome::line(
        reply,
        format_args!("{names} may stop: no data become unreadable, and no quorum is lost"),
    );
    if let Some(warning) = warning {
        outcome.lines.push(format!("warning: {warning}"));
        outcome.exit_code = EXIT_WARNING;
    }
    Ok(outcome)
}

pub async fn obstacles(leader: &mut Leader, survey: &Survey, stop: &Stop) -> Result<Vec<String>> {
    let request = stop.request(survey);
    let reply = leader.call_drain(DrainClient::check_stop, &request).await?;
    Ok(stop.obstacles(survey, &reply))
}

pub fn refusal(names: &str, obstacles: &[String], remedy: &str) -> String {
    format!("{} must not stop: {}; {remedy}", escaped(names), obstacles.join("; "))
}
