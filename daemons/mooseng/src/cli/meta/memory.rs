//! Finds how much memory this process may use: that of the computer, or the limit of a cgroup above the process.

use std::path::Path;

/// `None` if `/proc` does not say.
pub(super) fn available() -> Option<u64> {
    smallest_limit(|path| std::fs::read_to_string(path).ok())
}

fn smallest_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let total = read(Path::new("/proc/meminfo")).and_then(|text| {
        let kibibytes = text.lines().find_map(|line| line.strip_prefix("MemTotal:")?.strip_suffix("kB"))?;
        kibibytes.trim().parse::<u64>().ok()?.checked_mul(1024)
    });
    let mut limits = Vec::from_iter(total);
    for line in read(Path::new("/proc/self/cgroup")).unwrap_or_default().lines() {
        let [_, controllers, own] = Vec::from_iter(line.splitn(3, ':'))[..] else { continue };
        let files: &[&str] = match controllers {
            "" => &["memory.max", "memory.high"],
            "memory" => &["memory.limit_in_bytes"],
            _ => continue,
        };
        for cgroup in Path::new(own.trim_start_matches('/')).ancestors() {
            let directory = Path::new("/sys/fs/cgroup").join(controllers).join(cgroup);
            limits.extend(
                files.iter().filter_map(|file| read(&directory.join(file))?.trim().parse::<u64>().ok()),
            );
        }
    }
    limits.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_smallest_limit_above_the_process_counts() {
        for (cgroup, file, text, expected) in [
            ("0::/a/b", "/sys/fs/cgroup/a/b/memory.max", "max\n", 8_192),
            ("0::/a/b", "/sys/fs/cgroup/a/memory.max", "5000\n", 5_000),
            ("0::/", "/sys/fs/cgroup/memory.high", "5000\n", 5_000),
            ("0::/a", "/sys/fs/cgroup/other/memory.max", "5000\n", 8_192),
            ("4:memory:/docker/a", "/sys/fs/cgroup/memory/memory.limit_in_bytes", "5000\n", 5_000),
        ] {
            let files =
                [("/proc/meminfo", "MemTotal:   8 kB\n"), ("/proc/self/cgroup", cgroup), (file, text)];
            let read =
                |path: &Path| Some(files.iter().find(|(name, _)| Path::new(name) == path)?.1.to_owned());
            assert_eq!(smallest_limit(read), Some(expected), "{file}");
        }
    }
}
