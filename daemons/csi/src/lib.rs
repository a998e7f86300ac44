//! Claims for Kubernetes: each is a directory with a quota in one export. CSI calls a claim a *volume*.

#![allow(clippy::disallowed_methods, reason = "the driver works on the node's real files and mounts")]

mod busy;
pub mod controller;
pub mod monitor;
pub mod node;
pub mod provisioner;
pub mod rules;
pub mod server;

/// The messages of `proto/csi.proto`.
pub mod proto {
    include!(concat!(env!("OUT_DIR"), "/csi.rs"));
}
