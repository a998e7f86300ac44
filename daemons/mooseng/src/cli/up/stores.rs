//! Creates the stores of the servers, and lists them in a file.
//!
//! If a listed directory is gone, its server has lost its data. If it exists without a store, its disk may only be unmounted.

use super::Cluster;
use super::formed::failure_at;
use crate::cli::data_directory::has_store;
use crate::cli::failure::{CliError, Result, unless_missing};
use crate::cli::host::stores::create_if_missing;
use crate::credentials::write_secret;
use mooseng_core::id::{ClusterId, ServerId};
use mooseng_storage::{Identity, Role};
use std::fs;
use std::path::Path;

const FILE: &str = "stores";

impl Cluster {
    pub(super) async fn provide_stores(&self, cluster: Option<ClusterId>) -> Result<()> {
        for (peers, role) in [(&self.voters, Role::Metadata), (&self.chunks, Role::Chunks)] {
            for peer in peers {
                provide(&self.data, cluster, peer.server, role).await?;
            }
        }
        Ok(())
    }
}

async fn provide(data: &Path, cluster: Option<ClusterId>, server: ServerId, role: Role) -> Result<()> {
    let name = format!("{}-{}", if role == Role::Metadata { "meta" } else { "chunk" }, server.0);
    let directory = data.join(&name);
    let file = data.join(FILE);
    let list = unless_missing(fs::read_to_string(&file)).map_err(failure_at(&file))?.unwrap_or_default();
    let is_listed = list.lines().any(|line| line == name);
    if !has_store(&directory)? {
        let refusal = |remedy: &str| {
            CliError::Other(format!(
                "data: {} has no store; mount its disk. If its data are lost for good, {remedy}",
                directory.display()
            ))
        };
        let cluster = cluster.ok_or_else(|| refusal("restore a backup, or choose another --data"))?;
        if is_listed && directory.symlink_metadata().is_ok() {
            return Err(refusal(&format!("delete that directory, or its line in {}", file.display())));
        }
        create_if_missing(&directory, Identity { cluster, server }, role, false).await?;
    }
    if is_listed {
        return Ok(());
    }
    write_secret(&file, format!("{name}\n{list}").as_bytes()).map_err(failure_at(&file))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::process::runtime;

    #[test]
    fn a_bare_mount_point_gets_no_second_store() {
        let directory = crate::testing::TempDir::fresh();
        let point = directory.path().join("chunk-101");
        let start = || {
            runtime()?.block_on(provide(directory.path(), Some(ClusterId(7)), ServerId(101), Role::Chunks))
        };
        fs::create_dir(&point).unwrap();
        assert!(start().is_ok() && start().is_ok());
        fs::remove_file(point.join("identity")).unwrap();
        assert!(start().is_err());
        fs::remove_dir(&point).expect("it is still empty");
        assert!(start().is_ok() && point.join("identity").exists());
    }
}
