//! Small-file operations: create, stat, list, read, rename and unlink, with one thread and with several. Each
//! thread has its own directory.

use super::{Latencies, Scale, drop_caches, print_rate, random_bytes, wait_for_turn};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Instant;

const THREADS: usize = 8;
const SMALL_BYTES: usize = 4_096;

pub(crate) fn measure(base: &Path, scale: &Scale) -> io::Result<()> {
    let files = scale.files;
    let directories: Vec<PathBuf> =
        (0..=THREADS).map(|number| base.join(format!("names-{number}"))).collect();
    let moved: Vec<PathBuf> = (0..=THREADS).map(|number| base.join(format!("moved-{number}"))).collect();
    directories.iter().chain(&moved).try_for_each(fs::create_dir)?;
    // Single-threaded runs use the last directory.
    let (alone, alone_moved) = (&directories[THREADS], &moved[THREADS]);
    let each = files / THREADS;
    let all = each * THREADS;

    wait_for_turn()?;
    let created = Latencies::of(files, |number| File::create_new(path(alone, number)).map(drop))?;
    created.print_rate("create_1_thread");
    created.print_median("create_p50");
    wait_for_turn()?;
    let time = Latencies::parallel(THREADS, each, |thread, number| {
        File::create_new(path(&directories[thread], number)).map(drop)
    })?;
    print_rate("create_8_threads", all, time);

    drop_caches()?;
    Latencies::of(files, |number| fs::metadata(path(alone, number)).map(drop))?.print_rate("stat_cold");
    Latencies::of(files, |number| fs::metadata(path(alone, number)).map(drop))?.print_rate("stat_warm");
    let time = Latencies::parallel(THREADS, each, |thread, number| {
        fs::metadata(path(&directories[thread], number)).map(drop)
    })?;
    print_rate("stat_8_threads", all, time);

    drop_caches()?;
    let start = Instant::now();
    let mut listed = 0;
    for entry in fs::read_dir(alone)? {
        entry?.metadata()?;
        listed += 1;
    }
    print_rate("list_with_attributes_cold", files, start.elapsed());
    if listed != files {
        return Err(io::Error::other(format!("{listed} of {files} files are listed")));
    }

    wait_for_turn()?;
    let renamed = |from: &Path, to: &Path, number| fs::rename(path(from, number), path(to, number));
    Latencies::of(files, |number| renamed(alone, alone_moved, number))?.print_rate("rename_1_thread");
    wait_for_turn()?;
    let time = Latencies::parallel(THREADS, each, |thread, number| {
        renamed(&directories[thread], &moved[thread], number)
    })?;
    print_rate("rename_8_threads", all, time);
    wait_for_turn()?;
    Latencies::of(files, |number| fs::remove_file(path(alone_moved, number)))?.print_rate("unlink_1_thread");
    wait_for_turn()?;
    let time =
        Latencies::parallel(THREADS, each, |thread, number| fs::remove_file(path(&moved[thread], number)))?;
    print_rate("unlink_8_threads", all, time);
    small_contents(&directories, scale)
}

fn small_contents(directories: &[PathBuf], scale: &Scale) -> io::Result<()> {
    let files = scale.files / 4;
    let alone = &directories[THREADS];
    let each = files / THREADS;
    let contents = random_bytes(SMALL_BYTES, 1);
    let write = |at: PathBuf| File::create_new(at)?.write_all(&contents);
    wait_for_turn()?;
    let written = Latencies::of(files, |number| write(path(alone, number)))?;
    written.print_rate("create_write_4k_1_thread");
    written.print_median("create_write_4k_p50");
    wait_for_turn()?;
    let time =
        Latencies::parallel(THREADS, each, |thread, number| write(path(&directories[thread], number)))?;
    print_rate("create_write_4k_8_threads", each * THREADS, time);

    let read = |at: PathBuf| {
        let mut found = Vec::with_capacity(SMALL_BYTES);
        File::open(at)?.read_to_end(&mut found)?;
        if found == contents { Ok(()) } else { Err(io::Error::other("read returned wrong data")) }
    };
    drop_caches()?;
    Latencies::of(files, |number| read(path(alone, number)))?.print_rate("open_read_4k_cold");
    let time = Latencies::parallel(THREADS, each, |thread, number| read(path(&directories[thread], number)))?;
    print_rate("open_read_4k_8_threads", each * THREADS, time);
    Ok(())
}

fn path(directory: &Path, number: usize) -> PathBuf {
    directory.join(format!("file-{number:06}"))
}
