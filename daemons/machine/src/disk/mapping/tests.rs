//! Mapped reads on a device that fails.

use crate::RealEnv;
use crate::testing::{TempDir, leave_out, runtime};
use mooseng_core::env::OpenMode;
use std::path::PathBuf;
use std::process::Command;

const MIB: usize = 1 << 20;

/// An ext4 on a loop device.
struct Device(TempDir);

impl Device {
    /// `None` without root, or without loop devices.
    fn new() -> Option<Self> {
        let device = Self(TempDir::fresh());
        device
            .run("truncate -s 64M image && mkfs.ext4 -q image && mkdir top && mount -o loop image top")
            .then_some(device)
    }

    fn top(&self) -> PathBuf {
        self.0.path().join("top")
    }

    /// From now on, no sector beyond the first few can be read.
    fn fail(&self) {
        assert!(self.run("truncate -s 64K image && losetup --set-capacity $(findmnt -no source top)"));
    }

    fn run(&self, line: &str) -> bool {
        let mut shell = Command::new("sh");
        shell.args(["-c", line]).current_dir(self.0.path()).output().is_ok_and(|ran| ran.status.success())
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        self.run("umount --lazy top");
    }
}

fn is_mapped(path: &std::path::Path) -> bool {
    std::fs::read_to_string("/proc/self/maps").unwrap().contains(path.to_str().unwrap())
}

#[test]
fn an_unreadable_sector_is_an_error_and_harms_no_earlier_mapping() {
    let Some(device) = Device::new() else {
        return leave_out("a failing device", "it needs root, mkfs.ext4 and a loop device");
    };
    runtime().block_on(async {
        let env = RealEnv::start(&device.top()).unwrap();
        let file = env.disk().open("part", OpenMode::New).await.unwrap();
        let bytes = Vec::from_iter((0..24 * MIB).map(|at| (at % 251) as u8));
        file.write_durably(0, bytes.clone().into()).await.unwrap();
        file.uncache(0, 0).await;
        let earlier = file.read_immutable(7, MIB).await.unwrap();
        assert!(is_mapped(&device.top().join("part")));
        assert_eq!(file.read_immutable(24 * MIB as u64 - 5, MIB).await.unwrap().len(), 5, "the file ends");

        device.fail();
        file.uncache(0, 0).await;
        assert!(file.read_immutable(12 * MIB as u64, MIB).await.is_err());
        assert!(earlier == bytes[7..7 + MIB]);
        drop(earlier);
        assert!(!is_mapped(&device.top().join("part")));
    });
}
