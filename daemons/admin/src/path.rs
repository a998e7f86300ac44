//! Parses paths and permission bits from the command line.

use clap::builder::{OsStringValueParser, TypedValueParser, ValueParser, ValueParserFactory};
use mooseng_core::export::Export;
use mooseng_core::namespace::{Name, Refusal};
use serde::{Deserialize, Serialize};
use std::ffi::OsString;
use std::fmt;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

/// Marks an argument as a path of the cluster, whatever is mounted on this computer.
pub const CLUSTER_PREFIX: &str = "mooseng:";

/// A path from the root of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NsPath {
    names: Vec<Name>,
    mount: Option<Arc<NamedMount>>,
}

impl NsPath {
    pub fn names(&self) -> &[Name] {
        &self.names
    }

    /// The parent directory and the last component; `None` for the root.
    pub fn split_last(&self) -> Option<(NsPath, Name)> {
        let (last, parent) = self.names.split_last()?;
        Some((Self::new(parent.to_vec()), last.clone()))
    }

    pub fn new(names: Vec<Name>) -> Self {
        Self { names, mount: None }
    }

    pub fn through(self, mount: NamedMount) -> Self {
        Self { mount: Some(Arc::new(mount)), ..self }
    }

    pub fn mount(&self) -> Option<&NamedMount> {
        self.mount.as_deref()
    }

    /// With a slash before and after each name.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.names.iter().fold(b"/".to_vec(), |path, name| [&path, name.as_bytes(), b"/"].concat())
    }

    pub fn join(&self, name: Name) -> Self {
        Self::new([self.names(), &[name]].concat())
    }

    /// The names from the export's directory to this path; `/` stands for the whole export.
    pub fn below(&self, export: Option<&Export>) -> Result<&[Name], String> {
        let (Some(export), [_, ..]) = (export, self.names()) else { return Ok(self.names()) };
        let mut top = export.path.split(|byte| *byte == b'/').filter(|name| !name.is_empty());
        let below = top.try_fold(self.names(), |rest, name| match rest {
            [first, rest @ ..] if first.as_bytes() == name => Some(rest),
            _ => None,
        });
        let top = String::from_utf8_lossy(&export.path);
        below.ok_or_else(|| format!("is outside this credential's export; specify {top} or a path in it"))
    }

    /// All prefixes, from the root's child to the path itself.
    pub fn prefixes(&self) -> impl Iterator<Item = NsPath> {
        (1..=self.names.len()).map(|length| Self::new(self.names[..length].to_vec()))
    }
}

/// Names need not be UTF-8.
impl ValueParserFactory for NsPath {
    type Parser = ValueParser;

    fn value_parser() -> ValueParser {
        OsStringValueParser::new().try_map(|text| Self::from_argument(Path::new(&text))).into()
    }
}

impl FromStr for NsPath {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::from_bytes(text.as_bytes())
    }
}

/// An argument that is a path or numbers.
#[derive(Clone)]
pub enum PathOr<T> {
    Path(NsPath),
    Number(T),
}

impl<T> PathOr<T> {
    pub fn path(&self) -> Option<&NsPath> {
        match self {
            Self::Path(path) => Some(path),
            Self::Number(_) => None,
        }
    }
}

/// Reads a path in the way of one surface.
pub type PathReader = fn(&Path) -> Result<NsPath, String>;

impl PathOr<u16> {
    pub fn parse(text: &str, read_path: PathReader) -> Result<Self, String> {
        text.parse().map(Self::Number).or_else(|_| read_path(Path::new(text)).map(Self::Path))
    }
}

impl FromStr for PathOr<u16> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse(text, NsPath::from_argument)
    }
}

impl NsPath {
    /// Takes a path of the cluster. The command line replaces this parser by one that knows the mounts.
    pub fn from_argument(argument: &Path) -> Result<Self, String> {
        let text = argument.as_os_str().as_bytes();
        Self::from_bytes(text.strip_prefix(CLUSTER_PREFIX.as_bytes()).unwrap_or(text))
    }

    pub fn from_bytes(text: &[u8]) -> Result<Self, String> {
        let Some(rest) = text.strip_prefix(b"/") else {
            return Err("the path must start with `/`".to_owned());
        };
        mooseng_fs::path::names(rest).map(Self::new).map_err(|refusal| match refusal {
            Refusal::NameTooLong => refusal.to_string(),
            _ => "the path must not contain `.` or `..`".to_owned(),
        })
    }
}

impl fmt::Display for NsPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.names.is_empty() {
            return f.write_str("/");
        }
        for name in &self.names {
            write!(f, "/{}", mooseng_core::namespace::path_text(name.as_bytes()))?;
        }
        Ok(())
    }
}

/// Permission bits in octal.
pub fn mode(text: &str) -> Result<u16, String> {
    match u16::from_str_radix(text, 8) {
        Ok(mode) if mode <= 0o7777 => Ok(mode),
        _ => Err("the mode must be octal, from 0 to 7777".to_owned()),
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MountOrigin {
    pub servers: Vec<String>,
    /// An absolute path.
    pub credential: OsString,
    /// The CAs of that credential, which other users cannot read.
    pub authorities: Vec<Vec<u8>>,
    /// The path that `inode` had when it was mounted or exported.
    pub directory: Vec<u8>,
    pub inode: u64,
}

/// The mount through which an argument has named its path.
#[derive(PartialEq, Eq, Debug)]
pub struct NamedMount {
    pub origin: MountOrigin,
    pub point: PathBuf,
    /// An absolute argument, read as a path of a cluster.
    pub other_meaning: Option<NsPath>,
    pub anchors: Vec<Anchor>,
}

/// A directory from which the kernel would look the argument up. Its name there is outdated if another mount has moved it.
#[derive(PartialEq, Eq, Debug)]
pub struct Anchor {
    pub name: &'static str,
    pub path: NsPath,
    pub inode: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_split_into_components() {
        let path: NsPath = "//a/b c/".parse().unwrap();
        assert_eq!(path.to_string(), "/a/b c");
        let (parent, name) = path.split_last().unwrap();
        assert_eq!((parent.to_string().as_str(), name.as_bytes()), ("/a", &b"b c"[..]));
        let prefixes: Vec<String> = path.prefixes().map(|path| path.to_string()).collect();
        assert_eq!(prefixes, ["/a", "/a/b c"]);
        let root: NsPath = "/".parse().unwrap();
        assert_eq!((root.split_last(), root.to_string().as_str()), (None, "/"));
        for bad in ["", "a", "/..", "/a/./b"] {
            assert!(bad.parse::<NsPath>().is_err(), "{bad:?}");
        }
    }

    #[test]
    fn permission_bits_are_octal() {
        assert_eq!(mode("0755"), Ok(0o755));
        assert_eq!(mode("7777"), Ok(0o7777));
        for bad in ["", "8", "10000", "-1", "rwx"] {
            assert!(mode(bad).is_err(), "{bad:?}");
        }
    }
}
