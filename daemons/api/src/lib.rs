//! The endpoints for other programs: metrics and health over HTTP, and services over gRPC.

#![warn(clippy::print_stderr, reason = "panics if stderr is closed: use `stderr::log`")]

pub mod grpc;
pub mod http;
pub mod report;
