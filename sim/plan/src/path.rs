//! The paths that steps operate on, relative to the root or to a labeled inode. A path is resolved when its
//! step runs. By design, a labeled inode may have been deleted by then.

use mooseng_core::id::InodeId;
use mooseng_core::namespace::Name;
use std::fmt;
use std::str::FromStr;

/// Where a path begins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Base {
    Root,
    /// The inode created by the step with this label, on any client. A step that needs it is skipped if it
    /// has not been created yet.
    Label(u32),
    /// An inode by number. Only traces use it.
    Inode(InodeId),
}

/// `/a/b` is resolved from the root, and `@7/x` from the inode that step `@7` created. `@7` is that inode.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct StepPath {
    pub base: Base,
    pub names: Vec<Name>,
}

impl StepPath {
    pub fn root() -> Self {
        Self { base: Base::Root, names: Vec::new() }
    }

    /// An entry of the root directory. Panics if the name is invalid.
    pub fn in_root(name: &str) -> Self {
        Self::root().join(name)
    }

    /// Appends a name. Panics if it is invalid.
    #[must_use]
    pub fn join(mut self, name: &str) -> Self {
        self.names.push(Name::new(name.to_owned()).expect("the name is valid"));
        self
    }

    pub fn labeled(label: u32) -> Self {
        Self { base: Base::Label(label), names: Vec::new() }
    }

    /// Splits into the parent directory and the last name. `None` if the path is only a base.
    pub fn split(&self) -> Option<(StepPath, &Name)> {
        let (name, parents) = self.names.split_last()?;
        Some((StepPath { base: self.base, names: parents.to_vec() }, name))
    }
}

impl From<InodeId> for StepPath {
    fn from(inode: InodeId) -> Self {
        Self { base: Base::Inode(inode), names: Vec::new() }
    }
}

impl fmt::Display for StepPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.base {
            Base::Root if self.names.is_empty() => f.write_str("/")?,
            Base::Root => {}
            Base::Label(label) => write!(f, "@{label}")?,
            Base::Inode(inode) => write!(f, "{inode:?}")?,
        }
        for name in &self.names {
            f.write_str("/")?;
            for byte in name.as_bytes() {
                match byte {
                    b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'.' | b'_' | b'-' => {
                        write!(f, "{}", char::from(*byte))?;
                    }
                    _ => write!(f, "%{byte:02x}")?,
                }
            }
        }
        Ok(())
    }
}

impl FromStr for StepPath {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (base, path) = text.split_once('/').map_or((text, None), |(base, path)| (base, Some(path)));
        let base = match (base.strip_prefix('@'), path) {
            (Some(label), _) => match label.parse() {
                Ok(label) => Base::Label(label),
                Err(_) => return Err(format!("`{base}` is not a label: labels are `@` and a number")),
            },
            (None, Some(_)) if base.is_empty() => Base::Root,
            _ => return Err(format!("`{text}` is not a path: write `/a/b`, or `@7/b` to start at label @7")),
        };
        let names = path.filter(|path| !path.is_empty()).map_or(Ok(Vec::new()), |path| {
            path.split('/').map(|name| parse_name(name).ok_or(name)).collect::<Result<Vec<Name>, &str>>()
        });
        match names {
            Ok(names) => Ok(Self { base, names }),
            Err(name) => Err(format!(
                "`{name}` in `{text}` is not a name: use letters, digits, `._-`, and `%2f` for any other byte"
            )),
        }
    }
}

fn parse_name(text: &str) -> Option<Name> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut left = text.as_bytes();
    while let Some((byte, rest)) = left.split_first() {
        left = rest;
        match byte {
            b'%' => {
                let digits = std::str::from_utf8(left.get(..2)?).ok()?;
                let plain = digits.bytes().all(|digit| digit.is_ascii_hexdigit());
                bytes.push(u8::from_str_radix(digits, 16).ok().filter(|_| plain)?);
                left = &left[2..];
            }
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'.' | b'_' | b'-' => bytes.push(*byte),
            _ => return None,
        }
    }
    Name::new(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_round_trip_through_text() {
        for text in ["/", "/a", "/a/b.c", "@7", "@7/x", "/%ff%20%2d/-"] {
            let path: StepPath = text.parse().unwrap();
            let again: StepPath = path.to_string().parse().unwrap();
            assert_eq!(path, again, "{text}");
        }
        assert_eq!("@7/x".parse::<StepPath>().unwrap().split().unwrap().0, StepPath::labeled(7));
        assert_eq!(StepPath::root().split(), None);
    }

    #[test]
    fn invalid_paths_give_a_one_line_error() {
        for bad in
            ["", "a", "a/b", "@", "@x", "@-1/a", "//", "/a//b", "/..", "/%2", "/%zz", "/%+1", "/a b", "/ä"]
        {
            let line = bad.parse::<StepPath>().unwrap_err();
            assert!(!line.contains('\n') && line.contains(':'), "{bad}: {line}");
        }
    }
}
