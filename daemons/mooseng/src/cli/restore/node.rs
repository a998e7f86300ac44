//! Gives a restored host its `host.toml`, from its record in the backup and from the settings of the command.

use crate::cli::failure::Result;
use crate::cli::host::{HostConfig, HostFiles, check_usable, failure_at, uses_systemd};
use crate::cli::meta::SECTION;
use crate::settings::RoleSettings;
use mooseng_core::placement::host_of;
use mooseng_meta_server::FirstVoter;
use mooseng_meta_state::State;
use std::path::Path;
use toml::Value;

/// The host's record provides these keys.
const OF_RECORD: [&str; 2] = ["server", "cluster"];

pub(super) struct NodeSettings {
    files: HostFiles,
    config: HostConfig,
    own: Vec<(&'static str, Value)>,
}

impl NodeSettings {
    /// Writes nothing. Returns `None` if the file exists, or the cluster has no hosts.
    pub(super) fn plan(
        state: &State,
        voter: &FirstVoter,
        settings: &RoleSettings,
        data: &Path,
    ) -> Result<Option<Self>> {
        let files = HostFiles::new(None)?;
        let Some(host) = state.hosts.get(voter.identity.server).filter(|_| !files.is_member()) else {
            return Ok(None);
        };
        let absolute = |path: &Path| std::path::absolute(path).map_err(failure_at(path));
        check_usable(&files, &absolute(data)?)?;
        let mut own = Vec::new();
        for key in SECTION.keys.iter().filter(|key| !OF_RECORD.contains(&key.name)) {
            let Some(mut text) = settings.text(key.name).map(str::to_owned) else { continue };
            if ["FILE", "DIRECTORY"].contains(&key.value_name) {
                text = absolute(Path::new(&text))?.display().to_string();
            }
            own.extend((!settings.is_default(key.name)).then(|| (key.name, text.into())));
        }
        let config = HostConfig {
            cluster: voter.identity.cluster,
            number: voter.identity.server,
            name: host.name.to_string(),
            rack: host.rack.to_string(),
            address: host_of(voter.address.as_str()).trim_matches(['[', ']']).to_owned(),
            has_metadata: true,
            members: vec![voter.address.clone()],
            disks: Vec::new(),
        };
        Ok(Some(Self { files, config, own }))
    }

    pub(super) fn uses_systemd(&self) -> bool {
        uses_systemd(&self.files)
    }

    /// Returns a line that says how to start the server.
    pub(super) fn write(self) -> Result<String> {
        self.files.install_restored(&self.config, &self.own)?;
        let path = self.files.host_settings();
        let start = match self.uses_systemd() {
            true => "systemctl enable --now mooseng-meta mooseng-console".to_owned(),
            false => format!("mooseng server meta --config {}", path.display()),
        };
        let name = &self.config.name;
        Ok(format!("this host is {name}, as {} says; start its server with `{start}`", path.display()))
    }
}
