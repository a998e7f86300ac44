//! Exports, keys and tags.

use super::field::{Malformed, inode, required};
use super::table::{Field, enums, fields, messages};
use crate::proto::exports as proto;
use bytes::Bytes;
use mooseng_core::capability::{Key, Tagged};
use mooseng_core::class::Classes;
use mooseng_core::export::{Export, ExportRule, GRANTED_CLASSES_MAX, Operations, PATH_BYTES_MAX, Squash};
use mooseng_core::history::View;
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::identity::{Principal, Role};

enums! {
    Squash { None, Root, All }
}

messages! {
    "rule" => ExportRule { writable, denied, squash, uid, gid, history, audit, quotas }
}

fields! {
    Operations as u32: |denied| denied.bits(),
        |field, wire| Operations::new(wire).ok_or_else(|| Malformed::new(field, "has an unknown operation"));
}

impl From<&Export> for proto::Export {
    fn from(Export { principal, root, path, rule, classes, broker }: &Export) -> Self {
        let principal = principal.to_string();
        let broker = broker.as_ref().map(Principal::to_string).unwrap_or_default();
        Self {
            principal,
            root: root.raw(),
            path: path.clone(),
            rule: Some(rule.into()),
            classes: classes.clone(),
            broker,
        }
    }
}

impl TryFrom<proto::Export> for Export {
    type Error = Malformed;

    fn try_from(export: proto::Export) -> Result<Self, Malformed> {
        if export.path.len() > PATH_BYTES_MAX {
            return Err(Malformed::new("export.path", format!("longer than {PATH_BYTES_MAX} bytes")));
        }
        Ok(Self {
            principal: mount_principal("export.principal", &export.principal)?,
            root: inode("export.root", export.root)?,
            path: export.path,
            rule: required("export.rule", export.rule)?.try_into()?,
            classes: granted_classes(&export.classes)?,
            broker: broker("export.broker", &export.broker)?,
        })
    }
}

pub fn granted_classes(texts: &[String]) -> Result<Vec<String>, Malformed> {
    if texts.len() > GRANTED_CLASSES_MAX {
        return Err(Malformed::new("classes", format!("name at most {GRANTED_CLASSES_MAX}")));
    }
    texts.iter().map(|text| Classes::canonical(text).map_err(|why| Malformed::new("classes", why))).collect()
}

pub fn mount_principal(field: &'static str, text: &str) -> Result<Principal, Malformed> {
    let principal = text.parse().ok().filter(|principal: &Principal| principal.role() == Role::Mount);
    principal.ok_or_else(|| Malformed::new(field, "must be mount/NAME"))
}

/// `None` if the text is empty.
pub fn broker(field: &'static str, text: &str) -> Result<Option<Principal>, Malformed> {
    match text.parse::<Principal>() {
        _ if text.is_empty() => Ok(None),
        Ok(broker) if broker.role() == Role::Broker => Ok(Some(broker)),
        _ => Err(Malformed::new(field, "must be broker/NAME")),
    }
}

pub fn key(field: &'static str, bytes: &Bytes) -> Result<Key, Malformed> {
    bytes[..].try_into().map(Key).map_err(|_| Malformed::new(field, "a key has 32 bytes"))
}

impl proto::Proofs {
    /// The tags, without those of invalid IDs.
    pub fn tags(&self) -> impl Iterator<Item = (Tagged, u64)> + '_ {
        let files = self.files.iter().filter_map(|tag| {
            Some((Tagged::inode(View::from_raw(tag.view)?, InodeId::from_raw(tag.id)?), tag.mac))
        });
        let slices = self.slices.iter();
        files.chain(slices.filter_map(|tag| Some((Tagged::Slice(SliceId::from_raw(tag.id)?), tag.mac))))
    }

    pub fn add_tag(&mut self, tagged: Tagged, mac: u64) {
        match tagged {
            Tagged::File(inode) => self.files.push(proto::Tag { id: inode.raw(), mac, view: 0 }),
            Tagged::Past(view, inode) => {
                self.files.push(proto::Tag { id: inode.raw(), mac, view: view.raw() })
            }
            Tagged::Slice(slice) => self.slices.push(proto::Tag { id: slice.raw(), mac, view: 0 }),
        }
    }
}
