//! Reads tokens, and exchanges a client's token for a credential file.

use super::failure::{CliError, Result};
use super::output::escaped;
use crate::credentials::{self, CredentialError, write_secret};
use mooseng_core::identity::Role;
use mooseng_machine::RealEnv;
use mooseng_net::hosts::{self, Enrolment, LeaderError, Token, from_hex, random_bytes, to_hex};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

const TOKEN_BYTES_MAX: u64 = 64 << 10;

/// Whether [`read_token`] takes this argument for the place of a token.
pub(super) fn is_token_place(argument: &str) -> bool {
    argument == "-" || argument.starts_with('@') || variable(argument).is_some()
}

fn variable(argument: &str) -> Option<&str> {
    argument.strip_prefix("env:").filter(|name| name.starts_with(char::is_alphabetic))
}

/// Returns the text of a token of any kind. Any argument that names no place is the token itself.
pub(super) fn read_token(argument: &str) -> Result<String> {
    let first_line = |source: &mut dyn BufRead| {
        let mut line = String::new();
        source.take(TOKEN_BYTES_MAX).read_line(&mut line).map(|_| line)
    };
    let text = if argument == "-" {
        let line = first_line(&mut io::stdin().lock());
        // A later question needs the keyboard, not the end of the pipe.
        let _ = File::open("/dev/tty").map(rustix::stdio::dup2_stdin);
        line
    } else if let Some(path) = argument.strip_prefix('@') {
        File::open(path).and_then(|file| first_line(&mut BufReader::new(file)))
    } else if let Some(name) = variable(argument) {
        std::env::var(name).map_err(io::Error::other)
    } else {
        return Ok(argument.to_owned());
    };
    text.map(|text| text.trim().to_owned()).map_err(|error| {
        CliError::Usage(escaped(&format!(
            "token: {error}; write `-`, @FILE or env:NAME for a place that has it"
        )))
    })
}

pub(super) fn parse_token(argument: &str) -> Result<Token> {
    read_token(argument)?.parse().map_err(|error| CliError::Usage(format!("{error}")))
}

/// The nonce of an attempt to use a token. It stays in `path` until the result is stored, so that the cluster
/// recognizes a repetition.
pub(super) fn nonce(env: &RealEnv, path: &Path) -> Result<[u8; 16], CredentialError> {
    if let Some(nonce) = fs::read_to_string(path).ok().and_then(|text| from_hex(text.trim())) {
        return Ok(nonce);
    }
    let nonce = random_bytes(&mut env.rng("nonce", 0));
    write_secret(path, to_hex(&nonce).as_bytes()).map_err(|error| CredentialError::new(path, error))?;
    Ok(nonce)
}

/// The file with the nonce of a token that was used. While it exists, this computer can use the token again.
#[must_use]
pub(super) struct Redemption(PathBuf);

impl Redemption {
    /// Call this when the command has succeeded.
    pub(super) fn finish(self) {
        let _ = fs::remove_file(self.0);
    }
}

/// Saves the credential, with the addresses of the metadata servers, at the path that `target` chooses in `directory`.
/// `role` is as for [`hosts::redeem`]. This can be repeated with the same token until [`Redemption::finish`].
pub(super) async fn redeem(
    env: &RealEnv,
    (token, role): (&Token, Option<Role>),
    directory: &Path,
    target: impl FnOnce(&Enrolment) -> Result<PathBuf>,
    timeout: Duration,
) -> Result<(Enrolment, PathBuf, Redemption)> {
    let pending = directory.join(format!("redeeming-{}", to_hex(&token.secret.hash()[..8])));
    let enrolment = match hosts::redeem(env, token, nonce(env, &pending)?, role, timeout).await {
        Err(refused @ LeaderError::Refused(_)) => {
            let _ = fs::remove_file(&pending);
            return Err(refused.into());
        }
        result => result?,
    };
    let path = target(&enrolment)?;
    credentials::save_with_servers(&path, &enrolment.credential, &enrolment.members)?;
    Ok((enrolment, path, Redemption(pending)))
}
