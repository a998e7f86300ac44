//! Caller credentials and access modes for permission checks.

/// Max supplementary groups per caller.
pub const CALLER_GROUPS_MAX: usize = 1_024;

/// The credentials of a request.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Caller {
    pub uid: u32,
    pub gid: u32,
    /// Supplementary groups, in no order; at most [`CALLER_GROUPS_MAX`]. Empty if the client has not looked them up:
    /// an ACL then limits the others to its weakest group entry. A user without any lists `gid`.
    pub groups: Vec<u32>,
}

impl Caller {
    /// The superuser.
    pub const ROOT: Caller = Caller { uid: 0, gid: 0, groups: Vec::new() };

    pub fn is_root(&self) -> bool {
        self.uid == 0
    }

    /// Is it root, and no user whose request runs as root because of a capability? That one keeps its groups.
    pub fn is_root_itself(&self) -> bool {
        self.is_root() && self.groups.is_empty()
    }

    pub fn in_group(&self, gid: u32) -> bool {
        self.gid == gid || self.groups.contains(&gid)
    }
}

/// The set-uid and set-gid mode bits.
pub const SET_UID: u16 = 0o4000;
pub const SET_GID: u16 = 0o2000;
const GROUP_EXECUTE: u16 = 0o0010;

/// Clears the set-id bits, as an unprivileged write must. Set-gid without group execute has another meaning,
/// and is preserved.
pub fn without_set_id(mode: u16) -> u16 {
    let group = if mode & GROUP_EXECUTE != 0 { SET_GID } else { 0 };
    mode & !(SET_UID | group)
}

/// Requested access to an inode: the three bits of access(2).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Access(u8);

impl Access {
    pub const EXECUTE: Access = Access(1);
    pub const WRITE: Access = Access(2);
    pub const READ: Access = Access(4);

    /// Returns `None` if any other bit is set.
    pub fn new(bits: u8) -> Option<Self> {
        (bits <= 7).then_some(Self(bits))
    }

    pub fn bits(self) -> u8 {
        self.0
    }

    pub fn and(self, other: Access) -> Self {
        Self(self.0 | other.0)
    }

    pub fn contains(self, other: Access) -> bool {
        self.0 & other.0 == other.0
    }
}
