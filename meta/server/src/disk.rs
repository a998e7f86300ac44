//! The layout of a metadata server's data directory.
//!
//! ```text
//!   identity           the cluster and server that own the directory
//!   journal/           the journal all groups share
//!   group-1/           snapshots of group 1
//!   group-2/dropped    marker: this server has deleted a replica of group 2
//!   journal-is-void    marker: while it exists, the journal is invalid
//!   next-journal       after a restore or recovery: the records that replace the journal
//! ```

use crate::backup::next_journal::NextJournal;
use crate::{MetaServerConfig, MetaServerError};
use mooseng_core::env::{DiskError, DiskSpace, Env, OpenMode, remove_if_exists, sleep};
use mooseng_core::id::GroupId;
use mooseng_core::level::LevelRange;
use mooseng_core::probe;
use mooseng_meta_raft::disk_space::DiskUsage;
use mooseng_meta_raft::recovery::{Recovery, recover};
use mooseng_meta_raft::{records, stream};
use mooseng_meta_state::command::Command;
use mooseng_meta_state::{GROUPS_MAX, image};
use mooseng_storage::{
    Journal, JournalConfig, JournalRecord, Recovered, SnapshotReader, StorageError, Tail, VOID_MARKER,
    snapshot,
};
use raft::eraftpb::EntryType;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

pub(super) const JOURNAL: &str = "journal";
/// Short enough that the data written between two measurements is small compared to the reserve.
const MEASURE_INTERVAL: Duration = Duration::from_millis(250);
const VERSION_REMEDY: &str = "start the version of MooseNG that wrote it";
const NEWER_REMEDY: &str = "install a newer version of MooseNG";

pub(super) fn group_directory(group: GroupId) -> String {
    format!("group-{}", group.0)
}

/// The groups up to the last that has files on this disk. The root group is always among them.
pub async fn stored_groups(env: &Env) -> Result<Vec<GroupId>, MetaServerError> {
    if let Some(NextJournal(groups)) = NextJournal::read(env).await? {
        return Ok(groups.into_keys().collect());
    }
    let last = group_directories(env).await?.into_iter().fold(GroupId::ROOT, GroupId::max);
    Ok((1..=last.0).map(GroupId).collect())
}

/// The groups whose directories have files. An earlier generation leaves empty ones.
pub(super) async fn group_directories(env: &Env) -> Result<Vec<GroupId>, MetaServerError> {
    let mut groups = Vec::new();
    for name in env.disk().list("").await? {
        let number = name.strip_prefix("group-").and_then(|number| number.parse().ok());
        // A larger number is no group's: an operator may have named a copy after its date.
        if let Some(number @ 1..=GROUPS_MAX) = number
            && !env.disk().list(&name).await?.is_empty()
        {
            groups.push(GroupId(number));
        }
    }
    Ok(groups)
}

/// Measures the free space periodically.
pub(super) async fn watch(env: Env, measured: Arc<DiskUsage>) {
    loop {
        if let Ok(DiskSpace { total, free }) = env.disk().space().await {
            measured.set(total, free);
        }
        sleep(&env, MEASURE_INTERVAL).await;
    }
}

/// Removes the files in a directory.
pub(super) async fn empty(env: &Env, directory: &str) -> Result<(), MetaServerError> {
    let names = match env.disk().list(directory).await {
        Ok(names) => names,
        Err(DiskError::NotFound { .. }) => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    for name in names {
        remove_if_exists(env, &format!("{directory}/{name}")).await?;
    }
    Ok(env.disk().sync_dir(directory).await?)
}

/// Creates an empty file in `directory`, durably.
pub(super) async fn write_marker(env: &Env, path: &str, directory: &str) -> Result<(), DiskError> {
    match env.disk().open(path, OpenMode::New).await {
        Ok(file) => file.sync().await?,
        Err(DiskError::Exists { .. }) => {}
        Err(error) => return Err(error),
    }
    env.disk().sync_dir(directory).await
}

/// Opens the journal. A missing or damaged one is replaced by an empty one, and `None` is returned with it:
/// the records and the replica ids are lost.
pub(super) async fn open_journal(
    env: &Env,
    config: &JournalConfig,
    levels: LevelRange,
) -> Result<(Journal, Option<Recovered>), MetaServerError> {
    if let Some(next) = NextJournal::read(env).await? {
        let (journal, records) = Box::pin(next.install(env, config)).await?;
        return Ok((journal, Some(Recovered { records, tail: Tail::Clean })));
    }
    let check = |records: &[JournalRecord]| {
        check_record_formats(records).and_then(|()| check_levels(records, levels))
    };
    let void = env.disk().open(VOID_MARKER, OpenMode::Existing).await.is_ok();
    if !void {
        match Journal::open_checked(env, JOURNAL, config.clone(), check).await {
            Ok((journal, recovered)) => return Ok((journal, Some(recovered))),
            Err(StorageError::Absent { .. } | StorageError::Damaged { .. }) => {
                probe!("journal replaced");
            }
            Err(error) => return Err(error.into()),
        }
    }
    replace_journal(env, config).await?;
    let (journal, _) = Journal::open(env, JOURNAL, config.clone()).await?;
    Ok((journal, None))
}

/// Opens the journal. Unlike [`open_journal`], it never replaces it.
pub(super) async fn read_journal(
    env: &Env,
    config: &JournalConfig,
) -> Result<(Journal, Recovered), MetaServerError> {
    if env.disk().open(VOID_MARKER, OpenMode::Existing).await.is_ok() {
        return Err(MetaServerError(format!("{JOURNAL}: it was damaged, and is being replaced")));
    }
    Ok(Journal::open_checked(env, JOURNAL, config.clone(), check_record_formats).await?)
}

/// Fails if the journal contains a record in an unsupported format.
fn check_record_formats(journal: &[JournalRecord]) -> Result<(), StorageError> {
    for record in journal {
        records::check_supported(&record.bytes).map_err(|why| StorageError::Refused {
            file: format!("{JOURNAL}, at {}", record.position),
            why,
            remedy: VERSION_REMEDY,
        })?;
    }
    Ok(())
}

/// Fails if a committed entry has a level that this build does not support. Other entries may yet be overwritten.
fn check_levels(journal: &[JournalRecord], supported: LevelRange) -> Result<(), StorageError> {
    for group in journal.iter().map(|record| GroupId(record.stream.0)).collect::<BTreeSet<_>>() {
        let own = journal.iter().filter(|record| record.stream.0 == group.0);
        let recovery = recover(group, own.map(|record| (record.position.0, record.bytes.clone())));
        let Recovery::Replica(replica) = recovery else { continue };
        let commit = replica.log.hard_state.commit;
        let commands = replica.log.iter().filter(|entry| entry.get_entry_type() == EntryType::EntryNormal);
        let levels =
            commands.filter(|entry| entry.index <= commit).map(|entry| Command::level_of(&entry.data));
        if let Some(level) = levels.max().filter(|level| *level > supported.newest) {
            let why = format!("the log has format level {level}, and this build supports {supported}");
            let refusal = StorageError::Refused { file: JOURNAL.to_owned(), why, remedy: NEWER_REMEDY };
            return Err(refusal);
        }
    }
    Ok(())
}

/// Refuses to start, without changing anything, if a snapshot has an unsupported format. Treating it as
/// damage would fence a replica that another version can still read. Other defects are detected when the
/// snapshot is loaded.
pub(super) async fn check_snapshot_formats(
    env: &Env,
    server: &MetaServerConfig,
) -> Result<(), MetaServerError> {
    for group in &server.groups {
        let directory = group_directory(*group);
        for index in snapshot::list(env, &directory).await.unwrap_or_default() {
            let reader = match SnapshotReader::open(env, &directory, index).await {
                Err(error @ StorageError::Refused { .. }) => return Err(error.into()),
                Err(_) => continue,
                Ok((reader, _)) => reader,
            };
            let start =
                reader.read_at(0, stream::FRAME_BYTES + image::PREFIX_BYTES).await.unwrap_or_default();
            let Some(prefix) = start.get(stream::FRAME_BYTES..) else { continue };
            if let Some(level) = image::level(prefix) {
                let subject = format!("{directory}: snapshot {index}");
                server.process.levels.check(subject, level).map_err(MetaServerError)?;
            }
            if let Some(format) = image::unsupported_format(prefix) {
                return Err(MetaServerError(format!(
                    "{directory}: the image in snapshot {index} has format version {format}, and this \
                     program knows {}; {VERSION_REMEDY}",
                    image::FORMAT
                )));
            }
        }
    }
    Ok(())
}

/// Replaces the journal with an empty one. The marker is written first: after a crash, leftover files could
/// look like a valid older journal.
pub(super) async fn replace_journal(env: &Env, config: &JournalConfig) -> Result<(), MetaServerError> {
    let disk = env.disk();
    write_marker(env, VOID_MARKER, "").await?;
    empty(env, JOURNAL).await?;
    Journal::format(env, JOURNAL, config).await?;
    remove_if_exists(env, VOID_MARKER).await?;
    Ok(disk.sync_dir("").await?)
}
