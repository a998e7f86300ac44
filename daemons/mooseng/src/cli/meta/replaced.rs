//! Keeps the replicas that a restore or recovery replaces. They may have the only copy of later changes.

use mooseng_machine::stderr;
use mooseng_storage::VOID_MARKER;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::UNIX_EPOCH;

/// If the server is about to discard its replicas, links their files into a data directory of their own.
///
/// It is named after the time of the replacement, so a start that fails again and again makes only one.
pub(super) fn keep_replicas(data: &Path) -> io::Result<()> {
    let next = data.join("next-journal");
    if !next.try_exists()? || !data.join("journal").try_exists()? || data.join(VOID_MARKER).try_exists()? {
        return Ok(());
    }
    let time = next.metadata()?.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
    let kept = data.join(format!("replaced-{}", time.as_millis()));
    if kept.try_exists()? {
        return Ok(());
    }
    let partial = data.join("replaced.partial");
    if partial.try_exists()? {
        fs::remove_dir_all(&partial)?;
    }
    fs::create_dir(&partial)?;
    fs::hard_link(data.join("identity"), partial.join("identity"))?;
    for entry in fs::read_dir(data)? {
        let name = entry?.file_name();
        if (name == "journal" || name.as_encoded_bytes().starts_with(b"group-")) && data.join(&name).is_dir()
        {
            link_files(&data.join(&name), &partial.join(&name))?;
        }
    }
    File::open(&partial)?.sync_all()?;
    fs::rename(&partial, &kept)?;
    File::open(data)?.sync_all()?;
    let kept = kept.display();
    stderr::log(format_args!("the old replicas stay in {kept}; delete that once the cluster is confirmed"));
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
