//! RPC over one multiplexed, pipelined connection per peer, for both control messages and bulk data. Every
//! call carries a deadline, every queue has a limit, and retries have a budget. The server aborts a call when
//! its caller goes away. Time in which the connection moves data does not count against a deadline, so a full link
//! makes a call slow, but does not fail it.
//!
//! A caller has a [`Channel`] for each peer; a server runs [`serve`] with a [`Handler`]. Typed traits,
//! handlers and clients are generated from the .proto files: see [`crate::proto`]. A failed call returns a
//! [`CallError`] or a [`Status`], which says how to react and whether the call may have been executed.
//!
//! Policies are pure state machines: [`backoff`], [`breaker`], [`liveness`], [`hello`], [`route`], `table` (a
//! channel's calls), `dispatcher` and `in_flight` (a server connection's calls), `flow` and `window` (large
//! bodies). `link` (caller) and `connection` (server) do the I/O, with one task per connection on each side.

mod admission;
mod alarm;
pub mod backoff;
pub mod breaker;
mod channel;
mod channels;
mod config;
mod connection;
mod dispatcher;
mod flow;
pub mod header;
pub mod hello;
mod in_flight;
mod link;
pub mod liveness;
mod method;
mod payload;
mod peer_log;
mod relay;
mod reply_queue;
mod revoked;
pub mod route;
mod server;
mod status;
mod table;
mod window;

pub use admission::{Admission, Load};
pub use channel::Channel;
pub use channels::Channels;
pub use config::{Capacity, ChannelConfig, ServerConfig};
pub use flow::SMALL_BODY_BYTES_MAX;
pub use method::{Call, CallReply, Describe, Extension, Handler, Incoming, Method, decode_request};
pub use payload::Payload;
pub use revoked::{REMOVED, REVOKED_EXPORTS_MAX, Revoked};
pub use server::serve;
pub use status::{CallError, Code, Status};
pub use table::{ReplyWatch, Traffic};

#[cfg(test)]
mod tests;
