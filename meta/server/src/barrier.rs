//! The *barrier*: finds one instant of all groups, for the images of a backup, a restore point or a snapshot.
//!
//! ```text
//! the root group's leader        the leader of each group
//! Check -----------------------> has a quorum; for a snapshot, also memory and disk space
//! Drain (only snapshots) ------> refuses new Prepares; replies once it has no intent
//! Pause -----------------------> log: Barrier; holds back all proposals
//! Confirm ---------------------> still leads, and has the hash of that entry; goes on
//! ```
//!
//! Each round waits for all replies to the one before. If no hash has changed, all groups had the states of their
//! entries between the last two rounds. The comparison protects the result; the pause only lets it succeed.

use crate::Result;
use crate::backup::service::{BackupService, pause, share};
use crate::groups::{Leader, Leaders, Proto, question};
use crate::snapshots::{Failure, Step, take_step};
use futures::stream::{self, StreamExt, TryStreamExt};
use mooseng_core::env::{sleep, timeout};
use mooseng_core::history::SnapshotNumber;
use mooseng_core::id::{GroupId, InodeId, SLOTS};
use mooseng_core::{fields, limit, plant, probe};
use mooseng_meta_service::BarrierStep;
use mooseng_meta_state::snapshots::SnapshotCommand;
use mooseng_net::convert::put_group;
use mooseng_net::proto::backup::{BarrierRequest, GroupShare, OpenImageRequest, PausedGroup};
use mooseng_net::rpc::Status;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Max groups that a backup calls at once.
const CALLS_MAX: usize = 64;
/// After this time, the pause of a backup has ended by itself.
const ROUND_TIMEOUT: Duration = Duration::from_secs(1);
/// A busy server may admit only some of the calls of a backup. It gets each this many more times.
const RETRIES: u32 = 20;
const RETRY_PAUSE: Duration = Duration::from_millis(5);

/// For a backup, each leader opens an image or marks a restore point: see [`BarrierRequest`].
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    Backup { backup: Option<u64>, image: u64 },
    Snapshot(SnapshotNumber),
}

fields!(enum Purpose {
    1 => Backup { backup, image },
    2 => Snapshot(number),
});

impl Purpose {
    fn is_backup(self) -> bool {
        matches!(self, Self::Backup { .. })
    }
}

pub(crate) struct Barrier<'a> {
    pub(crate) leaders: &'a Arc<Leaders>,
    /// The root group comes first.
    pub(crate) groups: &'a [GroupId],
    pub(crate) purpose: Purpose,
}

type Paused = Vec<Proto<PausedGroup>>;

/// What the groups had at a barrier.
pub(crate) struct Cut {
    pub(crate) groups: Vec<PausedGroup>,
    /// Those of the roots of snapshots that existed.
    pub(crate) roots: BTreeSet<InodeId>,
}

impl Barrier<'_> {
    /// An attempt at snapshots takes the first round itself, before it logs their numbers.
    pub(crate) async fn run(&self, roots: BTreeSet<InodeId>) -> Result<Cut, Failure> {
        let pause = Pause { purpose: self.purpose };
        let Purpose::Snapshot(number) = self.purpose else {
            // No group pauses while another has no leader. Every pause ends, even if some calls fail.
            self.all(&Check { is_backup: true }).await?;
            return self.confirm(self.all(&pause).await, roots).await;
        };
        let rounds = async {
            self.all(&Drain { number }).await?;
            self.confirm(Ok(self.all(&pause).await?), roots).await
        };
        let result = rounds.await;
        if result.is_err() {
            probe!("a snapshot's barrier is aborted");
            // If a call fails, the pause ends by itself.
            let _ = self.round(&Abort { number }, false).await;
        }
        result
    }

    async fn confirm(
        &self,
        paused: Result<Paused, Failure>,
        roots: BTreeSet<InodeId>,
    ) -> Result<Cut, Failure> {
        let delayed = |why: &str| Failure::Delayed(why.into());
        let is_backup = self.purpose.is_backup();
        let confirmed = self.round(&Confirm { purpose: self.purpose, roots }, !is_backup).await?;
        let mut cut = Cut { groups: Vec::new(), roots: BTreeSet::new() };
        let mut shares = Vec::new();
        for (Proto(before), after) in paused?.into_iter().zip(confirmed) {
            let Confirmation { share: Proto(share), roots } = after?;
            // For a snapshot, each leader compares its own hashes.
            let has_changed = before.share.as_ref() != Some(&share);
            if is_backup && plant!("cut-does-not-compare-hashes", has_changed, false) {
                return Err(delayed("the groups did not all pause at once; see `mooseng status`"));
            }
            shares.push(share);
            cut.groups.push(before);
            cut.roots.extend(roots);
        }
        let slots: u64 = shares.iter().map(|share| u64::from(share.slots)).sum();
        // Each volume begins in the root group, so that group knows all that have moved.
        let root = shares.into_iter().next().unwrap_or_default();
        let has_all_slots = slots == u64::from(SLOTS) + u64::from(root.moved_volumes);
        let has_all_groups = self.groups.iter().skip(1).map(|group| group.0).eq(root.other_groups);
        if is_backup && !(has_all_slots && has_all_groups) {
            return Err(delayed("slots are moving or groups are being added; try again"));
        }
        if has_all_slots { Ok(cut) } else { Err(delayed("slots are moving between groups")) }
    }

    async fn all<S: Step>(&self, step: &S) -> Result<Vec<S::Answer>, Failure> {
        self.round(step, true).await?.into_iter().collect()
    }

    /// Returns the results in the order of the groups. If it `stops_early`, the first failure ends the other calls.
    async fn round<S: Step>(
        &self,
        step: &S,
        stops_early: bool,
    ) -> Result<Vec<Result<S::Answer, Failure>>, Failure> {
        let mut calls = Vec::new();
        for (position, group) in self.groups.iter().copied().enumerate() {
            calls.push(async move {
                match Box::pin(self.call(group, step)).await {
                    Err(failure) if stops_early => Err(failure),
                    result => Ok((position, result)),
                }
            });
        }
        let at_once = if self.purpose.is_backup() { limit!(CALLS_MAX, 1) } else { calls.len().max(1) };
        let results: BTreeMap<_, _> = stream::iter(calls).buffer_unordered(at_once).try_collect().await?;
        Ok(results.into_values().collect())
    }

    async fn call<S: Step>(&self, group: GroupId, step: &S) -> Result<S::Answer, Failure> {
        if !self.purpose.is_backup() {
            return take_step(self.leaders, group, step).await;
        }
        let attempts = async {
            for _ in 0..=RETRIES {
                if let Ok(answer) = self.leaders.ask_here_first(group, step, ROUND_TIMEOUT).await {
                    return Some(answer);
                }
                sleep(&self.leaders.env, RETRY_PAUSE).await;
            }
            None
        };
        let line = match timeout(&self.leaders.env, ROUND_TIMEOUT, attempts).await {
            Ok(Some(Ok(value))) => return Ok(value),
            Ok(Some(Err(failure))) => failure.to_string(),
            _ => "no leader answered; see `mooseng status`".into(),
        };
        Err(Failure::Delayed(line).in_group(group))
    }
}

question!(140 => Check { is_backup: bool } -> ());

/// Fails if the group should not pause now.
impl Step for Check {
    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        leader.confirm().await?;
        if !self.is_backup {
            leader.handle.barrier(BarrierStep::Check).await?;
        }
        Ok(())
    }

    fn is_repeated(&self) -> bool {
        self.is_backup
    }
}

question!(141 => Drain { number: SnapshotNumber } -> ());

/// Waits until the group has no intent.
impl Step for Drain {
    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        Ok(leader.handle.barrier(BarrierStep::Drain(self.number)).await?)
    }
}

question!(142 => Pause { purpose: Purpose } -> Proto<PausedGroup>);

/// Pauses the group's changes, for at most a second.
impl Step for Pause {
    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        let backups = BackupService { leaders: leader.leaders.clone() };
        let Leader { leaders, group, handle, view, .. } = leader;
        let mut paused = PausedGroup::default();
        match self.purpose {
            Purpose::Snapshot(number) => {
                if !leaders.log_despite_load(&handle, SnapshotCommand::Barrier(number).into()).await? {
                    return Err(Status::unavailable("a change across groups was in the way"));
                }
            }
            Purpose::Backup { backup, image: 0 } => {
                let mark = backups.mark(&pause(&handle, backup).await?);
                paused.share.clone_from(&mark.share);
                paused.mark = Some(mark);
            }
            Purpose::Backup { backup, image } => {
                let request = OpenImageRequest { hold: false, group: put_group(group), image };
                let image = backups.open(request, Some(BarrierRequest { backup, image })).await?;
                paused.share.clone_from(&image.share);
                paused.image = Some(image);
                let address = view.leader.and_then(|(_, address)| address);
                paused.server = address.as_ref().unwrap_or(&leaders.config.address).to_string();
            }
        }
        Ok(Proto(paused))
    }

    fn is_repeated(&self) -> bool {
        self.purpose.is_backup()
    }
}

pub(crate) struct Confirmation {
    /// For a snapshot, it only counts the slots outside volumes.
    share: Proto<GroupShare>,
    roots: BTreeSet<InodeId>,
}

fields!(struct Confirmation { share, roots });

question!(143 => Confirm { purpose: Purpose, roots: BTreeSet<InodeId> } -> Confirmation);

/// Ends the pause, and describes the state just before that.
impl Step for Confirm {
    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        let Self { purpose, mut roots } = self;
        let confirmed = leader.confirm().await;
        let Purpose::Snapshot(number) = purpose else {
            plant!("pause-outlasts-its-barrier", leader.handle.end_barrier(), ());
            return Ok(Confirmation { share: Proto(share(&confirmed?)), roots });
        };
        leader.handle.barrier(BarrierStep::End(number)).await?;
        let state = confirmed?;
        // The hash covers the slots, so the copy has those of the barrier.
        roots.retain(|root| state.layout.owns(*root) && state.attr_at(number, *root).is_ok());
        let slots = state.owned_slots().filter(|slot| slot.volume().is_none()).count() as u32;
        Ok(Confirmation { share: Proto(GroupShare { slots, ..GroupShare::default() }), roots })
    }

    fn is_repeated(&self) -> bool {
        self.purpose.is_backup()
    }
}

question!(144 => Abort { number: SnapshotNumber } -> ());

/// Ends a snapshot's drain or pause after a failure.
impl Step for Abort {
    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        Ok(leader.handle.barrier(BarrierStep::End(self.number)).await?)
    }
}
