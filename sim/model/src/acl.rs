//! Model of POSIX ACLs, after acl(5). An ACL is the list of all its entries, kept among the extended attributes.

use crate::{Model, ModelNode, NodeKey};
use bytes::Bytes;
use mooseng_core::namespace::{Caller, FileKind, Refusal, XattrName};

pub const ACCESS: &str = "system.posix_acl_access";
pub const DEFAULT: &str = "system.posix_acl_default";

/// The letters of the tags 1, 2, 4, 8, 16 and 32: owner, named user, owning group, named group, mask, others.
const TAGS: &str = "uUgGmo";
const HEADER: [u8; 4] = [2, 0, 0, 0];

#[derive(Clone, Copy)]
struct Entry {
    tag: char,
    bits: u16,
    id: u32,
}

pub fn name(name: &'static str) -> XattrName {
    XattrName::new(name).expect("the name of an ACL")
}

pub fn is_acl(name: &XattrName) -> bool {
    name.as_bytes().starts_with(b"system.")
}

fn entries(value: &[u8]) -> Option<Vec<Entry>> {
    let entry = |bytes: &[u8]| {
        let [tag, 0, bits, 0, id @ ..] = <[u8; 8]>::try_from(bytes).ok()? else { return None };
        let tag = TAGS.chars().nth(tag.trailing_zeros() as usize).filter(|_| tag.is_power_of_two())?;
        Some(Entry { tag, bits: bits.into(), id: u32::from_le_bytes(id) })
    };
    value.strip_prefix(&HEADER)?.chunks(8).map(entry).collect()
}

fn value(entries: &[Entry]) -> Bytes {
    let bytes = |entry: &Entry| {
        let tag = 1 << TAGS.find(entry.tag).expect("a known tag");
        [[tag, 0, entry.bits as u8, 0], entry.id.to_le_bytes()].concat()
    };
    HEADER.into_iter().chain(entries.iter().flat_map(bytes)).collect()
}

/// Encodes an ACL such as `u::6,u:1000:7,g::4,m::5,o::0`. It need not be valid.
pub fn parse(text: &str) -> Option<Bytes> {
    let entry = |text: &str| {
        let [tag @ ("u" | "g" | "m" | "o"), id, bits] = text.split(':').collect::<Vec<_>>()[..] else {
            return None;
        };
        let (tag, bits) = (tag.chars().next()?, bits.parse::<u8>().ok()?.into());
        match (tag, id) {
            (_, "") => Some(Entry { tag, bits, id: u32::MAX }),
            ('u' | 'g', id) => Some(Entry { tag: tag.to_ascii_uppercase(), bits, id: id.parse().ok()? }),
            _ => None,
        }
    };
    Some(value(&text.split(',').map(entry).collect::<Option<Vec<_>>>()?))
}

/// The inverse of [`parse`].
pub fn print(value: &[u8]) -> Option<String> {
    let text = |entry: Entry| match entry.tag {
        'U' | 'G' => format!("{}:{}:{}", entry.tag.to_ascii_lowercase(), entry.id, entry.bits),
        tag => format!("{tag}::{}", entry.bits),
    };
    Some(entries(value)?.into_iter().map(text).collect::<Vec<_>>().join(",")).filter(|text| !text.is_empty())
}

fn is_valid(entries: &[Entry]) -> bool {
    let mut tags: Vec<char> = entries.iter().map(|entry| entry.tag).collect();
    tags.dedup_by(|next, last| next == last && last.is_uppercase());
    let orders = ["ugo", "ugmo", "uUgmo", "ugGmo", "uUgGmo"];
    orders.contains(&String::from_iter(tags).as_str()) && entries.iter().all(|entry| entry.bits <= 7)
}

/// The tags of the entries that mirror the mode, each with the position of its bits.
fn mirrored(entries: &[Entry]) -> [(char, u16); 3] {
    [('u', 6), (if entries.iter().any(|entry| entry.tag == 'm') { 'm' } else { 'g' }, 3), ('o', 0)]
}

fn bits_of(entries: &[Entry], tag: char) -> u16 {
    entries.iter().find(|entry| entry.tag == tag).expect("a valid ACL").bits
}

/// The permission bits that a valid ACL stands for.
pub fn mode_of(value: &[u8]) -> Option<u16> {
    let entries = entries(value).filter(|entries| is_valid(entries))?;
    Some(mirrored(&entries).into_iter().map(|(tag, shift)| bits_of(&entries, tag) << shift).sum())
}

impl ModelNode {
    fn acl(&self, kind: &'static str) -> Option<Vec<Entry>> {
        entries(self.xattrs.get(&name(kind))?)
    }

    /// Does it have an access ACL, and a default ACL?
    pub(super) fn has_acls(&self) -> [bool; 2] {
        [ACCESS, DEFAULT].map(|kind| self.xattrs.contains_key(&name(kind)))
    }

    /// Whether the access ACL grants `wanted` to a caller other than root and the owner. `None` if the mode decides:
    /// Linux does not read an ACL whose mask is empty.
    pub(super) fn acl_grants(&self, caller: &Caller, wanted: u16) -> Option<bool> {
        let entries = self.acl(ACCESS).filter(|entries| bits_of(entries, 'm') != 0)?;
        let masked = |entry: &Entry| entry.bits & bits_of(&entries, 'm') & wanted == wanted;
        if let Some(user) = entries.iter().find(|entry| (entry.tag, entry.id) == ('U', caller.uid)) {
            return Some(masked(user));
        }
        let group_of = |entry: &Entry| match entry.tag {
            'g' => Some(self.gid),
            'G' => Some(entry.id),
            _ => None,
        };
        let groups = || entries.iter().filter(|entry| group_of(entry).is_some());
        let is_member = |gid: u32| gid == caller.gid || caller.groups.contains(&gid);
        let matching: Vec<_> = groups().filter(|entry| group_of(entry).is_some_and(is_member)).collect();
        let as_other = bits_of(&entries, 'o') & wanted == wanted;
        Some(match (matching.is_empty(), caller.groups.is_empty()) {
            (false, _) => matching.into_iter().any(masked),
            (true, false) => as_other,
            // The caller has not listed its groups, and may belong to any.
            (true, true) => as_other && groups().all(masked),
        })
    }

    /// Copies the mode into the access ACL.
    pub(super) fn chmod_acl(&mut self) {
        let Some(mut entries) = self.acl(ACCESS) else { return };
        for (tag, shift) in mirrored(&entries) {
            entries
                .iter_mut()
                .filter(|entry| entry.tag == tag)
                .for_each(|entry| entry.bits = self.mode >> shift & 7);
        }
        self.xattrs.insert(name(ACCESS), value(&entries));
    }

    /// Sets an ACL, or removes it if the value has no entries.
    pub(super) fn set_acl(&mut self, caller: &Caller, kind: &XattrName, value: &Bytes) {
        self.xattrs.remove(kind);
        let Some(mode) = mode_of(value) else { return };
        let is_access = *kind == name(ACCESS);
        if is_access {
            let is_member = caller.uid == 0 || caller.gid == self.gid || caller.groups.contains(&self.gid);
            self.mode = self.mode & if is_member { 0o7000 } else { 0o5000 } | mode;
        }
        if !is_access || entries(value).is_some_and(|entries| entries.len() > 3) {
            self.xattrs.insert(kind.clone(), value.clone());
        }
    }
}

impl Model {
    pub(super) fn acl_refusals(
        &self,
        caller: &Caller,
        node: NodeKey,
        kind: &XattrName,
        value: &[u8],
    ) -> Vec<Refusal> {
        let (node, sets) = (&self.nodes[&node], !value.is_empty() && value != HEADER);
        let reasons = [
            (![0, node.uid].contains(&caller.uid), Refusal::NotPermitted),
            (node.kind == FileKind::Symlink, Refusal::Unsupported),
            (sets && *kind == name(DEFAULT) && node.kind != FileKind::Directory, Refusal::AccessDenied),
            (sets && mode_of(value).is_none(), Refusal::Invalid),
        ];
        reasons.into_iter().filter(|(applies, _)| *applies).map(|(_, reason)| reason).collect()
    }

    /// Applies the rules for a new inode: the directory's default ACL takes the place of the umask.
    pub(super) fn inherit_with_acl(
        &self,
        caller: &Caller,
        directory: NodeKey,
        created: &mut ModelNode,
        umasked: u16,
    ) {
        let default = self.nodes[&directory].xattrs.get(&name(DEFAULT));
        let Some(default) = default.filter(|_| created.kind != FileKind::Symlink) else {
            return self.inherit(caller, directory, created);
        };
        created.mode |= umasked & 0o777;
        self.inherit(caller, directory, created);
        let requested = created.mode;
        created.set_acl(&Caller::ROOT, &name(ACCESS), default);
        created.mode &= requested;
        created.chmod_acl();
        if created.kind == FileKind::Directory {
            created.set_acl(&Caller::ROOT, &name(DEFAULT), default);
        }
    }
}
