//! Formats a data directory.

use crate::{FormatConfig, MetaServerError, disk};
use mooseng_core::env::Env;
use mooseng_core::id::{GroupId, SLOTS};
use mooseng_meta_raft::driver::snapshots::write_image;
use mooseng_meta_raft::records::{GroupCheckpoint, encode_checkpoint};
use mooseng_meta_raft::stream::CHUNK_BYTES;
use mooseng_meta_raft::{Members, stream};
use mooseng_meta_state::State;
use mooseng_storage::{Identity, Journal, Role, StreamId, snapshot};

/// Index and term of every group's initial snapshot.
pub(super) const GENESIS: (u64, u64) = (1, 1);

/// Initializes the data directory with this server's replicas of the groups 1 to `count`. All have the voters of
/// `config`. The identity is written last, so an interrupted format can be repeated.
pub async fn format_groups(env: Env, config: FormatConfig, count: u16) -> Result<(), MetaServerError> {
    config.check().map_err(MetaServerError)?;
    if !(1..=SLOTS).contains(&count) {
        return Err(MetaServerError(format!("groups: must be 1 to {SLOTS}")));
    }
    let groups = (1..=u64::from(count)).map(GroupId);
    let states = groups.map(|group| (group, State::of_group(config.state, group, count))).collect();
    format_with(env, config, states).await
}

/// Like [`format_groups`], with the first state of each group.
pub(super) async fn format_with(
    env: Env,
    config: FormatConfig,
    states: Vec<(GroupId, State)>,
) -> Result<(), MetaServerError> {
    let replica = config.check().map_err(MetaServerError)?;
    if env.disk().list("").await?.iter().any(|name| name == "identity") {
        return Err(MetaServerError("identity: the data directory is formatted already".into()));
    }
    let groups: Vec<GroupId> = states.iter().map(|(group, _)| *group).collect();
    disk::empty(&env, disk::JOURNAL).await?;
    for group in &groups {
        disk::empty(&env, &disk::group_directory(*group)).await?;
    }
    Journal::format(&env, disk::JOURNAL, &config.journal).await?;
    let members = Members::genesis(&config.voters);
    for (group, state) in states {
        write_first_snapshot(&env, group, GENESIS, &members, state).await?;
    }
    let (journal, _) = Journal::open(&env, disk::JOURNAL, config.journal).await?;
    for group in groups {
        let checkpoint = GroupCheckpoint::first(group, replica, GENESIS, members.clone());
        journal.append(StreamId(group.0), vec![encode_checkpoint(&checkpoint)]).await?;
    }
    drop(journal);
    let identity = Identity { cluster: config.cluster, server: config.server };
    Ok(identity.format(&env, "", Role::Metadata).await?)
}

pub(super) async fn write_first_snapshot(
    env: &Env,
    group: GroupId,
    (index, term): (u64, u64),
    members: &Members,
    state: State,
) -> Result<(), MetaServerError> {
    let directory = disk::group_directory(group);
    snapshot::open_directory(env, &directory).await?;
    let meta = stream::encode_meta(state.hash(), members);
    let written = write_image(env, &directory, (group, index, term), meta, state, CHUNK_BYTES).await;
    written.map(drop).map_err(MetaServerError)
}
