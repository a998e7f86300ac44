//! Starts a new generation of the cluster on one server, from a backup or from the replicas of stopped servers.

use super::next_journal::NextJournal;
use crate::MetaServerError;
use crate::config::check_address;
use crate::format::write_first_snapshot;
use mooseng_core::env::{Address, Env};
use mooseng_core::id::ClusterId;
use mooseng_core::time::WallTime;
use mooseng_meta_raft::Members;
use mooseng_meta_raft::records::{GroupCheckpoint, encode_checkpoint};
use mooseng_meta_state::State;
use mooseng_meta_state::backup::regroup::GroupCopy;
use mooseng_net::proto::backup::ImageInfo;
use mooseng_storage::{Identity, Role, StorageError};
use std::collections::{BTreeMap, BTreeSet};

/// The new groups have logs of their own, so their terms start again.
const FIRST_TERM: u64 = 1;

/// Collects the copies from which a generation is built. It keeps only those that may be of use.
#[derive(Default)]
pub struct Sources {
    pub cluster: Option<ClusterId>,
    /// The addresses of the old metadata servers.
    pub members: BTreeSet<String>,
    pub copies: Vec<GroupCopy>,
}

impl Sources {
    /// Adds the contents of a file, or of a data directory.
    pub fn add(&mut self, source: &str, info: &ImageInfo, states: Vec<State>) -> Result<(), MetaServerError> {
        let backup = (info.survivor == 0).then_some((info.index, WallTime(info.time)));
        let copies = states.into_iter().zip(&info.terms);
        let copies =
            copies.map(|(state, &term)| GroupCopy { state, term, backup, source: source.to_owned() });
        let members = info.members.iter().cloned().collect();
        self.join(source, Self { cluster: Some(ClusterId(info.cluster)), members, copies: copies.collect() })
    }

    pub fn join(&mut self, source: &str, other: Self) -> Result<(), MetaServerError> {
        if let Some(cluster) = other.cluster
            && *self.cluster.get_or_insert(cluster) != cluster
        {
            return Err(MetaServerError(format!("{source}: is of {cluster}; use a backup of this cluster")));
        }
        self.members.extend(other.members);
        for copy in other.copies {
            if !self.copies.iter().any(|other| other.supersedes(&copy)) {
                self.copies.retain(|other| !copy.supersedes(other));
                self.copies.push(copy);
            }
        }
        Ok(())
    }
}

/// The only voter of all groups of a new generation.
#[derive(Clone, Debug)]
pub struct FirstVoter {
    pub identity: Identity,
    /// The address at which others reach this server.
    pub address: Address,
}

impl FirstVoter {
    /// Replaces the replicas of this stopped server. The last write takes effect, so a call can be interrupted.
    pub async fn replace_groups(&self, env: &Env, states: Vec<State>) -> Result<(), MetaServerError> {
        check_address(&self.address).map_err(MetaServerError)?;
        let mut records = BTreeMap::new();
        for mut state in states {
            let replica = state.allocate_replica();
            let members = Members::genesis(&[(replica, self.identity.server, self.address.clone())]);
            let group = state.layout.group();
            let index = state.applied();
            write_first_snapshot(env, group, (index, FIRST_TERM), &members, state).await?;
            let checkpoint = GroupCheckpoint::first(group, replica, (index, FIRST_TERM), members);
            records.insert(group, vec![encode_checkpoint(&checkpoint)]);
        }
        NextJournal(records).write(env).await
    }
}

/// Starts the groups in an empty data directory. The identity is written last, so an interrupted call can be repeated.
pub async fn restore(env: &Env, voter: &FirstVoter, states: Vec<State>) -> Result<(), MetaServerError> {
    match Identity::read(env, "", Role::Metadata).await {
        Err(StorageError::Absent { .. }) => {}
        Err(error) => return Err(error.into()),
        Ok(_) => {
            let why = "identity: the data directory has metadata already; move it away, or use another host";
            return Err(MetaServerError(why.into()));
        }
    }
    voter.replace_groups(env, states).await?;
    Ok(voter.identity.format(env, "", Role::Metadata).await?)
}
