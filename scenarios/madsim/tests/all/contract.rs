//! The `Env` contract suite, with random latency and packet loss.

use mooseng_core::env::{Address, Env};
use mooseng_madsim::{Ambient, MadWorld, run};
use std::future::Future;
use std::time::Duration;

const SEEDS: u64 = 8;
const LIMIT: Duration = Duration::from_secs(600);

fn run_seeds<F: Future<Output = ()> + 'static>(story: impl FnOnce(MadWorld) -> F + Copy + Send + 'static) {
    for seed in 0..SEEDS {
        run(seed, Ambient::Seeded, LIMIT, story);
    }
}

fn alone<F: Future<Output = ()> + Send + 'static>(case: impl Fn(Env) -> F + Copy + Send + 'static) {
    run_seeds(move |world| async move {
        let one = world.host("one");
        let env = one.start();
        one.spawn(case(env)).await.expect("the case ends");
    });
}

fn pair<F, G>(
    listen: impl Fn(Env, Address) -> F + Copy + Send + 'static,
    dial: impl Fn(Env, Address) -> G + Copy + Send + 'static,
) where
    F: Future<Output = ()> + Send + 'static,
    G: Future<Output = ()> + Send + 'static,
{
    run_seeds(move |world| async move {
        let (one, two) = (world.host("one"), world.host("two"));
        let address = Address::new("one:9420");
        let listening = listen(one.start(), address.clone());
        let listening = one.spawn(listening);
        let dialling = dial(two.start(), address);
        let dialling = two.spawn(dialling);
        listening.await.expect("the listening side ends");
        dialling.await.expect("the dialling side ends");
    });
}

macro_rules! alone_case {
    ($name:ident, $case:path) => {
        #[test]
        fn $name() {
            alone(|env| $case(env));
        }
    };
}

macro_rules! pair_case {
    ($name:ident, $listen:path, $dial:path) => {
        #[test]
        fn $name() {
            pair(|env, address| $listen(env, address), |env, address| $dial(env, address));
        }
    };
}

mooseng_core::contract_cases!(alone_case, pair_case);
