//! Creates the stores of a host's servers. The servers themselves never do.

use super::{HostConfig, HostFiles, check_empty};
use crate::cli::consent::confirm;
use crate::cli::data_directory::has_store;
use crate::cli::failure::CliError;
use crate::cli::output::print_line;
use crate::cli::process::create_data_dir;
use mooseng_core::id::ServerId;
use mooseng_machine::RealEnv;
use mooseng_storage::{Identity, Role};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Writes the identity. The server adds the rest at its first start.
async fn create(data: &Path, config: &HostConfig, server: ServerId, role: Role) -> Result<(), CliError> {
    create_data_dir(data)?;
    let env = RealEnv::start(data)?;
    let formatted = Identity { cluster: config.cluster, server }.format(&env, "", role).await;
    formatted.map_err(|error| CliError::Other(format!("{}: {error}", data.display())))
}

/// Creates the stores that a joining host lacks. `asks` if they should exist.
pub(in crate::cli) async fn create_missing(
    files: &HostFiles,
    config: &HostConfig,
    asks: bool,
) -> Result<(), CliError> {
    let chunks = config.disks.iter().map(|(disk, server)| (disk.data.clone(), *server, Role::Chunks));
    for (data, server, role) in
        chunks.chain(files.meta_data().map(|data| (data, config.number, Role::Metadata)))
    {
        if !has_store(&data)? {
            if asks {
                confirm_loss(&data, server)?;
            }
            create(&data, config, server, role).await?;
        }
    }
    Ok(())
}

/// Gives a server of this host an empty store, if it has lost its own.
pub(in crate::cli) async fn replace_lost(
    data: &Path,
    config: &HostConfig,
    server: ServerId,
    role: Role,
    asks: bool,
) -> Result<(), CliError> {
    if has_store(data)? {
        return Ok(());
    }
    check_empty(data)?;
    if asks {
        confirm_loss(data, server)?;
    }
    create(data, config, server, role).await
}

fn confirm_loss(data: &Path, server: ServerId) -> Result<(), CliError> {
    let place = sign_of_missing_disk(data).map(|sign| format!(", and {sign}")).unwrap_or_default();
    print_line(format_args!(
        "{} has no store of server {}{place}.\nIf its disk is only not mounted, answer no. Otherwise the server starts EMPTY.",
        data.display(),
        server.0
    ))?;
    confirm()
}

/// Asks before a new disk gets a directory that looks like a typo, or like a disk that is not mounted.
pub(in crate::cli) fn confirm_place(data: &Path) -> Result<(), CliError> {
    let Some(sign) = sign_of_missing_disk(data) else { return Ok(()) };
    print_line(format_args!(
        "{} {sign}.\nIf a disk belongs there, answer no, and mount it first.",
        data.display()
    ))?;
    confirm()
}

fn sign_of_missing_disk(data: &Path) -> Option<&'static str> {
    let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
    let is_on_root = data.ancestors().find_map(device) == device(Path::new("/"));
    match (data.exists(), is_on_root) {
        (true, false) => None,
        (true, true) => Some("is on the root file system"),
        (false, false) => Some("does not exist"),
        (false, true) => Some("does not exist, and would be on the root file system"),
    }
}
