//! Creates the cluster as `cluster init` does, with one host for each metadata server or chunk server.

use super::{Cluster, RACKS, SEGMENT_BYTES, credentials};
use crate::cli::failure::{CliError, Result};
use mooseng_admin::local::{ADDRESS, NAME_PREFIX};
use mooseng_core::id::ClusterId;
use mooseng_machine::RealEnv;
use mooseng_meta_server::{CertificateConfig, Founding};
use mooseng_meta_state::StateConfig;
use mooseng_meta_state::hosts::NewHost;
use mooseng_storage::JournalConfig;

impl Cluster {
    pub(super) async fn found(&self, groups: u16) -> Result<ClusterId> {
        let mut founding = Founding::new(
            &RealEnv::without_disk()?.handle(),
            StateConfig::default(),
            CertificateConfig::default(),
            groups,
        )?;
        for index in 0..self.voters.len().max(self.chunks.len()) {
            let (name, rack) =
                (format!("{NAME_PREFIX}{}", index + 1).into(), RACKS[index % RACKS.len()].into());
            let host = NewHost { name, rack, address: ADDRESS.into(), number: None };
            let (number, _) =
                founding.add_host(&host, self.voters.get(index).map(|peer| peer.address.clone()))?;
            if let Some(peer) = self.chunks.get(index) {
                let disk = founding.add_disk(number, "data")?;
                assert_eq!(disk, peer.server, "the first hosts get the first numbers");
            }
        }
        credentials::save_keys(&self.data, &founding.authority, &founding.master_key)?;
        for peer in &self.voters {
            let directory = self.directory(peer.server);
            let journal = JournalConfig { segment_bytes: SEGMENT_BYTES, ..JournalConfig::default() };
            let written = founding.write(RealEnv::start(&directory)?.handle(), peer.server, journal).await;
            written.map_err(|error| CliError::Other(format!("{}: {error}", directory.display())))?;
        }
        Ok(founding.cluster)
    }
}
