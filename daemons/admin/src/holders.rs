//! Who has a file open, locked or delegated, and who waits.

use crate::call;
use crate::paths::{Links, Paths, paths_of};
use crate::words::{or_dash, present, silent_groups, table};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::path_text;
use mooseng_net::hosts::{LeaderError, LeaderRoute};
pub use mooseng_net::proto::admin::list_holdings_request::Subject;
use mooseng_net::proto::admin::{AdminClient, Holding, HoldingKind, ListHoldingsReply, ListHoldingsRequest};
use mooseng_net::proto::namespace::{FileLock, LockKind};
use mooseng_net::rpc::Code;
use serde::Serialize;
use utoipa::ToSchema;

async fn list(leader: &mut LeaderRoute, subject: Subject) -> Result<ListHoldingsReply, LeaderError> {
    call!(leader, AdminClient::list_holdings, ListHoldingsRequest { subject: Some(subject) })
}

/// The inode at a path. Unlike a lookup in a session, this recalls nothing.
pub async fn find_inode(leader: &mut LeaderRoute, path: Vec<u8>) -> Result<Option<u64>, LeaderError> {
    match list(leader, Subject::Path(path.into())).await {
        Err(LeaderError::Refused(status)) if status.code == Code::Invalid => Ok(None),
        reply => Ok(Some(reply?.inode)),
    }
}

impl Holdings {
    pub async fn fetch(leader: &mut LeaderRoute, subject: Subject) -> Result<Self, LeaderError> {
        let reply = list(leader, subject).await?;
        let mut warnings = Vec::from_iter(silent_groups(&reply.silent_groups));
        if reply.truncated {
            warnings.push("the list is too long, so this is only a part of it".to_owned());
        }
        if reply.awaits_attach {
            warnings.push("a session has not reported its open files to a new leader yet".to_owned());
        }
        let inodes = reply.holdings.iter().map(|holding| holding.inode).collect();
        let paths = paths_of(leader, &inodes, Links::Any).await.unwrap_or_else(|error| {
            warnings.push(format!("the paths are unknown: {error}"));
            Paths::new()
        });
        let holdings = reply.holdings.iter().map(|holding| ListedHolding::of(holding, &paths)).collect();
        Ok(Self { holdings, warnings })
    }

    /// A table, or else the line `none`.
    pub fn lines(&self, none: &str) -> Vec<String> {
        let rows = self.holdings.iter().map(|holding| {
            let file = match &holding.path {
                Some(path) => path.clone(),
                None if holding.removed => format!("inode {} (removed)", holding.inode),
                None => format!("inode {}", holding.inode),
            };
            [holding.session.clone(), or_dash(holding.client.as_ref()), holding.state.clone(), file]
        });
        let mut lines = match self.holdings.is_empty() {
            true => vec![none.to_owned()],
            false => table(["SESSION", "CLIENT", "STATE", "FILE"], rows),
        };
        lines.extend(self.warnings.iter().map(|warning| format!("warning: {warning}")));
        lines
    }
}

impl ListedHolding {
    fn of(holding: &Holding, paths: &Paths) -> Self {
        let paths = paths.get(&holding.inode);
        let client = holding.region.map(|region| format!("in another region (number {region})"));
        Self {
            session: holding.session.to_string(),
            region: holding.region,
            client: client.or_else(|| present(&holding.client)),
            kind: holding.kind().as_str_name().trim_start_matches("HOLDING_KIND_").to_lowercase(),
            state: state(holding),
            recalled: holding.recalled,
            lock: holding.lock.as_ref().map(|lock| HeldLock {
                call: lock_call(lock),
                exclusive: lock.exclusive,
                first_byte: lock.first,
                last_byte: last_byte(lock),
                pid: lock.pid,
            }),
            inode: holding.inode.to_string(),
            path: paths.and_then(|paths| paths.first()).map(|path| path_text(path)),
            removed: paths.is_some_and(Vec::is_empty),
        }
    }
}

fn state(holding: &Holding) -> String {
    let lock = holding.lock.as_ref().map(describe_lock).unwrap_or_default();
    let is_directory =
        InodeId::from_raw(holding.inode).is_some_and(|inode| inode.kind() == IdKind::Directory);
    let state = match holding.kind() {
        HoldingKind::LockWait => return format!("waits for {lock}"),
        HoldingKind::Lock => return format!("holds {lock}"),
        HoldingKind::RecallWait => "waits for a recall",
        HoldingKind::Write => "open for writing",
        HoldingKind::Read => "open for reading",
        HoldingKind::Delegation if is_directory => "delegated for write-behind",
        HoldingKind::Delegation => "delegated",
        HoldingKind::Lease => "cached",
        HoldingKind::Unspecified => "unknown",
    };
    if holding.recalled { format!("{state}, being recalled") } else { state.to_owned() }
}

fn lock_call(lock: &FileLock) -> &'static str {
    if lock.owner.is_some_and(|owner| owner.kind() == LockKind::Flock) { "flock" } else { "fcntl" }
}

/// `None` for the end of the file, which Linux passes as the largest offset.
fn last_byte(lock: &FileLock) -> Option<u64> {
    (lock.last < i64::MAX.cast_unsigned()).then_some(lock.last)
}

fn describe_lock(lock: &FileLock) -> String {
    let mode = if lock.exclusive { "an exclusive" } else { "a shared" };
    let range = match (lock.first, last_byte(lock)) {
        (0, None) => String::new(),
        (first, None) => format!(" from byte {first}"),
        (first, Some(last)) => format!(" on bytes {first} to {last}"),
    };
    let process = if lock.pid == 0 { String::new() } else { format!(" (process {})", lock.pid) };
    format!("{mode} {} lock{range}{process}", lock_call(lock))
}

#[derive(Clone, Serialize, ToSchema)]
pub struct Holdings {
    holdings: Vec<ListedHolding>,
    warnings: Vec<String>,
}

#[derive(Clone, Serialize, ToSchema)]
pub struct ListedHolding {
    session: String,
    region: Option<u32>,
    client: Option<String>,
    kind: String,
    state: String,
    recalled: bool,
    lock: Option<HeldLock>,
    inode: String,
    path: Option<String>,
    removed: bool,
}

#[derive(Clone, Serialize, ToSchema)]
pub struct HeldLock {
    call: &'static str,
    exclusive: bool,
    first_byte: u64,
    last_byte: Option<u64>,
    pid: u32,
}
