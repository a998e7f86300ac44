//! End-to-end tests of a caller and a server over a test-controlled network.

mod bad_peers;
mod calls;
mod fixture;
mod loss;
mod rights;
mod services;
