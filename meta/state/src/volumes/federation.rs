//! Keeps the root group's record of the federation. Its rules are in `mooseng_meta_regions`.

use super::records::PART_BYTES;
use crate::command::Reply;
use crate::{Field, Layout, SmallTable, Volumes, fields};
use bytes::Bytes;
use mooseng_core::id::GroupId;
use mooseng_core::time::WallTime;
use mooseng_meta_store::keyed_records;
use mooseng_volume::{Federation, FederationCommand, VolumeError};
use std::sync::Arc;

/// A part of the encoded federation, which may be longer than a record of an image.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct FederationPart(Bytes);

fields!(struct FederationPart { 0 });
keyed_records! { 201 => FederationPart: u32, }

#[derive(Clone, Default)]
pub(crate) struct DecodedFederation(pub(super) Option<Arc<Federation>>);

impl DecodedFederation {
    pub(crate) fn footprint(&self) -> usize {
        self.0.as_deref().map_or(0, size_of_val)
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        let Some(federation) = self.0.as_deref() else { return Ok(()) };
        let decoded = Federation::from_bytes(&federation.to_bytes());
        decoded.map(drop).map_err(|field| format!("the federation has an invalid {field}"))
    }
}

impl Volumes {
    pub(crate) fn apply_federation(
        &mut self,
        layout: &Layout,
        time: WallTime,
        command: &FederationCommand,
    ) -> Reply {
        if layout.group() != GroupId::ROOT {
            return Reply::Volume(Err(VolumeError::Refused("only group 1 keeps the federation".into())));
        }
        let mut federation = self.federation().cloned().unwrap_or_default();
        let result = mooseng_meta_regions::federation::apply(&mut federation, time, command);
        if result.is_ok() {
            self.federation_parts = SmallTable::default();
            let bytes = federation.to_bytes();
            for (number, part) in (0..).zip(bytes.chunks(PART_BYTES)) {
                self.federation_parts.insert(number, FederationPart(bytes.slice_ref(part)));
            }
            self.decode_federation();
        }
        Reply::Volume(result)
    }

    pub(crate) fn decode_federation(&mut self) {
        let parts = Vec::from_iter(self.federation_parts.iter().map(|(_, part)| &part.0[..]));
        let decoded = Federation::from_bytes(&parts.concat());
        self.federation = DecodedFederation(decoded.ok().map(Arc::new));
    }
}
