//! `mooseng mount - MOUNTPOINT`: exchanges a token for a credential, saves that, and mounts.
//! Until it has mounted, the command can be repeated on this computer. On a running mount, it renews the credential.

use super::super::client::run_without_credential;
use super::super::failure::{CliError, Result};
use super::super::output::{escaped, print_line};
use super::super::{credential, redeem};
use super::request::{MountRequest, absolute};
use super::{background, origin};
use crate::credentials;
use mooseng_client::{Session, SessionConfig};
use mooseng_core::env::{Address, Authority};
use mooseng_core::identity::{Credential, Role};
use mooseng_machine::{X509, stderr};
use mooseng_net::hosts::{Enrolment, Token};
use std::ffi::OsString;
use std::path::{Path, PathBuf};

fn credential_path(configured: Option<PathBuf>) -> PathBuf {
    absolute(configured.unwrap_or_else(|| credential::own_directory().join("mount.pem")))
}

/// Replaces the credential of the mount at `point`, which then adopts it. False if no mount with that file runs there.
/// It does not look at `point` itself, because a mount whose credential has expired does not answer.
pub(super) fn renew(token: &Token, request: &MountRequest, point: &Path) -> Result<bool> {
    let path = credential_path(credential::configured(&request.settings)?);
    let mounted = std::path::absolute(point).ok().and_then(|point| {
        let mounted = mooseng_fuse::locate(&point).filter(|mounted| mounted.point == point)?;
        origin::ask(&mounted.device)
    });
    if mounted.is_none_or(|origin| origin.credential != path) {
        return Ok(false);
    }
    let shown = point.display();
    let target = |enrolment: &Enrolment| match holds_same_principal(&path, &enrolment.credential) {
        true => Ok(path.clone()),
        false => Err(CliError::Other(format!(
            "token: is for another export than {shown} shows; umount that first"
        ))),
    };
    run_without_credential(async |env| {
        let directory = path.parent().unwrap_or(&path);
        let redeemed = redeem::redeem(&env, (token, Some(Role::Mount)), directory, target, request.timeout);
        let (_, _, redemption) = redeemed.await?;
        redemption.finish();
        print_line(format_args!("the credential of the mount at {shown} is renewed"))
    })?;
    Ok(true)
}

/// With the setting `credential`, saves the credential there, and leaves the default one as it is.
/// `written` is the argument that has named the token.
pub(super) fn mount(
    token: &Token,
    written: &str,
    request: &MountRequest,
    point: &Path,
    detaches: bool,
) -> Result<()> {
    let configured = credential::configured(&request.settings)?;
    let path = credential_path(configured.clone());
    let target = |enrolment: &Enrolment| {
        let earlier = path.with_extension("pem.old");
        // A repetition must not replace the kept file by the credential of the first attempt.
        if !holds_same_principal(&path, &enrolment.credential) && std::fs::rename(&path, &earlier).is_ok() {
            stderr::log(format_args!("the earlier credential is kept as {}", earlier.display()));
        }
        Ok(path.clone())
    };
    let (mut servers, mut exported) = (String::new(), String::new());
    let redemption = run_without_credential(async |env| {
        let (directory, timeout) = (path.parent().unwrap_or(&path), request.timeout);
        let (enrolment, _, redemption) =
            redeem::redeem(&env, (token, Some(Role::Mount)), directory, target, timeout).await?;
        servers = enrolment.members.iter().map(Address::as_str).collect::<Vec<_>>().join(",");
        credential::adopt(&env, &path)?;
        let config = SessionConfig { operation_timeout: timeout, ..SessionConfig::new(enrolment.members) };
        let session = Session::open(&env, config).await?;
        exported = session.export().map_or_default(|export| escaped(&String::from_utf8_lossy(&export.path)));
        session.close().await?;
        Ok(redemption)
    })?;
    let source = OsString::from(format!("{servers}:/"));
    let arguments = std::env::args_os().skip(2);
    let arguments = arguments.map(|argument| if argument == written { source.clone() } else { argument });
    let flag = [OsString::from("--credential"), path.into()].into_iter().filter(|_| configured.is_none());
    let arguments = flag.chain(arguments);
    if !detaches {
        print_line(format_args!("the credential for {exported} is saved for later mounts"))?;
        let matches = super::command().no_binary_name(true).try_get_matches_from(arguments);
        return super::serve(&matches.map_err(|error| CliError::Usage(error.to_string()))?, Some(redemption));
    }
    background::start(arguments)?;
    redemption.finish();
    let point = point.display();
    print_line(format_args!("{exported} is mounted at {point}; the credential is saved for later mounts"))
}

fn holds_same_principal(path: &Path, new: &Credential) -> bool {
    let principal = |of: &Credential| X509.read(&of.certificate).ok().map(|claims| claims.principal);
    credentials::load(path).is_ok_and(|old| principal(&old) == principal(new))
}
