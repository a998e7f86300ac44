//! Gives a restored host its credentials, from the CA in the backup.

use crate::cli::failure::{CliError, Result};
use crate::cli::{credential, master_keys};
use crate::credentials::{self, CredentialError, LocalAuthority};
use mooseng_core::env::Authority;
use mooseng_core::id::ServerId;
use mooseng_core::identity::{Certificate, CertificateAuthority, Principal};
use mooseng_machine::{RealEnv, X509};
use mooseng_meta_server::CertificateConfig;
use mooseng_meta_state::State;
use mooseng_meta_state::hosts::{HostRecord, Stage};
use std::path::PathBuf;

/// The credentials that the host lacks.
pub(super) struct Missing {
    authority: CertificateAuthority,
    /// Also trusted, if the backup was taken during a rotation.
    other: Option<Certificate>,
    files: Vec<(PathBuf, Principal)>,
}

/// Checks that this host can take the place of `server`, and writes nothing. `own` is the server's configured
/// credential. Returns `None` for a cluster whose CA is not in its metadata.
pub(super) fn find_missing(state: &State, server: ServerId, own: Option<PathBuf>) -> Result<Option<Missing>> {
    let Some(authorities) = state.authorities() else { return Ok(None) };
    let host = metadata_host(state, server)?;
    let authority = master_keys::open_backup(&master_keys::default_path(), state)?;
    let usual = |principal: &Principal| credential::directory().join(LocalAuthority::file_name(principal));
    let (meta, operator) = (Principal::meta(server), host.principal(server));
    let mut files = Vec::new();
    for (path, principal) in [(own.unwrap_or_else(|| usual(&meta)), meta), (usual(&operator), operator)] {
        if !path.exists() {
            files.push((path, principal));
        } else if !credentials::load(&path)?.authorities.contains(&authority.certificate) {
            return Err(CredentialError::new(
                &path,
                "is not from the backup's CA; move this host's .pem files away",
            )
            .into());
        }
    }
    let other = Some(Certificate(authorities.other)).filter(|other| !other.0.is_empty());
    Ok(Some(Missing { authority, other, files }))
}

fn metadata_host(state: &State, server: ServerId) -> Result<&HostRecord> {
    let fits = |host: &HostRecord| host.metadata && host.stage == Stage::Member;
    state.hosts.get(server).filter(|host| fits(host)).ok_or_else(|| {
        let hosts = state.hosts.all().filter(|(_, host)| fits(host));
        let hosts: Vec<String> =
            hosts.map(|(number, host)| format!("{} ({})", number.0, host.name)).collect();
        let remedy = format!("use one of {}", hosts.join(", "));
        CliError::Other(format!("server: {} is not a metadata host of the backup; {remedy}", server.0))
    })
}

impl Missing {
    pub(super) fn issue(self, env: &RealEnv) -> Result<(), CredentialError> {
        let mut rng = env.rng("serial numbers", 0);
        for (path, principal) in self.files {
            let claims = CertificateConfig::default().claims(principal, env.clock().wall(), &mut rng);
            let issued = X509.issue(&self.authority, &claims);
            let mut credential = issued.map_err(|error| CredentialError::new(&path, error))?;
            credential.authorities.extend(self.other.clone());
            credentials::save(&path, &credential)?;
        }
        Ok(())
    }
}
