//! Programs that write and sync files on a mount until they are stopped.
//!
//! They are processes, not threads. A server that this process starts would inherit a thread's open file and flush it
//! at `exec`, and that flush would wait for the server itself.

use crate::support::{KillOnDrop, TempDir, wait_until};
use mooseng_core::random::mix;
use std::fs;
use std::path::Path;
use std::process::Command;

const WRITERS: usize = 3;
/// The file lengths, in turn: two inline slices, a part in a segment, and a part with a file of its own.
const LENGTHS: [usize; 4] = [1_000, 20_000, 70_000, 270_000];
/// A file's contents start at the offset of its number in a random file of this size.
const SOURCE_BYTES: u64 = 1 << 20;
/// Takes a directory and the lengths. Prints one byte for each synced file.
const SCRIPT: &str = r#"
    directory=$1 number=0
    shift
    mkdir "$directory"
    until [ -e stop ]; do
        for length; do
            dd if=source of="$directory/$number" bs=$length skip=$number count=1 iflag=skip_bytes \
                conv=excl,fsync status=none
            printf .
            number=$((number + 1))
            sleep 0.02
        done
    done"#;

pub(super) struct Writers {
    processes: Vec<KillOnDrop>,
    source: Vec<u8>,
    directory: TempDir,
}

impl Writers {
    pub(super) fn start(point: &Path) -> Self {
        let directory = TempDir::fresh();
        let source: Vec<u8> = (0..SOURCE_BYTES / 8).flat_map(|word| mix(word).to_le_bytes()).collect();
        fs::write(directory.path().join("source"), &source).expect("write");
        let start = |writer: usize| {
            let progress = fs::File::create(directory.path().join(writer.to_string())).expect("create");
            let mut shell = Command::new("sh");
            shell.args(["-euc", SCRIPT, "writer"]).arg(point.join(writer.to_string()));
            shell.args(LENGTHS.map(|length| length.to_string())).current_dir(directory.path());
            KillOnDrop(shell.stdout(progress).spawn().expect("a shell"))
        };
        Self { processes: (0..WRITERS).map(start).collect(), source, directory }
    }

    fn synced(&self, writer: usize) -> usize {
        fs::metadata(self.directory.path().join(writer.to_string())).expect("stat").len() as usize
    }

    /// Waits until each writer has synced this many more files.
    pub(super) fn wait_for_more(&mut self, files: usize) {
        let goals: Vec<_> = (0..WRITERS).map(|writer| self.synced(writer) + files).collect();
        for (writer, goal) in goals.into_iter().enumerate() {
            wait_until("a writer syncs more files", || {
                assert_eq!(self.processes[writer].0.try_wait().expect("try_wait"), None, "a writer failed");
                self.synced(writer) >= goal
            });
        }
    }

    pub(super) fn stop(&mut self) {
        fs::write(self.directory.path().join("stop"), "").expect("create");
        for KillOnDrop(process) in &mut self.processes {
            wait_until("a writer stops", || process.try_wait().expect("try_wait").is_some());
            assert!(process.wait().expect("wait").success(), "a writer failed");
        }
    }

    /// Checks every synced file. Use a new mount, which has nothing cached.
    pub(super) fn check(&self, point: &Path) {
        for writer in 0..WRITERS {
            for number in 0..self.synced(writer) {
                let name = format!("{writer}/{number}");
                let found = fs::read(point.join(&name)).unwrap_or_else(|error| panic!("{name}: {error}"));
                let expected = &self.source[number..][..LENGTHS[number % LENGTHS.len()]];
                assert!(found == expected, "{name}: {} bytes, not those that were synced", found.len());
            }
        }
    }
}
