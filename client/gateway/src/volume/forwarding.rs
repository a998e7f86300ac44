//! Carries the requests of this region's outbox to the home, and executes those of other regions.
//!
//! The reply is a change, and arrives with the pulls. The home executes a request once, however often it arrives.

use super::data::{READ_BYTES_MAX, Suppliers, pieces, whole};
use super::upload::{SLICE_BYTES, Upload};
use super::{BusyWait, Volume};
use crate::failure::{Failure, Result};
use crate::link::Lane;
use crate::members::is_established;
use crate::tasks::race;
use bytes::Bytes;
use futures::FutureExt;
use futures::stream::{self, FuturesUnordered, StreamExt, TryStreamExt};
use mooseng_core::class::FileClass;
use mooseng_core::env::sleep;
use mooseng_core::extent::{COMMIT_BYTES_MAX, COMMIT_SLICES_MAX};
use mooseng_core::namespace::Op;
use mooseng_core::plant;
use mooseng_net::proto::namespace as wire;
use mooseng_volume::{
    Epoch, Forwarded, ForwardedCall, Pages, PeerCall, Progress, Source, Stored, Version, VolumeCommand,
    VolumeError, Work,
};
use prost::Message;
use std::collections::BTreeSet;
use std::future::pending;
use std::time::Duration;

/// A request that the home has executed is sent again if its change takes this long.
const REPEAT_AFTER: Duration = Duration::from_secs(2);
/// The home fetches or stores this many slices of a large payload at once.
const SLICES_IN_FLIGHT_MAX: usize = 4;
const _: () = assert!(COMMIT_BYTES_MAX as u64 <= SLICE_BYTES * COMMIT_SLICES_MAX as u64);

pub(super) async fn run(volume: &Volume) {
    let mut running: Vec<Forwarded> = Vec::new();
    let mut calls = FuturesUnordered::new();
    loop {
        let changed = volume.changed.listen();
        let work = volume.any_work().await;
        let own = &work.status.progress;
        // A new home executes its own outbox.
        if is_established(own) && own.promised.home != work.status.region {
            for forwarded in &work.forwarded {
                if !running.iter().any(|other| is_same(other, forwarded)) {
                    running.push(forwarded.clone());
                    calls.push(forward(volume, own.promised, forwarded.clone()));
                }
            }
        }
        let ended = async {
            match calls.next().await {
                Some(forwarded) => running.retain(|other| *other != forwarded),
                None => pending().await,
            }
        };
        race(ended, changed.map(drop)).await;
    }
}

/// A merge can change the pages of a request. If that cancelled its attempt, a busy file could starve it.
fn is_same(first: &Forwarded, second: &Forwarded) -> bool {
    first.request == second.request && first.round == second.round
}

/// The home can judge mapped pages only while it has the versions after their base. If a busy file outruns each
/// transfer, the write-back must fail instead of waiting for ever.
fn next_attempt(forwarded: &Forwarded, bases: &mut BTreeSet<Version>) -> Forwarded {
    const BASES_MAX: usize = 16;
    let mut attempt = forwarded.clone();
    if let ForwardedCall::Op { pages, .. } = &mut attempt.call
        && let Pages::Current(base) = *pages
    {
        if bases.len() < BASES_MAX {
            bases.insert(base);
        } else {
            *pages = Pages::Outdated;
        }
    }
    attempt
}

/// Repeats the request until it has its reply or the epoch ends, and then returns it.
async fn forward(volume: &Volume, epoch: Epoch, forwarded: Forwarded) -> Forwarded {
    let is_over = |work: &Work| {
        work.status.progress.promised != epoch
            || !work.forwarded.iter().any(|other| is_same(other, &forwarded))
    };
    let repeat = async {
        let mut pause = REPEAT_AFTER;
        let mut bases = BTreeSet::new();
        loop {
            let work = volume.any_work().await;
            let current = work.forwarded.iter().find(|other| is_same(other, &forwarded));
            let attempt = next_attempt(current.unwrap_or(&forwarded), &mut bases);
            match send(volume, epoch, &attempt).await {
                Ok(()) => {
                    sleep(volume.env(), pause).await;
                    pause += REPEAT_AFTER;
                }
                Err(failure) => volume.pause_after("forward a request", &failure).await,
            }
        }
    };
    race(volume.work_where(is_over), repeat).await;
    forwarded
}

fn payload_bytes(forwarded: &Forwarded) -> u64 {
    match forwarded.call {
        ForwardedCall::Op { payload_bytes, .. } => payload_bytes,
        ForwardedCall::EndSession | ForwardedCall::Discard(_) => 0,
    }
}

async fn send(volume: &Volume, epoch: Epoch, forwarded: &Forwarded) -> Result<()> {
    let route = volume.route(epoch.home)?;
    let payload = match payload_bytes(forwarded) {
        length @ 1..=READ_BYTES_MAX => {
            Some(volume.read(Source::Forwarded(forwarded.request), whole(length)).await?)
        }
        _ => None,
    };
    let call = PeerCall::Forward { epoch, forwarded: Box::new(forwarded.clone()), payload };
    route.call(Lane::Urgent, call).await.map(drop)
}

/// Runs in the home. A request must not wait for space: its caller's kernel holds locks that a removal needs.
pub(crate) async fn execute(
    volume: &Volume,
    epoch: Epoch,
    forwarded: &Forwarded,
    payload: Option<Bytes>,
) -> Result<Progress> {
    match store_and_execute(volume, epoch, forwarded, payload).await {
        Err(Failure::Volume(VolumeError::NoSpace)) if plant!("forward-waits-for-space", true, false) => {
            let forwarded = Box::new(forwarded.clone());
            volume.command(VolumeCommand::Execute { epoch, forwarded, stored: None }).await
        }
        result => result,
    }
}

async fn store_and_execute(
    volume: &Volume,
    epoch: Epoch,
    forwarded: &Forwarded,
    payload: Option<Bytes>,
) -> Result<Progress> {
    let length = payload_bytes(forwarded);
    if length > COMMIT_BYTES_MAX as u64 || payload.as_ref().is_some_and(|bytes| bytes.len() as u64 != length)
    {
        return Err(Failure::refused("payload: has the wrong length"));
    }
    let class = if length == 0 { FileClass::default() } else { class_of(volume, forwarded).await? };
    let mut is_inline = (1..=volume.inline_bytes_max()).contains(&length);
    let mut busy = BusyWait::default();
    loop {
        if length > 0 && !is_inline && volume.gateway.store.is_full(class) {
            return Err(VolumeError::NoSpace.into());
        }
        let upload = Upload::begin(volume).await?;
        let stored = match &payload {
            Some(bytes) => upload.store(class, 0, bytes.clone(), is_inline).await?,
            None => fetch(volume, &upload, class, forwarded).await?,
        };
        let command =
            VolumeCommand::Execute { epoch, forwarded: Box::new(forwarded.clone()), stored: Some(stored) };
        match upload.commit(command).await {
            Err(failure) if is_inline => busy.after(volume.env(), failure).await?,
            result => return result,
        }
        is_inline = false;
        volume.suspend_inline();
    }
}

async fn fetch(
    volume: &Volume,
    upload: &Upload<'_>,
    class: FileClass,
    forwarded: &Forwarded,
) -> Result<Stored> {
    let suppliers = &Suppliers { regions: vec![forwarded.request.region], lane: Lane::Urgent };
    let copies =
        Vec::from_iter(pieces(whole(payload_bytes(forwarded)), SLICE_BYTES).map(|piece| async move {
            let bytes = volume.fetch(suppliers, Source::Forwarded(forwarded.request), piece).await?;
            upload.store(class, piece.offset, bytes, false).await
        }));
    let mut copies = stream::iter(copies).buffered(SLICES_IN_FLIGHT_MAX);
    let mut all = Stored::default();
    while let Some(stored) = copies.try_next().await? {
        all.slices.extend(stored.slices);
        all.extents.extend(stored.extents);
    }
    Ok(all)
}

/// The leader judges the request. If it names no file of the volume, the root's class will do.
async fn class_of(volume: &Volume, forwarded: &Forwarded) -> Result<FileClass> {
    let mut inodes = vec![volume.key.id.root()];
    if let ForwardedCall::Op { op, .. } = &forwarded.call
        && let Ok(Ok(Op::Commit { inode, .. })) = wire::Op::decode(op.clone()).map(<Op>::try_from)
        && inode.volume() == Some(volume.key.id)
    {
        inodes.push(inode);
    }
    let classes = volume.classes(inodes.clone()).await?;
    Ok(inodes.iter().rev().find_map(|inode| classes.get(inode).copied()).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::{InodeId, RegionId, SessionId};
    use mooseng_core::namespace::Caller;
    use mooseng_volume::{Position, RequestId};

    fn write_back(pages: Pages) -> Forwarded {
        let call = ForwardedCall::Op {
            op: Default::default(),
            caller: Caller::ROOT,
            payload_bytes: 1,
            known: Position::default(),
            pages,
        };
        let request = RequestId { region: RegionId::default(), session: SessionId(1), sequence: 1 };
        Forwarded { request, low_water: 1, round: 0, call }
    }

    #[test]
    fn mapped_pages_fail_after_sixteen_bases_but_not_after_repetitions() {
        let on_base = |number| write_back(Pages::Current(InodeId::from_raw(number).unwrap()));
        let mut bases = BTreeSet::new();
        for number in [1; 100].into_iter().chain(2..=16) {
            assert_eq!(next_attempt(&on_base(number), &mut bases), on_base(number));
        }
        assert_eq!(next_attempt(&on_base(17), &mut bases), write_back(Pages::Outdated));
        assert_eq!(next_attempt(&write_back(Pages::None), &mut bases), write_back(Pages::None));
    }
}
