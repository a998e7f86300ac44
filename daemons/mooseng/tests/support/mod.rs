//! Helpers for unit and integration tests: waiting, temporary directories, unique addresses and an HTTP client.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "these tests use real files and sockets"
)]
#![allow(dead_code, reason = "each test binary uses its part of this")]

use mooseng_core::env::{Address, Env};
use mooseng_core::id::ClusterId;
use mooseng_core::identity::{CertificateAuthority, Claims, Validity};
use std::fmt::Debug;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Runtime};

/// A longer wait counts as a hang, even on a busy machine.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(120);
const POLL_PAUSE_MAX: Duration = Duration::from_millis(100);

/// Polls `observe` until `reached` accepts its result, and returns that result.
#[track_caller]
pub(crate) fn wait_for<T: Debug>(
    what: &str,
    mut observe: impl FnMut() -> T,
    reached: impl Fn(&T) -> bool,
) -> T {
    let (end, mut pause) = (Instant::now() + WAIT_MAX, Duration::from_millis(1));
    loop {
        let seen = observe();
        if reached(&seen) {
            return seen;
        }
        assert!(Instant::now() < end, "timed out waiting until {what}: {seen:#?}");
        std::thread::sleep(pause);
        pause = POLL_PAUSE_MAX.min(pause * 2);
    }
}

#[track_caller]
pub(crate) fn wait_until(what: &str, reached: impl FnMut() -> bool) {
    wait_for(what, reached, |reached| *reached);
}

pub(crate) fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime")
}

/// Gives `env` a credential of a CA that exists only in this process.
pub(crate) fn adopt(env: &Env, principal: &str) {
    static AUTHORITY: OnceLock<CertificateAuthority> = OnceLock::new();
    let validity = Validity::starting(env.clock().wall(), Duration::from_secs(86_400));
    let authority =
        AUTHORITY.get_or_init(|| env.authority().create_authority(ClusterId(7), validity).expect("a CA"));
    let claims = Claims { principal: principal.parse().expect("a principal"), validity, serial: 1 };
    env.net().adopt(&env.authority().issue(authority, &claims).expect("a credential")).expect("adopt");
}

/// A child process that does not outlive its test.
pub(crate) struct KillOnDrop(pub(crate) Child);

impl KillOnDrop {
    #[track_caller]
    pub(crate) fn wait_for_exit(mut self) {
        wait_until("the process exits", || self.0.try_wait().expect("try_wait").is_some());
    }
}

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A temporary directory, removed on drop.
pub(crate) struct TempDir(PathBuf);

impl TempDir {
    pub(crate) fn fresh() -> Self {
        Self::beneath(&std::env::temp_dir())
    }

    pub(crate) fn beneath(parent: &Path) -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let name = format!("mooseng-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let path = parent.join(name);
        std::fs::create_dir(&path).expect("create a temporary directory");
        Self(path)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    pub(crate) fn as_str(&self) -> &str {
        self.0.to_str().expect("a UTF-8 path")
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// A unique loopback address. It varies the host, because another process could take a port that was found
/// free.
pub(crate) fn address() -> Address {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let (process, count) = (std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
    let [a, b] = [process % 250 + 1, process / 250 % 250];
    assert!(count < 250, "out of loopback addresses");
    Address::new(format!("127.{a}.{b}.{}:9419", count + 1))
}

/// Sends an HTTP GET and returns the status code and the body.
pub(crate) fn get(address: &str, page: &str) -> (String, String) {
    let mut stream = TcpStream::connect(address).expect("connect");
    write!(stream, "GET {page} HTTP/1.1\r\nHost: {address}\r\n\r\n").expect("send");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("read");
    let (header, text) = response.split_once("\r\n\r\n").expect("a header and a body");
    (header.split(' ').nth(1).unwrap_or_default().to_owned(), text.to_owned())
}

/// Reports that this machine cannot run a case. With `MOOSENG_TESTS=all`, as in the gate, the test fails instead.
pub(crate) fn leave_out(case: &str, reason: &str) {
    let is_required = std::env::var("MOOSENG_TESTS").is_ok_and(|text| text == "all");
    assert!(!is_required, "{case}: {reason}, and MOOSENG_TESTS=all");
    // The test runner hides the output of `eprintln!` if the test passes.
    std::io::stderr().write_all(format!("LEFT OUT: {case}: {reason}\n").as_bytes()).expect("stderr is open");
}
