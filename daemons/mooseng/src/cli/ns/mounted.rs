//! Paths below a mount point of this computer. Such a path selects the mount's cluster, and stands for a path in it.
//!
//! Nothing here sends a request through the kernel, so a command works on a file whose system calls hang.

use crate::cli::failure::{CliError, Result};
use crate::cli::mount::origin;
use clap::ArgMatches;
use mooseng_admin::error::AdminError;
use mooseng_admin::namespace::Namespace;
use mooseng_admin::path::{Anchor, CLUSTER_PREFIX, MountOrigin, NamedMount, NsPath, PathOr};
use mooseng_core::id::Slot;
use mooseng_fuse::MountedPath;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

const WORKING_DIRECTORY: &str = "/proc/self/cwd";

/// The cluster's path for an argument, or `None` if it is in no mount.
pub(super) fn translate(argument: &Path) -> Result<Option<NsPath>, String> {
    // One reading serves the path and its check, because the kernel may learn of a move at any time.
    let working = if argument.is_relative() { std::env::current_dir().ok() } else { None };
    let Some(found) = absolute(argument, working.as_deref()).and_then(|path| mooseng_fuse::locate(&path))
    else {
        return Ok(None);
    };
    let origin = origin::ask(&found.device).ok_or_else(|| {
        let point = found.point.display();
        format!("the mount at {point} does not answer; write {CLUSTER_PREFIX}/PATH for a path of the cluster")
    })?;
    let path = cluster_path(&origin, &found.inner)?;
    let anchors = anchors(working.as_deref(), &found, &origin)?;
    let other_meaning = NsPath::from_bytes(argument.as_os_str().as_bytes()).ok();
    Ok(Some(path.through(NamedMount { origin, point: found.point, other_meaning, anchors })))
}

fn cluster_path(origin: &MountOrigin, inner: &Path) -> Result<NsPath, String> {
    NsPath::from_bytes(&[&origin.directory, inner.as_os_str().as_bytes()].concat())
}

fn anchors(working: Option<&Path>, found: &MountedPath, origin: &MountOrigin) -> Result<Vec<Anchor>, String> {
    let hidden = |name| {
        format!("the {name} is hidden by a later mount, or closed to this user; write {CLUSTER_PREFIX}/PATH")
    };
    let anchor = |name, local: &Path, inner: &Path| -> Result<Anchor, String> {
        let inode = found.inode_at(local, origin.inode).ok_or_else(|| hidden(name))?;
        Ok(Anchor { name, path: cluster_path(origin, inner)?, inode })
    };
    let path = NsPath::from_bytes(&origin.directory)?;
    let mut anchors = vec![Anchor { name: "mounted directory", path, inode: origin.inode }];
    if found.root != Path::new("/") {
        anchors.push(anchor("source of the bind mount", &found.point, &found.root)?);
    }
    if let Some(path) = working {
        let name = "working directory";
        let link = Path::new(WORKING_DIRECTORY);
        if mooseng_fuse::is_covered(link, path) {
            return Err(hidden(name));
        }
        if let Some(start) = mooseng_fuse::locate(path).filter(|start| start.device == found.device) {
            anchors.push(anchor(name, link, &start.inner)?);
        }
    }
    Ok(anchors)
}

/// Resolves only leading `..`, because a later one may follow a symbolic link.
fn absolute(argument: &Path, working: Option<&Path>) -> Option<PathBuf> {
    let mut rest = argument.components().peekable();
    let mut path = match rest.peek()? {
        Component::RootDir => PathBuf::new(),
        _ => working?.to_owned(),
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
pub(in crate::cli) async fn check(
    path: &NsPath,
    mut find: impl AsyncFnMut(&NsPath) -> Result<Option<u64>>,
) -> Result<()> {
    let Some(NamedMount { point, other_meaning, anchors, .. }) = path.mount() else { return Ok(()) };
    let refuse = |problem: String| Err(CliError::Usage(format!("{}: {problem}", point.display())));
    for Anchor { name, path, inode } in anchors {
        if find(path).await? != Some(*inode) {
            return refuse(format!(
                "the {name} has moved, or this credential cannot reach it; write {CLUSTER_PREFIX}/PATH"
            ));
        }
    }
    if let Some(other) = other_meaning
        && other.names() != path.names()
        && find(&NsPath::from_bytes(point.as_os_str().as_bytes()).map_err(CliError::Usage)?).await?.is_some()
    {
        return refuse(format!(
            "is a mount point, and also a path of the cluster; write {CLUSTER_PREFIX}{path} or {CLUSTER_PREFIX}{other}"
        ));
    }
    Ok(())
}

/// The inode at a path, if the session can reach it.
pub(in crate::cli) async fn find(namespace: &Namespace, path: &NsPath) -> Result<Option<u64>, AdminError> {
    if namespace.below_export(path).is_err() {
        return Ok(None);
    }
    match namespace.find(path).await {
        Err(AdminError::Refused { .. }) => Ok(None),
        found => found.map(|attr| Some(attr.inode.raw())),
    }
}

/// Takes a path below a mount point of this computer, or else one of the cluster.
pub(in crate::cli) fn read_path(argument: &Path) -> Result<NsPath, String> {
    if argument.as_os_str().as_bytes().starts_with(CLUSTER_PREFIX.as_bytes()) {
        return NsPath::from_argument(argument);
    }
    match translate(argument)? {
        Some(path) => Ok(path),
        None if argument.is_absolute() => NsPath::from_argument(argument),
        None => Err("the path must start with `/`, or lie below a mount point of MooseNG".to_owned()),
    }
}
