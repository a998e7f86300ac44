//! Paths below a mount point of this computer. Such a path selects the mount's cluster, and stands for a path in it.
//!
//! Nothing here sends a request through the kernel, so a command works on a file whose system calls hang.

use super::Namespace;
use super::path::{CLUSTER_PREFIX, NsPath, PathOr};
use crate::cli::failure::CliError;
use crate::cli::mount::origin::{self, MountOrigin};
use clap::ArgMatches;
use mooseng_core::id::Slot;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

/// The mount through which an argument has named its path.
#[derive(PartialEq, Eq, Debug)]
pub(in crate::cli) struct NamedMount {
    pub(in crate::cli) origin: MountOrigin,
    pub(in crate::cli) point: PathBuf,
    /// An absolute argument, read as a path of a cluster.
    pub(in crate::cli) other_meaning: Option<NsPath>,
}

/// The cluster's path for an argument, or `None` if it is in no mount.
pub(super) fn translate(argument: &Path) -> Result<Option<NsPath>, String> {
    let Some(found) = absolute(argument).and_then(|path| mooseng_fuse::locate(&path)) else {
        return Ok(None);
    };
    let origin = origin::ask(&found.device).ok_or_else(|| {
        let point = found.point.display();
        format!("the mount at {point} does not answer; write {CLUSTER_PREFIX}/PATH for a path of the cluster")
    })?;
    let path = NsPath::from_bytes(&[&origin.directory, found.inner.as_os_str().as_bytes()].concat())?;
    let other_meaning = NsPath::from_bytes(argument.as_os_str().as_bytes()).ok();
    Ok(Some(path.through(NamedMount { origin, point: found.point, other_meaning })))
}

/// Resolves only leading `..`, because a later one may follow a symbolic link.
fn absolute(argument: &Path) -> Option<PathBuf> {
    let mut rest = argument.components().peekable();
    let mut path = match rest.peek()? {
        Component::RootDir => PathBuf::new(),
        _ => std::env::current_dir().ok()?,
    };
    rest.next_if_eq(&Component::CurDir);
    while rest.next_if_eq(&Component::ParentDir).is_some() {
        path.pop();
    }
    path.extend(rest);
    Some(path)
}

/// The paths among the arguments of a command and its subcommands.
pub(in crate::cli) fn paths(matches: &ArgMatches) -> Vec<&NsPath> {
    fn all<T: Clone + Send + Sync + 'static>(matches: &ArgMatches) -> impl Iterator<Item = &T> {
        matches.ids().filter_map(|id| matches.try_get_many(id.as_str()).ok()?).flatten()
    }
    let mut found = matches.subcommand().map_or(Vec::new(), |(_, inner)| paths(inner));
    found.extend(all::<NsPath>(matches));
    found.extend(all::<PathOr<u16>>(matches).filter_map(PathOr::path));
    found.extend(all::<PathOr<Vec<Slot>>>(matches).filter_map(PathOr::path));
    found
}

/// Fails unless a path from [`translate`] has one meaning, and leads to the file that its mount shows.
pub(in crate::cli) async fn check(namespace: &Namespace, path: &NsPath) -> Result<(), CliError> {
    let Some(NamedMount { origin, point, other_meaning }) = path.mount() else { return Ok(()) };
    let find = async |text: &[u8]| {
        let path = NsPath::from_bytes(text).map_err(CliError::Usage)?;
        if namespace.below_export(&path).is_err() {
            return Ok(None);
        }
        match namespace.find(&path).await {
            Err(CliError::Refused { .. }) => Ok(None),
            found => found.map(|attr| Some(attr.inode.raw())),
        }
    };
    let problem = if find(&origin.directory).await? != Some(origin.inode) {
        format!(
            "the mounted directory has moved, or this credential cannot reach it; write {CLUSTER_PREFIX}/PATH"
        )
    } else if let Some(other) = other_meaning
        && other.names() != path.names()
        && find(point.as_os_str().as_bytes()).await?.is_some()
    {
        format!(
            "is a mount point, and also a path of the cluster; write {CLUSTER_PREFIX}{path} or {CLUSTER_PREFIX}{other}"
        )
    } else {
        return Ok(());
    };
    Err(CliError::Usage(format!("{}: {problem}", point.display())))
}
