//! Runs the `Env` contract tests against `RealEnv`.

#[path = "support/real.rs"]
mod real;
mod support;

use real::{run_alone, run_pair};

macro_rules! alone {
    ($name:ident, $case:path) => {
        #[test]
        fn $name() {
            run_alone(|env| $case(env.handle()));
        }
    };
}

macro_rules! pair {
    ($name:ident, $listen:path, $dial:path) => {
        mod $name {
            use super::*;

            #[test]
            fn plain() {
                run_pair(
                    |env, address| $listen(env.handle(), address),
                    |env, address| $dial(env.handle(), address),
                );
            }

            #[test]
            fn encrypted() {
                run_pair(
                    |env, address| $listen(env.handle(), address),
                    |env, address| {
                        env.net().encrypt_on_loopback();
                        $dial(env.handle(), address)
                    },
                );
            }
        }
    };
}

mooseng_core::contract_cases!(alone, pair);
