//! Runs the network cases of the `Env` contract with the production framing code over turmoil's simulated
//! TCP. Unlike loopback, it has latency, virtual time and segmentation.

#[path = "support/simulated.rs"]
mod simulated;
mod support;

use simulated::run_pair;

macro_rules! alone {
    ($name:ident, $case:path) => {};
}

macro_rules! pair {
    // Turmoil drops the end-of-stream marker if the receiver's queue is full.
    (dropping_a_send_closes_the_connection, $listen:path, $dial:path) => {};
    ($name:ident, $listen:path, $dial:path) => {
        #[test]
        fn $name() {
            run_pair(|env, address| $listen(env, address), |env, address| $dial(env, address));
        }
    };
}

mooseng_core::contract_cases!(alone, pair);
