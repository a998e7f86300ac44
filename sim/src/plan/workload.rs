//! The steps that clients execute.

mod text;

pub(super) use text::{read_duration, write_duration};

use super::path::StepPath;
use mooseng_core::class::StorageClass;
use mooseng_core::namespace::{
    Access, AttrChange, Caller, FileLock, LockOwner, LockRange, RenameMode, Target, XattrMode,
};
use std::time::Duration;

const MODE_DIRECTORY: u16 = 0o755;
const MODE_FILE: u16 = 0o644;

/// A client operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    Mkdir {
        at: StepPath,
        mode: u16,
    },
    Create {
        at: StepPath,
        mode: u16,
    },
    Unlink {
        at: StepPath,
    },
    Rmdir {
        at: StepPath,
    },
    Rename {
        source: StepPath,
        target: StepPath,
        mode: RenameMode,
    },
    Link {
        inode: StepPath,
        at: StepPath,
    },
    SetAttr {
        inode: StepPath,
        change: AttrChange,
    },
    Symlink {
        at: StepPath,
        target: Target,
    },
    /// Creates a FIFO, or a character device if `rdev` is set.
    Mknod {
        at: StepPath,
        rdev: Option<u32>,
    },
    /// Commits one new slice over a byte range of the file.
    Write {
        file: StepPath,
        offset: u64,
        length: u32,
    },
    Punch {
        file: StepPath,
        offset: u64,
        length: u64,
    },
    /// Copies a range by reference, between files or within one. Uses open files in runs with file data.
    Copy {
        source: StepPath,
        from: u64,
        file: StepPath,
        offset: u64,
        length: u64,
    },
    /// Merges the extents of the file's first chunk into one slice.
    Compact {
        file: StepPath,
    },
    SetClass {
        inode: StepPath,
        class: StorageClass,
    },
    /// Opens or reopens a file as a program does. Later steps on the file use this handle.
    OpenFile {
        file: StepPath,
    },
    /// Writes through the open file. The bytes are unique, so a read can be traced to its write.
    Put {
        file: StepPath,
        offset: u64,
        length: u32,
    },
    /// Reads through the open file, opening it if needed.
    Get {
        file: StepPath,
        offset: u64,
        length: u32,
    },
    /// Through a mount: reads the whole file through a read-only handle that stays open, as a kernel would.
    Follow {
        file: StepPath,
    },
    Fsync {
        file: StepPath,
    },
    CloseFile {
        file: StepPath,
    },
    /// Truncates or extends the open file.
    Cut {
        file: StepPath,
        size: u64,
    },
    /// Through a mount: writes at the end of the file as this mount sees it.
    Append {
        file: StepPath,
        length: u32,
    },
    /// Through a mount: flushes like close(2), but the file stays open.
    Flush {
        file: StepPath,
    },
    /// Through a mount: extends the file to at least the end of the range.
    Reserve {
        file: StepPath,
        offset: u64,
        length: u64,
    },
    /// Through a mount: finds the next data or hole from an offset.
    Seek {
        file: StepPath,
        offset: u64,
        hole: bool,
    },
    /// Through a mount: continues or starts a directory listing, reading `lines` entries with their
    /// attributes.
    ListOn {
        directory: StepPath,
        lines: u32,
    },
    /// Waits until `ms` after the start of the run, so that steps of several mounts begin together.
    WaitUntil {
        ms: u32,
    },
    /// Ends the client's session and continues in a new one.
    Leave,
    /// As an operator: starts a spare metadata server, which asks to join the group.
    AddServer {
        server: u32,
    },
    /// As an operator: removes a metadata server from its group if enough voters remain, and shuts it down
    /// permanently.
    RemoveServer {
        server: u32,
    },
    Map {
        file: StepPath,
        offset: u64,
        length: u64,
    },
    Lookup {
        at: StepPath,
    },
    GetAttr {
        inode: StepPath,
    },
    /// Lists the whole directory, in pages of at most `page` entries.
    ReadDir {
        directory: StepPath,
        page: u32,
    },
    ReadLink {
        inode: StepPath,
    },
    /// Asks for the parent of a directory.
    Parent {
        directory: StepPath,
    },
    /// Sets an extended attribute. `value` has no spaces; `text*N` expands to N bytes.
    SetXattr {
        inode: StepPath,
        name: String,
        value: String,
        mode: XattrMode,
    },
    RemoveXattr {
        inode: StepPath,
        name: String,
    },
    GetXattr {
        inode: StepPath,
        name: String,
    },
    ListXattr {
        inode: StepPath,
    },
    /// Locks a byte range for one of the client's lock owners. With `waits`, blocks for a while on a
    /// conflict.
    Lock {
        file: StepPath,
        lock: FileLock,
        waits: bool,
    },
    Unlock {
        file: StepPath,
        owner: LockOwner,
        range: LockRange,
    },
    Open {
        inode: StepPath,
    },
    /// Closes the client's oldest open inode.
    Close,
    /// Queries every inode that the client has open, by inode number.
    LookAtOpen,
    Access {
        inode: StepPath,
        access: Access,
    },
    /// Reports a read that happened `later` nanoseconds after the inode's current access time.
    ReportRead {
        inode: StepPath,
        later: u32,
    },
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

impl Action {
    pub fn mkdir(at: StepPath) -> Self {
        Action::Mkdir { at, mode: MODE_DIRECTORY }
    }

    pub fn create(at: StepPath) -> Self {
        Action::Create { at, mode: MODE_FILE }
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
                | Action::WaitUntil { .. }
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
                | Action::Compact { .. }
                | Action::SetClass { .. }
                | Action::Map { .. }
                | Action::Lock { .. }
                | Action::Unlock { .. }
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

    /// Is the action read-only?
    pub fn is_query(&self) -> bool {
        matches!(
            self,
            Action::Lookup { .. }
                | Action::GetAttr { .. }
                | Action::ReadDir { .. }
                | Action::ReadLink { .. }
                | Action::Parent { .. }
                | Action::GetXattr { .. }
                | Action::ListXattr { .. }
                | Action::Open { .. }
                | Action::Close
                | Action::LookAtOpen
                | Action::Access { .. }
                | Action::Map { .. }
                | Action::Seek { .. }
                | Action::ListOn { .. }
        )
    }
}
