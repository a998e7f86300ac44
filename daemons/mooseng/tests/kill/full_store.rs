//! Restarts a chunk server on a spinning disk of 20 TB. Sparse segments with real tables stand for its data.

use crate::support::{self, KillOnDrop, TempDir};
use mooseng_core::checksum::crc32c;
use mooseng_core::id::{SliceId, Slot};
use mooseng_core::random::mix;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Stdio;

const SEGMENTS: u64 = 78_750;
const SEGMENT_PARTS: u64 = 127;
const PART_BYTES: u32 = 2 << 20;

/// A table, as docs/development/formats.md draws it.
fn table(sequence: u64) -> Vec<u8> {
    let mut body = [7, 7, sequence, 1, 255 << 20].map(u64::to_le_bytes).concat();
    for place in 0..SEGMENT_PARTS {
        let number = sequence * SEGMENT_PARTS + place;
        let slot = Slot::new((mix(number) % 4_096) as u16).expect("a slot");
        let mut record = [0; 64];
        record[0] = 1;
        record[4..8].copy_from_slice(&PART_BYTES.to_le_bytes());
        record[8..16].copy_from_slice(&SliceId::new(0, slot, number).expect("a slice").raw().to_le_bytes());
        record[16..24].copy_from_slice(&number.to_le_bytes());
        record[24..28].copy_from_slice(&(4_200 + place as u32 * (PART_BYTES + 4_096)).to_le_bytes());
        body.extend_from_slice(&record);
    }
    body.extend_from_slice(blake3::hash(&body).as_bytes());
    let mut sealed =
        [&b"MOOSETAB"[..], &1_u32.to_le_bytes(), &(body.len() as u32 + 20).to_le_bytes(), &body].concat();
    sealed.extend_from_slice(&crc32c(&sealed).to_le_bytes());
    sealed
}

/// Runs the server until it has opened its store and prepared segment `last`. Returns the number of its reads, and its
/// peak memory in bytes.
fn open(data: &Path, parts: u64, last: u64) -> (u64, u64) {
    let child = crate::binary::mooseng(&[
        "server",
        "chunk",
        "--create",
        "--server",
        "1",
        "--cluster",
        "7",
        "--kind",
        "hdd",
    ])
    // The scrub would find that the parts have no data.
    .args(["--scrub-rate", "1KiB", "--metadata", "127.0.0.1:1"])
    .args(["--listen", support::address().as_str(), "--data"])
    .arg(data)
    .stderr(Stdio::piped())
    .spawn();
    let mut server = KillOnDrop(child.expect("the binary starts"));
    let mut log = BufReader::new(server.0.stderr.take().expect("piped")).lines().map_while(Result::ok);
    let line = log.find(|line| line.contains(" stores ")).expect("the store opens");
    assert!(line.contains(&format!(" stores {parts} parts")), "{line}");
    let figure = |file: &str, label: &str, skipped: usize| -> u64 {
        let text = fs::read_to_string(format!("/proc/{}/{file}", server.0.id())).expect("the server runs");
        let word = text.split_once(label).and_then(|(_, rest)| rest.split_whitespace().nth(skipped));
        word.and_then(|word| word.parse().ok()).expect("a number")
    };
    let reads = figure("io", "syscr:", 0);
    let memory_bytes = figure("status", "VmHWM:", 0) << 10;
    let seconds = (figure("stat", ")", 11) + figure("stat", ")", 12)) / 100;
    eprintln!(
        "{parts} parts: {reads} reads, {} MB of memory, {seconds} core-seconds",
        memory_bytes / 1_000_000
    );
    support::wait_until("all segments are prepared", || {
        data.join(format!("store/{last:020}.segment")).exists()
    });
    (reads, memory_bytes)
}

#[test]
#[ignore = "writes 2 GB: `.ci/long spinning` runs it"]
fn ten_million_parts_open_with_few_reads_in_one_gigabyte() {
    let directory = TempDir::fresh();
    open(directory.path(), 0, 3);
    for sequence in 1..=SEGMENTS {
        let path = directory.path().join(format!("store/{sequence:020}.segment"));
        fs::File::create(&path).and_then(|file| file.set_len(256 << 20)).expect("a sparse file");
        fs::write(path.with_extension("table"), table(sequence)).expect("write");
    }
    // The first start has no cache of the tables, and writes it.
    for reads_max in [u64::MAX, 2_000] {
        let (reads, memory_bytes) = open(directory.path(), SEGMENTS * SEGMENT_PARTS, SEGMENTS + 3);
        assert!(reads < reads_max && memory_bytes < 1_000_000_000);
    }
}
