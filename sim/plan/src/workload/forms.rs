//! The text form of each action, for plans and traces. One row both prints and parses it.

use super::super::path::StepPath;
use super::syntax::{
    Attributes, Bits, ChunkName, Count, FullPath, Hidden, Is, Last, Limits, LockSyntax, Number, OctalMode,
    Owner, Parent, Range, ServerName, Switch, Syntax, Umasked, Word, Words,
};
use super::{Action, MODE_DIRECTORY, MODE_FILE};
use mooseng_core::history::View;
use mooseng_core::namespace::{ExpectedEntry, FileKind, Op, Query, RenameMode, XattrMode};
use mooseng_core::setting::{Drain, Setting};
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
    "mkdir" => Mkdir {
        parent: Parent, name: Last, mode: OctalMode(MODE_DIRECTORY), umasked: Umasked, uid: Hidden, gid: Hidden,
    }
    "create" => Create {
        parent: Parent, name: Last, mode: OctalMode(MODE_FILE), umasked: Umasked, uid: Hidden, gid: Hidden,
    }
    "create-unnamed" => CreateUnnamed {
        parent: FullPath, mode: OctalMode(MODE_FILE), umasked: Umasked, uid: Hidden, gid: Hidden,
    }
    "symlink" => Symlink { parent: Parent, name: Last, target: Word, uid: Hidden, gid: Hidden }
    "mkfifo" => Mknod {
        parent: Parent, name: Last, kind: Is(FileKind::Fifo), mode: OctalMode(MODE_FILE), umasked: Umasked,
        rdev: Hidden, uid: Hidden, gid: Hidden,
    }
    "mknod" => Mknod {
        parent: Parent, name: Last, kind: Is(FileKind::CharDevice), mode: OctalMode(MODE_FILE), umasked: Umasked,
        rdev: Number("rdev", 0), uid: Hidden, gid: Hidden,
    }
    "unlink" => Unlink { parent: Parent, name: Last, expected: Is(None) }
    "rmdir" => Rmdir { parent: Parent, name: Last }
    "rename" => Rename {
        source_parent: Parent, source_name: Last, target_parent: Parent, target_name: Last,
        mode: Is(RenameMode::Replace), expected: Is(None),
    }
    "rename-keep" => Rename {
        source_parent: Parent, source_name: Last, target_parent: Parent, target_name: Last,
        mode: Is(RenameMode::Keep), expected: Is(None),
    }
    "rename-if-free" => Rename {
        source_parent: Parent, source_name: Last, target_parent: Parent, target_name: Last,
        mode: Is(RenameMode::Replace), expected: Is(Some(ExpectedEntry::Free)),
    }
    "exchange" => Rename {
        source_parent: Parent, source_name: Last, target_parent: Parent, target_name: Last,
        mode: Is(RenameMode::Exchange), expected: Is(None),
    }
    "rename-whiteout" => Rename {
        source_parent: Parent, source_name: Last, target_parent: Parent, target_name: Last,
        mode: Is(RenameMode::Whiteout), expected: Is(None),
    }
    "rename-keep-whiteout" => Rename {
        source_parent: Parent, source_name: Last, target_parent: Parent, target_name: Last,
        mode: Is(RenameMode::KeepWhiteout), expected: Is(None),
    }
    "link" => Link { inode: FullPath, parent: Parent, name: Last }
    "setattr" => SetAttr { inode: FullPath, change: Attributes }
    "punch" => Punch { inode: FullPath, offset: OFFSET, length: Number("length", 1) }
    "copy" => CopyRange {
        source: FullPath, source_view: Is(View::Live), inode: FullPath,
        source_offset: Number("from", 0), offset: OFFSET, length: Number("length", 1),
    }
    "set-class" => SetClass { inode: FullPath, class: Word }
    "set-xattr" => SetXattr { inode: FullPath, name: Word, value: Word, mode: Is(XattrMode::Set) }
    "create-xattr" => SetXattr { inode: FullPath, name: Word, value: Word, mode: Is(XattrMode::Create) }
    "replace-xattr" => SetXattr { inode: FullPath, name: Word, value: Word, mode: Is(XattrMode::Replace) }
    "remove-xattr" => RemoveXattr { inode: FullPath, name: Word }
    "set-flags" => SetFlags { inode: FullPath, flags: Bits }
    "set-quota" => SetQuota { directory: FullPath, limits: Limits }
    "set-retention" => SetRetention { directory: FullPath, retention: Word }
    "unlock" => Unlock { inode: FullPath, owner: Owner, range: Range }
}}

forms! { Query<StepPath> {
    "lookup" => Lookup { parent: Parent, name: Last }
    "getattr" => GetAttr { inode: FullPath }
    "readlink" => ReadLink { inode: FullPath }
    "parent" => Parent { directory: FullPath }
    "access" => Access { inode: FullPath, access: Bits }
    "get-xattr" => GetXattr { inode: FullPath, name: Word }
    "list-xattr" => ListXattr { inode: FullPath }
    "usage" => Usage { directory: FullPath }
    "space" => Space { inode: FullPath }
    "map" => Map { inode: FullPath, offset: OFFSET, length: Number("length", 1) }
}}

forms! { Action {
    "readdir" => ReadDir { directory: FullPath, page: Count("page", 64) }
    "move" => Move { directory: FullPath, parent: Parent, name: Last }
    "write" => Write { file: FullPath, offset: OFFSET, length: Number("length", 1) }
    "compact" => Compact { file: FullPath }
    "lock" => Lock { file: FullPath, lock: LockSyntax, waits: Switch("wait") }
    "open" => Open { inode: FullPath }
    "close" => Close {}
    "look-at-open" => LookAtOpen {}
    "report-read" => ReportRead { inode: FullPath, later: Number("later", 1) }
    "open-file" => OpenFile { file: FullPath }
    "put" => Put { file: FullPath, offset: OFFSET, length: Number("length", 1) }
    "get" => Get { file: FullPath, offset: OFFSET, length: Number("length", 1) }
    "follow" => Follow { file: FullPath }
    "fsync" => Fsync { file: FullPath }
    "close-file" => CloseFile { file: FullPath }
    "cut" => Cut { file: FullPath, size: Number("size", 0) }
    "append" => Append { file: FullPath, length: Number("length", 1) }
    "flush" => Flush { file: FullPath }
    "reserve" => Reserve { file: FullPath, offset: OFFSET, length: Number("length", 1) }
    "seek-data" => Seek { file: FullPath, offset: OFFSET, hole: Is(false) }
    "seek-hole" => Seek { file: FullPath, offset: OFFSET, hole: Is(true) }
    "list-on" => ListOn { directory: FullPath, lines: Count("lines", 64) }
    "wait-until" => WaitUntil { ms: Number("ms", 0) }
    "join" => Join { ms: Number("ms", 0) }
    "leave" => Leave {}
    "evict" => Evict { pick: Number("pick", 0) }
    "add-server" => AddServer { server: ServerName }
    "remove-server" => RemoveServer { server: ServerName }
    "add-group" => AddGroup {}
    "remove-group" => RemoveGroup { group: Number("group", 2) }
    "gather-slots" => GatherSlots { group: Number("group", 1) }
    "place-group-without" => PlaceGroup { first: ServerName, second: ServerName, group: Number("group", 2) }
    "move-leader" => MoveLeader { server: ServerName, group: Number("group", 1) }
    "drain" => Drain { server: ChunkName, drain: Is(Drain::KeepSpread) }
    "drain-anywhere" => Drain { server: ChunkName, drain: Is(Drain::IgnoreRacks) }
    "cancel-drain" => Drain { server: ChunkName, drain: Is(Drain::Off) }
    "maintain" => Maintain { server: ChunkName, ms: Number("ms", 0) }
    "retire" => Retire { server: ChunkName, force: Switch("force") }
    "rebalance" => Rebalance { percent: Number("percent", 0) }
    "set-repair-rate" => Set { setting: Is(Setting::RepairRate), value: Number("bytes", 0) }
    "set-repair-share" => Set { setting: Is(Setting::RepairShare), value: Number("percent", 0) }
    "set-scrub-rate" => Set { setting: Is(Setting::ScrubRate), value: Number("bytes", 0) }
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
