//! `mooseng host replace`: creates the token with which a new host takes the place of an old one.

use super::hosts::{find, invitation};
use super::token::JOIN;
use crate::cli::client::with_leader;
use crate::cli::failure::CliError;
use crate::cli::host::TOKEN_LIFETIME;
use crate::cli::leader::Leader;
use crate::cli::output::print_line;
use clap::ArgMatches;
use clap::Args;
use mooseng_core::id::ServerId;
use mooseng_meta_state::hosts::Grant;

/// Print the command with which a new host takes the place of an old one
#[derive(Args)]
pub(in crate::cli) struct ReplaceOptions {
    /// The old host's name or number. It may be dead or alive, and stays until the new one joins
    host: String,
}

pub(in crate::cli) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    with_leader(matches, async |leader, options| execute(leader, &options).await)
}

async fn execute(leader: &mut Leader, options: &ReplaceOptions) -> Result<(), CliError> {
    let grant = Grant::Replacement(ServerId(find(leader, &options.host).await?.number));
    print_line(format_args!(
        "on the new host, {}",
        invitation(leader, &grant, (1, TOKEN_LIFETIME), JOIN).await?
    ))
}
