//! The steps that clients execute.

mod forms;
mod syntax;
mod text;

pub(super) use text::{read_duration, write_duration};

use super::path::StepPath;
use mooseng_core::history::View;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{AttrChange, Caller, ExpectedEntry, FileLock, Name, Op, Query, RenameMode};
use mooseng_core::setting::{Drain, Setting};
use std::time::Duration;

const MODE_DIRECTORY: u16 = 0o755;
const MODE_FILE: u16 = 0o644;

/// A client operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// One metadata operation. The caller decides who owns a new inode, so `uid` and `gid` are 0 here. In runs with
    /// file data, a copy uses open files. So does a hole punched through a mount.
    Change(Op<StepPath>),
    /// One metadata query.
    Query(Query<StepPath>),
    /// Moves a directory from wherever it is into `parent`. It has and keeps the name `name`.
    Move { directory: StepPath, parent: StepPath, name: Name },
    /// Commits one new slice over a byte range of the file.
    Write { file: StepPath, offset: u64, length: u32 },
    /// Merges the extents of the file's first chunk into one slice.
    Compact { file: StepPath },
    /// Opens or reopens a file as a program does. Later steps on the file use this handle.
    OpenFile { file: StepPath },
    /// Writes through the open file. The bytes are unique, so a read can be traced to its write.
    Put { file: StepPath, offset: u64, length: u32 },
    /// Reads through the open file, opening it if needed.
    Get { file: StepPath, offset: u64, length: u32 },
    /// Through a mount: reads the whole file through a read-only handle that stays open, as a kernel would.
    Follow { file: StepPath },
    /// Makes the writes through the open file durable.
    Fsync { file: StepPath },
    /// Writes back and closes the open file.
    CloseFile { file: StepPath },
    /// Truncates or extends the open file.
    Cut { file: StepPath, size: u64 },
    /// Through a mount: writes at the end of the file as this mount sees it.
    Append { file: StepPath, length: u32 },
    /// Through a mount: flushes like close(2), but the file stays open.
    Flush { file: StepPath },
    /// Through a mount: extends the file to at least the end of the range.
    Reserve { file: StepPath, offset: u64, length: u64 },
    /// Through a mount: finds the next data or hole from an offset.
    Seek { file: StepPath, offset: u64, hole: bool },
    /// Through a mount: continues or starts a directory listing, reading `lines` entries with their
    /// attributes.
    ListOn { directory: StepPath, lines: u32 },
    /// Waits until `ms` after the start of the run, so that steps of several clients begin together.
    WaitUntil { ms: u32 },
    /// The client first starts `ms` after the start of the run, and knows only the initial voters' addresses.
    Join { ms: u32 },
    /// Ends the client's session and continues in a new one.
    Leave,
    /// As an operator: starts a spare metadata server, which asks to join the group.
    AddServer { server: u32 },
    /// As an operator: removes a metadata server from its group if enough voters remain, and shuts it down
    /// permanently.
    RemoveServer { server: u32 },
    /// As an operator: adds a group. The cluster begins with one group less for each of these steps.
    AddGroup,
    /// As an operator: removes a group, as soon as it exists.
    RemoveGroup { group: u32 },
    /// As an operator: makes a metadata server the leader of a group, if both exist.
    MoveLeader { group: u32, server: u32 },
    /// The operator moves the slots of all inodes to a group, and waits for that.
    GatherSlots { group: u32 },
    /// The operator pins a group to all servers but two.
    PlaceGroup { group: u32, first: u32, second: u32 },
    /// As an operator: starts or cancels the drain of a chunk server.
    Drain { server: u32, drain: Drain },
    /// As an operator: puts a chunk server into maintenance for `ms`, or ends it with 0.
    Maintain { server: u32, ms: u32 },
    /// As an operator: removes a chunk server for good, and tries again for a while if that is refused. The server
    /// keeps running.
    Retire { server: u32, force: bool },
    /// As an operator: changes a cluster-wide setting, or resets it with 0.
    Set { setting: Setting, value: u64 },
    /// As an operator: starts a rebalance with this threshold, or stops it with 0.
    Rebalance { percent: u32 },
    /// As an operator: evicts the session at this position of the leader's list, which wraps around.
    Evict { pick: u32 },
    /// Lists the whole directory, in pages of at most `page` entries.
    ReadDir { directory: StepPath, page: u32 },
    /// Locks a byte range for one of the client's lock owners. With `waits`, blocks for a while on a
    /// conflict. Through a mount, the thread is the owner.
    Lock { file: StepPath, lock: FileLock, waits: bool },
    /// Opens an inode in the session, without access to its data.
    Open { inode: StepPath },
    /// Closes the client's oldest open inode.
    Close,
    /// Queries every inode that the client has open, by inode number.
    LookAtOpen,
    /// Reports a read that happened `later` nanoseconds after the inode's current access time.
    ReportRead { inode: StepPath, later: u32 },
}

/// A delay followed by an action.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
    /// The delay after the reply to the previous step, in whole microseconds.
    pub wait: Duration,
    pub action: Action,
    pub caller: Caller,
    /// The label by which other steps refer to the inode that this step creates.
    pub label: Option<u32>,
    /// Interrupts the step after this long, like a signal. It may or may not take effect.
    pub within: Option<Duration>,
}

impl Step {
    /// A step that root runs, without a label or a timeout.
    pub fn after(wait: Duration, action: Action) -> Self {
        Self { wait, action, caller: Caller::ROOT, label: None, within: None }
    }
}

impl Action {
    pub fn mkdir(at: StepPath) -> Self {
        Self::mkdir_with_mode(at, MODE_DIRECTORY)
    }

    pub fn mkdir_with_mode(at: StepPath, mode: u16) -> Self {
        Self::on_entry(at, |parent, name| Op::Mkdir { parent, name, mode, umasked: 0, uid: 0, gid: 0 })
    }

    pub fn create(at: StepPath) -> Self {
        Self::on_entry(at, |parent, name| Op::Create {
            parent,
            name,
            mode: MODE_FILE,
            umasked: 0,
            uid: 0,
            gid: 0,
        })
    }

    pub fn unlink(at: StepPath) -> Self {
        Self::on_entry(at, |parent, name| Op::Unlink { parent, name, expected: None })
    }

    pub fn link(inode: StepPath, at: StepPath) -> Self {
        Self::on_entry(at, |parent, name| Op::Link { inode, parent, name })
    }

    pub fn rename(source: StepPath, target: StepPath, mode: RenameMode) -> Self {
        Self::rename_if(source, target, mode, None)
    }

    pub fn rename_if_free(source: StepPath, target: StepPath) -> Self {
        Self::rename_if(source, target, RenameMode::Replace, Some(ExpectedEntry::Free))
    }

    fn rename_if(
        source: StepPath,
        target: StepPath,
        mode: RenameMode,
        expected: Option<ExpectedEntry>,
    ) -> Self {
        let ((source_parent, source_name), (target_parent, target_name)) = (entry(&source), entry(&target));
        Action::Change(Op::Rename { source_parent, source_name, target_parent, target_name, mode, expected })
    }

    pub fn setattr(inode: StepPath, change: AttrChange) -> Self {
        Action::Change(Op::SetAttr { inode, change })
    }

    pub fn lookup(at: StepPath) -> Self {
        let (parent, name) = entry(&at);
        Action::Query(Query::Lookup { parent, name })
    }

    pub fn getattr(inode: StepPath) -> Self {
        Action::Query(Query::GetAttr { inode })
    }

    pub fn copy(source: StepPath, source_offset: u64, inode: StepPath, offset: u64, length: u64) -> Self {
        Action::Change(Op::CopyRange {
            source,
            source_view: View::Live,
            source_offset,
            inode,
            offset,
            length,
        })
    }

    /// An operation on the directory entry that `at` names.
    pub fn on_entry(at: StepPath, op: impl FnOnce(StepPath, Name) -> Op<StepPath>) -> Self {
        let (parent, name) = entry(&at);
        Action::Change(op(parent, name))
    }

    /// Does the action use an open file's data, and so need chunk servers?
    pub fn uses_open_file(&self) -> bool {
        matches!(
            self,
            Action::OpenFile { .. }
                | Action::Follow { .. }
                | Action::Put { .. }
                | Action::Get { .. }
                | Action::Fsync { .. }
                | Action::CloseFile { .. }
                | Action::Cut { .. }
        )
    }

    pub fn requires_mount(&self) -> bool {
        matches!(
            self,
            Action::Append { .. }
                | Action::Follow { .. }
                | Action::Flush { .. }
                | Action::Reserve { .. }
                | Action::Seek { .. }
                | Action::ListOn { .. }
        )
    }

    /// Is the action unavailable through a mount?
    pub fn requires_raw_session(&self) -> bool {
        matches!(
            self,
            Action::Write { .. }
                | Action::Move { .. }
                | Action::Compact { .. }
                | Action::Change(Op::SetClass { .. })
                | Action::Query(Query::Map { .. } | Query::Usage { .. } | Query::Space { .. })
                | Action::Open { .. }
                | Action::Close
                | Action::LookAtOpen
                | Action::Leave
                | Action::ReportRead { .. }
        )
    }

    /// The metadata server that an operator action adds or removes.
    pub fn server(&self) -> Option<u32> {
        match self {
            Action::AddServer { server } | Action::RemoveServer { server } => Some(*server),
            _ => None,
        }
    }

    /// The chunk server that an operator action drains, maintains or retires.
    pub fn chunk_server(&self) -> Option<u32> {
        match self {
            Action::Drain { server, .. }
            | Action::Maintain { server, .. }
            | Action::Retire { server, .. } => Some(*server),
            _ => None,
        }
    }

    /// Is the action an operator's order that concerns chunk servers?
    pub fn is_order(&self) -> bool {
        self.chunk_server().is_some() || matches!(self, Action::Set { .. } | Action::Rebalance { .. })
    }

    /// The time at which a late client first starts.
    pub fn join_ms(&self) -> Option<u32> {
        match self {
            Action::Join { ms } => Some(*ms),
            _ => None,
        }
    }

    /// Is the action read-only?
    pub fn is_query(&self) -> bool {
        matches!(
            self,
            Action::Query(_)
                | Action::ReadDir { .. }
                | Action::Open { .. }
                | Action::Close
                | Action::LookAtOpen
                | Action::Seek { .. }
                | Action::ListOn { .. }
        )
    }
}

fn entry(at: &StepPath) -> (StepPath, Name) {
    let (parent, name) = at.split().expect("the path ends in a name");
    (parent, name.clone())
}

/// The paths in an operation, in the order in which a client resolves them.
pub fn paths_of(op: &Op<StepPath>) -> Vec<StepPath> {
    let mut paths = Vec::new();
    op.clone().map(|path| paths.push(path));
    paths
}

/// Replaces the paths in an operation with the inodes that [`paths_of`] resolved to.
pub fn with_inodes(op: &Op<StepPath>, inodes: Vec<InodeId>) -> Op {
    let mut inodes = inodes.into_iter();
    op.clone().map(|_| inodes.next().expect("each path has an inode"))
}
