//! `mooseng mount TOKEN MOUNTPOINT`: exchanges a token for a credential, saves that, and mounts in the background.

use super::super::client::run_without_credential;
use super::super::credential;
use super::super::failure::CliError;
use super::super::output::print_line;
use super::background;
use super::request::MountRequest;
use crate::credentials::{self, CredentialError};
use crate::stderr;
use mooseng_client::{Session, SessionConfig};
use mooseng_core::env::{Address, Env, Net};
use mooseng_core::identity::Role;
use mooseng_net::hosts::{self, Token};
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// The settings that a token has left for later mounts.
pub(super) fn settings_file() -> PathBuf {
    credential::directory().join("mount.toml")
}

/// With the setting `credential`, saves the credential there, and leaves the default one as it is.
pub(super) fn mount(token: &Token, request: &MountRequest, point: &Path) -> Result<(), CliError> {
    let configured = credential::configured(&request.settings)?;
    let path = configured.clone().unwrap_or_else(|| credential::directory().join("mount.pem"));
    let path = std::path::absolute(&path).unwrap_or(path);
    let unwritable =
        |error| CredentialError::new(&path, format!("{error}; run as root, or pass --credential FILE"));
    // A token works once, so find out first whether its result can be saved.
    let probe = path.with_extension("probe");
    credentials::write_secret(&probe, b"").and_then(|()| std::fs::remove_file(&probe)).map_err(unwritable)?;
    let (mut servers, mut directory) = (String::new(), String::new());
    run_without_credential(async |env| {
        let nonce = hosts::random_bytes(&mut env.rng("token", 0));
        let redeemed = hosts::redeem(&env, token, nonce, Some(Role::Mount), request.timeout).await;
        let enrolment = redeemed.map_err(|error| CliError::Other(error.to_string()))?;
        servers = enrolment.members.iter().map(Address::as_str).collect::<Vec<_>>().join(",");
        let earlier = path.with_extension("pem.old");
        if std::fs::rename(&path, &earlier).is_ok() {
            stderr::log(format_args!("the earlier credential is kept as {}", earlier.display()));
        }
        credentials::save(&path, &enrolment.credential)?;
        if configured.is_none() {
            let (meta, file) =
                (toml::Value::from(servers.as_str()), toml::Value::from(&*path.to_string_lossy()));
            let text = format!("[mount]\nmeta = {meta}\ncredential = {file}\n");
            credentials::write_secret(&settings_file(), text.as_bytes()).map_err(unwritable)?;
        }
        env.net().adopt(&enrolment.credential).map_err(|error| CredentialError::damaged(&path, error))?;
        let config =
            SessionConfig { operation_timeout: request.timeout, ..SessionConfig::new(enrolment.members) };
        let session = Session::open(&env, config).await?;
        directory =
            session.export().map(|export| String::from_utf8_lossy(&export.path).into()).unwrap_or_default();
        Ok(session.close().await?)
    })?;
    let source =
        OsString::from(if configured.is_none() { "mooseng:/".to_owned() } else { format!("{servers}:/") });
    let is_token = |argument: &OsString| argument.to_str().is_some_and(Token::is_meant);
    let arguments = std::env::args_os()
        .skip(2)
        .map(|argument| if is_token(&argument) { source.clone() } else { argument });
    background::start(arguments)?;
    print_line(format_args!(
        "{directory} is mounted at {}; the credential is saved for later mounts",
        point.display()
    ))
}
