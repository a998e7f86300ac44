//! `mooseng token`: creates the token of a user or service, ends any token, and exchanges one for a credential.

use super::directory;
use super::ls::find_token;
use crate::cli::client::{self, parse_subcommand, run_without_credential, with_leader};
use crate::cli::failure::CliError;
use crate::cli::node::hosts::{call, invite, parse_lifetime, token_request};
use crate::cli::output::print_line;
use crate::cli::redeem::{TOKEN_HELP, parse_token, redeem};
use crate::credentials::LocalAuthority;
use clap::{ArgMatches, Args, Command, ValueHint};
use mooseng_core::env::Authority;
use mooseng_core::identity::{Principal, Role};
use mooseng_machine::X509;
use mooseng_meta_state::hosts::Grant;
use mooseng_net::hosts::{Enrolment, LeaderError, from_hex};
use mooseng_net::proto::hosts::{CreateTokenRequest, RevokeIdentityRequest, revoke_identity_request};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Create a token for a host, a region, the console, or a user or service
#[derive(Args)]
struct CreateOptions {
    /// ROLE/NAME, for an operator, reader, auditor, gateway, metalogger or broker
    #[arg(value_parser = parse_person)]
    principal: Principal,
    /// For how long the token is valid
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_lifetime)]
    lifetime: Duration,
    /// The roles that a broker may give its users, from now on [default: none]
    #[arg(long, value_name = "ROLES", value_delimiter = ',', value_parser = ["reader", "auditor", "operator"])]
    may: Vec<String>,
}

/// End a token of any kind
#[derive(Args)]
pub(in crate::cli) struct RemoveOptions {
    /// Its ID from `token ls`, or the token itself
    token: String,
}

/// Exchange a token for a credential file
#[derive(Args)]
pub(in crate::cli) struct RedeemOptions {
    #[arg(help = TOKEN_HELP)]
    token: String,
    /// The new file [default: ROLE.pem in /etc/mooseng, such as operator.pem]
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    out: Option<PathBuf>,
    /// The token is from `export create`, and the credential is for a program that uses the library
    #[arg(long)]
    export: bool,
}

pub(super) fn parse_person(text: &str) -> Result<Principal, String> {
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

pub(in crate::cli) fn create_command() -> Command {
    client::command::<CreateOptions>().args_conflicts_with_subcommands(true).subcommand_negates_reqs(true)
}

pub(in crate::cli) fn create(matches: &ArgMatches) -> Result<(), CliError> {
    with_leader(matches, async |leader, CreateOptions { principal, lifetime, may }| {
        let request =
            CreateTokenRequest { may, ..token_request(&Grant::Client(principal.clone()), 1, lifetime) };
        let words = invite(leader, &request, "token redeem -").await?;
        print_line(format_args!("on the computer of {principal}, {words}"))
    })
}

pub(in crate::cli) fn remove(matches: &ArgMatches) -> Result<(), CliError> {
    with_leader(matches, async |leader, RemoveOptions { token }| {
        let hash = match from_hex(&token) {
            Some(id) => find_token(leader, id).await?,
            None => parse_token(&token)?.secret.hash().to_vec().into(),
        };
        let request = RevokeIdentityRequest {
            force: false,
            subject: Some(revoke_identity_request::Subject::TokenHash(hash)),
        };
        call(leader, async |client, deadline| client.revoke_identity(&request, deadline).await).await?;
        print_line("the token is no longer valid; `mooseng host ls` shows which hosts have joined")
    })
}

pub(in crate::cli) fn fetch(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, RedeemOptions { token, out, export }) = parse_subcommand(matches)?;
    let role = export.then_some(Role::Mount);
    let token = parse_token(&token)?;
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
        let (enrolment, path, redemption) =
            redeem(&env, (&token, role), &parent, target, settings.timeout).await?;
        redemption.finish();
        print_line(format_args!(
            "the credential of {} is saved in {}",
            principal(&enrolment)?,
            path.display()
        ))
    })
}
