//! `mooseng class set --recursive` beside a writer.

use super::Mounted;
use crate::binary::failure;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::time::Duration;

const BLOCK_BYTES: usize = 140_000;

#[test]
fn a_tree_is_converted_while_a_file_is_written() {
    let Some(mounted) = Mounted::start_with("a_tree_is_converted_while_a_file_is_written", 3, &[]) else {
        return;
    };
    mounted.shell(
        "mkdir -p tree/a/b; dd if=/dev/urandom of=outside bs=700000 count=1 conv=fsync status=none
         cp outside tree/a/b/copy; cp outside tree/busy; echo small > tree/small
         ln -s ../outside tree/link; touch tree/frozen; chattr +i tree/frozen",
    );
    let original = fs::read(mounted.path("outside")).expect("read");
    let mut expected = original.clone();
    let busy = File::options().write(true).open(mounted.path("tree/busy")).expect("open");
    let (code, progress) = std::thread::scope(|scope| {
        let command = scope.spawn(|| mounted.cluster.run(&["class", "set", "-r", "/tree", "ec=2+1"]));
        for round in (0..).take_while(|_| !command.is_finished()) {
            let offset = round % 2 * 2 * BLOCK_BYTES;
            let block = &mut expected[offset..offset + BLOCK_BYTES];
            block.fill(round as u8);
            busy.write_all_at(block, offset as u64).and_then(|()| busy.sync_all()).expect("write");
            std::thread::sleep(Duration::from_millis(100));
        }
        failure(command.join().expect("the command ends"))
    });
    drop(busy);
    assert!(code == Some(1) && progress.matches("/tree/frozen: ").count() == 1, "{progress}");
    assert!(progress.contains("the class of 6 inodes") && progress.contains(" 0 B of "), "{progress}");
    let files = [
        ("tree/a/b/copy", "ec=2+1", &original),
        ("tree/busy", "ec=2+1", &expected),
        ("outside", "copies=2", &original),
    ];
    for (name, class, bytes) in files {
        let info = mounted.cluster.json(&["file", "show", &format!("/{name}")]);
        assert!(
            info["slices"].as_array().expect("a list").iter().all(|slice| slice["class"] == class),
            "{info}"
        );
        // This read passes the kernel's cache.
        mounted.shell(&format!("dd if={name} of=read bs=1M iflag=direct status=none"));
        assert!(fs::read(mounted.path("read")).expect("read") == *bytes, "{name}");
    }
    mounted.shell("chattr -i tree/frozen");
    assert_eq!(mounted.cluster.run_ok(&["class", "set", "-r", "/tree", "ec=2+1"]), "ec=2+1\n");
    mounted.stop();
}
