//! The operations whose costs are counted. One mount changes files, and another reads them.

use super::{Cost, metadata_addresses};
use mooseng_client::SessionConfig;
use mooseng_client::mount::{AccessMode, FsError, Mount, MountConfig, NewFile, WriteMode};
use mooseng_client::write_behind::WriteBehind;
use mooseng_core::env::{Env, sleep};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{AttrChange, Caller, Name, NewTime, Op, RenameMode};
use mooseng_core::random::Rng;
use mooseng_sim_model::testing::mkdir_in;
use std::time::Duration;

pub(super) const SAMPLES: u32 = 31;
/// The slower follower syncs and answers after the operation has returned.
const AFTERMATH: Duration = Duration::from_millis(1);

pub(super) type Samples = Vec<(String, Vec<Cost>)>;
type Totals = Box<dyn Fn() -> Cost + Send>;

pub(super) struct Meter {
    pub(super) env: Env,
    totals: Totals,
    pub(super) samples: Samples,
}

impl Meter {
    pub(super) fn new(env: Env, totals: Totals) -> Self {
        Self { env, totals, samples: Vec::new() }
    }

    pub(super) async fn count<T>(&mut self, name: &str, operation: impl Future<Output = T>) -> T {
        // The pause varies, so that no timer strikes each time.
        let pause_us = self.env.rng("pause", (self.totals)().polls).between(30_000, 80_000);
        sleep(&self.env, Duration::from_micros(pause_us)).await;
        let before = (self.totals)();
        let result = operation.await;
        sleep(&self.env, AFTERMATH).await;
        let after = (self.totals)();
        let cost = Cost::by_field(|field| field(&after) - field(&before));
        match self.samples.iter_mut().find(|(known, _)| known == name) {
            Some((_, costs)) => costs.push(cost),
            None => self.samples.push((name.to_owned(), vec![cost])),
        }
        result
    }
}

pub(super) async fn sample_all(mut meter: Meter) -> Result<Samples, FsError> {
    let config = MountConfig::new(SessionConfig::new(metadata_addresses()));
    let writer = Mount::open(&meter.env, config.clone()).await?;
    let reader = Mount::open(&meter.env, config).await?;
    for _ in 0..SAMPLES {
        names(&mut meter, &writer, &reader).await?;
    }
    for (class, kib) in [("copies=2", 1_024), ("ec=4+2", 1_024), ("copies=2", 4)] {
        let op = Op::SetClass { inode: InodeId::ROOT, class: class.parse().expect("a valid class") };
        writer.change(&Caller::ROOT, &op).await?;
        for _ in 0..SAMPLES {
            contents(&mut meter, &writer, &reader, class, kib).await?;
        }
    }
    writer.set_write_behind(WriteBehind::On);
    let top = writer.change_inode(&Caller::ROOT, &mkdir_in(InodeId::ROOT, "unpacked")).await?.inode;
    for number in 0..SAMPLES {
        meter.count("unpack 25 files and sync, write-behind", unpack(&writer, top, number)).await?;
    }
    for number in 0..SAMPLES {
        meter
            .count("write 8 files of 110 KB and sync, write-behind", store_images(&writer, top, number))
            .await?;
    }
    for number in 0..SAMPLES {
        let made = Box::pin(make_tree(&writer, top, number));
        meter.count("make 25 nested directories and sync, write-behind", made).await?;
    }
    let (file, handle) = writer.create(&Caller::ROOT, NewFile::plain(top, name("same")), writing()).await?;
    writer.release(handle).await?;
    for _ in 0..SAMPLES {
        let rewritten = Box::pin(rewrite(&writer, file.inode));
        meter.count("rewrite a file 25 times and sync, write-behind", rewritten).await?;
    }
    Box::pin(super::sharing::sample(&mut meter)).await?;
    for (verb, append) in [("write", false), ("append", true)] {
        Box::pin(log(&mut meter, &writer, top, verb, WriteMode { append, ..WriteMode::default() })).await?;
    }
    Ok(meter.samples)
}

/// The file is too long to travel in a batch.
async fn log(
    meter: &mut Meter,
    writer: &Mount,
    parent: InodeId,
    verb: &str,
    mode: WriteMode,
) -> Result<(), FsError> {
    let (_, handle) = writer.create(&Caller::ROOT, NewFile::plain(parent, name(verb)), writing()).await?;
    writer.write(handle, 0, &vec![7; 100_000], mode).await?;
    writer.fsync(handle).await?;
    for offset in (100_000..).step_by(4_096).take(SAMPLES as usize) {
        let record = async {
            writer.write(handle, offset, &[7; 4_096], mode).await?;
            writer.fsync(handle).await
        };
        meter
            .count(&format!("{verb} and fsync 4 KiB at the end of a new file, write-behind"), record)
            .await?;
    }
    writer.release(handle).await
}

async fn make_tree(writer: &Mount, mut parent: InodeId, number: u32) -> Result<(), FsError> {
    for _ in 0..25 {
        parent =
            writer.change_inode(&Caller::ROOT, &mkdir_in(parent, &format!("tree-{number}"))).await?.inode;
    }
    writer.sync().await
}

async fn rewrite(writer: &Mount, file: InodeId) -> Result<(), FsError> {
    for _ in 0..25 {
        let handle = writer.open_file(&Caller::ROOT, file, writing()).await?.handle;
        let truncation = AttrChange { size: Some(0), ..AttrChange::default() };
        writer.setattr(&Caller::ROOT, file, None, truncation).await?;
        writer.write(handle, 0, &[7; 1_024], WriteMode::default()).await?;
        writer.release(handle).await?;
    }
    writer.sync().await
}

async fn store_images(writer: &Mount, parent: InodeId, number: u32) -> Result<(), FsError> {
    let bytes = vec![7; 110_000];
    for file in 0..8_u32 {
        let file = NewFile::plain(parent, name(&format!("image-{number}-{file}")));
        let (_, handle) = writer.create(&Caller::ROOT, file, writing()).await?;
        writer.write(handle, 0, &bytes, WriteMode::default()).await?;
        writer.release(handle).await?;
    }
    writer.sync().await
}

async fn unpack(writer: &Mount, top: InodeId, number: u32) -> Result<(), FsError> {
    let root = &Caller::ROOT;
    let parent = writer.change_inode(root, &mkdir_in(top, &number.to_string())).await?.inode;
    for file in 0..25_u32 {
        let (attr, handle) =
            writer.create(root, NewFile::plain(parent, name(&file.to_string())), writing()).await?;
        writer.write(handle, 0, &[7; 1_024], WriteMode::default()).await?;
        let touch = AttrChange { mtime: Some(NewTime::Now), ..AttrChange::default() };
        writer.setattr(root, attr.inode, Some(handle), touch).await?;
        writer.release(handle).await?;
    }
    writer.sync().await
}

async fn names(meter: &mut Meter, writer: &Mount, reader: &Mount) -> Result<(), FsError> {
    let root = &Caller::ROOT;
    let mkdir =
        Op::Mkdir { parent: InodeId::ROOT, name: name("directory"), mode: 0o755, umasked: 0, uid: 0, gid: 0 };
    let parent = meter.count("mkdir", writer.change_inode(root, &mkdir)).await?.inode;
    let (file, handle) =
        meter.count("create", writer.create(root, NewFile::plain(parent, name("old")), writing())).await?;
    meter.count("close", writer.release(handle)).await?;
    let chmod = |mode| {
        writer.setattr(root, file.inode, None, AttrChange { mode: Some(mode), ..AttrChange::default() })
    };
    meter.count("chmod", chmod(0o600)).await?;
    let rename = Op::Rename {
        source_parent: parent,
        source_name: name("old"),
        target_parent: parent,
        target_name: name("new"),
        mode: RenameMode::Replace,
        expected: None,
    };
    meter.count("rename", writer.change(root, &rename)).await?;
    let link = Op::Link { inode: file.inode, parent, name: name("link") };
    meter.count("link", writer.change(root, &link)).await?;
    meter
        .count("unlink", writer.change(root, &Op::Unlink { parent, name: name("link"), expected: None }))
        .await?;

    meter.count("lookup by another mount", reader.lookup(root, parent, name("new"))).await?;
    meter.count("lookup, cached", reader.lookup(root, parent, name("new"))).await?;
    meter.count("getattr, cached", reader.getattr(root, file.inode)).await?;
    let list = async {
        let handle = reader.opendir(root, parent, true).await?;
        reader.readdir_with_attributes(handle, 0, 100).await?;
        reader.releasedir(handle)
    };
    meter.count("list a directory", list).await?;
    let rmdir = Op::Rmdir { parent: InodeId::ROOT, name: name("directory") };
    for _ in 0..2 {
        assert!(writer.change(root, &rmdir).await.is_err(), "the directory has an entry");
    }
    meter.count("lookup, after failing rmdirs", reader.lookup(root, parent, name("new"))).await?;
    meter.count("chmod, with a recall", chmod(0o644)).await?;
    meter
        .count(
            "unlink, with a recall",
            writer.change(root, &Op::Unlink { parent, name: name("new"), expected: None }),
        )
        .await?;
    meter.count("rmdir", writer.change(root, &rmdir)).await.map(drop)
}

async fn contents(
    meter: &mut Meter,
    writer: &Mount,
    reader: &Mount,
    class: &str,
    kib: usize,
) -> Result<(), FsError> {
    let root = &Caller::ROOT;
    let bytes = vec![7; kib << 10];
    let (file, handle) = writer.create(root, NewFile::plain(InodeId::ROOT, name("file")), writing()).await?;
    let write = async {
        writer.write(handle, 0, &bytes, WriteMode::default()).await?;
        writer.fsync(handle).await
    };
    meter.count(&format!("write and fsync {kib} KiB, {class}"), write).await?;
    writer.release(handle).await?;

    let reading = AccessMode { read: true, keeps_atime: true, ..AccessMode::default() };
    let handle =
        meter.count("open by another mount", reader.open_file(root, file.inode, reading)).await?.handle;
    let found = meter.count(&format!("read {kib} KiB, {class}"), reader.read(handle, 0, bytes.len())).await?;
    assert!(found == bytes, "the other mount reads what was written");
    reader.release(handle).await?;
    let empty = AttrChange { size: Some(0), ..AttrChange::default() };
    meter.count("truncate, with a recall", writer.setattr(root, file.inode, None, empty)).await?;
    writer
        .change(root, &Op::Unlink { parent: InodeId::ROOT, name: name("file"), expected: None })
        .await
        .map(drop)
}

pub(super) fn writing() -> AccessMode {
    AccessMode { write: true, ..AccessMode::default() }
}

pub(super) fn name(text: &str) -> Name {
    Name::new(text.to_owned()).expect("a valid name")
}
