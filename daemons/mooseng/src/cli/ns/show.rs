//! Formats attributes and directory entries.

use mooseng_admin::namespace::kind_name;
use mooseng_core::class::Classes;
use mooseng_core::namespace::{Attr, DirEntry, FileKind};
use mooseng_machine::calendar::utc;
use serde::Serialize;
use serde_json::json;

fn kind_letter(kind: FileKind) -> char {
    match kind {
        FileKind::Regular => '-',
        FileKind::Directory => 'd',
        FileKind::Symlink => 'l',
        FileKind::Fifo => 'p',
        FileKind::Socket => 's',
        FileKind::CharDevice => 'c',
        FileKind::BlockDevice => 'b',
    }
}

/// The ten-character mode string of `ls -l`.
fn mode_letters(kind: FileKind, mode: u16) -> String {
    let mut letters = String::from(kind_letter(kind));
    for (shift, special, set) in [(6, 0o4000, 's'), (3, 0o2000, 's'), (0, 0o1000, 't')] {
        let bits = mode >> shift;
        letters.push(if bits & 4 != 0 { 'r' } else { '-' });
        letters.push(if bits & 2 != 0 { 'w' } else { '-' });
        letters.push(match (mode & special != 0, bits & 1 != 0) {
            (true, true) => set,
            (true, false) => set.to_ascii_uppercase(),
            (false, true) => 'x',
            (false, false) => '-',
        });
    }
    letters
}

pub(super) fn attr_lines(attr: &Attr, class: &str) -> String {
    let Attr { inode, kind, mode, links, uid, gid, size, atime, mtime, ctime, version, blocks, .. } = attr;
    let (kind, raw) = (kind_name(*kind), inode.raw());
    format!(
        "{kind}, inode {raw}, version {version}\nmode {mode:04o}, {links} links, uid {uid}, gid {gid}, {size} bytes\n\
         storage class {class}, {blocks} blocks of 512 bytes\n\
         accessed {}, modified {}, changed {}",
        utc(*atime),
        utc(*mtime),
        utc(*ctime)
    )
}

#[derive(Serialize)]
pub(super) struct Attributes {
    inode: String,
    kind: &'static str,
    mode: String,
    links: u32,
    uid: u32,
    gid: u32,
    size: u64,
    atime: String,
    mtime: String,
    ctime: String,
    version: u64,
    class: String,
    blocks: u64,
    rdev: u32,
    flags: u8,
}

impl Attributes {
    pub(super) fn of(attr: &Attr, class: String) -> Self {
        Self {
            inode: attr.inode.raw().to_string(),
            kind: kind_name(attr.kind),
            mode: format!("{:04o}", attr.mode),
            links: attr.links,
            uid: attr.uid,
            gid: attr.gid,
            size: attr.size,
            atime: utc(attr.atime),
            mtime: utc(attr.mtime),
            ctime: utc(attr.ctime),
            version: attr.version,
            class,
            blocks: attr.blocks,
            rdev: attr.rdev,
            flags: attr.flags.bits(),
        }
    }
}

/// One line of a listing: the name, with attributes if given. In JSON, one object.
pub(super) fn entry(entry: &DirEntry, attr: Option<&Attr>, classes: &Classes, json: bool) -> String {
    let name = mooseng_core::namespace::path_text(entry.name.as_bytes());
    match attr {
        Some(attr) if json => {
            json!({ "name": name, "attr": Attributes::of(attr, classes.name_of(attr.class)) }).to_string()
        }
        Some(Attr { kind, mode, links, uid, gid, size, mtime, .. }) => {
            let letters = mode_letters(*kind, *mode);
            format!("{letters} {links:>3} {uid:>6} {gid:>6} {size:>12} {} {name}", utc(*mtime))
        }
        None => name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permission_bits_read_as_in_ls() {
        assert_eq!(mode_letters(FileKind::Directory, 0o755), "drwxr-xr-x");
        assert_eq!(mode_letters(FileKind::Regular, 0o4755), "-rwsr-xr-x");
        assert_eq!(mode_letters(FileKind::Regular, 0o6644), "-rwSr-Sr--");
        assert_eq!(mode_letters(FileKind::Directory, 0o1777), "drwxrwxrwt");
        assert_eq!(mode_letters(FileKind::Symlink, 0), "l---------");
    }
}
