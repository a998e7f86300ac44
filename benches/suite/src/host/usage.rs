//! The processor time and memory of processes.

use procfs::process::{Process, Stat, all_processes};

#[derive(Clone, Copy, Default)]
pub(crate) struct Usage {
    /// Includes children that have ended.
    pub(crate) cpu_seconds: f64,
    pub(crate) memory_bytes: u64,
}

impl Usage {
    pub(crate) fn of(processes: &[i32]) -> Self {
        let mut usage = Self::default();
        for stat in processes.iter().filter_map(|id| Process::new(*id).ok()?.stat().ok()) {
            let ticks = (stat.utime + stat.stime).saturating_add_signed(stat.cutime + stat.cstime);
            usage.cpu_seconds += ticks as f64 / procfs::ticks_per_second() as f64;
            usage.memory_bytes += stat.rss * procfs::page_size();
        }
        usage
    }
}

pub(crate) fn with_descendants(mut processes: Vec<i32>) -> Vec<i32> {
    let mut others: Vec<Stat> =
        all_processes().into_iter().flatten().filter_map(|process| process.ok()?.stat().ok()).collect();
    let mut next = 0;
    while let Some(&parent) = processes.get(next) {
        processes.extend(others.extract_if(.., |stat| stat.ppid == parent).map(|stat| stat.pid));
        next += 1;
    }
    processes
}

pub(crate) fn arguments(process: i32) -> Vec<String> {
    Process::new(process).and_then(|process| process.cmdline()).unwrap_or_default()
}
