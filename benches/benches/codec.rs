//! Benchmarks erasure coding on one core: encoding a stripe and rebuilding two lost parts. Baselines are
//! `reed-solomon-erasure` and a plain copy. Also benchmarks checksums, compression and sealing.

use bytes::Bytes;
use criterion::{Criterion, Throughput};
use mooseng_client::data::blocks::{self, BlockTable};
use mooseng_core::blocks::{BlockLayout, Codec as Compression};
use mooseng_core::checksum;
use mooseng_core::env::Authority;
use mooseng_core::erasure::codec;
use mooseng_core::id::{PartId, SliceId, Slot};
use mooseng_core::random::{Rng, stream};
use mooseng_machine::X509;
use reed_solomon_erasure::galois_8::ReedSolomon;
use std::hint::black_box;

const PART_BYTES: usize = 1 << 20;

fn parts(count: u8) -> Vec<Vec<u8>> {
    let mut rng = stream(1, "codec bench", 0, 0);
    let part = |_| (0..PART_BYTES / 8).flat_map(|_| rng.word().to_le_bytes()).collect();
    (0..count).map(part).collect()
}

fn encode(criterion: &mut Criterion, data: u8, parity: u8) {
    let sources = parts(data);
    let inputs: Vec<&[u8]> = sources.iter().map(Vec::as_slice).collect();
    let mut outputs = vec![vec![0; PART_BYTES]; usize::from(parity)];
    let mut group = criterion.benchmark_group(format!("encode {data}+{parity}"));
    group.throughput(Throughput::Bytes(u64::from(data) * PART_BYTES as u64));
    let ours = codec(data, parity);
    group.bench_function("ours", |bench| bench.iter(|| ours.encode(black_box(&inputs), &mut outputs)));
    let theirs = ReedSolomon::new(data.into(), parity.into()).expect("a codec");
    group.bench_function("reed-solomon-erasure", |bench| {
        bench.iter(|| theirs.encode_sep(black_box(&sources), &mut outputs).expect("parts of one length"));
    });
    group.bench_function("copy", |bench| bench.iter(|| black_box(&sources).clone()));
    group.finish();
}

fn rebuild(criterion: &mut Criterion, data: u8, parity: u8) {
    let mut all = parts(data);
    let inputs: Vec<&[u8]> = all.iter().map(Vec::as_slice).collect();
    let mut outputs = vec![vec![0; PART_BYTES]; usize::from(parity)];
    codec(data, parity).encode(&inputs, &mut outputs);
    all.extend(outputs);
    let mut left: Vec<Option<Vec<u8>>> = all.into_iter().map(Some).collect();
    let mut group = criterion.benchmark_group(format!("rebuild two of {data}+{parity}"));
    group.throughput(Throughput::Bytes(u64::from(data) * PART_BYTES as u64));
    let ours = codec(data, parity);
    group.bench_function("ours", |bench| {
        bench.iter(|| {
            (left[0], left[1]) = (None, None);
            ours.reconstruct(&mut left, &[0, 1], PART_BYTES).expect("enough parts are left");
        });
    });
    let theirs = ReedSolomon::new(data.into(), parity.into()).expect("a codec");
    group.bench_function("reed-solomon-erasure", |bench| {
        bench.iter(|| {
            (left[0], left[1]) = (None, None);
            theirs.reconstruct_data(&mut left).expect("enough parts are left");
        });
    });
    group.finish();
}

/// Benchmarks leaf checksums, which cover every byte read or written.
fn checksums(criterion: &mut Criterion) {
    let part = PartId { slice: SliceId::new(0, Slot::default(), 1).expect("a slice"), index: 0 };
    let bytes = parts(1).remove(0);
    let mut group = criterion.benchmark_group("leaf checksums");
    group.throughput(Throughput::Bytes(PART_BYTES as u64));
    group.bench_function("ours", |bench| bench.iter(|| checksum::leaves(part, 0, black_box(&bytes))));
    group.finish();
}

/// Lines like those of a web server's log.
fn log_lines() -> Bytes {
    let mut rng = stream(1, "log lines", 0, 0);
    let lines = std::iter::repeat_with(|| {
        let [host, page, size] = [256, 1_000, 100_000].map(|bound| rng.below(bound));
        format!("10.0.0.{host} \"GET /articles/{page}/index.html HTTP/1.1\" 200 {size} \"Mozilla/5.0\"\n")
    });
    lines.flat_map(String::into_bytes).take(PART_BYTES).collect()
}

/// Benchmarks the way from plain bytes to sealed ones, and back.
fn sealed_blocks(criterion: &mut Criterion, name: &str, codec: Compression, plain: &Bytes) {
    let cipher = X509.slice_cipher(&X509.create_slice_key());
    let cipher = Some(&*cipher);
    let layout = BlockLayout { codec, is_sealed: true, plain_length: plain.len() as u32 };
    let stored = blocks::encode(codec, cipher, plain);
    let table = BlockTable::parse(layout, stored.len() as u32, cipher, &stored).expect("a valid table");
    let mut group = criterion.benchmark_group(format!("sealed {name}, codec {codec}"));
    group.throughput(Throughput::Bytes(plain.len() as u64));
    group.bench_function("write", |bench| bench.iter(|| blocks::encode(codec, cipher, black_box(plain))));
    for (name, range) in [("read", 0..layout.plain_length), ("read a page", 4_096..8_192)] {
        let needed = table.stored_range(&range);
        let needed = stored.slice(needed.start as usize..needed.end as usize);
        group.throughput(Throughput::Bytes(range.len() as u64));
        group.bench_function(name, |bench| {
            bench.iter(|| table.decode(cipher, &range, black_box(&needed)).expect("intact blocks"));
        });
    }
    group.finish();
}

fn main() {
    let mut criterion = Criterion::default().sample_size(20).configure_from_args();
    for (data, parity) in [(4, 2), (8, 3), (16, 4)] {
        encode(&mut criterion, data, parity);
        rebuild(&mut criterion, data, parity);
    }
    checksums(&mut criterion);
    for codec in Compression::ALL {
        sealed_blocks(&mut criterion, "text", codec, &log_lines());
        sealed_blocks(&mut criterion, "noise", codec, &parts(1).remove(0).into());
    }
    criterion.final_summary();
}
