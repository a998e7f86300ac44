//! Maps reads to the operations that an export can deny.

use crate::request::ReadRequest;
use mooseng_core::export::{Operation, Operations};
use mooseng_core::id::IdKind;
use mooseng_core::namespace::{Access, Query, XattrNamespace};

/// Only maps, extended attributes, listings and totals show contents. An open fails, too, so that programs get the error early.
pub(super) fn of_read(request: &ReadRequest) -> Operations {
    match request {
        ReadRequest::Query { query, .. } => of_query(query),
        ReadRequest::Open { inode, access, writes, .. } if inode.kind() == IdKind::File => {
            Operations::those([(access.contains(Access::READ), Operation::Read), (*writes, Operation::Write)])
        }
        _ => Operations::default(),
    }
}

pub(super) fn of_query(query: &Query) -> Operations {
    // Programs keep checksums and descriptions of contents there. The kernel needs the other namespaces to write.
    let is_description = matches!(query, Query::GetXattr { name, .. }
        if matches!(name.space(), XattrNamespace::User | XattrNamespace::Trusted));
    Operations::those([
        (is_description || matches!(query, Query::Map { .. }), Operation::Read),
        (matches!(query, Query::ReadDir { .. } | Query::Usage { .. }), Operation::Readdir),
    ])
}
