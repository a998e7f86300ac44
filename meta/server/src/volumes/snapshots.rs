//! Takes the place of the barrier for a snapshot in a volume.

use crate::Result;
use crate::groups::{Leader, question};
use crate::snapshots::{CALL_TIMEOUT, Step};
use crate::volumes::VolumeSafety;
use mooseng_core::env::sleep;
use mooseng_core::history::SnapshotNumber;
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::plant;
use mooseng_meta_service::volumes::Shown;
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_meta_state::volumes::{VolumeStep, is_root};
use mooseng_net::rpc::Status;
use mooseng_volume::{VolumeCommand, VolumeError};
use std::collections::BTreeSet;
use std::time::Duration;

/// The next attempt, also for other roots, waits for this one.
const WAIT_MAX: Duration = Duration::from_millis(1_500);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

question!(134 => RaiseVolume { number: SnapshotNumber, root: InodeId } -> bool);

/// Raises the number of the root's volume, and waits until all that the snapshot shows is safe. Returns whether the root
/// existed. Only [`Code::Invalid`] is final.
impl Step for RaiseVolume {
    const TIMEOUT: Duration = CALL_TIMEOUT;

    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        let safety = VolumeSafety { leaders: leader.leaders.clone() };
        let Self { number, root } = self;
        let Leader { leaders, handle, state, .. } = leader;
        drop(state);
        let Some(volume) = root.volume() else { return Ok(false) };
        let end = leaders.now() + WAIT_MAX;
        let command = VolumeCommand::Snapshot(number);
        let step = Box::new(VolumeStep { volume, session: SessionId(0), recalled: BTreeSet::new(), command });
        let index = loop {
            let (reply, index) = handle.propose(CommandKind::Volume(step.clone())).await?;
            match reply {
                Reply::Volume(Ok(())) => break index,
                Reply::Volume(Err(VolumeError::Unknown)) => return Ok(false),
                Reply::Volume(Err(VolumeError::Refused(line))) => {
                    return Err(Status::invalid(line));
                }
                Reply::Volume(Err(_)) if leaders.now() < end => sleep(&leaders.env, RETRY_PAUSE).await,
                Reply::Volume(Err(_)) => {
                    return Err(Status::overloaded(
                        "the volume still merges changes or fetches their data; on full disks, remove old snapshots",
                    ));
                }
                other => return Err(crate::namespace::refused(&other)),
            }
        };
        if plant!("snapshot-before-safe", true, false) {
            let awaited =
                safety.await_safety(&handle, volume, Shown { index, inodes: None, request: None }, end);
            awaited
                .await
                .map_err(|_| Status::overloaded("the volume waits for a majority of its regions"))?;
        }
        let (_, state) = handle.copy().await?;
        if !state.layout.owns(root) {
            return Err(Status::overloaded("the volume is moving to another group"));
        }
        // A directory that a merge has united with another has no parent.
        Ok(state.parents_at(number, root).is_ok_and(|parents| is_root(root) || !parents.is_empty()))
    }
}
