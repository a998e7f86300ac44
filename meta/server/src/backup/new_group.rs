//! Starts a new group from an older state: a backup, or the state of a replica that has outlived its majority.

use crate::{MetaServerError, disk};
use mooseng_core::env::{Address, Env};
use mooseng_core::id::{ClusterId, GroupId, ServerId};
use mooseng_core::level::LevelRange;
use mooseng_core::time::WallTime;
use mooseng_meta_raft::driver::snapshots::write_image;
use mooseng_meta_raft::members::ADDRESS_BYTES_MAX;
use mooseng_meta_raft::records::{GroupCheckpoint, encode_checkpoint, encode_fenced};
use mooseng_meta_raft::stream::CHUNK_BYTES;
use mooseng_meta_raft::{Members, stream};
use mooseng_meta_state::State;
use mooseng_meta_state::backup::generation;
use mooseng_storage::{Identity, Journal, JournalConfig, Role, StorageError, StreamId, snapshot};

/// The new group has a log of its own, so its terms start again.
const FIRST_TERM: u64 = 1;

/// The only voter of a new group.
#[derive(Clone, Debug)]
pub struct NewGroupConfig {
    pub cluster: ClusterId,
    pub server: ServerId,
    pub group: GroupId,
    /// The address at which others reach this server.
    pub address: Address,
    pub journal: JournalConfig,
}

/// Makes this server the only voter of a new group with this state, and returns the group's generation.
///
/// The data directory is empty, or belongs to this server, which must not be running. The last write takes effect, so
/// an interrupted call can be repeated.
pub async fn new_group(env: &Env, config: NewGroupConfig, state: State) -> Result<u64, MetaServerError> {
    start_group(env, config, state, None).await
}

/// As [`new_group`]. `open` is the directory's journal, if the caller has opened it already.
pub(super) async fn start_group(
    env: &Env,
    config: NewGroupConfig,
    mut state: State,
    open: Option<Journal>,
) -> Result<u64, MetaServerError> {
    let NewGroupConfig { cluster, server, group, address, journal } = config;
    if !(1..=ADDRESS_BYTES_MAX).contains(&address.as_str().len()) {
        return Err(MetaServerError(format!("address: must have 1 to {ADDRESS_BYTES_MAX} bytes")));
    }
    if state.last_group() != GroupId::ROOT {
        return Err(MetaServerError(
            "recover: not supported with several metadata groups; restore a backup".into(),
        ));
    }
    let identity = Identity { cluster, server };
    let is_empty = match Identity::read(env, "", Role::Metadata).await {
        Ok(found) if found == identity => false,
        Ok(Identity { cluster, server }) => {
            let why =
                format!("identity: the data directory belongs to {server} of {cluster}; use an empty one");
            return Err(MetaServerError(why));
        }
        Err(StorageError::Absent { .. }) => true,
        Err(error) => return Err(error.into()),
    };
    let generation = generation::advance(&mut state, env.clock().wall()).map_err(MetaServerError)?;
    let replica = state.allocate_replica();
    let (directory, index) = (disk::group_directory(group), state.applied());
    if is_empty {
        disk::empty(env, disk::JOURNAL).await?;
        disk::empty(env, &directory).await?;
    }
    snapshot::open_directory(env, &directory).await?;
    let members = Members::genesis(&[(replica, server, address)]);
    let (id, meta) = ((group, index, FIRST_TERM), stream::encode_meta(state.hash(), &members));
    write_image(env, &directory, id, meta, state, CHUNK_BYTES).await.map_err(MetaServerError)?;
    let checkpoint = GroupCheckpoint::first(group, replica, (index, FIRST_TERM), members);
    let journal = match open {
        Some(open) => open,
        None => disk::open_journal(env, &journal, LevelRange::default()).await?.0,
    };
    let records = vec![encode_fenced("a new group has replaced this one"), encode_checkpoint(&checkpoint)];
    journal.append(StreamId(group.0), records).await?;
    // The old replica's records no longer matter.
    journal.resolve_tail().await?;
    drop(journal);
    if is_empty {
        identity.format(env, "", Role::Metadata).await?;
    }
    Ok(generation)
}

/// Starts a new group in an empty data directory from the state of a backup that was taken at `time`. The group holds
/// the data of this backup, so it can be restored again.
pub async fn restore(
    env: &Env,
    config: NewGroupConfig,
    mut state: State,
    time: WallTime,
) -> Result<u64, MetaServerError> {
    match Identity::read(env, "", Role::Metadata).await {
        Err(StorageError::Absent { .. }) => {}
        Err(error) => return Err(error.into()),
        Ok(_) => {
            let why = "identity: the data directory has metadata already; move it away, or use another host";
            return Err(MetaServerError(why.into()));
        }
    }
    state.become_only_backup(time);
    new_group(env, config, state).await
}
