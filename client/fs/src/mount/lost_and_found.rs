//! The directories for files that a late commit cannot give their names.
//!
//! ```text
//!   lost+found/          at the top of the volume, or else of the export
//!       1000/            one for each user, with the mode 0700: the files have left the protection of their directories
//!           4711-name
//! ```
//!
//! If another user has taken the name of either directory, it gets a random suffix.

use super::FsError;
use super::sessions::MountSessions;
use crate::ClientError;
use mooseng_core::delegation::LateTerms;
use mooseng_core::env::sleep;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Attr, Caller, FileKind, Name, Op, Query};
use mooseng_core::random::Rng;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

const NAME: &str = "lost+found";
/// How often a mount checks whether a directory still has files.
const CHECK_PAUSE: Duration = Duration::from_secs(5);

#[derive(Clone)]
struct UserDirectory {
    inode: InodeId,
    path: String,
    /// The credentials with which the mount uses it.
    caller: Caller,
}

/// The directories of one late commit, by top and user. `None` if the export forbids one.
#[derive(Default)]
pub(super) struct Directories(BTreeMap<(InodeId, u32), Option<UserDirectory>>);

/// The places for a lost+found, best first. No file can be moved out of its volume.
pub(super) fn tops(sessions: &MountSessions, directories: &[InodeId]) -> Vec<InodeId> {
    let root = sessions.export.as_ref().map_or(InodeId::ROOT, |export| export.root);
    let volume = directories.first().and_then(|directory| directory.volume());
    let volume_root = volume.filter(|volume| root.volume() != Some(*volume)).map(|volume| volume.root());
    volume_root.into_iter().chain([root]).collect()
}

impl Directories {
    /// Finds or makes a user's directory. Also returns its path.
    pub(super) async fn of(
        &mut self,
        sessions: &MountSessions,
        top: InodeId,
        user: &Caller,
    ) -> Result<Option<(InodeId, String)>, ClientError> {
        let directory = match self.0.get(&(top, user.uid)) {
            Some(known) => known.clone(),
            None => user_directory(sessions, top, user).await?,
        };
        self.0.insert((top, user.uid), directory.clone());
        Ok(directory.map(|directory| (directory.inode, directory.path)))
    }

    /// Makes `status` warn of each directory until it is empty.
    pub(super) fn report(self, sessions: &Arc<MountSessions>) {
        for directory in self.0.into_values().flatten() {
            sessions.env.spawn("lost+found", report_until_empty(Arc::downgrade(sessions), directory));
        }
    }
}

async fn user_directory(
    sessions: &MountSessions,
    top: InodeId,
    user: &Caller,
) -> Result<Option<UserDirectory>, ClientError> {
    let env = &sessions.env;
    let suffix = format!(".{:08x}", env.rng(NAME, env.clock().now().as_nanos()).between(0, u32::MAX.into()));
    for (shared_suffix, own_suffix) in [("", ""), ("", suffix.as_str()), (suffix.as_str(), "")] {
        let shared_name = format!("{NAME}{shared_suffix}");
        if let Some(directory) = private_directory(sessions, top, user, &shared_name, own_suffix).await? {
            return Ok(Some(directory));
        }
    }
    Ok(None)
}

async fn private_directory(
    sessions: &MountSessions,
    top: InodeId,
    user: &Caller,
    shared_name: &str,
    own_suffix: &str,
) -> Result<Option<UserDirectory>, ClientError> {
    let caller = sessions.on_behalf_of(user);
    let uid = sessions.export.as_ref().map_or(user.uid, |export| export.rule.squash_uid(user.uid));
    // A squashed root cannot make directories for other users.
    let mode = if sessions.is_squashed() { 0o1777 } else { 0o755 };
    let Some(shared) = find_or_make(sessions, &caller, (top, shared_name), mode, &caller).await? else {
        return Ok(None);
    };
    let own_name = format!("{uid}{own_suffix}");
    let own = find_or_make(sessions, &caller, (shared.inode, &own_name), 0o700, user).await?;
    let path = match (&sessions.export, top.volume()) {
        (Some(export), _) if export.root == top => {
            format!(
                "{}/{shared_name}/{own_name}",
                String::from_utf8_lossy(&export.path).trim_end_matches('/')
            )
        }
        (_, Some(volume)) => format!("{shared_name}/{own_name} of volume {}", volume.get()),
        _ => format!("/{shared_name}/{own_name}"),
    };
    let is_private = |own: &Attr| own.uid == uid && own.mode & 0o077 == 0;
    Ok(own.filter(is_private).map(|own| UserDirectory { inode: own.inode, path, caller }))
}

async fn find_or_make(
    sessions: &MountSessions,
    caller: &Caller,
    (parent, name): (InodeId, &str),
    mode: u16,
    owner: &Caller,
) -> Result<Option<Attr>, ClientError> {
    let Ok(name) = Name::new(name.to_owned()) else { return Ok(None) };
    let op = Op::Mkdir { parent, name: name.clone(), mode, umasked: 0, uid: owner.uid, gid: owner.gid };
    sessions.change_late(caller, &op, LateTerms::default()).await?;
    Ok(match sessions.query_late(caller, &Query::Lookup { parent, name }).await? {
        Ok(Answer::Attr(found)) if found.kind == FileKind::Directory => Some(found),
        _ => None,
    })
}

async fn report_until_empty(sessions: Weak<MountSessions>, directory: UserDirectory) {
    let UserDirectory { inode, path, caller } = directory;
    let mut is_reported = false;
    while let Some(sessions) =
        sessions.upgrade().filter(|sessions| !sessions.with_state(|state| state.is_closed))
    {
        let page = sessions.query(&caller, &Query::ReadDir { directory: inode, cookie: 0, limit: 1 }).await;
        let is_empty = match page {
            Ok(Answer::Entries { entries, .. }) => entries.is_empty(),
            other => matches!(other, Err(FsError::Refused(_))),
        };
        if let Ok(session) = sessions.current().await {
            if is_empty {
                session.remove_lost_and_found(inode);
            } else if !is_reported && !session.add_lost_and_found(inode, &path) {
                return;
            }
            is_reported = true;
            if session.describe().await.is_ok() && is_empty {
                return;
            }
        }
        let env = sessions.env.clone();
        drop(sessions);
        sleep(&env, CHECK_PAUSE).await;
    }
}
