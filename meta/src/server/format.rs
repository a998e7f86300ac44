//! Formats a data directory. This is the only way to create a group.

use super::config::FormatConfig;
use super::{MetaServerError, disk};
use crate::group::Members;
use crate::group::driver::snapshots::write_image;
use crate::group::records::{GroupCheckpoint, encode_checkpoint};
use crate::group::stream;
use crate::image;
use crate::state::State;
use mooseng_core::env::{Disk, Env};
use mooseng_storage::{Identity, Journal, Role, StreamId, snapshot};

/// Index and term of every group's initial snapshot.
const GENESIS: (u64, u64) = (1, 1);

/// Initializes the data directory with this server's replica of a new group. The identity is written last, so
/// an interrupted format can be repeated.
pub async fn format<E: Env>(env: E, config: FormatConfig) -> Result<(), MetaServerError> {
    config.check().map_err(MetaServerError)?;
    let state = State::new(config.state);
    format_with(env, config, state).await
}

/// Like [`format()`], with a first state that is not empty.
pub(super) async fn format_with<E: Env>(
    env: E,
    config: FormatConfig,
    state: State,
) -> Result<(), MetaServerError> {
    let replica = config.check().map_err(MetaServerError)?;
    if env.disk().list("").await?.iter().any(|name| name == "identity") {
        return Err(MetaServerError("identity: the data directory is formatted already".into()));
    }
    let directory = disk::group_directory(config.group);
    disk::empty(&env, disk::JOURNAL).await?;
    disk::empty(&env, &directory).await?;
    Journal::<E>::format(&env, disk::JOURNAL, &config.journal).await?;
    snapshot::open_directory(&env, &directory).await?;
    let members = Members::genesis(&config.voters);
    let meta = stream::encode_meta(state.hash(), &members);
    let id = (config.group, GENESIS.0, GENESIS.1);
    write_image(&env, &directory, id, meta, state, image::CHUNK_BYTES).await.map_err(MetaServerError)?;
    let checkpoint = GroupCheckpoint::first(config.group, replica, GENESIS, members);
    let (journal, _) = Journal::open(&env, disk::JOURNAL, config.journal).await?;
    let stream = StreamId(config.group.0);
    journal.append(stream, vec![encode_checkpoint(&checkpoint)]).await?;
    drop(journal);
    let identity = Identity { cluster: config.cluster, server: config.server };
    Ok(identity.format(&env, "", Role::Metadata).await?)
}
