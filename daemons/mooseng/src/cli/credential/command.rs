//! `mooseng credential`: gives further operators and readers their credentials, and revokes them.

use super::{directory, ls};
use crate::cli::client::{parse_subcommand, run_client, run_without_credential, with_subcommands};
use crate::cli::consent::Consent;
use crate::cli::failure::CliError;
use crate::cli::leader::Leader;
use crate::cli::node::hosts::{call, invite, parse_lifetime, token_request};
use crate::cli::output::print_line;
use crate::cli::redeem::{TOKEN_HELP, parse_token, redeem};
use crate::credentials::LocalAuthority;
use clap::{ArgMatches, Command, Subcommand, ValueHint};
use mooseng_core::env::Authority;
use mooseng_core::identity::{Principal, Role};
use mooseng_machine::X509;
use mooseng_meta_state::hosts::Grant;
use mooseng_net::hosts::{Enrolment, LeaderError};
use mooseng_net::proto::hosts::{CreateTokenRequest, RevokeIdentityRequest, revoke_identity_request};
use std::path::{Path, PathBuf};
use std::time::Duration;

#[derive(Subcommand)]
enum CredentialCommand {
    /// List the credentials and tokens that are valid, also those of hosts and mounts
    Ls {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Create a token for an operator, a reader, an auditor, a gateway, a metalogger or a broker
    Token {
        /// Such as operator/anna or reader/grafana
        #[arg(value_parser = parse_person)]
        principal: Principal,
        /// For how long the token is valid
        #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_lifetime)]
        lifetime: Duration,
        /// The roles that a broker may give its users, from now on [default: none]
        #[arg(long, value_name = "ROLES", value_delimiter = ',', value_parser = ["reader", "auditor", "operator"])]
        may: Vec<String>,
    },
    /// Exchange a token for a credential file
    Fetch {
        #[arg(help = TOKEN_HELP)]
        token: String,
        /// The new file [default: ROLE.pem in /etc/mooseng, such as operator.pem]
        #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
        out: Option<PathBuf>,
        /// The token is from `access grant`, and the credential is for a program that uses the library
        #[arg(long)]
        export: bool,
    },
    /// Make all servers refuse an operator, a reader, an auditor, a gateway, a metalogger or a broker, for good
    Revoke {
        /// Such as operator/anna. After a restore, also a host or server that `node ls` lacks, such as meta/8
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

fn parse_person(text: &str) -> Result<Principal, String> {
    match text.split_once('/') {
        Some(("operator" | "reader" | "auditor" | "gateway" | "metalogger" | "broker", _)) => {
            text.parse().map_err(|error| format!("{error}"))
        }
        _ => {
            Err("use operator/NAME, reader/NAME, auditor/NAME, gateway/NAME, metalogger/NAME or broker/NAME"
                .to_owned())
        }
    }
}

pub(in crate::cli) fn command() -> Command {
    with_subcommands::<CredentialCommand>(
        "credential",
        "List credentials; admit or revoke operators and readers",
    )
}

pub(in crate::cli) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, subcommand) = parse_subcommand(matches)?;
    match subcommand {
        CredentialCommand::Ls { json } => {
            run_client(settings, async |env, settings| ls::run(&mut Leader::new(&env, settings), json).await)
        }
        CredentialCommand::Fetch { token, out, export } => {
            fetch(&token, export.then_some(Role::Mount), out, settings.timeout)
        }
        CredentialCommand::Token { principal, lifetime, may } => {
            run_client(settings, async |env, settings| {
                let grant = Grant::Client(principal.clone());
                let request = CreateTokenRequest { may, ..token_request(&grant, 1, lifetime) };
                let words = invite(&mut Leader::new(&env, settings), &request, "credential fetch -").await?;
                print_line(format_args!("on the computer of {principal}, {words}"))
            })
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

fn fetch(token: &str, role: Option<Role>, out: Option<PathBuf>, timeout: Duration) -> Result<(), CliError> {
    let token = parse_token(token)?;
    let unused = |path: PathBuf| match path.exists() {
        true => Err(CliError::Other(format!(
            "{}: exists; move it away, or name another file with --out",
            path.display()
        ))),
        false => Ok(path),
    };
    let out = out.map(unused).transpose()?;
    let parent =
        out.as_deref().and_then(Path::parent).map_or_else(directory, |parent| Path::new(".").join(parent));
    let principal = |enrolment: &Enrolment| {
        X509.read(&enrolment.credential.certificate).map(|claims| claims.principal).map_err(LeaderError::from)
    };
    let target = |enrolment: &Enrolment| match out {
        Some(path) => Ok(path),
        None => unused(directory().join(LocalAuthority::file_name(&principal(enrolment)?))),
    };
    run_without_credential(async |env| {
        let (enrolment, path, redemption) = redeem(&env, (&token, role), &parent, target, timeout).await?;
        redemption.finish();
        print_line(format_args!(
            "the credential of {} is saved in {}",
            principal(&enrolment)?,
            path.display()
        ))
    })
}
