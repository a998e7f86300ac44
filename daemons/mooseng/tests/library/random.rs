//! Random operations give the same results and errno values through the library as through `std::fs`.

use crate::support::TempDir;
use mooseng_core::random::Rng;
use mooseng_fs::{Attr, FileKind, FileSystem, OpenOptions};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::SeedableRng;
use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

const STEPS: usize = 3_000;
const READ_BYTES: usize = 70_000;

#[derive(Debug)]
enum Operation {
    CreateDir,
    CreateDirAll,
    RemoveFile,
    RemoveDir,
    RemoveDirAll,
    RenameTo(String),
    LinkAs(String),
    SymlinkTo(String),
    ReadLink,
    Metadata,
    SymlinkMetadata,
    List,
    Read,
    Write(u8),
    Use(OpenOptions, Access),
}

#[derive(Clone, Copy, Debug)]
enum Access {
    ReadAt(u64),
    WriteAt(u8, u64),
    SetLen(u64),
}

/// Each `..` follows a name. If the targets of links have none, no path leaves the local directory.
fn draw_path(rng: &mut impl Rng, separators: &[&str]) -> String {
    let mut path = String::new();
    for depth in 0..=rng.below(5) / 2 {
        if depth > 0 {
            path += *rng.pick(separators);
        }
        path += *rng.pick(&["a", "b", "c"]);
    }
    path
}

fn draw(rng: &mut impl Rng) -> (String, Operation) {
    let separators = ["/", "/", "/", "//", "/./", "/../"];
    let path = draw_path(rng, &separators);
    let looked_up = format!("{path}{}", rng.pick(&["", "", "/", "/.."]));
    let operation = match rng.below(24) {
        0 => Operation::CreateDir,
        1 | 2 => Operation::CreateDirAll,
        3 | 4 => Operation::RemoveFile,
        5 => Operation::RemoveDir,
        6 => Operation::RemoveDirAll,
        7 | 8 => Operation::RenameTo(draw_path(rng, &separators)),
        9 => Operation::LinkAs(draw_path(rng, &separators)),
        10 => Operation::SymlinkTo(draw_path(rng, &["/"])),
        11 => return (looked_up, Operation::ReadLink),
        12 => return (looked_up, Operation::Metadata),
        13 => return (looked_up, Operation::SymlinkMetadata),
        14 => return (looked_up, Operation::List),
        15 | 16 => return (looked_up, Operation::Read),
        17 | 18 => Operation::Write(rng.word() as u8),
        _ => draw_use(rng),
    };
    (path, operation)
}

/// Only the combinations that `std::fs` passes to the kernel.
fn draw_use(rng: &mut impl Rng) -> Operation {
    let append = rng.below(4) == 0;
    let options = OpenOptions {
        read: rng.below(4) > 0,
        write: !append,
        append,
        truncate: !append && rng.below(6) == 0,
        create: rng.below(2) == 0,
        create_new: rng.below(8) == 0,
        mode: None,
    };
    let offset = rng.below(100_000);
    let accesses =
        [Access::ReadAt(offset), Access::WriteAt(rng.word() as u8, offset), Access::SetLen(offset)];
    Operation::Use(options, *rng.pick(&accesses))
}

fn bytes(seed: u8) -> Vec<u8> {
    (0..usize::from(seed) * 400 + 1).map(|index| (index % 251) as u8 ^ seed).collect()
}

fn digest(bytes: &[u8]) -> String {
    format!("{} bytes, {}", bytes.len(), blake3::hash(bytes))
}

fn show_local(found: Metadata) -> String {
    match found.is_dir() {
        true => "directory".to_owned(),
        false => format!("{} {} {}", found.is_symlink(), found.len(), found.nlink()),
    }
}

fn show(found: Attr) -> String {
    match found.kind {
        FileKind::Directory => "directory".to_owned(),
        kind => format!("{} {} {}", kind == FileKind::Symlink, found.size, found.links),
    }
}

fn run_locally(top: &Path, path: &str, operation: &Operation) -> io::Result<String> {
    let path = top.join(path);
    match operation {
        Operation::CreateDir => fs::create_dir(path)?,
        Operation::CreateDirAll => fs::create_dir_all(path)?,
        Operation::RemoveFile => fs::remove_file(path)?,
        Operation::RemoveDir => fs::remove_dir(path)?,
        Operation::RemoveDirAll => fs::remove_dir_all(path)?,
        Operation::RenameTo(target) => fs::rename(path, top.join(target))?,
        Operation::LinkAs(link) => fs::hard_link(path, top.join(link))?,
        Operation::SymlinkTo(target) => std::os::unix::fs::symlink(target, path)?,
        Operation::Write(seed) => fs::write(path, bytes(*seed))?,
        Operation::ReadLink => return Ok(fs::read_link(path)?.display().to_string()),
        Operation::Metadata => return fs::metadata(path).map(show_local),
        Operation::SymlinkMetadata => return fs::symlink_metadata(path).map(show_local),
        Operation::Read => return Ok(digest(&fs::read(path)?)),
        Operation::List => {
            let mut entries = BTreeSet::new();
            for entry in fs::read_dir(path)? {
                let entry = entry?;
                entries.insert((entry.file_name(), entry.file_type()?.is_dir()));
            }
            return Ok(format!("{entries:?}"));
        }
        Operation::Use(options, access) => {
            let mut local = fs::OpenOptions::new();
            local.read(options.read).write(options.write).append(options.append).truncate(options.truncate);
            let mut file = local.create(options.create).create_new(options.create_new).open(path)?;
            let mut buffer = vec![0; READ_BYTES];
            let mut length = 0;
            match *access {
                Access::ReadAt(offset) => length = file.read_at(&mut buffer, offset)?,
                Access::WriteAt(seed, _) if options.append => file.write_all(&bytes(seed))?,
                Access::WriteAt(seed, offset) => file.write_all_at(&bytes(seed), offset)?,
                Access::SetLen(size) => file.set_len(size)?,
            }
            return Ok(digest(&buffer[..length]) + &show_local(file.metadata()?));
        }
    }
    Ok(String::new())
}

async fn run(files: &FileSystem, top: &Path, path: &str, operation: &Operation) -> io::Result<String> {
    let path = top.join(path);
    match operation {
        Operation::CreateDir => files.create_dir(path).await?,
        Operation::CreateDirAll => files.create_dir_all(path).await?,
        Operation::RemoveFile => files.remove_file(path).await?,
        Operation::RemoveDir => files.remove_dir(path).await?,
        Operation::RemoveDirAll => files.remove_dir_all(path).await?,
        Operation::RenameTo(target) => files.rename(path, top.join(target)).await?,
        Operation::LinkAs(link) => files.hard_link(path, top.join(link)).await?,
        Operation::SymlinkTo(target) => files.symlink(target, path).await?,
        Operation::Write(seed) => files.write(path, bytes(*seed)).await?,
        Operation::ReadLink => return Ok(files.read_link(path).await?.display().to_string()),
        Operation::Metadata => return files.metadata(path).await.map(show),
        Operation::SymlinkMetadata => return files.symlink_metadata(path).await.map(show),
        Operation::Read => return Ok(digest(&files.read(path).await?)),
        Operation::List => {
            let mut entries = BTreeSet::new();
            let mut listing = files.read_dir(path).await?;
            while let Some(entry) = listing.next_entry().await? {
                assert!(entries.insert((entry.name, entry.kind == FileKind::Directory)));
            }
            return Ok(format!("{entries:?}"));
        }
        Operation::Use(options, access) => {
            let file = files.open_with(path, *options).await?;
            let mut buffer = vec![0; READ_BYTES];
            let mut length = 0;
            match *access {
                Access::ReadAt(offset) => length = file.read_at(&mut buffer, offset).await?,
                Access::WriteAt(seed, _) if options.append => file.append(&bytes(seed)).await?,
                Access::WriteAt(seed, offset) => file.write_at(&bytes(seed), offset).await?,
                Access::SetLen(size) => file.set_len(size).await?,
            }
            let shown = digest(&buffer[..length]) + &show(file.metadata().await?);
            return file.close().await.map(|()| shown);
        }
    }
    Ok(String::new())
}

/// The sessions take turns at random, so each must see the changes of the other.
pub(crate) async fn operations_match_std(sessions: [&FileSystem; 2]) -> io::Result<()> {
    let seed = std::env::var("MOOSENG_VERIFY_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let local = TempDir::fresh();
    let top = Path::new("/random");
    sessions[0].create_dir(top).await?;
    let mut successes = 0;
    for step in 0..STEPS {
        let (path, operation) = draw(&mut rng);
        let expected = run_locally(local.path(), &path, &operation).map_err(|error| error.to_string());
        let files = *rng.pick(&sessions);
        let found = run(files, top, &path, &operation).await.map_err(|error| error.to_string());
        assert_eq!(found, expected, "seed {seed}, step {step}: {path}: {operation:?}");
        successes += usize::from(found.is_ok());
    }
    assert!(successes > STEPS / 10, "only {successes} operations succeeded");
    Ok(())
}
