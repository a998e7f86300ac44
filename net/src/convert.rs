//! Converts between wire messages and the types of [`mooseng_core::namespace`]. Encoding cannot fail.
//! Decoding validates every field and returns [`Malformed`] with the field's name. It checks only that values
//! are well-formed, not that they are permitted.

mod data;
mod delegation;
mod drain;
mod export;
mod field;
mod lock;
mod op;
mod outcome;
mod quota;
mod sequence;
mod table;

pub use data::{
    DAMAGE_SLICES_MAX, DAMAGED_MAX, PARTS_MAX, class, file_class, job, part_index, put_job, put_slice_info,
    server, slice, slice_info,
};
pub use drain::drain;
pub use export::{broker, granted_classes, key, mount_principal};
pub use field::{
    Malformed, NONCE_BYTES, count, group, inode, inodes, nonce, put_group, required, session, sessions, slot,
    view,
};
pub use op::{access, caller, write_caller};
pub use sequence::{FailureDomain, SEQUENCE_RANGE_BITS, volume_of_sequence};

#[cfg(test)]
mod tests;
