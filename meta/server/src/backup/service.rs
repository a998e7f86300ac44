//! The `Backup` service: images of the state, and the steps of a backup.

use super::images::{ImageReader, REPLACE_AFTER, SharedImage};
use super::point_calls;
use crate::Result;
use crate::barrier::{Barrier, Purpose};
use crate::chunk_servers::addresses;
use crate::fsck::SLICES_MAX;
use crate::groups::Leaders;
use futures::channel::oneshot;
use mooseng_core::env::Body;
use mooseng_core::id::GroupId;
use mooseng_core::identity::Role;
use mooseng_core::random::Rng;
use mooseng_core::time::WallTime;
use mooseng_meta_maintenance::trash::DiskPressure;
use mooseng_meta_raft::stream::CHUNK_BYTES;
use mooseng_meta_service::FileServiceHandle;
use mooseng_meta_state::command::{BackupCommand, CommandKind, GroupCommand, Reply};
use mooseng_meta_state::{Field, State};
use mooseng_net::convert;
use mooseng_net::proto::backup::{
    Backup, BackupReport, BackupStep, BarrierReply, BarrierRequest, ChangeBackupReply, ChangeBackupRequest,
    ChangePointReply, ChangePointRequest, GroupShare, ImageInfo, LocateSlicesReply, LocateSlicesRequest,
    MarkPointRequest, OpenImageReply, OpenImageRequest, PointMark, ReadImageReply, ReadImageRequest,
    ServerAddress,
};
use mooseng_net::rpc::{Call, Code, Status};
use std::collections::BTreeSet;
use std::sync::Arc;

pub(crate) fn report(state: &State, disks: &DiskPressure, now: WallTime) -> BackupReport {
    let backups = Vec::from_iter(state.backups.confirmed());
    let age_ms =
        |backup: &(u64, WallTime)| u64::try_from(now.0.saturating_sub(backup.1.0) / 1_000_000).unwrap_or(0);
    let (index, time) = backups.last().copied().unwrap_or_default();
    let points = Vec::from_iter(state.backups.points().map(|(number, point)| (number, point.time)));
    BackupReport {
        index,
        time: time.0,
        age_ms: backups.last().map_or(0, age_ms),
        count: backups.len() as u32,
        oldest_age_ms: backups.first().map_or(0, age_ms),
        unconfirmed: !state.backups.may_delete_parts(),
        running: state.backups.running().is_some(),
        held_slices: state.data.held_count() as u64,
        held_bytes: state.data.usage().held,
        held_unreadable: 0,
        unfinished: state.backups.has_unfinished(),
        points: points.len() as u32,
        files_age_ms: state.files_age(now).as_millis() as u64,
        point_age_ms: points.last().map_or(0, age_ms),
        oldest_point_age_ms: points.first().map_or(0, age_ms),
        point_period_ms: point_calls::period_ms(state),
        points_short_of_space: disks.is_short() && !points.is_empty(),
    }
}

#[derive(Clone)]
pub(crate) struct BackupService {
    pub(crate) leaders: Arc<Leaders>,
}

/// Begins a backup, and returns its log index.
async fn begin(root: &FileServiceHandle) -> Result<u64> {
    let why = "too many backups were left unfinished; run `mooseng backup release`, and take a new one";
    match root.propose(CommandKind::Backup(BackupCommand::Begin)).await? {
        (Reply::Done, index) => Ok(index),
        _ => Err(Status::invalid(why)),
    }
}

/// Pauses a group, and returns its state.
pub(crate) async fn pause(handle: &FileServiceHandle, backup: Option<u64>) -> Result<State> {
    handle.propose(CommandKind::Groups(GroupCommand::Barrier { backup })).await?;
    let (_, state) = handle.copy().await?;
    if backup.is_some_and(|backup| !state.is_held_by(backup)) {
        return Err(Status::unavailable("the pause has ended, or another backup has begun"));
    }
    Ok(state)
}

pub(crate) fn share(state: &State) -> GroupShare {
    let others = (state.layout.group() == GroupId::ROOT)
        .then(|| state.layout.ready_groups().skip(1).map(|group| group.0).collect());
    let counted = state
        .owned_slots()
        .filter(|slot| slot.volume().is_none() || state.layout.ownership(*slot).moves() > 0);
    GroupShare {
        hash: state.tables_sum().to_bytes(),
        slots: counted.count() as u32,
        moved_volumes: state.layout.slot_table().moved().filter(|(slot, _)| slot.volume().is_some()).count()
            as u32,
        other_groups: others.unwrap_or_default(),
    }
}

impl BackupService {
    pub(crate) async fn close_idle_images(&self, group: GroupId) {
        let idle =
            self.tables(group).images.lock().expire(self.now(), self.config.maintenance.image_idle_max);
        self.close_images(idle).await;
    }

    /// Frees the images on another thread.
    async fn close_images(&self, images: Vec<SharedImage>) {
        if !images.is_empty() {
            self.env.compute(CHUNK_BYTES, move || drop(images)).await;
        }
    }

    /// With a `barrier`, it pauses the group first.
    pub(crate) async fn open(
        &self,
        request: OpenImageRequest,
        barrier: Option<BarrierRequest>,
    ) -> Result<OpenImageReply> {
        let Leaders { env, config, identity, .. } = &*self.leaders;
        let (group, _) = self.named_group(request.group)?;
        let (handle, view, state) = self.confirmed(group).await?;
        let tables = self.tables(group);
        let replaced = tables.images.lock().close(request.image);
        self.close_images(replaced).await;
        if tables.images.lock().is_full(env.clock().now()) {
            // A barrier would retry `Overloaded` while the other groups pause.
            return Err(Status::unavailable("too many backups and checks are running"));
        }
        let state = match barrier {
            Some(BarrierRequest { backup, .. }) => pause(&handle, backup).await?,
            None => state,
        };
        let is_begun = request.hold && barrier.is_none() && group == GroupId::ROOT;
        let index = if is_begun { begin(&handle).await? } else { state.applied() };
        let share = Some(share(&state));
        let info = ImageInfo {
            cluster: identity.cluster.0,
            time: env.clock().wall().0,
            level: state.level().get().into(),
            index,
            generation: state.backups.generation(),
            inodes: state.inodes_count() as u64,
            bytes: state.data.usage().live(),
            members: addresses(&view),
            held: request.hold,
            terms: vec![view.answer.term],
            survivor: 0,
            unconfirmed: !state.backups.may_delete_parts(),
            groups: Vec::new(),
            indexes: Vec::new(),
        };
        let now = env.clock().now();
        let image = match request.image {
            0 => env.rng("image", now.as_nanos() ^ info.index.rotate_left(32)).word(),
            chosen => chosen,
        };
        let backup = barrier.and_then(|barrier| barrier.backup).unwrap_or(info.index);
        let reader = ImageReader::new(state, config.driver.image_chunk_bytes);
        let closed = tables.images.lock().open(image, reader, backup, now);
        self.close_images(closed).await;
        let idle_ms = config.maintenance.image_idle_max.min(REPLACE_AFTER).as_millis() as u64;
        Ok(OpenImageReply { image, info: Some(info), share, idle_ms })
    }
}

fn check_hold(call: &Call, holds: bool) -> Result<()> {
    if holds && is_metalogger(call) {
        return Err(Status::new(Code::Denied, "hold: only an operator's backup holds its data"));
    }
    Ok(())
}

fn is_metalogger(call: &Call) -> bool {
    call.who.as_ref().is_some_and(|who| who.principal.role() == Role::Metalogger)
}

impl Backup for BackupService {
    async fn open_image(&self, call: Call, request: OpenImageRequest) -> Result<OpenImageReply> {
        check_hold(&call, request.hold)?;
        self.open(request, None).await
    }

    /// Runs the barrier in a task of its own, which goes on if the caller dies. One barrier runs at a time.
    async fn run_barrier(&self, call: Call, request: BarrierRequest) -> Result<BarrierReply> {
        check_hold(&call, request.image != 0 && request.backup.is_some())?;
        if request.image == 0 && !is_metalogger(&call) {
            return Err(Status::invalid("image: name the number of an open image"));
        }
        let BarrierRequest { backup, image } = request;
        let (_, _, root) = self.confirmed(GroupId::ROOT).await?;
        let busy = || Status::overloaded("another barrier is running");
        let turn = self.tables(GroupId::ROOT).barrier_turn.try_lock_owned().ok_or_else(busy)?;
        // A slot's record takes the order of the numbers for that of the barriers. It would hold too much otherwise.
        if backup.is_some_and(|backup| root.held_backups().backups.last() > Some(&backup)) {
            let failure = "another backup or a restore point has begun meanwhile; try again".into();
            return Ok(BarrierReply { groups: Vec::new(), failure });
        }
        let groups = Vec::from_iter(root.layout.ready_groups());
        let service = self.clone();
        let (sender, result) = oneshot::channel();
        self.env.spawn("barrier", async move {
            let purpose = Purpose::Backup { backup, image };
            let cut =
                Barrier { leaders: &service.leaders, groups: &groups, purpose }.run(BTreeSet::new()).await;
            drop(turn);
            let _ = sender.send(cut);
        });
        Ok(match result.await.map_err(|_| busy())? {
            Ok(cut) => BarrierReply { groups: cut.groups, failure: String::new() },
            Err(failure) => BarrierReply { groups: Vec::new(), failure: failure.to_string() },
        })
    }

    async fn read_image(&self, _: Call, request: ReadImageRequest) -> Result<(ReadImageReply, Body)> {
        let group = if request.group == 0 { GroupId::ROOT } else { self.named_group(request.group)?.0 };
        let (env, tables) = (&self.env, self.tables(group));
        let reader = tables.images.lock().get(request.image, env.clock().now());
        let reader = reader.ok_or_else(|| Status::new(Code::NotHere, "image: not open on this server"))?;
        let read = move || {
            let mut reader = reader.lock();
            if request.commit_records {
                Some((reader.commit_records(), false))
            } else {
                reader.read(request.ordinal)
            }
        };
        let Some((chunk, last)) = env.compute(CHUNK_BYTES, read).await else {
            return Err(Status::invalid("ordinal: must name the next chunk or the latest one"));
        };
        if last {
            tables.images.lock().finish(request.image);
        }
        Ok((ReadImageReply { last }, Body::Bytes(chunk)))
    }

    async fn change_backup(&self, _: Call, request: ChangeBackupRequest) -> Result<ChangeBackupReply> {
        let index = request.index;
        let command = match request.step() {
            BackupStep::Confirm => BackupCommand::Confirm { index },
            BackupStep::Complete => BackupCommand::Complete { index },
            BackupStep::Abort => BackupCommand::Abort { index },
            BackupStep::Release => BackupCommand::Release { index: (index != 0).then_some(index) },
            BackupStep::ConfirmGeneration => BackupCommand::ConfirmGeneration { generation: index },
            BackupStep::Unspecified | BackupStep::Begin => {
                return Err(Status::invalid("step: must be confirm, complete, abort or release"));
            }
        };
        let (reply, _) = self.group()?.propose(CommandKind::Backup(command)).await?;
        Ok(ChangeBackupReply { done: reply == Reply::Done })
    }

    async fn mark_point(&self, _: Call, request: MarkPointRequest) -> Result<PointMark> {
        // This asks no quorum, so a quiescent group stays quiescent.
        Ok(self.mark(&self.led_state(convert::group(request.group)).await?))
    }

    async fn change_point(&self, _: Call, request: ChangePointRequest) -> Result<ChangePointReply> {
        self.log_point(request).await
    }

    async fn locate_slices(&self, _: Call, request: LocateSlicesRequest) -> Result<LocateSlicesReply> {
        if request.slices.len() > SLICES_MAX {
            return Err(Status::invalid(format!("slices: at most {SLICES_MAX} at once")));
        }
        let (group, _) = self.named_group(request.group)?;
        if group != GroupId::ROOT && !request.slices.is_empty() {
            // With an outdated address, a chunk server would seem not to answer.
            self.follow_root(group).await?;
        }
        let (_, _, state) = self.confirmed(group).await?;
        let (mut reply, mut servers) = (LocateSlicesReply::default(), BTreeSet::new());
        reply.generation = state.backups.generation();
        reply.cluster = self.identity.cluster.0;
        for raw in request.slices {
            let slice = convert::slice("slices", raw)?;
            if !state.layout.owns_slot(slice.slot()) {
                reply.moved_slots.push(slice.slot().get().into());
            }
            let Some(info) = state.data.slice(slice).filter(|info| !info.is_inline()) else { continue };
            servers.extend(info.parts.iter().copied().flatten());
            reply.slices.push(convert::put_slice_info(&info));
            reply.held.extend(state.data.is_held(slice).then_some(raw));
        }
        let now = self.now();
        for (bucket, listed) in self.tables(group).with_registry(|registry| registry.buckets.listed(now)) {
            reply.servers.extend(listed.choose(now.as_nanos(), |_| ()).map(|(process, address)| {
                ServerAddress { server: bucket.0, address: address.to_string(), process: process.0 }
            }));
        }
        for server in servers {
            reply.servers.extend(state.disks.get(server).map(|record| ServerAddress {
                server: server.0,
                address: record.address.to_string(),
                process: record.process.0,
            }));
        }
        Ok(reply)
    }
}
