//! Logs acknowledgements, and executes the manager's steps.

use super::{PAUSE, TICK, Volume};
use crate::failure::{Failure, Result};
use crate::link::Lane;
use crate::manager::{Manager, Step, Surroundings};
use crate::ring::Acknowledgements;
use mooseng_core::env::{sleep, timeout};
use mooseng_volume::{
    Control, MemberCommand, MemberId, MemberStatus, Mode, PeerCall, Progress, Settings, VolumeCommand,
};
use std::collections::BTreeSet;
use std::time::Duration;

const ACKNOWLEDGE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn acknowledge(volume: &Volume) {
    let mut acknowledgements = Acknowledgements::default();
    loop {
        let changed = volume.changed.listen();
        let work = volume.any_work().await;
        let due = acknowledgements.due(&work.status, &volume.heard(), volume.is_fill_stuck());
        if due.is_empty() {
            let _ = changed.await;
            continue;
        }
        if let Err(failure) = volume.step(MemberCommand::Acknowledge(due)).await {
            volume.pause_after("log acknowledgements", &failure).await;
        }
        sleep(volume.env(), ACKNOWLEDGE_INTERVAL).await;
    }
}

pub(super) async fn manage(volume: &Volume) {
    let mut manager = Manager::default();
    loop {
        let changed = volume.changed.listen();
        match take_step(volume, &mut manager).await {
            Ok(()) => sleep(volume.env(), PAUSE).await,
            Err(failure) => {
                volume.pause_after("update its members", &failure).await;
                sleep(volume.env(), ACKNOWLEDGE_INTERVAL).await;
            }
        }
        let _ = timeout(volume.env(), TICK, changed).await;
    }
}

fn surroundings(volume: &Volume) -> Surroundings {
    let view = volume.gateway.view();
    let removed = view.federation.known.iter().filter(|(_, known)| known.is_removed);
    Surroundings {
        heard: volume.heard(),
        removed: removed.map(|(region, _)| *region).collect(),
        levels: volume.gateway.all_links().iter().map(|link| (link.region, link.state().level)).collect(),
    }
}

async fn take_step(volume: &Volume, manager: &mut Manager) -> Result<()> {
    let work = volume.any_work().await;
    let around = surroundings(volume);
    if manager.plan(volume.now(), &work.status, &around).is_none() {
        return Ok(());
    }
    // The watch may be behind the peers' reports.
    let status = volume.status().await?;
    let Some(step) = manager.plan(volume.now(), &status, &around) else { return Ok(()) };
    match step {
        Step::Follow(epoch) => volume.step(MemberCommand::Follow(epoch)).await,
        Step::TakeOver(epoch) => {
            volume.step(MemberCommand::TakeOver { epoch, removed: BTreeSet::new() }).await
        }
        Step::Stop(reason) => volume.stop(reason.to_owned()).await,
        Step::Remove(member) => return volume.request_control(&status, Control::Remove { member }).await,
        Step::DropLocks(region) => volume.command(VolumeCommand::DropLocks(region)).await,
        Step::RaiseLevel(level) => {
            volume.control(Control::Configure(Settings { level, ..status.settings })).await
        }
    }?;
    manager.on_done(step);
    Ok(())
}

impl Volume {
    /// Makes the change here, or has the home make it.
    pub(crate) async fn request_control(&self, own: &MemberStatus, control: Control) -> Result<()> {
        let home = own.progress.promised.home;
        if own.mode == Mode::Convergent || home == own.region {
            return self.control(control).await.map(drop);
        }
        self.call_peer(home, Lane::Urgent, PeerCall::Control(control)).await.map(drop)
    }

    /// Makes a change of the volume itself, in this region.
    pub(crate) async fn control(&self, control: Control) -> Result<Progress> {
        if let Control::Remove { member } = control {
            self.prepare_removal(member).await?;
        }
        self.step(MemberCommand::Control(control)).await
    }

    /// Withdraws the region's invitation, with which it would enter again, and drops its locks.
    async fn prepare_removal(&self, member: MemberId) -> Result<()> {
        let mut status = self.status().await?;
        let Some(region) = status.members.get(&member).map(|peer| peer.region) else { return Ok(()) };
        if status.mode != Mode::Convergent {
            if region == status.region {
                return Err(Failure::refused(
                    "the region is the home; run `mooseng volume promote` in another one",
                ));
            }
            self.command(VolumeCommand::DropLocks(region)).await?;
        }
        if status.settings.invited.remove(&region) {
            self.step(MemberCommand::Control(Control::Configure(status.settings))).await?;
        }
        Ok(())
    }
}
