//! Exports: the directory that a mount may use, and how its user IDs are rewritten.

mod confine;
mod operation;

pub use operation::{Operation, Operations};

use crate::class::Classes;
use crate::id::InodeId;
use crate::identity::{Principal, Role};
use crate::namespace::{Caller, Refusal};
use bytes::Bytes;
use std::fmt;

/// The user and group that squashed IDs become by default.
pub const ANONYMOUS_ID: u32 = 65_534;
/// Max length of an export's path.
pub const PATH_BYTES_MAX: usize = 4_096;
/// Max storage classes that an export names.
pub const GRANTED_CLASSES_MAX: usize = 32;

/// Which user and group IDs of a mount are replaced.
#[derive(Clone, Copy, PartialEq, Eq, Debug, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum Squash {
    None,
    /// ID 0.
    Root,
    All,
}

/// What a mount may do in its export.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ExportRule {
    pub writable: bool,
    pub squash: Squash,
    /// The IDs that replace squashed ones.
    pub uid: u32,
    pub gid: u32,
    pub denied: Operations,
    /// The mount may read the trash and snapshots.
    pub history: bool,
    /// The audit log gets the opens that reach a metadata server.
    pub audit: bool,
    /// The mount's root may set quotas strictly below the export's directory.
    pub quotas: bool,
}

/// A directory that one principal may mount. It never changes: another rule needs another principal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Export {
    /// `mount/NAME.SUFFIX`. The suffix is random, so a certificate is valid for one grant only.
    pub principal: Principal,
    pub root: InodeId,
    /// The path of `root` at the time of the grant.
    pub path: Bytes,
    pub rule: ExportRule,
    /// The storage classes that its mount may choose. Each is [canonical](crate::class::Classes::canonical).
    pub classes: Vec<String>,
    /// The broker that may obtain certificates of `principal`.
    pub broker: Option<Principal>,
}

crate::fields!(enum Squash { 1 => None, 2 => Root, 3 => All, });
crate::fields!(struct ExportRule { writable, squash, uid, gid, denied, history, audit, quotas });
crate::fields!(struct Export { principal, root, path, rule, classes, broker } where Export::is_valid);

impl Export {
    fn is_valid(&self) -> bool {
        self.principal.role() == Role::Mount
            && self.path.len() <= PATH_BYTES_MAX
            && self.classes.len() <= GRANTED_CLASSES_MAX
            && self.classes.iter().all(|class| Classes::canonical(class).is_ok())
            && self.broker.as_ref().is_none_or(|broker| broker.role() == Role::Broker)
    }

    /// The name under which it was granted.
    pub fn name(&self) -> &str {
        let name = self.principal.name();
        name.rsplit_once('.').map_or(name, |(name, _suffix)| name)
    }

    /// The rule, the classes and the broker, as `mooseng export create` takes them.
    pub fn options(&self) -> String {
        let mut options = self.rule.to_string();
        if !self.classes.is_empty() {
            options += &format!(" classes={}", self.classes.join(":"));
        }
        if let Some(broker) = &self.broker {
            options += &format!(" --broker {}", broker.name());
        }
        options
    }

    /// May its mount read every file of the cluster? Then it needs no tags for files.
    pub fn shows_everything(&self) -> bool {
        self.root == InodeId::ROOT && self.rule.squash == Squash::None
    }
}

impl Default for ExportRule {
    fn default() -> Self {
        Self {
            writable: false,
            squash: Squash::Root,
            uid: ANONYMOUS_ID,
            gid: ANONYMOUS_ID,
            denied: Operations::default(),
            history: false,
            audit: false,
            quotas: false,
        }
    }
}

impl ExportRule {
    /// Fails if the rule denies one of these operations.
    pub fn permit(&self, operations: Operations) -> Result<(), Refusal> {
        if self.denied.bits() & operations.bits() == 0 { Ok(()) } else { Err(Refusal::NotPermitted) }
    }

    pub fn squash_uid(&self, uid: u32) -> u32 {
        if self.replaces(uid) { self.uid } else { uid }
    }

    pub fn squash_gid(&self, gid: u32) -> u32 {
        if self.replaces(gid) { self.gid } else { gid }
    }

    /// The credentials with which a request of `caller` runs.
    pub fn squash_caller(&self, caller: &Caller) -> Caller {
        let is_kept = |gid: &u32| !self.replaces(*gid);
        let mut groups: Vec<u32> = caller.groups.iter().copied().filter(is_kept).collect();
        let (uid, gid) = (self.squash_uid(caller.uid), self.squash_gid(caller.gid));
        // To an ACL, an empty list would mean that the groups are unknown.
        if groups.is_empty() && (!caller.groups.is_empty() || self.replaces(caller.uid)) {
            groups.push(gid);
        }
        Caller { uid, gid, groups }
    }

    fn replaces(&self, id: u32) -> bool {
        match self.squash {
            Squash::None => false,
            Squash::Root => id == 0,
            Squash::All => true,
        }
    }
}

impl Squash {
    pub const ALL: [Squash; 3] = [Squash::None, Squash::Root, Squash::All];

    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// As the options of `mooseng export create`.
impl fmt::Display for ExportRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} squash={}", if self.writable { "rw" } else { "ro" }, self.squash.as_str())?;
        if (self.uid, self.gid) != (ANONYMOUS_ID, ANONYMOUS_ID) {
            write!(f, " uid={} gid={}", self.uid, self.gid)?;
        }
        if self.history {
            f.write_str(" history")?;
        }
        if self.audit {
            f.write_str(" audit")?;
        }
        if self.quotas {
            f.write_str(" quotas")?;
        }
        if !self.denied.is_empty() {
            write!(f, " deny={}", self.denied)?;
        }
        Ok(())
    }
}
