//! The kernel's table of mounts. Reading it sends no request to any file system, so it cannot hang.

use std::io;
use std::path::Path;

pub struct MountTable(pub String);

/// One of the mounts at a path.
pub struct Layer<'a> {
    /// `MAJOR:MINOR`. Bind mounts share that of their source, and a restarted mount has another.
    pub device: &'a str,
    kind: &'a str,
}

impl MountTable {
    pub(super) fn read() -> io::Result<Self> {
        Ok(Self(String::from_utf8_lossy(&std::fs::read("/proc/self/mountinfo")?).into_owned()))
    }

    /// The mounts at this path, the oldest first.
    pub fn layers(&self, point: &Path) -> Vec<Layer<'_>> {
        let escape =
            |path: String, letter: char| path.replace(letter, &format!("\\{:03o}", u32::from(letter)));
        let point = ['\\', ' ', '\t', '\n'].into_iter().fold(point.to_string_lossy().into_owned(), escape);
        let layers = self.0.lines().filter_map(|line| {
            let mut fields = line.split(' ');
            let device = fields.nth(2)?;
            if fields.nth(1)? != point {
                return None;
            }
            Some(Layer { device, kind: fields.skip_while(|field| *field != "-").nth(1)? })
        });
        layers.collect()
    }

    /// The device at this path, if it is MooseNG's.
    pub fn served(&self, point: &Path) -> Option<&str> {
        let top = self.layers(point).pop()?;
        top.kind.ends_with(".mooseng").then_some(top.device)
    }
}
