//! Finds out from `/sys` whether a directory is on a spinning disk.

use rustix::fs::{major, minor};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Virtual disks claim to rotate, whatever is behind them. Their vendor or model contains one of these.
const VIRTUAL_NAMES: [&str; 8] =
    ["virtual", "qemu", "vmware", "vbox", "google", "blockvolume", "vdisk", "lio-org"];
/// Or the path of their device does.
const VIRTUAL_BUSES: [&str; 2] = ["/virtio", "/vmbus"];

/// False if the kernel does not name the file system's device, as with ZFS and Btrfs.
pub fn is_on_spinning_disk(directory: &Path) -> bool {
    // The server may have yet to create the directory.
    let directory = Path::new(".").join(directory);
    let Some(found) = directory.ancestors().find_map(|path| path.metadata().ok()) else { return false };
    is_spinning(Path::new(&format!("/sys/dev/block/{}:{}", major(found.dev()), minor(found.dev()))))
}

fn is_spinning(device: &Path) -> bool {
    let Ok(mut device) = device.canonicalize() else { return false };
    if device.join("partition").exists() {
        device.pop();
    }
    // LVM, LUKS and software RAID list the devices below them.
    let mut lower_devices = fs::read_dir(device.join("slaves")).into_iter().flatten().flatten();
    if lower_devices.any(|below| is_spinning(&below.path())) {
        return true;
    }
    let read = |name| fs::read_to_string(device.join(name)).unwrap_or_default().trim().to_lowercase();
    let model = read("device/model");
    let product = format!("{} {model}", read("device/vendor"));
    let path = device.to_string_lossy().to_lowercase();
    let is_virtual = model.is_empty()
        || VIRTUAL_NAMES.iter().any(|name| product.contains(name))
        || VIRTUAL_BUSES.iter().any(|bus| path.contains(bus));
    read("queue/rotational") == "1" && !is_virtual
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TempDir;

    #[test]
    fn only_physical_rotating_disks_spin() {
        for (name, rotational, model, spins) in [
            ("ata1/sda", "1\n", "ST20000NM007D-3D\n", true),
            ("ata1/sda", "0\n", "Samsung SSD 870\n", false),
            ("ata1/sda", "1\n", "QEMU HARDDISK\n", false),
            ("virtio2/sda", "1\n", "Volume\n", false),
            ("vbd-768/xvda", "1\n", "", false),
        ] {
            let root = TempDir::fresh();
            let disk = root.path().join(name);
            for (file, text) in
                [("queue/rotational", rotational), ("device/model", model), ("p1/partition", "1")]
            {
                fs::create_dir_all(disk.join(file).parent().unwrap()).unwrap();
                fs::write(disk.join(file), text).unwrap();
            }
            let mapped = root.path().join("dm-0");
            fs::create_dir_all(mapped.join("slaves")).unwrap();
            std::os::unix::fs::symlink(disk.join("p1"), mapped.join("slaves/p1")).unwrap();
            let devices = [disk.join("p1"), disk, mapped];
            assert_eq!(devices.map(|device| is_spinning(&device)), [spins; 3], "{model}");
        }
    }
}
