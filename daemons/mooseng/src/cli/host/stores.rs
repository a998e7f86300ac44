//! Creates the stores of a host's servers. The servers themselves never do.

use super::options::real_path;
use super::{HostConfig, HostFiles, check_empty, give_to_chunk_server};
use crate::cli::data_directory::has_store;
use crate::cli::failure::{CliError, Result};
use crate::cli::output::print_line;
use crate::cli::process::create_data_dir;
use mooseng_admin::consent::confirm;
use mooseng_core::id::ServerId;
use mooseng_machine::RealEnv;
use mooseng_storage::{Identity, Role};
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Creates the stores that a joining host lacks. `asks` if they should exist.
pub(in crate::cli) async fn create_missing(files: &HostFiles, config: &HostConfig, asks: bool) -> Result<()> {
    let chunks = config.disks.iter().map(|(disk, server)| (disk.data.clone(), *server, Role::Chunks));
    for (data, server, role) in
        chunks.chain(files.meta_data().map(|data| (data, config.number, Role::Metadata)))
    {
        create_if_missing(&data, config.identity(server), role, asks).await?;
    }
    // Also an existing store: after a new installation, the user may have another number.
    config.disks.iter().try_for_each(|(disk, _)| give_to_chunk_server(files, &disk.data))
}

/// Gives a server an empty store, unless it has one. That is only the identity: the server adds the rest at its start.
pub(in crate::cli) async fn create_if_missing(
    data: &Path,
    identity: Identity,
    role: Role,
    asks: bool,
) -> Result<()> {
    if has_store(data)? {
        return Ok(());
    }
    check_empty(data)?;
    if asks {
        confirm_loss(data, identity.server)?;
    }
    create_data_dir(data)?;
    let env = RealEnv::start(data)?;
    let formatted = identity.format(&env, "", role).await;
    formatted.map_err(|error| CliError::Other(format!("{}: {error}", data.display())))
}

/// Refuses the store of another server. Leaves an unreadable identity to the server, which can use the second copy.
pub(in crate::cli) fn check_owner(data: &Path, expected: Identity) -> Result<()> {
    match std::fs::read(data.join("identity")).ok().and_then(|contents| Identity::peek(&contents)) {
        Some(found) if found != expected => {
            let cluster = if found.cluster == expected.cluster { "" } else { " of another cluster" };
            Err(CliError::Other(format!(
                "{}: has the store of server {}{cluster}; mount the disk of server {} there",
                data.display(),
                found.server.0,
                expected.server.0
            )))
        }
        _ => Ok(()),
    }
}

fn confirm_loss(data: &Path, server: ServerId) -> Result<()> {
    let place = sign_of_missing_disk(data).map(|sign| format!(", and {sign}")).unwrap_or_default();
    print_line(format_args!(
        "{} has no store of server {}{place}.\nIf its disk is only not mounted, answer no. Otherwise the server starts EMPTY.",
        data.display(),
        server.0
    ))?;
    Ok(confirm()?)
}

/// Asks before a new disk gets a directory that looks like a typo, or like a disk that is not mounted.
pub(in crate::cli) fn confirm_place(data: &Path) -> Result<()> {
    let Some(sign) = sign_of_missing_disk(data) else { return Ok(()) };
    let data = data.display();
    print_line(format_args!("{data} {sign}.\nIf a disk belongs there, answer no, and mount it first."))?;
    Ok(confirm()?)
}

/// Refuses a directory in another server's store. Emptying or replacing that store would destroy both.
pub(in crate::cli) fn check_outside_stores(data: &Path) -> Result<()> {
    let is_store = |above: &&Path| {
        let identity = above.join("identity");
        let mut magic = [0; 8];
        identity.is_file()
            && File::open(identity).and_then(|mut file| file.read_exact(&mut magic)).is_ok()
            && magic == *Identity::MAGIC
    };
    match real_path(data).ancestors().skip(1).find(is_store) {
        Some(store) => Err(CliError::Other(format!(
            "{}: is inside the store at {}; choose a directory outside it",
            data.display(),
            store.display()
        ))),
        None => Ok(()),
    }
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
