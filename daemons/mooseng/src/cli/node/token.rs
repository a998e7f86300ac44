//! `mooseng token create host`: creates a join token.

use super::hosts::{find, invitation, list, parse_lifetime};
use crate::cli::client::with_leader;
use clap::ArgMatches;

use crate::cli::failure::CliError;
use crate::cli::leader::Leader;
use crate::cli::output::print_line;

use clap::Args;
use mooseng_core::id::ServerId;
use mooseng_meta_state::hosts::{Grant, usual_metadata_hosts};

use mooseng_net::proto::hosts::HostStage;
use std::time::Duration;

pub(in crate::cli) const JOIN: &str = "host join -";

/// Print the command with which further hosts join
#[derive(Args)]
pub(in crate::cli) struct TokenOptions {
    /// How many hosts may join with it
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    uses: u32,
    /// For how long it is valid
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_lifetime)]
    lifetime: Duration,
    /// The hosts run no metadata server, and do not get the master key
    #[arg(long)]
    chunks_only: bool,
    /// Each host runs a metadata server, and gets the master key [default: until seven hosts do]
    #[arg(long, conflicts_with_all = ["chunks_only", "host"])]
    with_metadata: bool,
    /// Admit this host again, after its certificates have expired or were lost
    #[arg(long = "for", value_name = "HOST", conflicts_with_all = ["uses", "chunks_only"])]
    host: Option<String>,
}

pub(in crate::cli) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    with_leader(matches, async |leader, options| execute(leader, &options).await)
}

async fn execute(leader: &mut Leader, options: &TokenOptions) -> Result<(), CliError> {
    let (grant, place) = match &options.host {
        Some(node) => {
            let host = find(leader, node).await?;
            (Grant::Readmission(ServerId(host.number)), host.name)
        }
        None => {
            let metadata = has_metadata(leader, options).await?;
            (Grant::Hosts { metadata }, new_hosts(options.uses, metadata))
        }
    };
    print_line(format_args!(
        "on {place}, {}",
        invitation(leader, &grant, (options.uses, options.lifetime), JOIN).await?
    ))
}

/// Chooses the role of all hosts of a new token.
async fn has_metadata(leader: &mut Leader, options: &TokenOptions) -> Result<bool, CliError> {
    if options.chunks_only || options.with_metadata {
        return Ok(options.with_metadata);
    }
    let hosts = list(leader).await?;
    let count = hosts.iter().filter(|host| host.metadata && host.stage() == HostStage::Member).count();
    match usual_metadata_hosts().saturating_sub(count) {
        0 => Ok(false),
        missing if options.uses as usize <= missing => Ok(true),
        missing => Err(CliError::Other(format!(
            "uses: a token is for one role, and only {missing} of these hosts would need a metadata server; add \
             --with-metadata or --chunks-only"
        ))),
    }
}

/// Names the hosts that a token admits.
pub(in crate::cli) fn new_hosts(uses: u32, has_metadata: bool) -> String {
    let role = if has_metadata { "metadata" } else { "chunk" };
    if uses == 1 { format!("one new {role} host") } else { format!("{uses} new {role} hosts") }
}
