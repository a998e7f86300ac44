//! The certificates of a console. It gets its own with the credential of its host, and uses that for nothing else.

use crate::cli::failure::CliError;
use crate::credentials::{self, CredentialError};
use crate::settings::{RoleSettings, SettingsError};
use mooseng_api::http::{Https, load_certificate};
use mooseng_console::Console;
use mooseng_core::env::{Authority, Net};
use mooseng_core::identity::{Credential, Role};
use mooseng_machine::{LogLevel, RealEnv, X509};
use mooseng_net::hosts::is_due;
use mooseng_net::telemetry::certify_console;
use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::sleep;

const PAUSE: Duration = Duration::from_secs(2);

pub(super) fn https(env: &RealEnv, settings: &RoleSettings) -> Result<Https, SettingsError> {
    let Some(path) = settings.find::<String>("certificate")? else {
        return Ok(Https::Cluster(env.net().keyring().clone()));
    };
    load_certificate(path.as_ref()).map(Https::Own).map_err(|error| {
        settings.invalid(
            "certificate",
            &format!("is unusable: {error}"),
            "a PEM file with the chain and its key",
        )
    })
}

pub(super) struct Certifier {
    operator: PathBuf,
    /// With this copy, the console also starts without a quorum.
    saved: PathBuf,
    names: Vec<String>,
    /// The operator's credential at the last renewal. It changes with each step of a rotation of the CA.
    used: Option<Credential>,
    is_failing: bool,
}

impl Certifier {
    pub(super) fn new(operator: PathBuf, saved: PathBuf, mut names: Vec<String>) -> Result<Self, CliError> {
        let claims = X509.read(&credentials::load(&operator)?.certificate);
        if !claims.is_ok_and(|claims| claims.principal.role() == Role::Operator) {
            return Err(CredentialError::new(
                &operator,
                "is not an operator's; run the console on a metadata host",
            )
            .into());
        }
        names.dedup();
        Ok(Self { operator, saved, names, used: None, is_failing: false })
    }

    /// Returns when the console has a certificate.
    pub(super) async fn obtain(&mut self, env: &RealEnv, console: &Console) {
        credentials::protect(&self.saved);
        if credentials::load(&self.saved).is_ok_and(|saved| console.adopt(&saved).is_ok()) {
            return;
        }
        self.check(env, console).await;
        while env.net().identity().is_none() {
            sleep(PAUSE).await;
            self.check(env, console).await;
        }
    }

    pub(super) async fn keep(&mut self, env: &RealEnv, console: &Console) {
        loop {
            self.check(env, console).await;
            sleep(PAUSE).await;
        }
    }

    async fn check(&mut self, env: &RealEnv, console: &Console) {
        let result = self.renew_if_due(env, console).await;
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

    async fn renew_if_due(&mut self, env: &RealEnv, console: &Console) -> Result<(), Box<dyn Error>> {
        let operator = credentials::load(&self.operator)?;
        let is_fresh = env.net().identity().is_some_and(|own| !is_due(own.validity, env.clock().wall()));
        if is_fresh && self.used.as_ref() == Some(&operator) {
            return Ok(());
        }
        let own =
            certify_console(&mut console.leader(&env.acting_as(&operator)?), self.names.clone()).await?;
        console.adopt(&own)?;
        self.used = Some(operator);
        Ok(credentials::save(&self.saved, &own)?)
    }
}
