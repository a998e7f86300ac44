//! `sync`, `syncfs` and `umount`.

use super::can_mount;
use super::namespace::MountNamespace;
use super::programs::installed;
use crate::Cluster;

#[test]
fn sync_and_umount_store_buffered_data() {
    let case = "sync_and_umount_store_buffered_data";
    if !can_mount(case) || !installed(case, &["python3"]) {
        return;
    }
    let cluster = Cluster::start();
    let [first, second] =
        [101, 102].map(|server| cluster.chunk_process(server).expect("it runs").as_raw_nonzero());
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/mount/sync.py");
    let servers = cluster.addresses();
    print!("{}", MountNamespace::create().shell(&format!("python3 '{script}' {servers} {first},{second}")));
    cluster.stop();
}
