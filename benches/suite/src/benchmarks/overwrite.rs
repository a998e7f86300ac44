//! Overwrites random pages at a steady rate, to show whether compaction keeps disk use and memory flat.

use super::data::on_large_file;
use super::large_file::{MIB, PAGE};
use super::load::{repeat, time};
use super::{Benchmark, Figure};
use crate::Result;
use crate::host::usage::Usage;
use crate::targets::Site;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// About 100 GiB in an hour.
const MIB_PER_SECOND: u32 = 29;

pub(super) fn prepare(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    on_large_file(site, |site, file| {
        let open = file.open()?;
        let start = Instant::now();
        let written = repeat(site, 1, u64::MAX, |_, mib| {
            (0..MIB / PAGE).try_for_each(|_| file.write_random(&open, 0, 1))?;
            site.host.sleep((Duration::from_secs(mib + 1) / MIB_PER_SECOND).saturating_sub(start.elapsed()))
        })?;
        let time = written.time + time(|| Ok(open.sync_data()?))? + time(|| site.commit())?;
        let cluster = site.cluster();
        let stored: u64 =
            cluster.chunk_servers().map(|server| disk_bytes(&cluster.path(&format!("chunk-{server}")))).sum();
        Ok(vec![
            Figure::rate("MiB/s", written.count, time),
            Figure::lower("× the file", stored as f64 / MIB as f64 / file.mib as f64).named("disk"),
            memory_max((1..=3).map(|server| cluster.process(server)))?.named("meta-memory"),
            memory_max(cluster.chunk_servers().map(|server| cluster.process(server)))?.named("chunk-memory"),
            memory_max(site.mounted.iter().map(|mounted| Ok(mounted.process.id())))?.named("mount-memory"),
        ])
    })
}

fn memory_max(processes: impl Iterator<Item = Result<i32>>) -> Result<Figure> {
    let mut bytes = 0;
    for process in processes {
        bytes = Usage::of(&[process?]).memory_bytes.max(bytes);
    }
    Ok(Figure::lower("MiB", bytes as f64 / MIB as f64))
}

/// Ignores files that the server deletes meanwhile.
fn disk_bytes(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| disk_bytes(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| 512 * file.blocks()),
    }
}
