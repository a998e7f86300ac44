//! The certificates of a console. It gets its own with an operator's credential, or from a process that has one.

use crate::cli::failure::Result;
use crate::credentials::{self, CredentialError};
use crate::settings::{RoleSettings, SettingsError};
use mooseng_api::http::{Https, load_certificate};
use mooseng_console::Console;
use mooseng_core::env::{Address, Authority, Net};
use mooseng_core::identity::{Credential, Role};
use mooseng_machine::{LogLevel, RealEnv, X509};
use mooseng_net::hosts::{LeaderRoute, is_due};
use mooseng_net::telemetry::certify_console;
use std::error::Error;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::sleep;

const PAUSE: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn https(env: &RealEnv, settings: &RoleSettings) -> Result<Https, SettingsError> {
    let Some(path) = settings.find::<String>("certificate")? else {
        return Ok(Https::Cluster(env.net().keyring().clone()));
    };
    load_certificate(path.as_ref()).map(Https::Own).map_err(|error| {
        let problem = format!("is unusable: {error}");
        settings.invalid("certificate", &problem, "a PEM file with the chain and its key")
    })
}

pub(super) struct Certifier {
    /// An operator's credential, or a console's that another process keeps renewed.
    source: PathBuf,
    /// With this copy, the console also starts without a quorum.
    saved: PathBuf,
    names: Vec<String>,
    /// The source at the last renewal. It changes with each step of a rotation of the CA.
    used: Option<Credential>,
    is_failing: bool,
}

/// Who gets the certificates.
#[derive(Clone, Copy)]
pub(super) enum Receiver<'a> {
    Console(&'a Console),
    /// The group of the saved file, for a console that may not read an operator's credential. These are the metadata
    /// servers.
    Group(&'a [Address]),
}

fn role_of(credential: &Credential) -> Option<Role> {
    X509.read(&credential.certificate).ok().map(|claims| claims.principal.role())
}

impl Certifier {
    pub(super) fn new(source: PathBuf, saved: PathBuf, mut names: Vec<String>) -> Result<Self> {
        if !matches!(role_of(&credentials::load(&source)?), Some(Role::Operator | Role::Console)) {
            let problem = "is not an operator's; run the console on a metadata host";
            return Err(CredentialError::new(&source, problem).into());
        }
        names.dedup();
        Ok(Self { source, saved, names, used: None, is_failing: false })
    }

    /// Returns when the console has a certificate.
    pub(super) async fn obtain(&mut self, env: &RealEnv, console: &Console) {
        credentials::protect(&self.saved);
        if credentials::load(&self.saved).is_ok_and(|saved| console.adopt(&saved).is_ok()) {
            return;
        }
        self.check(env, Receiver::Console(console)).await;
        while env.net().identity().is_none() {
            sleep(PAUSE).await;
            self.check(env, Receiver::Console(console)).await;
        }
    }

    /// Renews the certificate whenever that is due. Never returns.
    pub(super) async fn keep(&mut self, env: &RealEnv, receiver: Receiver<'_>) {
        loop {
            self.check(env, receiver).await;
            sleep(PAUSE).await;
        }
    }

    async fn check(&mut self, env: &RealEnv, receiver: Receiver<'_>) {
        let result = self.renew_if_due(env, receiver).await;
        if let Err(error) = &result
            && !self.is_failing
        {
            env.log(
                LogLevel::Warning,
                format!("the console has no new certificate yet, and keeps asking: {error}"),
            );
        }
        self.is_failing = result.is_err();
    }

    async fn renew_if_due(&mut self, env: &RealEnv, receiver: Receiver<'_>) -> Result<(), Box<dyn Error>> {
        let source = credentials::load(&self.source)?;
        let is_supplied = role_of(&source) == Some(Role::Console);
        let is_fresh = env.net().identity().is_some_and(|own| !is_due(own.validity, env.clock().wall()));
        if (is_fresh || is_supplied) && self.used.as_ref() == Some(&source) {
            return Ok(());
        }
        match receiver {
            Receiver::Console(console) if is_supplied => console.adopt(&source)?,
            Receiver::Console(console) => {
                let leader = &mut console.leader(&env.acting_as(&source)?);
                let own = certify_console(leader, self.names.clone()).await?;
                console.adopt(&own)?;
                self.used = Some(source);
                return Ok(credentials::save(&self.saved, &own)?);
            }
            Receiver::Group(servers) => {
                let operator = env.acting_as(&source)?;
                let leader = &mut LeaderRoute::new(&operator, servers.to_vec(), Default::default(), TIMEOUT);
                let own = certify_console(leader, self.names.clone()).await?;
                credentials::save_renewed(&self.saved, &own, &[])?;
                fs::set_permissions(&self.saved, Permissions::from_mode(0o640))?;
                env.net().adopt(&own)?;
            }
        }
        self.used = Some(source);
        Ok(())
    }
}
