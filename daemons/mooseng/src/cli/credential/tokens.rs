//! `mooseng token redeem`: exchanges a token for a credential file.

use super::directory;
use crate::cli::client::{parse_subcommand, run_without_credential};
use crate::cli::failure::{CliError, Result};
use crate::cli::output::print_line;
use crate::cli::redeem::{parse_token, redeem};
use crate::credentials::LocalAuthority;
use clap::{ArgMatches, Args, ValueHint};
use mooseng_admin::actions::token::TOKEN_HELP;
use mooseng_core::env::Authority;
use mooseng_core::identity::Role;
use mooseng_machine::X509;
use mooseng_net::hosts::{Enrolment, LeaderError};
use std::path::{Path, PathBuf};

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

pub(in crate::cli) fn fetch(matches: &ArgMatches) -> Result<()> {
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
        let holder = principal(&enrolment)?;
        print_line(format_args!("the credential of {holder} is saved in {}", path.display()))
    })
}
