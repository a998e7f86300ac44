//! The operations of two mounts in one directory, or in one file.

use super::metadata_addresses;
use super::operations::{Meter, SAMPLES, name, writing};
use mooseng_client::SessionConfig;
use mooseng_client::mount::{FsError, Mount, MountConfig, NewFile, WriteMode};
use mooseng_client::write_behind::WriteBehind;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Caller;
use mooseng_sim_model::testing::mkdir_in;

const ROOT: &Caller = &Caller::ROOT;

pub(super) async fn sample(meter: &mut Meter) -> Result<(), FsError> {
    let mut config = MountConfig::new(SessionConfig::new(metadata_addresses()));
    config.file.is_lazy = true;
    let mounts = [Mount::open(&meter.env, config.clone()).await?, Mount::open(&meter.env, config).await?];
    let [writer, reader] = &mounts;
    writer.set_write_behind(WriteBehind::On);
    let parent = writer.change_inode(ROOT, &mkdir_in(InodeId::ROOT, "shared")).await?.inode;
    for number in 0..SAMPLES {
        let work = create_and_look_up(writer, reader, parent, number);
        meter.count("create 10 files, write-behind; lookup by another mount", work).await?;
    }
    for number in 0..SAMPLES {
        let file = NewFile::plain(InodeId::ROOT, name(&format!("records-{number}")));
        let handles = [
            writer.create(ROOT, file.clone(), writing()).await?.1,
            reader.create(ROOT, file, writing()).await?.1,
        ];
        let records = async {
            for record in 0..20 {
                let at = record % 2;
                mounts[at]
                    .write(handles[at], record as u64 * 47_008, &vec![7; 47_008], WriteMode::default())
                    .await?;
            }
            writer.release(handles[0]).await?;
            reader.release(handles[1]).await
        };
        meter.count("two mounts interleave 20 records and close, lazy-io", records).await?;
    }
    Ok(())
}

async fn create_and_look_up(
    writer: &Mount,
    reader: &Mount,
    parent: InodeId,
    number: u32,
) -> Result<(), FsError> {
    let file_name = |file: u32| name(&format!("{number}-{file}"));
    for file in 0..10 {
        let (_, handle) = writer.create(ROOT, NewFile::plain(parent, file_name(file)), writing()).await?;
        writer.write(handle, 0, &[7; 1_024], WriteMode::default()).await?;
        writer.release(handle).await?;
    }
    reader.lookup(ROOT, parent, file_name(9)).await.map(drop)
}
