//! The text form of each action, for plans and traces. One row both prints and parses it.

use super::super::path::StepPath;
use super::syntax::{
    Attributes, Bits, Count, Hidden, Is, Last, Lock, Mode, Number, Owner, Parent, Path, Range, Server,
    Switch, Syntax, Word, Words,
};
use super::{Action, MODE_DIRECTORY, MODE_FILE};
use mooseng_core::namespace::{FileKind, Op, Query, RenameMode, XattrMode};
use std::fmt;

/// A type whose variants have text forms.
trait Forms: Sized {
    const VERBS: &[&str];

    /// `None` if no row fits.
    fn write(&self) -> Option<String>;

    /// `None` if no row has the verb.
    fn read(words: &mut Words<'_>) -> Result<Option<Self>, String>;
}

/// Implements [`Forms`]. Each row is `"verb" => Variant { field: syntax }`, with fields in the order of their words.
macro_rules! forms {
    ($type:ty { $($verb:literal => $variant:ident { $($field:ident: $syntax:expr),* $(,)? })* }) => {
        impl Forms for $type {
            const VERBS: &[&str] = &[$($verb),*];

            fn write(&self) -> Option<String> {
                let line = &mut String::new();
                match self {
                    $(Self::$variant { $($field),* } if true $(&& $syntax.fits($field))* => {
                        line.push_str($verb);
                        $($syntax.write($field, line);)*
                    })*
                    _ => return None,
                }
                Some(std::mem::take(line))
            }

            fn read(words: &mut Words<'_>) -> Result<Option<Self>, String> {
                Ok(match words.verb {
                    $($verb => Some(Self::$variant { $($field: $syntax.read(words)?),* }),)*
                    _ => None,
                })
            }
        }
    };
}

const OFFSET: Number<u64> = Number("offset", 0);

forms! { Op<StepPath> {
    "mkdir" => Mkdir { parent: Parent, name: Last, mode: Mode(MODE_DIRECTORY), uid: Hidden, gid: Hidden }
    "create" => Create { parent: Parent, name: Last, mode: Mode(MODE_FILE), uid: Hidden, gid: Hidden }
    "symlink" => Symlink { parent: Parent, name: Last, target: Word, uid: Hidden, gid: Hidden }
    "mkfifo" => Mknod {
        parent: Parent, name: Last, kind: Is(FileKind::Fifo), mode: Mode(MODE_FILE),
        rdev: Hidden, uid: Hidden, gid: Hidden,
    }
    "mknod" => Mknod {
        parent: Parent, name: Last, kind: Is(FileKind::CharDevice), mode: Mode(MODE_FILE),
        rdev: Number("rdev", 0), uid: Hidden, gid: Hidden,
    }
    "unlink" => Unlink { parent: Parent, name: Last }
    "rmdir" => Rmdir { parent: Parent, name: Last }
    "rename" => Rename {
        source_parent: Parent, source_name: Last, target_parent: Parent, target_name: Last,
        mode: Is(RenameMode::Replace),
    }
    "rename-keep" => Rename {
        source_parent: Parent, source_name: Last, target_parent: Parent, target_name: Last,
        mode: Is(RenameMode::Keep),
    }
    "exchange" => Rename {
        source_parent: Parent, source_name: Last, target_parent: Parent, target_name: Last,
        mode: Is(RenameMode::Exchange),
    }
    "link" => Link { inode: Path, parent: Parent, name: Last }
    "setattr" => SetAttr { inode: Path, change: Attributes }
    "punch" => Punch { inode: Path, offset: OFFSET, length: Number("length", 1) }
    "copy" => CopyRange {
        source: Path, inode: Path, source_offset: Number("from", 0), offset: OFFSET, length: Number("length", 1),
    }
    "set-class" => SetClass { inode: Path, class: Word }
    "set-xattr" => SetXattr { inode: Path, name: Word, value: Word, mode: Is(XattrMode::Set) }
    "create-xattr" => SetXattr { inode: Path, name: Word, value: Word, mode: Is(XattrMode::Create) }
    "replace-xattr" => SetXattr { inode: Path, name: Word, value: Word, mode: Is(XattrMode::Replace) }
    "remove-xattr" => RemoveXattr { inode: Path, name: Word }
    "set-flags" => SetFlags { inode: Path, flags: Bits }
    "unlock" => Unlock { inode: Path, owner: Owner, range: Range }
}}

forms! { Query<StepPath> {
    "lookup" => Lookup { parent: Parent, name: Last }
    "getattr" => GetAttr { inode: Path }
    "readlink" => ReadLink { inode: Path }
    "parent" => Parent { directory: Path }
    "access" => Access { inode: Path, access: Bits }
    "get-xattr" => GetXattr { inode: Path, name: Word }
    "list-xattr" => ListXattr { inode: Path }
    "map" => Map { inode: Path, offset: OFFSET, length: Number("length", 1) }
}}

forms! { Action {
    "readdir" => ReadDir { directory: Path, page: Count("page", 64) }
    "write" => Write { file: Path, offset: OFFSET, length: Number("length", 1) }
    "compact" => Compact { file: Path }
    "lock" => Lock { file: Path, lock: Lock, waits: Switch("wait") }
    "open" => Open { inode: Path }
    "close" => Close {}
    "look-at-open" => LookAtOpen {}
    "report-read" => ReportRead { inode: Path, later: Number("later", 1) }
    "open-file" => OpenFile { file: Path }
    "put" => Put { file: Path, offset: OFFSET, length: Number("length", 1) }
    "get" => Get { file: Path, offset: OFFSET, length: Number("length", 1) }
    "follow" => Follow { file: Path }
    "fsync" => Fsync { file: Path }
    "close-file" => CloseFile { file: Path }
    "cut" => Cut { file: Path, size: Number("size", 0) }
    "append" => Append { file: Path, length: Number("length", 1) }
    "flush" => Flush { file: Path }
    "reserve" => Reserve { file: Path, offset: OFFSET, length: Number("length", 1) }
    "seek-data" => Seek { file: Path, offset: OFFSET, hole: Is(false) }
    "seek-hole" => Seek { file: Path, offset: OFFSET, hole: Is(true) }
    "list-on" => ListOn { directory: Path, lines: Count("lines", 64) }
    "wait-until" => WaitUntil { ms: Number("ms", 0) }
    "leave" => Leave {}
    "add-server" => AddServer { server: Server }
    "remove-server" => RemoveServer { server: Server }
}}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let line = match self {
            Action::Change(op) => op.write(),
            Action::Query(query) => query.write(),
            other => other.write(),
        };
        match line {
            Some(line) => f.write_str(&line),
            None => write!(f, "{self:?}"),
        }
    }
}

pub(super) fn read_action(words: &mut Words<'_>) -> Result<Action, String> {
    let (op, query) = (Op::read(words)?, Query::read(words)?);
    op.map(Action::Change).or(query.map(Action::Query)).or(Action::read(words)?).ok_or_else(|| {
        let verbs = [Op::VERBS, Query::VERBS, Action::VERBS].concat().join(", ");
        format!("unknown operation `{}`: use one of {verbs}", words.verb)
    })
}
