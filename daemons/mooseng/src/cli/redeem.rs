//! Exchanges a client's token for a credential file.

use super::failure::CliError;
use crate::credentials::{self, CredentialError, write_secret};
use mooseng_core::identity::Role;
use mooseng_machine::RealEnv;
use mooseng_net::hosts::{self, Enrolment, LeaderError, Token, from_hex, random_bytes, to_hex};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

impl From<LeaderError> for CliError {
    fn from(error: LeaderError) -> Self {
        Self::Other(super::output::escaped(&error.to_string()))
    }
}

/// Parses a token from the command line, or from standard input if it is `-`. Other users can read a command line.
pub(super) fn parse_token(text: &str) -> Result<Token, CliError> {
    let mut line = text.to_owned();
    if text == "-" {
        line.clear();
        std::io::stdin().read_line(&mut line).map_err(|error| CliError::Other(format!("token: {error}")))?;
    }
    line.parse().map_err(|error| CliError::Usage(format!("{error}")))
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
    target: impl FnOnce(&Enrolment) -> Result<PathBuf, CliError>,
    timeout: Duration,
) -> Result<(Enrolment, PathBuf, Redemption), CliError> {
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
