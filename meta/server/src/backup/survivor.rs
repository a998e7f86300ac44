//! Reads the replicas of a stopped server, after a group has lost most of its voters for good.

use super::file::Encoder;
use super::next_journal::NextJournal;
use super::{BackupError, BackupTarget, check_successor};
use crate::replicas::supervisor::{LoadError, by_stream, load};
use crate::{MetaServerError, disk};
use bytes::Bytes;
use mooseng_core::env::{Address, Env};
use mooseng_core::event::REPLICA_REMOVED;
use mooseng_core::id::{GroupId, ServerId};
use mooseng_meta_raft::members::decode_newcomers;
use mooseng_meta_raft::recovery::{RecoveredReplica, Recovery, recover};
use mooseng_meta_state::State;
use mooseng_meta_state::apply::apply_in_term;
use mooseng_meta_state::command::Command;
use mooseng_meta_state::image::image;
use mooseng_net::proto::backup::ImageInfo;
use mooseng_storage::{Identity, JournalConfig, Role, Tail};
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeV2, EntryType};
use std::collections::BTreeMap;

/// What a stopped server knows.
pub struct Survivor {
    pub identity: Identity,
    /// The state of each replica at the end of its log, and the term there.
    pub states: Vec<State>,
    terms: Vec<u64>,
    /// The last known address of each server that has been a member of the root group since its snapshot.
    pub addresses: BTreeMap<ServerId, Address>,
    /// Why a state may be wrong, old or missing.
    pub defects: Vec<String>,
}

impl Survivor {
    /// Loads the snapshots and applies the whole logs. A replica may not have learned that its last entries were
    /// committed, and their clients may have been answered.
    pub async fn read(env: &Env, journal: &JournalConfig) -> Result<Self, MetaServerError> {
        let identity = Identity::read(env, "", Role::Metadata).await?;
        let mut survivor = Self {
            identity,
            states: Vec::new(),
            terms: Vec::new(),
            addresses: BTreeMap::new(),
            defects: Vec::new(),
        };
        let unusable =
            |why: &str| MetaServerError(format!("{why}; recover from other servers, or restore a backup"));
        survivor.read_groups(env, journal).await.map_err(|error| unusable(&error.0))?;
        if survivor.states.is_empty() {
            return Err(unusable(
                survivor.defects.first().map_or("this server has no copy of the metadata", |why| why),
            ));
        }
        Ok(survivor)
    }

    async fn read_groups(&mut self, env: &Env, journal: &JournalConfig) -> Result<(), MetaServerError> {
        if let Some(NextJournal(groups)) = NextJournal::read(env).await? {
            for (group, records) in groups {
                self.read_group(env, group, (1..).zip(records).collect()).await?;
            }
            return Ok(());
        }
        let (_, recovered) = disk::read_journal(env, journal).await?;
        if let Tail::Ambiguous { why, .. } | Tail::Damaged { why, .. } = recovered.tail {
            self.defects.push(format!("the journal is damaged: {why}"));
        }
        for (stream, records) in by_stream(recovered.records) {
            self.read_group(env, GroupId(stream.0), records).await?;
        }
        Ok(())
    }

    /// A lost replica is left out, because the server may have the only copy of another group.
    async fn read_group(
        &mut self,
        env: &Env,
        group: GroupId,
        records: Vec<(u64, Bytes)>,
    ) -> Result<(), MetaServerError> {
        let mut warn = |why: &str| self.defects.push(format!("group {}: {why}", group.0));
        let replica = match recover(group, records) {
            Recovery::Replica(replica) if replica.log.base() > 0 => replica,
            Recovery::Replica(_) | Recovery::Absent => return Ok(()),
            Recovery::Inconsistent { fenced: Some(why), .. } if why == REPLICA_REMOVED => return Ok(()),
            Recovery::Inconsistent { why, .. } => {
                warn(&why);
                return Ok(());
            }
        };
        let has_moved = replica.fenced.as_deref() == Some(REPLICA_REMOVED);
        if !has_moved && let Some(why) = &replica.fenced {
            warn(&format!("the replica was fenced: {why}"));
        }
        match load(env, group, &replica).await {
            Ok((mut state, _)) => {
                replay(&mut state, &replica).map_err(MetaServerError)?;
                self.states.push(state);
                self.terms.push(replica.log.last_term());
            }
            Err(LoadError::Gone(_)) if has_moved => {}
            Err(LoadError::Gone(why) | LoadError::Failed(why)) => warn(&why),
        }
        if group == GroupId::ROOT {
            self.addresses = addresses(&replica);
        }
        Ok(())
    }

    /// Describes the replicas, as the header of their file.
    pub fn info(&self) -> ImageInfo {
        let states = || self.states.iter();
        ImageInfo {
            cluster: self.identity.cluster.0,
            time: states().map(|state| state.time().0).max().unwrap_or(0),
            level: states().map(|state| state.level().get().into()).max().unwrap_or(0),
            generation: states().map(|state| state.backups.generation()).max().unwrap_or(0),
            inodes: states().map(|state| state.inodes_count() as u64).sum(),
            bytes: states().map(|state| state.data.usage().live()).sum(),
            members: self.addresses.values().map(Address::to_string).collect(),
            terms: self.terms.clone(),
            survivor: self.identity.server.0,
            ..ImageInfo::default()
        }
    }

    /// Writes the replicas to a new file, for a recovery on another server.
    pub async fn save(&self, target: &mut impl BackupTarget) -> Result<(), BackupError> {
        let info = self.info();
        target.previous().map_or(Ok(()), |previous| check_successor(&previous, &info))?;
        let mut encoder = Encoder::default();
        target.append(encoder.header(&info)).await?;
        for (position, state) in (0..).zip(&self.states) {
            for chunk in image(state) {
                target.append(encoder.chunk(position, &chunk)).await?;
            }
        }
        target.append(encoder.finish()).await?;
        target.sync().await?;
        target.publish().await
    }
}

fn addresses(replica: &RecoveredReplica) -> BTreeMap<ServerId, Address> {
    let changes = replica.log.iter().filter(|entry| entry.get_entry_type() != EntryType::EntryNormal);
    let changes = changes.filter_map(|entry| ConfChangeV2::parse_from_bytes(&entry.data).ok());
    let newcomers = changes.filter_map(|change| decode_newcomers(change.get_context().to_vec().into()).ok());
    let members = replica.members.iter().map(|(_, member)| (member.server, member.address.clone()));
    members.chain(newcomers.flatten().map(|newcomer| (newcomer.server, newcomer.address))).collect()
}

fn replay(state: &mut State, replica: &RecoveredReplica) -> Result<(), String> {
    let last = replica.log.last();
    let entries = replica.log.iter().filter(|entry| (replica.log.base() + 1..=last).contains(&entry.index));
    for entry in
        entries.filter(|entry| entry.get_entry_type() == EntryType::EntryNormal && !entry.data.is_empty())
    {
        let command =
            Command::decode(entry.data.clone()).map_err(|error| format!("entry {}: {error}", entry.index))?;
        apply_in_term(state, (entry.index, entry.term), &command);
    }
    Ok(())
}
