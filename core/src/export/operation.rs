//! The operations that an export can deny. Their names follow `disable=` of MooseFS's `mfsexports.cfg`.

use std::fmt;

/// The value of each is its bit in the log and in images, so new ones go to the end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, strum::VariantArray)]
pub enum Operation {
    Create,
    Mkdir,
    Symlink,
    Link,
    Mkfifo,
    Mksock,
    Mkdev,
    Unlink,
    Rmdir,
    Rename,
    Move,
    Readdir,
    Read,
    Write,
    Truncate,
    Chmod,
    Chown,
    Setxattr,
    Setfacl,
    Setclass,
    Setflags,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Operations(u32);

impl Operation {
    pub const ALL: [Self; 21] = *<Self as strum::VariantArray>::VARIANTS.as_array().expect("there are 21");

    /// Its name in `deny=`.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

impl Operations {
    /// `None` if a bit belongs to no operation.
    pub fn new(bits: u32) -> Option<Self> {
        (bits >> Operation::ALL.len() == 0).then_some(Self(bits))
    }

    pub fn bits(self) -> u32 {
        self.0
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub fn contains(self, operation: Operation) -> bool {
        self.0 & (1 << operation as u32) != 0
    }

    pub fn iter(self) -> impl Iterator<Item = Operation> {
        Operation::ALL.into_iter().filter(move |operation| self.contains(*operation))
    }
}

impl FromIterator<Operation> for Operations {
    fn from_iter<I: IntoIterator<Item = Operation>>(operations: I) -> Self {
        Self(operations.into_iter().fold(0, |bits, operation| bits | (1 << operation as u32)))
    }
}

/// As the value of `deny=`.
impl fmt::Display for Operations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.iter().map(Operation::name).collect::<Vec<_>>().join(":"))
    }
}
