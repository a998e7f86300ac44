//! Generated messages and services, one module per .proto file. The files in `proto/` document them;
//! [`crate::convert`] validates them.

/// The whole `mooseng.v1` package.
#[allow(clippy::all, clippy::too_many_lines, unreachable_pub, reason = "generated")]
pub mod v1 {
    include!(concat!(env!("OUT_DIR"), "/mooseng.v1.rs"));
}

include!(concat!(env!("OUT_DIR"), "/modules.rs"));

#[cfg(test)]
mod tests;
