//! Reads the replica of a stopped server, to start a new group from it after most voters are lost for good.

use super::new_group::start_group;
use crate::replicas::supervisor::{LoadError, by_stream, load};
use crate::{MetaServerError, NewGroupConfig, disk};
use mooseng_core::env::{Address, Env};
use mooseng_core::id::{GroupId, ServerId};
use mooseng_core::time::WallTime;
use mooseng_meta_raft::members::decode_newcomers;
use mooseng_meta_raft::recovery::{RecoveredReplica, Recovery, recover};
use mooseng_meta_state::State;
use mooseng_meta_state::apply::apply;
use mooseng_meta_state::command::Command;
use mooseng_storage::{Identity, Journal, JournalConfig, Role, StreamId, Tail};
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeV2, EntryType};
use std::collections::BTreeMap;

/// What a stopped server knows.
pub struct Survivor {
    pub identity: Identity,
    /// The end of its log. Of several survivors, the one with the highest term, and then index, knows the most.
    pub term: u64,
    pub index: u64,
    /// The time of the last entry, by its leader's clock.
    pub time: WallTime,
    /// The last known address of each server that has been a member since its snapshot.
    pub addresses: BTreeMap<ServerId, Address>,
    /// Why its state may be wrong, or older than its log suggests.
    pub defect: Option<String>,
    group: GroupId,
    journal: (Journal, JournalConfig),
    state: State,
}

impl Survivor {
    /// Loads the snapshot and applies the whole log. The replica may not have learned that its last entries were
    /// committed, and their clients may have been answered.
    pub async fn read(env: &Env, group: GroupId, journal: JournalConfig) -> Result<Self, MetaServerError> {
        let unusable =
            |why: &str| MetaServerError(format!("{why}; recover from another server, or restore a backup"));
        let identity = Identity::read(env, "", Role::Metadata).await?;
        let (open, recovered) =
            disk::read_journal(env, &journal).await.map_err(|error| unusable(&error.0))?;
        let records = by_stream(recovered.records).remove(&StreamId(group.0)).unwrap_or_default();
        let replica = match recover(group, records) {
            Recovery::Replica(replica) if replica.log.base() > 0 => replica,
            Recovery::Replica(_) | Recovery::Absent => {
                return Err(unusable("this server has no copy of the metadata"));
            }
            Recovery::Inconsistent { why, .. } => return Err(unusable(&why)),
        };
        let (mut state, _) = load(env, group, &replica)
            .await
            .map_err(|(LoadError::Gone(why) | LoadError::Failed(why))| unusable(&why))?;
        replay(&mut state, &replica).map_err(|why| unusable(&why))?;
        let damage = match recovered.tail {
            Tail::Clean => None,
            Tail::Ambiguous { why, .. } | Tail::Damaged { why, .. } => {
                Some(format!("its journal is damaged: {why}"))
            }
        };
        let (addresses, journal) = (addresses(&replica), (open, journal));
        let RecoveredReplica { log, fenced, .. } = *replica;
        let defect = fenced.map(|why| format!("it was fenced: {why}")).or(damage);
        let time = state.time();
        Ok(Self {
            identity,
            term: log.last_term(),
            index: log.last(),
            time,
            addresses,
            defect,
            group,
            journal,
            state,
        })
    }

    /// Makes this server, at `address`, the only voter of a new group. Returns the group's generation.
    pub async fn recover(self, env: &Env, address: Address) -> Result<u64, MetaServerError> {
        let (Identity { cluster, server }, group, (open, journal)) =
            (self.identity, self.group, self.journal);
        start_group(env, NewGroupConfig { cluster, server, group, address, journal }, self.state, Some(open))
            .await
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
        apply(state, entry.index, &command);
    }
    Ok(())
}
