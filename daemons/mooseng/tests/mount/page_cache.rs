//! The kernel's page cache, while another mount writes to the file.

use super::programs::installed;
use super::{ExtraMount, Mounted, can_mount};
use crate::support::TempDir;
use std::process::Command;

pub(super) fn run_script(name: &str, arguments: &[&str]) {
    let script = format!("{}/tests/mount/{name}", env!("CARGO_MANIFEST_DIR"));
    let output = Command::new("python3").arg(script).args(arguments).output().expect("python3");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn cached_pages_neither_hide_nor_replace_a_write() {
    let case = "cached_pages_neither_hide_nor_replace_a_write";
    if !installed(case, &["python3"]) {
        return;
    }
    let Some(mounted) = Mounted::start_with(case, 2, &[]) else { return };
    let chunk_servers = [101, 102]
        .map(|server| mounted.cluster.chunk_process(server).expect("it runs").as_raw_nonzero().to_string());
    let run = |options: &[&str], cases: &[&str]| {
        let here = ExtraMount::start_stoppable(&mounted.cluster, options);
        let mount = here.process.id().to_string();
        run_script(
            "page_cache.py",
            &[&[here.point.as_str(), mounted.point.as_str(), &mount, &chunk_servers.join(",")], cases]
                .concat(),
        );
    };
    run(&[], &[]);
    run(&["--direct-io"], &["every_read_asks_the_mount"]);
    mounted.stop();
}

#[test]
fn a_minimal_server_has_the_documented_limits() {
    let case = "a_minimal_server_has_the_documented_limits";
    if can_mount(case) && installed(case, &["python3"]) {
        run_script("page_cache_limits.py", &[TempDir::fresh().as_str()]);
    }
}
