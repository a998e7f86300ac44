//! A script language for tests. Each line is an operation on paths or an assertion.
//!
//! ```text
//!   mkdir /a                      create /a/f                unlink /a/f          rmdir /a
//!   rename /a /b [keep|exchange]  link /a/f /g               chmod /a 700         truncate /f 10
//!   symlink /a/s ../b             mknod /a/n fifo            mknod /a/n char 259 chown /f 5:6 [mode]
//!   touch /f [7|now] [handle]     write /f 10                truncate, through an open file
//!   chattr /f 1                   1: immutable, 2: append-only
//!   setfacl [-d] /f u::6,g::4,o::0
//!   quota /a bytes=9 inodes=2     du /a 3 1 30               the expected files, directories and bytes
//!   rmdir /a => NotEmpty          the expected refusal
//!   as 5:6,7 rmdir /a             as user 5 with groups 6 and 7; root otherwise
//!   lookup /a/f                   access /a/f 4              read /a
//!   readlink /a/s ../b            the expected target
//!   parent /a/b /a                the expected parent
//!   open /f                       fstat links=0              flink /g, fparent (on the open inode); collect
//!   stat /a links=3 mtime=7       times are line numbers
//!   list /a f g                   the names in it, sorted
//!   same /f /g                    two names of one inode
//! ```

use super::Shard;
use crate::StateConfig;
use crate::query::query;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{
    Access, AclKind, Answer, Attr, AttrChange, Caller, FileKind, InodeFlags, Name, NewTime, Op, Outcome,
    Query, Refusal, RenameMode, Target, Totals, XattrMode,
};
use mooseng_core::time::WallTime;

pub(super) fn run(script: &str) {
    run_with(StateConfig::default(), script);
}

pub(super) fn run_with(config: StateConfig, script: &str) -> Shard {
    let mut shard = Shard::new(config);
    for (index, line) in script.lines().map(str::trim).enumerate() {
        if !line.is_empty() {
            step(&mut shard, index as i64, line);
        }
    }
    shard
}

fn step(shard: &mut Shard, time: i64, line: &str) {
    let (request, expected) =
        line.split_once(" => ").map_or((line, None), |(request, expected)| (request, Some(expected)));
    let mut words: Vec<&str> = request.split_whitespace().collect();
    let mut caller = Caller::ROOT;
    if words[0] == "as" {
        caller = parse_caller(words[1]);
        words.drain(..2);
    }
    let actual = match words[..] {
        ["collect"] => {
            shard.collect();
            Ok(())
        }
        ["open", path] => walk(shard, path).map(|attr| shard.opened = Some(attr.inode)),
        ["fstat", ref expected @ ..] => {
            let inode = shard.opened.unwrap();
            attr_of(query(&shard.state, &caller, &Query::GetAttr { inode }))
                .map(|attr| compare(line, &attr, expected))
        }
        ["flink", path] => resolve(shard, path).and_then(|(parent, name)| {
            let inode = shard.opened.unwrap();
            shard.run_as(&caller, time, Op::Link { inode, parent, name }).map(drop)
        }),
        ["lookup", path] => resolve(shard, path)
            .and_then(|(parent, name)| query(&shard.state, &caller, &Query::Lookup { parent, name }))
            .map(drop),
        ["access", path, bits] => walk(shard, path).and_then(|attr| {
            let access = Access::new(bits.parse().unwrap()).unwrap();
            query(&shard.state, &caller, &Query::Access { inode: attr.inode, access }).map(drop)
        }),
        ["read", path] => walk(shard, path).and_then(|attr| {
            let listing = Query::ReadDir { directory: attr.inode, cookie: 0, limit: 9 };
            query(&shard.state, &caller, &listing).map(drop)
        }),
        ["readlink", path, ref expected @ ..] => walk(shard, path).and_then(|attr| {
            let target = query(&shard.state, &caller, &Query::ReadLink { inode: attr.inode })?;
            let expected = Target::new(expected[0].as_bytes().to_vec()).unwrap();
            assert_eq!(target, Answer::Target(expected), "line {time}: {line}");
            Ok(())
        }),
        ["parent", path, above] => walk(shard, path).and_then(|attr| {
            let parent = query(&shard.state, &caller, &Query::Parent { directory: attr.inode })?;
            assert_eq!(parent, Answer::Parent(walk(shard, above)?.inode), "line {time}: {line}");
            Ok(())
        }),
        ["fparent"] => {
            let directory = shard.opened.unwrap();
            query(&shard.state, &caller, &Query::Parent { directory }).map(drop)
        }
        ["stat", path, ref expected @ ..] => walk(shard, path).map(|attr| compare(line, &attr, expected)),
        ["list", path, ref expected @ ..] => {
            assert_eq!(names(shard, path), expected, "line {time}: {line}");
            Ok(())
        }
        ["du", path, ref expected @ ..] => walk(shard, path).map(|attr| {
            let Totals { files, directories, bytes } = shard.state.totals(attr.inode);
            assert_eq!(format!("{files} {directories} {bytes}"), expected.join(" "), "line {time}: {line}");
        }),
        ["same", one, other] => {
            let of = |path| walk(shard, path).map(|attr| attr.inode);
            assert_eq!(of(one), of(other), "line {time}: {line}");
            of(one).map(drop)
        }
        _ => op(shard, &caller, &words).and_then(|op| shard.run_as(&caller, time, op).map(drop)),
    };
    let actual = actual.err().map(|refusal| format!("{refusal:?}"));
    assert_eq!(actual.as_deref(), expected, "line {time}: {line}");
}

/// Parses `uid:gid,group,...`. A bare `5` means uid 5 and gid 5.
fn parse_caller(word: &str) -> Caller {
    let (uid, groups) = word.split_once(':').unwrap_or((word, word));
    let mut groups = groups.split(',').map(|group| group.parse().unwrap());
    Caller { uid: uid.parse().unwrap(), gid: groups.next().unwrap(), groups: groups.collect() }
}

#[expect(clippy::too_many_lines, reason = "one arm per operation")]
fn op(shard: &Shard, caller: &Caller, words: &[&str]) -> Result<Op, Refusal> {
    let (uid, gid) = if caller.is_root() { (7, 8) } else { (caller.uid, caller.gid) };
    let set = |path: &str, change| walk(shard, path).map(|attr| Op::SetAttr { inode: attr.inode, change });
    let resolve = |path: &str| resolve(shard, path);
    let inode = |path: &str| walk(shard, path).map(|attr| attr.inode);
    Ok(match words {
        ["mkdir", path] => {
            let (parent, name) = resolve(path)?;
            Op::Mkdir { parent, name, mode: 0o755, umasked: 0, uid, gid }
        }
        ["create", path, mode @ ..] => {
            let (parent, name) = resolve(path)?;
            let mode = mode.first().map_or(0o644, |mode| u16::from_str_radix(mode, 8).unwrap());
            Op::Create { parent, name, mode, umasked: 0, uid, gid }
        }
        ["create-for", path, owner] => {
            let (parent, name) = resolve(path)?;
            let Caller { uid, gid, .. } = parse_caller(owner);
            Op::Create { parent, name, mode: 0o644, umasked: 0, uid, gid }
        }
        ["symlink", path, target] => {
            let (parent, name) = resolve(path)?;
            Op::Symlink { parent, name, target: Target::new(target.as_bytes().to_vec())?, uid, gid }
        }
        ["mknod", path, kind, rdev @ ..] => {
            let (parent, name) = resolve(path)?;
            let kind = match *kind {
                "fifo" => FileKind::Fifo,
                "socket" => FileKind::Socket,
                "char" => FileKind::CharDevice,
                "directory" => FileKind::Directory,
                _ => FileKind::BlockDevice,
            };
            let rdev = rdev.first().map_or(0, |rdev| rdev.parse().unwrap());
            Op::Mknod { parent, name, kind, mode: 0o644, umasked: 0, rdev, uid, gid }
        }
        ["chown", path, owner, mode @ ..] => {
            let (uid, gid) = owner.split_once(':').unwrap();
            let (uid, gid) = (uid.parse().ok(), gid.parse().ok());
            let mode = mode.first().map(|mode| u16::from_str_radix(mode, 8).unwrap());
            set(path, AttrChange { uid, gid, mode, ..Default::default() })?
        }
        ["touch", path, time, handle @ ..] => {
            let time = time.parse().map_or(NewTime::Now, |time| NewTime::At(WallTime(time)));
            let (atime, mtime) = (Some(time), Some(time));
            set(path, AttrChange { atime, mtime, by_handle: !handle.is_empty(), ..Default::default() })?
        }
        ["write", path, size] => {
            let size = Some(size.parse().unwrap());
            set(path, AttrChange { size, by_handle: true, ..Default::default() })?
        }
        ["unlink", path] => {
            let (parent, name) = resolve(path)?;
            Op::Unlink { parent, name, expected: None }
        }
        ["rmdir", path] => {
            let (parent, name) = resolve(path)?;
            Op::Rmdir { parent, name }
        }
        ["rename", source, target, mode @ ..] => {
            let (source_parent, source_name) = resolve(source)?;
            let (target_parent, target_name) = resolve(target)?;
            let mode = match mode {
                [] => RenameMode::Replace,
                ["whiteout"] => RenameMode::Whiteout,
                ["keep"] => RenameMode::Keep,
                ["exchange"] => RenameMode::Exchange,
                _ => panic!("no such mode: {mode:?}"),
            };
            Op::Rename { source_parent, source_name, target_parent, target_name, mode, expected: None }
        }
        ["link", path, to] => {
            let (parent, name) = resolve(to)?;
            Op::Link { inode: inode(path)?, parent, name }
        }
        ["quota", path, words @ ..] => {
            Op::SetQuota { directory: inode(path)?, limits: super::quota::limits(words) }
        }
        ["chattr", path, bits] => {
            Op::SetFlags { inode: inode(path)?, flags: InodeFlags::new(bits.parse().unwrap()).unwrap() }
        }
        ["setfacl", default @ .., path, entries] => {
            let name = if default.is_empty() { AclKind::Access } else { AclKind::Default }.into();
            Op::SetXattr {
                inode: inode(path)?,
                name,
                value: super::acl::value(entries),
                mode: XattrMode::Set,
            }
        }
        ["chmod", path, mode] => {
            let mode = u16::from_str_radix(mode, 8).unwrap();
            Op::SetAttr { inode: inode(path)?, change: AttrChange { mode: Some(mode), ..Default::default() } }
        }
        ["truncate", path, size] => {
            let size = Some(size.parse().unwrap());
            Op::SetAttr { inode: inode(path)?, change: AttrChange { size, ..Default::default() } }
        }
        _ => panic!("unknown script command: {words:?}"),
    })
}

/// Returns a path's parent directory and last component.
pub(super) fn resolve(shard: &Shard, path: &str) -> Result<(InodeId, Name), Refusal> {
    let (directory, name) = path.rsplit_once('/').unwrap();
    Ok((walk(shard, directory)?.inode, Name::new(name.as_bytes().to_vec())?))
}

fn attr_of(outcome: Outcome) -> Result<Attr, Refusal> {
    outcome.map(|answer| match answer {
        Answer::Attr(attr) => attr,
        other => panic!("expected attributes, not {other:?}"),
    })
}

pub(super) fn walk(shard: &Shard, path: &str) -> Result<Attr, Refusal> {
    let root = attr_of(query(&shard.state, &Caller::ROOT, &Query::GetAttr { inode: InodeId::ROOT }))?;
    path.split('/').filter(|name| !name.is_empty()).try_fold(root, |at, name| {
        let name = Name::new(name.as_bytes().to_vec())?;
        attr_of(query(&shard.state, &Caller::ROOT, &Query::Lookup { parent: at.inode, name }))
    })
}

fn compare(line: &str, attr: &Attr, expected: &[&str]) {
    for (key, value) in expected.iter().filter_map(|word| word.split_once('=')) {
        let actual = match key {
            "links" => attr.links.to_string(),
            "size" => attr.size.to_string(),
            "mode" => format!("{:o}", attr.mode),
            "version" => attr.version.to_string(),
            "atime" => attr.atime.0.to_string(),
            "mtime" => attr.mtime.0.to_string(),
            "ctime" => attr.ctime.0.to_string(),
            "uid" => attr.uid.to_string(),
            "gid" => attr.gid.to_string(),
            "rdev" => attr.rdev.to_string(),
            "kind" if attr.kind == FileKind::Regular => "file".into(),
            "kind" => format!("{:?}", attr.kind).to_lowercase(),
            _ => panic!("expected no such attribute: {key}"),
        };
        assert_eq!(actual, value, "{key} in: {line}");
    }
}

/// The names in a directory, sorted, listed two at a time.
pub(super) fn names(shard: &Shard, path: &str) -> Vec<String> {
    let directory = walk(shard, path).unwrap().inode;
    let (mut names, mut cookie) = (Vec::new(), 0);
    loop {
        let page = query(&shard.state, &Caller::ROOT, &Query::ReadDir { directory, cookie, limit: 2 });
        let Ok(Answer::Entries { entries, end }) = page else {
            panic!("expected a page of {path}: {page:?}")
        };
        assert!(entries.len() == 2 || end, "only the last page is short");
        for entry in entries.owned() {
            assert!(entry.cookie > cookie, "cookies ascend");
            cookie = entry.cookie;
            names.push(String::from_utf8(entry.name.as_bytes().to_vec()).unwrap());
        }
        if end {
            names.sort();
            return names;
        }
    }
}
