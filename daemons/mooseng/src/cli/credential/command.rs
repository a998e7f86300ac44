//! `mooseng security credential`: lists credentials, and revokes them.

use super::ls;
use super::tokens::parse_person;
use crate::cli::client::{parse_subcommand, run_client, with_subcommands};
use crate::cli::consent::Consent;
use crate::cli::failure::CliError;
use crate::cli::leader::Leader;
use crate::cli::node::hosts::call;
use crate::cli::output::print_line;
use clap::{ArgMatches, Command, Subcommand};
use mooseng_core::identity::Principal;
use mooseng_net::proto::hosts::{RevokeIdentityRequest, revoke_identity_request};

#[derive(Subcommand)]
enum CredentialCommand {
    /// List the credentials that are valid, also those of hosts and mounts
    Ls {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },

    /// Make all servers refuse an operator, a reader, an auditor, a gateway, a metalogger or a broker, for good
    Revoke {
        /// Such as operator/anna. After a restore, also a host or server that `host ls` lacks, such as meta/8
        #[arg(value_parser = parse_revocable)]
        principal: Principal,
        /// Accept a name for which the cluster has recorded no token, such as one from an outside CA
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        consent: Consent,
    },
}

fn parse_revocable(text: &str) -> Result<Principal, String> {
    let server = text.parse::<Principal>().ok().filter(|principal| principal.role().is_server());
    server.map_or_else(|| parse_person(text), Ok)
}

pub(in crate::cli) fn command() -> Command {
    with_subcommands::<CredentialCommand>("credential", "List or revoke credentials")
}

pub(in crate::cli) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, subcommand) = parse_subcommand(matches)?;
    match subcommand {
        CredentialCommand::Ls { json } => {
            run_client(settings, async |env, settings| ls::run(&mut Leader::new(&env, settings), json).await)
        }

        CredentialCommand::Revoke { principal, force, consent } => {
            run_client(settings, async |env, settings| {
                consent
                    .ask(&format!("All servers will refuse {principal}. The name cannot be used again."))
                    .await?;
                let subject = Some(revoke_identity_request::Subject::Principal(principal.to_string()));
                let (leader, request) =
                    (&mut Leader::new(&env, settings), RevokeIdentityRequest { subject, force });
                call(leader, async |client, deadline| client.revoke_identity(&request, deadline).await)
                    .await?;
                print_line(format_args!("{principal} is no longer admitted"))
            })
        }
    }
}
