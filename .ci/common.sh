# shellcheck shell=bash
# The steps and settings that .ci/run and .ci/long share.

# A test fails if it has to leave out a case.
export MOOSENG_TESTS=all
export BUF=$CACHE/buf/node_modules/.bin/buf
PJDFSTEST_VERSION=0.2.2
PJDFSTEST=$CACHE/source/target/tools/pjdfstest-$PJDFSTEST_VERSION

# Builds pjdfstest, the POSIX conformance suite.
define posix_suite 60
posix_suite() {
    cached cargo install --quiet --debug --locked --root "$PJDFSTEST" --version $PJDFSTEST_VERSION pjdfstest
}

# Also builds target/debug/mooseng and target/debug/cargo-sim.
define build 50
build() {
    cached cargo test --locked --workspace --no-run --quiet
}

# It follows `packages`, because only one apt-get can run.
define console_tools 20 packages
console_tools() {
    daemons/tests/console/install "$CACHE/console-tools"
}

# `console_tools` installs npm.
define buf 10 console_tools
buf() {
    npm install --silent --no-audit --no-save --ignore-scripts --prefix "$CACHE/buf" @bufbuild/buf@1.76.0
}

# Runs tests that `build` has built. Fails if the arguments select none.
cargo_test() {
    PATH=$PJDFSTEST/bin:$PATH cargo test --workspace --no-fail-fast "$@" | tee /tmp/tests.log
    grep -q '^test result: ok. [1-9]' /tmp/tests.log || refuse "no test matches: $*"
}
