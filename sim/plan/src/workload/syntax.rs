//! The kinds of arguments in a step's line. Each both prints and parses its words.

use super::super::member::NodeName;
use super::super::path::{Base, StepPath};
use bytes::Bytes;
use mooseng_core::class::{FileClass, ParseClassError};
use mooseng_core::history::Retention;
use mooseng_core::namespace::{
    Access, AttrChange, FileLock, HeldRange, InodeFlags, Limit, LockKind, LockOwner, LockRange, Name,
    NewTime, QuotaLimits, Target, XATTR_BYTES_MAX, XattrName,
};
use mooseng_core::time::WallTime;
use mooseng_sim_model::acl;
use std::fmt::Display;
use std::str::FromStr;

const MODE_MAX: u16 = 0o7777;
/// A longer value of an extended attribute is printed as `word*N`, if it repeats a word of at most this length.
const WORD_BYTES_MAX: usize = 16;

/// The text of an argument of type `T`.
pub(super) trait Syntax<T> {
    /// Can this syntax express the value?
    fn fits(&self, _value: &T) -> bool {
        true
    }

    /// Appends the argument's words, each after a space.
    fn write(&self, value: &T, line: &mut String);

    fn read(&self, words: &mut Words<'_>) -> Result<T, String>;
}

/// The words of a step that have not been read yet.
pub(super) struct Words<'a> {
    pub(super) verb: &'a str,
    pub(super) left: Vec<&'a str>,
    /// The name that [`Parent`] split off for [`Last`].
    pub(super) name: Option<Name>,
}

impl<'a> Words<'a> {
    fn next(&mut self, what: &str) -> Result<&'a str, String> {
        if self.left.is_empty() {
            return Err(format!("`{}` needs {what}", self.verb));
        }
        Ok(self.left.remove(0))
    }

    /// Removes the word `key=value` and returns the value.
    pub(super) fn take(&mut self, key: &str) -> Option<&'a str> {
        let value = |word: &'a str| word.strip_prefix(key)?.strip_prefix('=');
        let at = self.left.iter().position(|word| value(word).is_some())?;
        value(self.left.remove(at))
    }

    fn digits<T>(&mut self, key: &str, read: impl Fn(&str) -> Option<T>) -> Result<Option<T>, String> {
        let Some(digits) = self.take(key) else { return Ok(None) };
        match read(digits).filter(|_| !digits.starts_with('+')) {
            Some(value) => Ok(Some(value)),
            None => Err(format!("`{key}={digits}`: `{key}` needs a number in its valid range")),
        }
    }

    fn number<T: FromStr>(&mut self, key: &str) -> Result<Option<T>, String> {
        self.digits(key, |digits| digits.parse().ok())
    }

    fn octal(&mut self, key: &str) -> Result<Option<u16>, String> {
        self.digits(key, |digits| u16::from_str_radix(digits, 8).ok().filter(|mode| *mode <= MODE_MAX))
    }

    fn time(&mut self, key: &str) -> Result<Option<NewTime>, String> {
        self.digits(key, |digits| match digits {
            "now" => Some(NewTime::Now),
            nanos => nanos.parse().ok().map(|nanos| NewTime::At(WallTime(nanos))),
        })
    }
}

fn push(line: &mut String, word: impl Display) {
    *line += &format!(" {word}");
}

/// Appends `key=value`, if there is a value.
fn push_value(line: &mut String, key: &str, value: Option<impl Display>) {
    line.extend(value.map(|value| format!(" {key}={value}")));
}

/// A value that the verb implies.
pub(super) struct Is<T>(pub(super) T);

impl<T: PartialEq + Copy> Syntax<T> for Is<T> {
    fn fits(&self, value: &T) -> bool {
        *value == self.0
    }

    fn write(&self, _: &T, _: &mut String) {}

    fn read(&self, _: &mut Words<'_>) -> Result<T, String> {
        Ok(self.0)
    }
}

/// A number that is not printed, and is 0 in a plan.
pub(super) struct Hidden;

impl Syntax<u32> for Hidden {
    fn write(&self, _: &u32, _: &mut String) {}

    fn read(&self, _: &mut Words<'_>) -> Result<u32, String> {
        Ok(0)
    }
}

/// `/a/b` or `@7/b`.
pub(super) struct FullPath;

impl Syntax<StepPath> for FullPath {
    fn write(&self, path: &StepPath, line: &mut String) {
        push(line, path);
    }

    fn read(&self, words: &mut Words<'_>) -> Result<StepPath, String> {
        words.next("a path, such as `/a/b`")?.parse()
    }
}

/// A path without its last name. [`Last`] must follow.
pub(super) struct Parent;

impl Syntax<StepPath> for Parent {
    fn write(&self, path: &StepPath, line: &mut String) {
        push(line, path.to_string().trim_end_matches('/'));
    }

    fn read(&self, words: &mut Words<'_>) -> Result<StepPath, String> {
        let mut path = FullPath.read(words)?;
        words.name = path.names.pop();
        match words.name {
            Some(_) => Ok(path),
            None => Err(format!("`{}` needs a name in a directory, such as `{path}/x`", words.verb)),
        }
    }
}

/// The last name of a path.
pub(super) struct Last;

impl Syntax<Name> for Last {
    fn write(&self, name: &Name, line: &mut String) {
        *line += &StepPath { base: Base::Root, names: vec![name.clone()] }.to_string();
    }

    fn read(&self, words: &mut Words<'_>) -> Result<Name, String> {
        Ok(words.name.take().expect("`Parent` comes first"))
    }
}

/// `key=12`, with a default.
pub(super) struct Number<T>(pub(super) &'static str, pub(super) T);

impl<T: FromStr + Display + Copy> Syntax<T> for Number<T> {
    fn write(&self, value: &T, line: &mut String) {
        push_value(line, self.0, Some(value));
    }

    fn read(&self, words: &mut Words<'_>) -> Result<T, String> {
        Ok(words.number(self.0)?.unwrap_or(self.1))
    }
}

/// Like [`Number`], but never 0.
pub(super) struct Count(pub(super) &'static str, pub(super) u32);

impl Syntax<u32> for Count {
    fn write(&self, value: &u32, line: &mut String) {
        push_value(line, self.0, Some(value));
    }

    fn read(&self, words: &mut Words<'_>) -> Result<u32, String> {
        match words.number(self.0)?.unwrap_or(self.1) {
            0 => Err(format!("`{}=0`: ask for at least one", self.0)),
            count => Ok(count),
        }
    }
}

/// `soft-bytes=1 bytes=2 soft-inodes=3 inodes=4 grace=5`. Each is optional.
pub(super) struct Limits;

impl Syntax<QuotaLimits> for Limits {
    fn write(&self, limits: &QuotaLimits, line: &mut String) {
        for (key, limit) in [("bytes", limits.bytes), ("inodes", limits.inodes)] {
            push_value(line, &format!("soft-{key}"), limit.soft);
            push_value(line, key, limit.hard);
        }
        push_value(line, "grace", Some(limits.grace_seconds).filter(|seconds| *seconds > 0));
    }

    fn read(&self, words: &mut Words<'_>) -> Result<QuotaLimits, String> {
        Ok(QuotaLimits {
            bytes: Limit { soft: words.number("soft-bytes")?, hard: words.number("bytes")? },
            inodes: Limit { soft: words.number("soft-inodes")?, hard: words.number("inodes")? },
            grace_seconds: words.number("grace")?.unwrap_or(0),
        })
    }
}

/// `key=1` for true. `key=0` or no word for false.
pub(super) struct Switch(pub(super) &'static str);

impl Syntax<bool> for Switch {
    fn write(&self, value: &bool, line: &mut String) {
        push_value(line, self.0, value.then_some(1));
    }

    fn read(&self, words: &mut Words<'_>) -> Result<bool, String> {
        match words.take(self.0) {
            None | Some("0") => Ok(false),
            Some("1") => Ok(true),
            Some(other) => Err(format!("`{}={other}`: write 0 or 1", self.0)),
        }
    }
}

/// `mode=700`, omitted if it equals the default.
pub(super) struct OctalMode(pub(super) u16);

impl Syntax<u16> for OctalMode {
    fn write(&self, mode: &u16, line: &mut String) {
        push_value(line, "mode", (*mode != self.0).then(|| format!("{mode:o}")));
    }

    fn read(&self, words: &mut Words<'_>) -> Result<u16, String> {
        Ok(words.octal("mode")?.unwrap_or(self.0))
    }
}

/// `umasked=22`, omitted if it is 0.
pub(super) struct Umasked;

impl Syntax<u16> for Umasked {
    fn write(&self, bits: &u16, line: &mut String) {
        push_value(line, "umasked", (*bits != 0).then(|| format!("{bits:o}")));
    }

    fn read(&self, words: &mut Words<'_>) -> Result<u16, String> {
        Ok(words.octal("umasked")?.unwrap_or(0))
    }
}

/// `bits=5`: a sum of single bits.
pub(super) struct Bits;

impl Syntax<Access> for Bits {
    fn write(&self, access: &Access, line: &mut String) {
        push_value(line, "bits", Some(access.bits()));
    }

    fn read(&self, words: &mut Words<'_>) -> Result<Access, String> {
        let access = Access::new(words.number("bits")?.unwrap_or(0));
        Ok(access.ok_or("`bits`: must be a sum of 4 (read), 2 (write), 1 (execute)")?)
    }
}

impl Syntax<InodeFlags> for Bits {
    fn write(&self, flags: &InodeFlags, line: &mut String) {
        push_value(line, "bits", Some(flags.bits()));
    }

    fn read(&self, words: &mut Words<'_>) -> Result<InodeFlags, String> {
        let flags = InodeFlags::new(words.number("bits")?.unwrap_or(0));
        Ok(flags.ok_or("`bits`: must be a sum of 1 (immutable) and 2 (append-only)")?)
    }
}

/// `meta-4`.
pub(super) struct ServerName;

impl Syntax<u32> for ServerName {
    fn write(&self, server: &u32, line: &mut String) {
        push(line, NodeName::Server(*server));
    }

    fn read(&self, words: &mut Words<'_>) -> Result<u32, String> {
        match words.next("a metadata server, such as `meta-4`")?.parse()? {
            NodeName::Server(number) => Ok(number),
            other => Err(format!("`{other}` is not a metadata server: write `meta-4`")),
        }
    }
}

/// A chunk server, such as `chunk-4`.
pub(super) struct ChunkName;

impl Syntax<u32> for ChunkName {
    fn write(&self, server: &u32, line: &mut String) {
        push(line, NodeName::Chunk(*server));
    }

    fn read(&self, words: &mut Words<'_>) -> Result<u32, String> {
        match words.next("a chunk server, such as `chunk-4`")?.parse()? {
            NodeName::Chunk(number) => Ok(number),
            other => Err(format!("`{other}` is not a chunk server: write `chunk-4`")),
        }
    }
}

/// One word, whose form depends on the type.
pub(super) struct Word;

impl Syntax<Target> for Word {
    fn write(&self, target: &Target, line: &mut String) {
        push(line, String::from_utf8_lossy(target.as_bytes()));
    }

    fn read(&self, words: &mut Words<'_>) -> Result<Target, String> {
        Target::new(words.next("a target, such as `../b`")?.to_owned())
            .map_err(|why| format!("`symlink`: {why}"))
    }
}

impl Syntax<FileClass> for Word {
    fn write(&self, class: &FileClass, line: &mut String) {
        push(line, class);
    }

    fn read(&self, words: &mut Words<'_>) -> Result<FileClass, String> {
        words
            .next("a storage class, such as `copies=2`")?
            .parse()
            .map_err(|why: ParseClassError| why.to_string())
    }
}

impl Syntax<Retention> for Word {
    fn write(&self, retention: &Retention, line: &mut String) {
        push(line, retention.0);
    }

    fn read(&self, words: &mut Words<'_>) -> Result<Retention, String> {
        let word = words.next("a retention in seconds")?;
        word.parse().map(Retention).map_err(|_| format!("`{word}` is not a number of seconds"))
    }
}

impl Syntax<XattrName> for Word {
    fn write(&self, name: &XattrName, line: &mut String) {
        push(line, String::from_utf8_lossy(name.as_bytes()));
    }

    fn read(&self, words: &mut Words<'_>) -> Result<XattrName, String> {
        let name = words.next("the name of an attribute, such as `user.a`")?;
        XattrName::new(name.to_owned()).map_err(|why| format!("`{name}` is not an attribute name: {why}"))
    }
}

/// The value of an extended attribute. `ab*5` is short for `ababa`, and `u::6,g::4,o::0` is an ACL.
impl Syntax<Bytes> for Word {
    fn write(&self, value: &Bytes, line: &mut String) {
        if let Some(text) = acl::print(value) {
            return push(line, text);
        }
        let repeats = |bytes: &usize| value.len() > WORD_BYTES_MAX && value.starts_with(&value[*bytes..]);
        match (1..=WORD_BYTES_MAX).find(repeats) {
            Some(bytes) => {
                push(line, format!("{}*{}", String::from_utf8_lossy(&value[..bytes]), value.len()))
            }
            None => push(line, String::from_utf8_lossy(value)),
        }
    }

    fn read(&self, words: &mut Words<'_>) -> Result<Bytes, String> {
        let text = words.next("a value")?;
        let Some((word, bytes)) = text.rsplit_once('*').filter(|(word, _)| !word.is_empty()) else {
            return Ok(acl::parse(text).unwrap_or_else(|| text.to_owned().into()));
        };
        match bytes.parse() {
            Ok(bytes @ 1..=XATTR_BYTES_MAX) => Ok(word.bytes().cycle().take(bytes).collect()),
            _ => Err(format!("`{text}`: write a length from 1 to {XATTR_BYTES_MAX} after `*`")),
        }
    }
}

/// `mode=600 uid=7 mtime=now`: only the attributes that change.
pub(super) struct Attributes;

impl Syntax<AttrChange> for Attributes {
    fn write(&self, change: &AttrChange, line: &mut String) {
        let time = |time: NewTime| match time {
            NewTime::At(time) => time.0.to_string(),
            NewTime::Now => "now".to_owned(),
        };
        push_value(line, "mode", change.mode.map(|mode| format!("{mode:o}")));
        push_value(line, "uid", change.uid);
        push_value(line, "gid", change.gid);
        push_value(line, "size", change.size);
        push_value(line, "atime", change.atime.map(time));
        push_value(line, "mtime", change.mtime.map(time));
        Switch("handle").write(&change.by_handle, line);
    }

    fn read(&self, words: &mut Words<'_>) -> Result<AttrChange, String> {
        Ok(AttrChange {
            mode: words.octal("mode")?,
            uid: words.number("uid")?,
            gid: words.number("gid")?,
            size: words.number("size")?,
            atime: words.time("atime")?,
            mtime: words.time("mtime")?,
            by_handle: Switch("handle").read(words)?,
        })
    }
}

/// `flock=1` or `fcntl=1`.
pub(super) struct Owner;

impl Syntax<LockOwner> for Owner {
    fn write(&self, owner: &LockOwner, line: &mut String) {
        push_value(line, if owner.kind == LockKind::Flock { "flock" } else { "fcntl" }, Some(owner.number));
    }

    fn read(&self, words: &mut Words<'_>) -> Result<LockOwner, String> {
        match (words.number("flock")?, words.number("fcntl")?) {
            (Some(number), None) => Ok(LockOwner { kind: LockKind::Flock, number }),
            (None, number) => Ok(LockOwner { kind: LockKind::Fcntl, number: number.unwrap_or(1) }),
            _ => Err("set either `flock` or `fcntl`, not both".to_owned()),
        }
    }
}

/// `first=0 last=9`, omitted for the whole file.
pub(super) struct Range;

impl Syntax<LockRange> for Range {
    fn write(&self, range: &LockRange, line: &mut String) {
        if *range != LockRange::ALL {
            push(line, format!("first={} last={}", range.first(), range.last()));
        }
    }

    fn read(&self, words: &mut Words<'_>) -> Result<LockRange, String> {
        let (first, last) = (words.number("first")?.unwrap_or(0), words.number("last")?.unwrap_or(u64::MAX));
        Ok(LockRange::new(first, last).ok_or("`last`: must not be less than `first`")?)
    }
}

/// An owner, a range, and `exclusive=1` unless the lock is shared.
pub(super) struct LockSyntax;

impl Syntax<FileLock> for LockSyntax {
    fn write(&self, lock: &FileLock, line: &mut String) {
        Owner.write(&lock.owner, line);
        Range.write(&lock.held.range, line);
        Switch("exclusive").write(&lock.held.exclusive, line);
    }

    fn read(&self, words: &mut Words<'_>) -> Result<FileLock, String> {
        let (owner, range) = (Owner.read(words)?, Range.read(words)?);
        Ok(FileLock { owner, held: HeldRange { range, exclusive: Switch("exclusive").read(words)?, pid: 0 } })
    }
}
