//! Replaces all replicas of a server in one step, when it enters a new generation.
//!
//! One small file has the first records of a new journal. Once it exists, the old journal is void. The next start writes
//! the new journal, empties the directories of all other groups, and removes the file.

use crate::{MetaServerError, disk};
use bytes::Bytes;
use mooseng_core::env::Env;
use mooseng_core::id::GroupId;
use mooseng_meta_state::Field;
use mooseng_storage::{Journal, JournalConfig, JournalRecord, SmallFile, StreamId};
use std::collections::BTreeMap;

pub(crate) struct NextJournal(pub(crate) BTreeMap<GroupId, Vec<Bytes>>);

impl NextJournal {
    pub(crate) async fn read(env: &Env) -> Result<Option<Self>, MetaServerError> {
        Ok(SmallFile::NEXT_JOURNAL.read(env, |body| Field::from_bytes(body).ok().map(Self)).await?)
    }

    pub(crate) async fn write(&self, env: &Env) -> Result<(), MetaServerError> {
        Ok(SmallFile::NEXT_JOURNAL.write(env, &self.0.to_bytes()).await?)
    }

    /// Returns the new journal with its records.
    pub(crate) async fn install(
        self,
        env: &Env,
        config: &JournalConfig,
    ) -> Result<(Journal, Vec<JournalRecord>), MetaServerError> {
        disk::replace_journal(env, config).await?;
        for group in disk::group_directories(env).await? {
            if !self.0.contains_key(&group) {
                disk::empty(env, &disk::group_directory(group)).await?;
            }
        }
        let (journal, _) = Journal::open(env, disk::JOURNAL, config.clone()).await?;
        let mut written = Vec::new();
        for (group, records) in self.0 {
            let stream = StreamId(group.0);
            for bytes in records {
                let position = journal.append(stream, vec![bytes.clone()]).await?;
                written.push(JournalRecord { stream, position, bytes });
            }
        }
        SmallFile::NEXT_JOURNAL.remove(env).await?;
        Ok((journal, written))
    }
}
