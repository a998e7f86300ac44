//! Lookups and listings in views.
//!
//! All users share the kernel's names, but each sees another trash and other snapshots. So the kernel may keep only the
//! names inside a snapshot, and no listing.

use super::nodes::{Known, Node, Role};
use super::{SNAPSHOTS, TRASH, TTL, shown, unexpected_answer};
use crate::adapter::{Adapter, GENERATION, MountRef, NO_CACHE};
use crate::convert::file_type;
use crate::kernel::Kernel;
use crate::privilege::Checked;
use crate::process::Process;
use bytes::Bytes;
use fuser::{
    Errno, FileHandle, FopenFlags, INodeNo, ReplyDirectory, ReplyDirectoryPlus, ReplyEntry, ReplyOpen,
    Request,
};
use mooseng_client::mount::FsError;
use mooseng_core::history::{VIEWS_NAME, View};
use mooseng_core::namespace::{
    Access, AclSummary, Answer, Attr, Caller, FileKind, InodeFlags, Name, Query, Refusal,
};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

/// The offsets of `.` and `..` come before the cookies.
const DOTS: u64 = 2;
/// The bytes of an entry with a short name, in READDIR and in READDIRPLUS.
const ENTRY_BYTES: usize = 40;
const PLUS_ENTRY_BYTES: usize = 168;
const PAGE_ENTRIES_MAX: usize = 1_000;

/// The reply to either kind of listing.
pub(crate) enum Listing {
    Plain(ReplyDirectory),
    Plus(ReplyDirectoryPlus),
}

struct Listed {
    cookie: u64,
    name: Bytes,
    node: Node,
    kind: FileKind,
}

enum ViewsName {
    Real(Attr),
    Views(Attr),
}

impl Adapter {
    /// Looks up `.mooseng` in a live directory.
    pub(crate) fn look_up_views(&self, request: &Request, parent: INodeNo, reply: ReplyEntry) {
        let key = self.mount.entry_key(parent, OsStr::new(VIEWS_NAME));
        let work = |mount: MountRef, caller: Caller, (directory, name)| async move {
            match mount.lookup(&caller, directory, name).await {
                Err(FsError::Refused(Refusal::NotFound)) => {
                    mount.getattr(&caller, directory).await.map(ViewsName::Views)
                }
                found => found.map(ViewsName::Real),
            }
        };
        let replier = self.replier();
        let kernel = self.kernel.clone();
        let in_fallback = self.mount.has_fallen_back();
        self.serve_checked(request, Checked::Read(parent), key.clone(), work, move |result| match result {
            Ok(ViewsName::Views(directory)) => {
                reply_entry(&kernel, reply, parent, Ok(views_of(parent, directory, in_fallback)));
            }
            Ok(ViewsName::Real(attr)) => replier.entry(reply, &key, Ok(attr)),
            Err(error) => reply.error(error),
        });
    }

    pub(crate) fn look_up_in_view(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        reply: ReplyEntry,
    ) {
        let name = Bytes::copy_from_slice(name.as_bytes());
        let process = Process::of(request);
        let work = move |mount, caller, known: Known| {
            look_up(mount, with_groups(process, caller, known.node), parent, known, name.clone())
        };
        let kernel = self.kernel.clone();
        self.serve_view(request, parent, work, move |result| reply_entry(&kernel, reply, parent, result));
    }

    /// A listing has no state, and each of its pages checks the reader.
    pub(crate) fn open_view_directory(&self, request: &Request, number: INodeNo, reply: ReplyOpen) {
        let work = |mount, caller, known| super::attributes::check(mount, caller, known, Access::READ);
        self.serve_view(request, number, work, |result| match result {
            Ok(()) => reply.opened(FileHandle(0), FopenFlags::empty()),
            Err(error) => reply.error(error),
        });
    }

    pub(crate) fn list_view(&self, request: &Request, number: INodeNo, offset: u64, mut reply: Listing) {
        let limit = reply.capacity().clamp(1, PAGE_ENTRIES_MAX) as u32;
        let process = Process::of(request);
        let work = move |mount, caller, known: Known| async move {
            let caller = with_groups(process, caller, known.node);
            Ok((known.parent, list(mount, caller, known.node, offset.saturating_sub(DOTS), limit).await?))
        };
        let kernel = self.kernel.clone();
        self.serve_view(request, number, work, move |result| {
            let (parent, entries) = match result {
                Ok(page) => page,
                // To programs, ENOENT is the end of a listing.
                Err(Errno::ENOENT) => return reply.send(Some(Errno::ESTALE)),
                Err(error) => return reply.send(Some(error)),
            };
            for (at, name, number) in [(1, ".", number), (DOTS, "..", parent)] {
                if offset < at && !reply.add(number, at, FileKind::Directory, name.as_bytes()) {
                    return reply.send(None);
                }
            }
            let tables = kernel.views.lock();
            for Listed { cookie, name, node, kind } in entries {
                if !reply.add(tables.nodes.number(node), cookie.saturating_add(DOTS), kind, &name) {
                    break;
                }
            }
            drop(tables);
            reply.send(None);
        });
    }
}

impl Listing {
    fn capacity(&self) -> usize {
        match self {
            Self::Plain(reply) => reply.remaining_capacity() / ENTRY_BYTES,
            Self::Plus(reply) => reply.remaining_capacity() / PLUS_ENTRY_BYTES,
        }
    }

    /// Returns false if the entry does not fit.
    fn add(&mut self, number: INodeNo, offset: u64, kind: FileKind, name: &[u8]) -> bool {
        let name = OsStr::from_bytes(name);
        match self {
            Self::Plain(reply) => !reply.add(number, offset, file_type(kind), name),
            Self::Plus(reply) => !reply.add_without_attr(number, offset, file_type(kind), name),
        }
    }

    fn send(self, error: Option<Errno>) {
        match (self, error) {
            (Self::Plain(reply), None) => reply.ok(),
            (Self::Plus(reply), None) => reply.ok(),
            (Self::Plain(reply), Some(error)) => reply.error(error),
            (Self::Plus(reply), Some(error)) => reply.error(error),
        }
    }
}

/// The leader hides the snapshots that a user could not reach, so no refusal would trigger the lookup of the groups.
fn with_groups(process: Process, caller: Caller, node: Node) -> Caller {
    if node.role == Role::Snapshots { process.add_groups(caller) } else { caller }
}

fn reply_entry(kernel: &Kernel, reply: ReplyEntry, parent: INodeNo, result: Result<(Node, Attr), Errno>) {
    let (node, attr) = match result {
        Ok(found) => found,
        Err(error) => return reply.error(error),
    };
    let mut tables = kernel.views.lock();
    let number = tables.nodes.looked_up(node, parent, Some(attr));
    let name_ttl = match tables.nodes.get(parent).map(|known| known.node.role) {
        Some(Role::Inode(View::Snapshot(_))) => TTL,
        _ => NO_CACHE,
    };
    drop(tables);
    reply.entry_with_ttls(&TTL, &name_ttl, &shown(number, node, &attr), GENERATION);
}

/// The `.mooseng` of a directory.
fn views_of(number: INodeNo, directory: Attr, in_fallback: bool) -> (Node, Attr) {
    let node = Node { role: Role::Views, inode: directory.inode, origin: number.0, in_fallback };
    (
        node,
        Attr {
            mode: 0o555,
            flags: InodeFlags::NONE,
            acls: AclSummary::NONE,
            may_have_xattrs: false,
            ..directory
        },
    )
}

async fn look_up(
    mount: MountRef,
    caller: Caller,
    number: INodeNo,
    known: Known,
    name: Bytes,
) -> Result<(Node, Attr), FsError> {
    let node = known.node;
    let inode = node.inode;
    let view = match node.role {
        // The kernel opens a file handle. It can do so only for the inodes that it still has.
        _ if name == "." || name == ".." => return Err(Refusal::Stale.into()),
        Role::Views if name == TRASH => View::Trash,
        Role::Views if name == SNAPSHOTS => {
            return Ok((Node { role: Role::Snapshots, ..node }, known.attr.ok_or(Refusal::Stale)?));
        }
        Role::Views => return Err(Refusal::NotFound.into()),
        Role::Snapshots => View::Snapshot(
            mount.find_snapshot(&caller, mount.directory(), inode, &Name::new(name)?).await?.number,
        ),
        Role::Inode(view) => {
            let query = Query::Lookup { parent: inode, name: Name::new(name.clone())? };
            return match mount.view_attr(&caller, view, &query).await {
                // A removed directory may still have snapshots.
                Err(FsError::Refused(Refusal::NotFound)) if view == View::Trash && name == VIEWS_NAME => {
                    Ok(views_of(number, known.attr.ok_or(Refusal::Stale)?, node.in_fallback))
                }
                found => found.map(|attr| (node.beside(attr.inode), attr)),
            };
        }
    };
    let attr = mount.view_attr(&caller, view, &Query::GetAttr { inode }).await?;
    Ok((Node { role: Role::Inode(view), ..node }, attr))
}

async fn list(
    mount: MountRef,
    caller: Caller,
    node: Node,
    cookie: u64,
    limit: u32,
) -> Result<Vec<Listed>, FsError> {
    let top = move |cookie, name, role| Listed {
        cookie,
        name,
        node: Node { role, ..node },
        kind: FileKind::Directory,
    };
    let mut listed = Vec::new();
    match node.role {
        Role::Views => {
            listed.push(top(1, Bytes::from(SNAPSHOTS), Role::Snapshots));
            listed.push(top(2, Bytes::from(TRASH), Role::Inode(View::Trash)));
        }
        Role::Snapshots => {
            for snapshot in mount.snapshots_of(&caller, mount.directory(), node.inode).await? {
                let role = Role::Inode(View::Snapshot(snapshot.number));
                listed.push(top(snapshot.number.0.into(), snapshot.name.into_bytes(), role));
            }
        }
        Role::Inode(view) => {
            let query = Query::ReadDir { directory: node.inode, cookie, limit };
            let Answer::Entries { entries, .. } = mount.query_view(&caller, view, &query).await? else {
                return Err(unexpected_answer());
            };
            for entry in entries.owned() {
                let name = entry.name.into_bytes();
                listed.push(Listed {
                    cookie: entry.cookie,
                    name,
                    node: node.beside(entry.inode),
                    kind: entry.kind,
                });
            }
            return Ok(listed);
        }
    }
    listed.retain(|entry| entry.cookie > cookie);
    Ok(listed)
}
