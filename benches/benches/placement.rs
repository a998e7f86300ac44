//! Benchmarks placement on 4,800 disks: 10 racks of 20 hosts with 24 disks each.

use criterion::Criterion;
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::placement::{Candidate, Placer};

fn main() {
    let disks = Vec::from_iter((0..4_800).map(|index| Candidate {
        server: ServerId(index + 1),
        rack: format!("rack {}", index / 480).into(),
        host: format!("host {}", index / 24).into(),
        weight: 20 << 40,
    }));
    let mut criterion = Criterion::default().sample_size(20).configure_from_args();
    let mut group = criterion.benchmark_group("placement");
    group.bench_function("new table", |bench| bench.iter(|| Placer::new(disks.iter().cloned())));
    let placer = Placer::new(disks);
    let mut slices = (1..).filter_map(SliceId::from_raw);
    for (name, parts, step) in
        [("copies=2", 2, 1), ("ec=8+3", 11, 1), ("ec=8+3 on every twelfth disk", 11, 12)]
    {
        group.bench_function(name, |bench| {
            bench.iter(|| {
                let slice = slices.next().expect("a slice");
                Vec::from_iter(
                    placer.place(slice, &[], |disk| disk.server.0.is_multiple_of(step)).take(parts),
                )
            });
        });
    }
    group.finish();
    criterion.final_summary();
}
