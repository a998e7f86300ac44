//! Keeps the replicas that a restore or recovery replaces. They may have the only copy of later changes.

use mooseng_core::env::Clock;
use mooseng_machine::{BootClock, stderr};
use std::fs::{self, File};
use std::io;
use std::path::Path;

/// If the server is about to discard its replicas, links their files into a data directory of their own.
pub(super) fn keep_replicas(data: &Path) -> io::Result<()> {
    if !data.join("next-journal").try_exists()? || !data.join("journal").try_exists()? {
        return Ok(());
    }
    let kept = data.join(format!("replaced-{}", BootClock.wall().0 / 1_000_000));
    fs::create_dir(&kept)?;
    fs::hard_link(data.join("identity"), kept.join("identity"))?;
    for entry in fs::read_dir(data)? {
        let name = entry?.file_name();
        if (name == "journal" || name.as_encoded_bytes().starts_with(b"group-")) && data.join(&name).is_dir()
        {
            link_files(&data.join(&name), &kept.join(&name))?;
        }
    }
    File::open(&kept)?.sync_all()?;
    File::open(data)?.sync_all()?;
    stderr::log(format_args!(
        "the old replicas stay in {}; delete that once the cluster is confirmed",
        kept.display()
    ));
    Ok(())
}

fn link_files(source: &Path, target: &Path) -> io::Result<()> {
    fs::create_dir(target)?;
    for entry in fs::read_dir(source)? {
        let entry = entry?;
        let path = target.join(entry.file_name());
        // The journal may have a disk of its own.
        if entry.file_type()?.is_file() && fs::hard_link(entry.path(), &path).is_err() {
            fs::copy(entry.path(), &path)?;
            File::open(&path)?.sync_all()?;
        }
    }
    File::open(target)?.sync_all()
}
