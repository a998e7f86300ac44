//! Follows directories that another mount has moved.
//!
//! The kernel answers `..` and getcwd(2) from its own tree of names, and FUSE has no notification of a move. The kernel
//! moves a directory only when a lookup finds it under its new name. So the mount causes that lookup.

use super::inodes::Entry;
use super::mount_table::cached_inode;
use super::subtree::Subtree;
use fuser::INodeNo;
use futures::FutureExt;
use mooseng_client::mount::{FsError, HandleId};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Attr, Caller, Name, Refusal};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

/// How often the mount checks the working directories in it.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// The scans after an event. For the time of a lease, a process can enter a directory without a request.
const SCANS_PER_EVENT: u32 = 6;
/// Max wait for the lookup. It may need the lock of a directory that the waiting request holds.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
const LOOKUP_PAUSE: Duration = Duration::from_millis(5);
/// A path of PATH_MAX bytes has no more names.
const DEPTH_MAX: usize = 2_048;
const PAGE_ENTRIES: usize = 1_000;

/// Moves a directory in the kernel's tree if its name is outdated. The kernel asks for its attributes before it follows
/// `..`. Fails with ESTALE if it has left the mounted directory.
pub(super) async fn follow(
    mount: &Arc<Subtree>,
    point: &Path,
    caller: &Caller,
    current: &Attr,
) -> Result<(), FsError> {
    let directory = current.inode;
    let entry = mount.known().name_of(directory);
    if !is_named(mount, caller, entry.as_ref(), directory).await {
        match find_path(mount, caller, directory).await {
            Ok(Some(path)) => {
                // A slow lookup ends after this request, and the kernel may still refuse its move.
                let moving = move_to(mount.clone(), point.join(path), caller.clone(), directory, entry);
                if !matches!(timeout(LOOKUP_TIMEOUT, tokio::spawn(moving)).await, Ok(Ok(true))) {
                    return Ok(());
                }
            }
            Ok(None) => return Err(Refusal::Stale.into()),
            // The path has changed again, or the export hides it from this user. The next request tries again.
            Err(FsError::Refused(_)) => return Ok(()),
            Err(error) => return Err(error),
        }
    }
    mount.known().confirm_name(current);
    Ok(())
}

/// Returns false if the next request must try again.
async fn move_to(
    mount: Arc<Subtree>,
    path: PathBuf,
    caller: Caller,
    directory: InodeId,
    old: Option<Entry>,
) -> bool {
    let end = Instant::now() + LOOKUP_TIMEOUT;
    // The kernel gets the new name, but refuses the move, while any rename between directories runs.
    while !look_up(&path, &caller).await && mount.known().name_of(directory) != old {
        if Instant::now() >= end {
            mount.known().invalidate_name(directory);
            return false;
        }
        sleep(LOOKUP_PAUSE).await;
    }
    true
}

/// Moves a directory that is in use, after a rename has failed to. So the program's next attempt succeeds.
pub(super) async fn follow_after_rename(mount: &Subtree, point: &Path, caller: &Caller, directory: InodeId) {
    if let Ok(Some(path)) = find_path(mount, caller, directory).await {
        sleep(LOOKUP_PAUSE).await;
        look_up(&point.join(path), caller).await;
    }
}

async fn is_named(mount: &Subtree, caller: &Caller, entry: Option<&Entry>, directory: InodeId) -> bool {
    let Some((parent, name)) = entry else { return false };
    !mount.entry_ttl(*parent, name, Some(directory)).is_zero()
        || mount.lookup(caller, *parent, name.clone()).await.is_ok_and(|found| found.inode == directory)
}

/// The path below the mounted directory, or `None` if it is outside.
async fn find_path(
    mount: &Subtree,
    caller: &Caller,
    mut directory: InodeId,
) -> Result<Option<PathBuf>, FsError> {
    let mut links = Vec::new();
    while directory != mount.directory() {
        if directory == mount.root() {
            return Ok(None);
        }
        if links.len() == DEPTH_MAX {
            return Err(Refusal::NameTooLong.into());
        }
        let parent = mount.lookup_parent(caller, directory).await?.inode;
        links.push((parent, directory));
        directory = parent;
    }
    let mut path = PathBuf::new();
    for (parent, child) in links.into_iter().rev() {
        path.push(OsStr::from_bytes(find_name(mount, caller, parent, child).await?.as_bytes()));
    }
    Ok(Some(path))
}

/// Lists the parent only if the directory has not kept its name.
async fn find_name(
    mount: &Subtree,
    caller: &Caller,
    parent: InodeId,
    child: InodeId,
) -> Result<Name, FsError> {
    let guess = mount.known().name_of(child).map(|(_, name)| (parent, name));
    if is_named(mount, caller, guess.as_ref(), child).await
        && let Some((_, name)) = guess
    {
        return Ok(name);
    }
    let listing = OpenListing { mount, handle: mount.opendir(caller, parent, true).await? };
    let mut offset = 0;
    loop {
        let page = mount.readdir(listing.handle, offset, PAGE_ENTRIES).await?;
        offset = page.last().ok_or(Refusal::NotFound)?.offset;
        if let Some(found) = page.into_iter().find(|entry| entry.inode == child) {
            return Ok(Name::new(found.name)?);
        }
    }
}

/// Closes a directory, even if the request is cancelled.
struct OpenListing<'a> {
    mount: &'a Subtree,
    handle: HandleId,
}

impl Drop for OpenListing<'_> {
    fn drop(&mut self) {
        let _ = self.mount.releasedir(self.handle);
    }
}

/// Uses a child process: a thread that waits for its own mount would keep a killed process from ending.
pub(super) async fn look_up(path: &Path, caller: &Caller) -> bool {
    let mut command = Command::new("test");
    command.arg("-d").arg(path).env_clear().stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    if rustix::process::geteuid().is_root() {
        command.uid(caller.uid).gid(caller.gid);
    }
    matches!(spawn_blocking(move || command.status()).await, Ok(Ok(status)) if status.success())
}

/// Follows all working directories and their ancestors, because getcwd(2) sends no request. Rests while all of them are
/// leased: a move begins with a recall.
pub(super) async fn follow_working_directories(
    mount: Weak<Subtree>,
    events: Arc<Notify>,
    point: PathBuf,
    device: String,
) {
    let mut scans_left = 0;
    loop {
        if scans_left == 0 {
            events.notified().await;
            scans_left = SCANS_PER_EVENT;
        }
        sleep(SCAN_INTERVAL).await;
        scans_left =
            if events.notified().now_or_never().is_some() { SCANS_PER_EVENT } else { scans_left - 1 };
        let scan = {
            let point = point.clone();
            let device = device.clone();
            move || working_directories(&point, &device)
        };
        let Ok(found) = spawn_blocking(scan).await else { return };
        let Some(mount) = mount.upgrade() else { return };
        let mut visited = BTreeSet::from([mount.directory()]);
        for (number, user) in found {
            let caller = mount.on_behalf_of(&user);
            let mut next = mount.inode(INodeNo(number)).ok();
            while let Some(directory) = next
                && visited.insert(directory)
            {
                let result = follow_if_moved(&mount, &point, &caller, directory).await;
                if !matches!(result, Ok(true) | Err(FsError::Refused(Refusal::Stale))) {
                    scans_left = scans_left.max(1);
                }
                next = mount.known().name_of(directory).map(|(parent, _)| parent);
            }
        }
    }
}

/// Returns whether the kernel has the directory's name, and a recall will announce the next move.
async fn follow_if_moved(
    mount: &Arc<Subtree>,
    point: &Path,
    caller: &Caller,
    directory: InodeId,
) -> Result<bool, FsError> {
    let current = mount.getattr(caller, directory).await?;
    if mount.known().may_have_moved(&current) {
        follow(mount, point, caller, &current).await?;
    }
    Ok(mount.is_leased(&current) && !mount.known().may_have_moved(&current))
}

/// The inode numbers of the working directories in a mount, each with one of its users. Sends no request to any mount.
fn working_directories(point: &Path, device: &str) -> BTreeMap<u64, Caller> {
    let of_process = |process: fs::DirEntry| {
        let link = process.path().join("cwd");
        fs::read_link(&link).ok().filter(|path| path.starts_with(point) && path != point)?;
        let found = cached_inode(&link, device)?;
        let owner = process.metadata().ok()?;
        let user = Caller { uid: owner.uid(), gid: owner.gid(), groups: vec![owner.gid()] };
        Some((found.stx_ino, user))
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(of_process).collect()
}
