//! Runs test cases on `RealEnv`.

#![allow(dead_code, reason = "each test binary uses its part of this")]

use crate::support::{self, TempDir, WAIT_MAX, runtime};
use mooseng_core::env::Address;
use mooseng_machine::RealEnv;

fn run_with_timeout(case: impl Future<Output = ()>) {
    runtime().block_on(async { tokio::time::timeout(WAIT_MAX, case).await.expect("the case hangs") });
}

fn start(directory: &TempDir) -> RealEnv {
    let env = RealEnv::start_with(directory.path(), |reason| panic!("halted: {reason}")).expect("an Env");
    support::adopt(&env, "meta/1");
    env
}

pub(crate) fn run_alone<F: Future<Output = ()>>(case: impl FnOnce(RealEnv) -> F) {
    let directory = TempDir::fresh();
    run_with_timeout(async { case(start(&directory)).await });
}

/// Runs a listener and a dialler, each with its own `RealEnv` and directory.
pub(crate) fn run_pair<A, B>(
    listen: impl FnOnce(RealEnv, Address) -> A,
    dial: impl FnOnce(RealEnv, Address) -> B,
) where
    A: Future<Output = ()> + Send + 'static,
    B: Future<Output = ()> + Send + 'static,
{
    let (one, two) = (TempDir::fresh(), TempDir::fresh());
    let address = support::address();
    run_with_timeout(async {
        let listening = tokio::spawn(listen(start(&one), address.clone()));
        let dialling = tokio::spawn(dial(start(&two), address));
        let results = futures::future::try_join(listening, dialling).await;
        results.expect("both sides succeed");
    });
}
