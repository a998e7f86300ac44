//! The console of a cluster on one computer.

use super::claim::Port;
use super::supervisor::ProcessSpec;
use super::{Cluster, credentials};
use crate::cli::console::{PORT, REPORT_PORT, links};
use crate::cli::output::announce;
use crate::settings::{RoleSettings, SettingKey, SettingsError, key};
use mooseng_admin::context::ClientSettings;
use mooseng_core::env::Address;
use mooseng_machine::RealEnv;
use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

pub(super) const CONSOLE: SettingKey =
    key("console", "NUMBER", None, "Port of the console, or `none`; by default 9430, or else a free one");
pub(super) const FREE_PORTS: [&str; 2] = ["--port=0", "--report-port=0"];
const START_MAX: Duration = Duration::from_secs(120);

/// Keeps the console off the servers' `ports`, and adds a chosen one to them. `None`: there is no console.
pub(super) fn port_flags(
    settings: &RoleSettings,
    ports: &mut Vec<Port>,
) -> Result<Option<Vec<String>>, SettingsError> {
    let is_taken =
        |ports: &[Port], text| ports.iter().any(|port| Some(port.number.to_string().as_str()) == text);
    let mut flags = Vec::new();
    match settings.text(CONSOLE.name) {
        Some("none") => return Ok(None),
        text @ Some(_) if is_taken(ports, text) => {
            return Err(settings.invalid(CONSOLE.name, "is the port of a server", "another one"));
        }
        Some(_) => {
            let number = super::check_ports(settings, CONSOLE.name, settings.get(CONSOLE.name)?, 1)?;
            ports.push(Port { key: CONSOLE.name, number, owner: "the console".to_owned() });
            flags.push(format!("--port={number}"));
        }
        None => flags.extend(is_taken(ports, PORT.default).then(|| "--port=0".to_owned())),
    }
    flags.extend(is_taken(ports, REPORT_PORT.default).then(|| "--report-port=0".to_owned()));
    Ok(Some(flags))
}

pub(super) async fn print_link(env: &RealEnv, servers: Vec<Address>) {
    announce(match links(env, &ClientSettings { servers, timeout: START_MAX, credential: None }).await {
        Ok(links) => {
            format!("console: {} (works once; `mooseng token create console` prints another link)", links[0])
        }
        Err(error) => format!("console: {error}"),
    });
}

impl Cluster {
    pub(super) fn console_spec(&self, program: &Path) -> Option<ProcessSpec> {
        let mut arguments = self.service_arguments("console", &credentials::operator());
        arguments.extend(self.console.as_ref()?.iter().map(OsString::from));
        arguments.extend(["--data".into(), self.data.join("console").into()]);
        if let Some(mount) = self.mount.as_ref().and_then(|mount| mount.path().to_str()) {
            arguments.push(format!("--bench-directory={mount}").into());
        }
        Some(ProcessSpec { stop_first: true, optional: true, ..self.spec(program, "console", arguments) })
    }
}
