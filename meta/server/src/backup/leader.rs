//! Calls the `Backup` service of whichever metadata server leads.

use bytes::Bytes;
use futures::future::{Either, join_all, select};
use mooseng_core::env::{Address, Env, sleep};
use mooseng_core::id::{GroupId, InodeId, SliceId};
use mooseng_core::time::Instant;
use mooseng_meta_state::image::Restorer;
use mooseng_meta_state::{CommitRecord, Field, IntentId, State};
use mooseng_net::convert::put_group;
use mooseng_net::proto::admin::list_holdings_request::Subject;
use mooseng_net::proto::admin::{AdminClient, HealthRequest, Holding, ListHoldingsRequest, MemberHealth};
use mooseng_net::proto::backup::{
    BackupClient, BackupStep, BarrierRequest, ChangeBackupRequest, GroupShare, ImageInfo, LocateSlicesReply,
    LocateSlicesRequest, OpenImageReply, OpenImageRequest, PausedGroup, ReadImageRequest,
};
use mooseng_net::rpc::route::{Miss, Route};
use mooseng_net::rpc::{CallError, Channels};
use rand_chacha::ChaCha8Rng;
use std::num::NonZeroU64;
use std::pin::pin;
use std::time::Duration;

/// The pause before a call to the same server is repeated.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Work on a whole state counts as this many bytes, which puts it on another thread.
pub(crate) const STATE_COST_BYTES: usize = 1 << 20;

/// Why a backup or a check has failed: one line for an operator.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct BackupError(pub String);

impl BackupError {
    pub(crate) fn in_group(self, group: GroupId) -> Self {
        Self(format!("group {}: {self}", group.0))
    }
}

/// An image that is being read.
#[derive(Clone)]
pub(crate) struct ImageDownload {
    pub(super) info: ImageInfo,
    pub(super) share: GroupShare,
    server: Address,
    /// Asks for the next chunk, or for the last one once `is_finished`.
    pub(super) next: ReadImageRequest,
    pub(super) is_finished: bool,
    /// The server may close the image if it is not read for this long.
    idle_max: Duration,
}

impl ImageDownload {
    fn new(server: Address, group: u64, reply: OpenImageReply) -> Self {
        Self {
            info: reply.info.unwrap_or_default(),
            share: reply.share.unwrap_or_default(),
            server,
            next: ReadImageRequest { image: reply.image, ordinal: 0, group, commit_records: false },
            is_finished: false,
            idle_max: Duration::from_millis(reply.idle_ms),
        }
    }
}

pub struct LeaderClient {
    pub(crate) env: Env,
    pub(crate) channels: Channels,
    route: Route,
    rng: ChaCha8Rng,
    /// How long one call may take, with its retries.
    pub(super) timeout: Duration,
}

impl LeaderClient {
    pub fn new(env: &Env, channels: Channels, servers: Vec<Address>, timeout: Duration) -> Self {
        let rng = env.rng("backup", env.clock().now().as_nanos());
        Self { env: env.clone(), channels, route: Route::new(servers, 0), rng, timeout }
    }

    /// Releases the data of the backup with this header, or of all.
    pub async fn release(&mut self, backup: Option<&ImageInfo>) -> Result<(), BackupError> {
        if let Some(backup) = backup
            && (!backup.held || backup.cluster != self.locate(GroupId::ROOT, &[]).await?.cluster)
        {
            return Err(BackupError("file: this cluster has never held its data; name another one".into()));
        }
        self.change(BackupStep::Release, backup.map_or(0, |backup| backup.index)).await.map(drop)
    }

    /// Releases the data of the backup that began at this log index.
    pub async fn release_at(&mut self, index: NonZeroU64) -> Result<(), BackupError> {
        self.change(BackupStep::Release, index.get()).await.map(drop)
    }

    /// Fetches the state of a group's leader, without a backup.
    pub async fn fetch_state(&mut self, group: GroupId) -> Result<State, BackupError> {
        let image =
            self.open_image(&OpenImageRequest { group: put_group(group), ..Default::default() }).await;
        self.read_state(image.map_err(|error| error.in_group(group))?).await
    }

    pub(crate) async fn read_state(&self, mut image: ImageDownload) -> Result<State, BackupError> {
        let mut restorer = Restorer::default();
        while !image.is_finished {
            let chunk = self.next_chunk(&mut image).await?;
            restorer.chunk(&chunk).map_err(|error| BackupError(error.to_string()))?;
        }
        let state = self.env.compute(STATE_COST_BYTES, move || restorer.finish()).await;
        state.map_err(|error| BackupError(error.to_string()))
    }

    pub(crate) async fn read_commit_records(
        &self,
        mut image: ImageDownload,
    ) -> Result<Vec<(IntentId, CommitRecord)>, BackupError> {
        image.next.commit_records = true;
        let bytes = self.next_chunk(&mut image).await?;
        Field::from_bytes(&bytes)
            .map_err(|field| BackupError(format!("{}: sent an invalid {field}", image.server)))
    }

    /// Keeps some images open while `work` runs.
    pub(crate) async fn keeping_open<T>(&self, images: &[ImageDownload], work: impl Future<Output = T>) -> T {
        let readers = join_all(Vec::from_iter(images.iter().map(|image| self.keep_open(image))));
        match select(pin!(work), readers).await {
            Either::Left((result, _)) => result,
            Either::Right((_, work)) => work.await,
        }
    }

    /// Reads the same chunk again and again. If that fails, so will the transfer.
    async fn keep_open(&self, image: &ImageDownload) {
        loop {
            sleep(&self.env, (image.idle_max / 3).max(RETRY_PAUSE)).await;
            if self.next_chunk(&mut image.clone()).await.is_err() {
                return;
            }
        }
    }

    pub(super) async fn open_image(
        &mut self,
        request: &OpenImageRequest,
    ) -> Result<ImageDownload, BackupError> {
        let reply =
            self.call(|client, deadline| async move { client.open_image(request, deadline).await }).await?;
        Ok(ImageDownload::new(self.route.current().clone(), request.group, reply))
    }

    /// Replaces the root group's first image by one of each group, all from one instant. The root group comes first.
    pub(super) async fn cut_images(
        &mut self,
        first: &ImageDownload,
    ) -> Result<Vec<ImageDownload>, BackupError> {
        // This waits for elections, and finds a way to each server that will have an image.
        for group in first.share.other_groups.iter().copied().map(GroupId) {
            self.locate(group, &[]).await.map_err(|error| error.in_group(group))?;
        }
        let backup = first.info.held.then_some(first.info.index);
        let paused = self.run_barrier(BarrierRequest { backup, image: first.next.image }).await?;
        let others = paused[0].share.clone().unwrap_or_default().other_groups;
        let groups = [put_group(GroupId::ROOT)].into_iter().chain(others);
        let images = groups.zip(paused).map(|(group, paused)| {
            ImageDownload::new(Address::new(paused.server), group, paused.image.unwrap_or_default())
        });
        Ok(images.collect())
    }

    /// The result begins with the root group.
    pub(super) async fn run_barrier(
        &mut self,
        request: BarrierRequest,
    ) -> Result<Vec<PausedGroup>, BackupError> {
        let request = &request;
        let reply =
            self.call(|client, deadline| async move { client.run_barrier(request, deadline).await }).await?;
        if reply.groups.is_empty() { Err(BackupError(reply.failure)) } else { Ok(reply.groups) }
    }

    pub(super) fn client(&self, server: &Address) -> BackupClient {
        BackupClient::new(self.channels.to(server))
    }

    /// Reads the last chunk again if the image is finished.
    pub(super) async fn next_chunk(&self, image: &mut ImageDownload) -> Result<Bytes, BackupError> {
        let (client, request) = (&self.client(&image.server), &image.next);
        let read = self.repeat(|deadline| client.read_image(request, deadline)).await;
        let (reply, chunk) = read.map_err(|error| {
            BackupError(format!("{}: the transfer broke off ({error}); run the command again", image.server))
        })?;
        image.next.ordinal += u32::from(!reply.last);
        image.is_finished = reply.last;
        Ok(chunk)
    }

    /// Returns false if the backup at `index` is gone.
    pub(super) async fn change(&mut self, step: BackupStep, index: u64) -> Result<bool, BackupError> {
        let request = &ChangeBackupRequest { step: step as i32, index };
        let reply =
            self.call(|client, deadline| async move { client.change_backup(request, deadline).await });
        Ok(reply.await?.done)
    }

    pub(crate) async fn locate(
        &mut self,
        group: GroupId,
        slices: &[SliceId],
    ) -> Result<LocateSlicesReply, BackupError> {
        let request = &LocateSlicesRequest {
            group: put_group(group),
            slices: slices.iter().map(|slice| slice.raw()).collect(),
        };
        self.call(|client, deadline| async move { client.locate_slices(request, deadline).await }).await
    }

    pub(crate) async fn holdings(&mut self, inode: InodeId) -> Result<Vec<Holding>, BackupError> {
        let request = &ListHoldingsRequest { subject: Some(Subject::Inode(inode.raw())) };
        let reply = self.call(|client, deadline| async move {
            AdminClient::new(client.channel().clone()).list_holdings(request, deadline).await
        });
        Ok(reply.await?.holdings)
    }

    pub(crate) async fn members(&mut self) -> Result<Vec<MemberHealth>, BackupError> {
        let reply = self.call(|client, deadline| async move {
            AdminClient::new(client.channel().clone()).health(&HealthRequest { brief: true }, deadline).await
        });
        Ok(reply.await?.members)
    }

    /// Repeats a call to one server until the timeout.
    pub(crate) async fn repeat<T, F>(&self, call: impl Fn(Instant) -> F) -> Result<T, CallError>
    where
        F: Future<Output = Result<T, CallError>>,
    {
        let end = self.env.clock().now() + self.timeout;
        loop {
            match call(end).await {
                Err(error) if Miss::of(&error).is_some() && self.env.clock().now() + RETRY_PAUSE < end => {}
                result => return result,
            }
            sleep(&self.env, RETRY_PAUSE).await;
        }
    }

    /// Tries one server after another until the timeout.
    pub(super) async fn call<T, F>(
        &mut self,
        call: impl Fn(BackupClient, Instant) -> F,
    ) -> Result<T, BackupError>
    where
        F: Future<Output = Result<T, CallError>>,
    {
        let end = self.env.clock().now() + self.timeout;
        loop {
            let server = self.route.current().clone();
            // A server that hangs must leave time for the others.
            let deadline = end.min(self.env.clock().now() + self.timeout / self.route.members().len() as u32);
            let error = match call(self.client(&server), deadline).await {
                Ok(reply) => {
                    self.route.hit();
                    return Ok(reply);
                }
                Err(error) => error,
            };
            let Some(miss) = Miss::of(&error) else { return Err(BackupError(format!("{server}: {error}"))) };
            if let Miss::NotLeader(Some(leader)) = &miss {
                self.channels.to(leader).offer_relay(&server);
            }
            sleep(&self.env, self.route.miss(&server, miss, &mut self.rng)).await;
            if self.env.clock().now() >= end {
                return Err(BackupError(format!(
                    "no leader answered ({server}: {error}); see `mooseng status`"
                )));
            }
        }
    }
}
