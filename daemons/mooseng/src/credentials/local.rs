//! A CA whose key lies in a directory, beside the credentials that it has issued. It serves a cluster on one computer.

use super::{CredentialError, load, save};
use mooseng_core::env::{Authority, Clock};
use mooseng_core::id::ClusterId;
use mooseng_core::identity::{CertificateAuthority, Claims, Credential, Principal, Validity};
use mooseng_core::time::WallTime;
use mooseng_machine::{BootClock, X509};
use std::path::{Path, PathBuf};
use std::time::Duration;

const AUTHORITY_FILE: &str = "ca.pem";
const DAY: Duration = Duration::from_secs(86_400);
const AUTHORITY_LIFETIME: Duration = DAY.saturating_mul(20 * 365);
const LIFETIME: Duration = DAY.saturating_mul(90);
const RENEW_AFTER: Duration = DAY.saturating_mul(30);

#[derive(Clone)]
pub struct LocalAuthority {
    directory: PathBuf,
    authority: CertificateAuthority,
}

impl LocalAuthority {
    /// Loads the directory's CA, or creates one for `cluster`. Only one process may use the directory at a time.
    pub fn open(directory: &Path, cluster: ClusterId) -> Result<Self, CredentialError> {
        let path = directory.join(AUTHORITY_FILE);
        if !path.try_exists().map_err(|error| CredentialError::new(&path, error))? {
            let created =
                X509.create_authority(cluster, Validity::starting(BootClock.wall(), AUTHORITY_LIFETIME));
            Self::install(directory, created.map_err(|error| CredentialError::new(&path, error))?)?;
        }
        let Credential { certificate, key, .. } = load(&path)?;
        Ok(Self { directory: directory.to_owned(), authority: CertificateAuthority { certificate, key } })
    }

    /// Makes this the directory's CA.
    pub fn install(
        directory: &Path,
        CertificateAuthority { certificate, key }: CertificateAuthority,
    ) -> Result<(), CredentialError> {
        save(&directory.join(AUTHORITY_FILE), &Credential { certificate, key, authorities: Vec::new() })
    }

    pub fn authority(&self) -> &CertificateAuthority {
        &self.authority
    }

    /// The usual name of a principal's file: `meta-1.pem` for a server, and `operator.pem` for others.
    pub fn file_name(principal: &Principal) -> String {
        let role = principal.role().as_str();
        principal.server().map_or(format!("{role}.pem"), |server| format!("{role}-{}.pem", server.0))
    }

    /// Returns the path of the principal's credential. Issues one if it is missing, damaged, or older than 30 days.
    pub fn ensure_named(&self, principal: &Principal, name: &str) -> Result<PathBuf, CredentialError> {
        self.ensure_at(principal, name, BootClock.wall())
    }

    fn ensure_at(
        &self,
        principal: &Principal,
        name: &str,
        now: WallTime,
    ) -> Result<PathBuf, CredentialError> {
        let path = self.directory.join(name);
        let is_current = |credential: Credential| {
            let keyring = mooseng_machine::Keyring::default();
            let claims = keyring.adopt(&credential).ok().and_then(|()| keyring.claims());
            credential.authorities == [self.authority.certificate.clone()]
                && claims.is_some_and(|claims| {
                    claims.principal == *principal
                        && Validity::starting(claims.validity.not_before, RENEW_AFTER).contains(now)
                })
        };
        if !load(&path).is_ok_and(is_current) {
            let validity = Validity::starting(now, LIFETIME);
            let claims = Claims { principal: principal.clone(), validity, serial: now.0.unsigned_abs() };
            let credential = X509.issue(&self.authority, &claims).map_err(|error| {
                CredentialError::new(
                    &self.directory.join(AUTHORITY_FILE),
                    format!("{error}; restore it, or delete it to create a new CA"),
                )
            })?;
            save(&path, &credential)?;
        }
        Ok(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_credential_is_private_and_is_replaced_when_old_damaged_or_foreign() {
        let directory = crate::testing::TempDir::fresh();
        let open = || LocalAuthority::open(directory.path(), ClusterId(7)).unwrap();
        let principal: Principal = "operator/admin".parse().unwrap();
        let at_day = |day: i64| {
            let path = open()
                .ensure_at(&principal, "operator.pem", WallTime((20_000 + day) * DAY.as_nanos() as i64))
                .unwrap();
            assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
            load(&path).unwrap()
        };
        let first = at_day(0);
        assert_eq!(at_day(29), first);
        let renewed = at_day(31);
        assert!(renewed != first && renewed.authorities == first.authorities);
        std::fs::write(directory.path().join("operator.pem"), "damaged").unwrap();
        assert_eq!(at_day(31).authorities, first.authorities);
        std::fs::remove_file(directory.path().join(AUTHORITY_FILE)).unwrap();
        assert_ne!(at_day(31).authorities, first.authorities);
    }
}
