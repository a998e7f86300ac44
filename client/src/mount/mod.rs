//! What a mount does, without FUSE: names, attributes, open files and directories, in terms of
//! inodes and handles. Errors are values ([`FsError`]); errno, file descriptors and the kernel's
//! caches are the business of the edge.
//!
//! Every operation ends in bounded time ([`SessionConfig::operation_timeout`]) and may be dropped at
//! any moment: a change that was being asked for then takes effect once, or never.

mod access_times;
mod attributes;
mod directories;
mod error;
mod files;
mod handles;
mod listing;
mod locks;
mod names;
mod pages;
mod ranges;
mod service;
mod sessions;
mod sharing;
mod space;
mod write_back;
mod xattrs;

pub use access_times::{AtimeConfig, AtimeMode};
pub use error::FsError;
pub use files::{OpenMode, Opened, WriteMode};
pub use handles::Handle;
pub use listing::Line;
pub use names::NewInode;
pub use ranges::{Reserve, Seek};
pub use space::{Figures, Inodes, Space};
pub use xattrs::xattr_there;

use crate::cache::{Cache, CacheConfig};
use crate::data::{Store, StoreConfig};
use crate::file::{FileConfig, Files};
use crate::{ClientError, SessionConfig};
use access_times::AccessTimes;
use directories::Directory;
use files::File;
use handles::Handles;
use locks::Locks;
use mooseng_core::env::{Clock, Env, sleep, timeout};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Attr, Caller, Name, Op, Query};
use mooseng_core::time::WallTime;
use mooseng_core::{plant, probe};
use service::Service;
use sessions::Sessions;
use std::sync::Arc;
use std::time::Duration;
use write_back::WriteBack;

/// How often attributes are asked for again because what they say is older than what is known.
const BEHIND_MAX: u32 = 8;
/// How late attributes are looked at where a run wants that to be late.
const LATE: Duration = Duration::from_millis(100);
/// How often the end of a mount checks whether data that wait for space are stored.
const FLUSH_POLL: Duration = Duration::from_millis(100);
/// How long the end of a mount waits for its last access times.
const REPORT_MAX: Duration = Duration::from_millis(500);

#[derive(Clone, Debug)]
pub struct MountConfig {
    pub session: SessionConfig,
    pub store: StoreConfig,
    pub file: FileConfig,
    pub atime: AtimeConfig,
    /// How many files, and how many directories, may be open at a time.
    pub handles_max: usize,
}

impl MountConfig {
    pub fn new(session: SessionConfig) -> Self {
        let operation_timeout = session.operation_timeout;
        let session = SessionConfig { cache: Some(CacheConfig::default()), ..session };
        let file = FileConfig { operation_timeout, ..FileConfig::default() };
        let store = StoreConfig::default();
        // Who writes back tries again; what one attempt meets is told in time.
        let store = StoreConfig { write_max: store.write_max.min(operation_timeout), ..store };
        Self { session, store, file, atime: AtimeConfig::default(), handles_max: 1 << 20 }
    }
}

/// A file system as one machine sees it.
pub struct Mount<E: Env> {
    env: E,
    sessions: Arc<Sessions<E>>,
    /// What is open of each file, whoever opened it.
    open_files: Files<E, Service<E>>,
    files: Handles<File<E>>,
    directories: Handles<Directory>,
    locks: Arc<Locks<E>>,
    access_times: Arc<AccessTimes<E>>,
    operation_timeout: Duration,
}

impl<E: Env> Mount<E> {
    pub async fn open(env: &E, config: MountConfig) -> Result<Self, ClientError> {
        let operation_timeout = config.session.operation_timeout;
        let sessions = Arc::new(Sessions::open(env, config.session).await?);
        let store = Store::new(env, config.store, Service(sessions.clone()));
        let open_files = Files::new(env, config.file, store, Service(sessions.clone()));
        if let Some(cache) = sessions.cache() {
            cache.write_back_through(Arc::new(WriteBack(open_files.downgrade())));
        }
        Ok(Self {
            env: env.clone(),
            locks: Locks::new(env, sessions.clone(), open_files.clone()),
            operation_timeout,
            access_times: AccessTimes::new(env, config.atime, sessions.clone()),
            open_files,
            sessions,
            files: Handles::new(config.handles_max),
            directories: Handles::new(config.handles_max),
        })
    }

    /// Stores what is unwritten, and waits for space if there is none. Returns the files that still have unwritten
    /// data after `limit`, and how many bytes.
    pub async fn flush_all(&self, limit: Duration) -> Vec<(InodeId, usize)> {
        let flush = async {
            self.open_files.flush_all().await;
            while self.open_files.unwritten_bytes() > 0 {
                sleep(&self.env, FLUSH_POLL).await;
            }
        };
        let _ = timeout(&self.env, limit, flush).await;
        self.open_files.unwritten()
    }

    /// Reports the last access times, and ends the session; what it held is released at once.
    pub async fn close(&self) -> Result<(), ClientError> {
        let _ = timeout(&self.env, REPORT_MAX, self.access_times.report()).await;
        self.sessions.current().await?.close().await
    }

    /// How long an operation may take.
    pub fn operation_timeout(&self) -> Duration {
        self.operation_timeout
    }

    /// What it was told and keeps, if it does.
    pub fn cache(&self) -> Option<&Cache> {
        self.sessions.cache()
    }

    /// Changes when the mount's leases have run out; `None` if it has none.
    pub fn tenure(&self) -> Option<u64> {
        self.cache()?.tenure(self.env.clock().now())
    }

    /// For how long the kernel may cache these attributes. They may include buffered writes: the kernel drops them at
    /// its next write, and the commit invalidates them.
    pub fn attributes_true_for(&self, attr: &Attr) -> Duration {
        let Some(cache) = self.cache().filter(|_| !self.may_miss_writes(attr.inode)) else {
            return Duration::ZERO;
        };
        let committed = cache.attr(attr.inode).filter(|committed| self.as_here(*committed) == *attr);
        cache.confirm_attr(&committed.unwrap_or(*attr), self.env.clock().now())
    }

    /// For how long a name leads there, or nowhere, as far as is known here.
    pub fn name_true_for(&self, parent: InodeId, name: &Name, leads_to: Option<InodeId>) -> Duration {
        let now = self.env.clock().now();
        self.cache().map_or(Duration::ZERO, |cache| cache.confirm_name(parent, name, leads_to, now))
    }

    async fn change_attr(&self, caller: &Caller, op: &Op) -> Result<Attr, FsError> {
        let changed = attr(self.sessions.change(caller, op).await?)?;
        self.open_files.changed_here(changed.inode, (&changed).into());
        Ok(self.newest(changed).await)
    }

    async fn change_done(&self, caller: &Caller, op: &Op) -> Result<(), FsError> {
        let mut written: Vec<_> = op.inodes().into_iter().flatten().collect();
        for (parent, name) in op.names().into_iter().flatten() {
            written.extend(self.inode_to_flush(parent, name).await?);
        }
        written.retain(|inode| self.open_files.is_written_back(*inode));
        // After an outage this change could overtake a commit, which would then take it for another client's.
        for inode in &written {
            self.open_files.flush(*inode).await;
        }
        match self.sessions.change(caller, op).await? {
            Answer::Done => {}
            other => return Err(surprise(&other)),
        }
        // The change made a new version of these files, which mostly came with the answer, so that nobody is asked. Should
        // the mount be cut off, data written to them are committed over that version, and not dropped as if another
        // client had made it.
        for inode in written {
            if let Ok(Answer::Attr(now)) = self.sessions.ask(&Caller::ROOT, &Query::GetAttr { inode }).await {
                self.open_files.changed_here(inode, (&now).into());
            }
        }
        Ok(())
    }

    /// Resolves a name that is about to change. Asks the leader only if this mount has unwritten data.
    async fn inode_to_flush(&self, parent: InodeId, name: &Name) -> Result<Option<InodeId>, FsError> {
        let cached = self.cache().and_then(|cache| cache.leads_to(parent, name));
        if cached.is_some() || self.open_files.unwritten_bytes() == 0 {
            return Ok(cached);
        }
        match self.sessions.ask(&Caller::ROOT, &Query::Lookup { parent, name: name.clone() }).await {
            Err(FsError::Refused(_)) => Ok(None),
            answer => Ok(Some(attr(answer?)?.inode)),
        }
    }

    async fn ask_attr(&self, caller: &Caller, query: &Query) -> Result<Attr, FsError> {
        Ok(self.newest(attr(self.sessions.ask(caller, query).await?)?).await)
    }

    async fn newest(&self, told: Attr) -> Attr {
        self.as_here(self.newest_told(told).await)
    }

    /// What was written here may have been committed since the service said so: then nothing shows that it
    /// was written, save what the service says now.
    async fn newest_told(&self, mut told: Attr) -> Attr {
        if self.env.buggify("attributes looked at late") {
            sleep(&self.env, LATE).await;
        }
        for _ in 0..BEHIND_MAX {
            let behind = self.open_files.is_behind(told.inode, (&told).into());
            if !plant!("answer-behind-a-commit", behind, false) {
                break;
            }
            probe!("an answer is older than what is known of the file");
            let now = self.sessions.ask(&Caller::ROOT, &Query::GetAttr { inode: told.inode }).await;
            let Ok(Answer::Attr(now)) = now else { break };
            told = now;
        }
        told
    }

    /// What was written here and is not yet committed is part of a file to whoever looks from here, and so is
    /// the time of a read. Open files take in what the service said as it is, never this.
    fn as_here(&self, attr: Attr) -> Attr {
        self.access_times.shown(self.open_files.shown(&attr).unwrap_or(attr))
    }

    /// Something was read at this time, of which the service said `told` some time before.
    fn was_read(&self, told: Attr, at: WallTime) {
        if self.access_times.is_off() {
            return;
        }
        let known = self.cache().and_then(|cache| cache.attr(told.inode));
        let told = known.filter(|known| known.version >= told.version).unwrap_or(told);
        self.access_times.read(&told, &self.open_files.shown(&told).unwrap_or(told), at);
    }
}

fn attr(answer: Answer) -> Result<Attr, FsError> {
    match answer {
        Answer::Attr(attr) => Ok(attr),
        other => Err(surprise(&other)),
    }
}

/// The service may be of another version, or broken: that is no reason to panic.
fn surprise(answer: &Answer) -> FsError {
    FsError::Io { what: format!("the metadata service answered something else: {answer:?}") }
}
