//! Calls the `Backup` service of whichever metadata server leads.

use crate::image::Restorer;
use crate::state::State;
use bytes::Bytes;
use mooseng_core::env::{Address, Clock, Env, sleep};
use mooseng_core::id::{GroupId, SliceId};
use mooseng_core::time::Instant;
use mooseng_net::convert::put_group;
use mooseng_net::proto::backup::{
    BackupClient, BackupStep, ChangeBackupRequest, ImageInfo, LocateSlicesReply, LocateSlicesRequest,
    OpenImageRequest, ReadImageRequest,
};
use mooseng_net::rpc::route::{Miss, Route};
use mooseng_net::rpc::{CallError, Channels};
use rand_chacha::ChaCha8Rng;
use std::time::Duration;

/// The pause before a call to the same server is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Why a backup or a check has failed: one line for an operator.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct BackupError(pub String);

/// An image that is being read.
pub(super) struct ImageDownload {
    pub(super) info: ImageInfo,
    server: Address,
    /// `None` after the last chunk.
    next: Option<ReadImageRequest>,
}

pub struct LeaderClient<E: Env> {
    pub(crate) env: E,
    pub(crate) channels: Channels<E>,
    route: Route,
    rng: ChaCha8Rng,
    /// How long one call may take, with its retries.
    timeout: Duration,
}

impl<E: Env> LeaderClient<E> {
    pub fn new(env: &E, channels: Channels<E>, servers: Vec<Address>, timeout: Duration) -> Self {
        let rng = env.rng("backup", env.clock().now().as_nanos());
        Self { env: env.clone(), channels, route: Route::new(servers, 0), rng, timeout }
    }

    /// Releases the data of the newest backup.
    pub async fn release(&mut self) -> Result<(), BackupError> {
        self.change(BackupStep::Release, 0).await.map(drop)
    }

    /// Fetches the state of a group's leader, without a backup.
    pub async fn fetch_state(&mut self, group: GroupId) -> Result<(ImageInfo, State), BackupError> {
        let (mut image, mut restorer) = (
            self.open_image(&OpenImageRequest { hold: false, group: put_group(group) }).await?,
            Restorer::new(),
        );
        while let Some(chunk) = self.next_chunk(&mut image).await? {
            restorer.chunk(&chunk).map_err(|error| BackupError(error.to_string()))?;
        }
        Ok((image.info, restorer.finish().map_err(|error| BackupError(error.to_string()))?))
    }

    pub(super) async fn open_image(
        &mut self,
        request: &OpenImageRequest,
    ) -> Result<ImageDownload, BackupError> {
        let reply =
            self.call(|client, deadline| async move { client.open_image(request, deadline).await }).await?;
        let next = Some(ReadImageRequest { image: reply.image, ordinal: 0 });
        Ok(ImageDownload { info: reply.info.unwrap_or_default(), server: self.route.current().clone(), next })
    }

    pub(super) async fn next_chunk(&self, image: &mut ImageDownload) -> Result<Option<Bytes>, BackupError> {
        let Some(request) = image.next else { return Ok(None) };
        let (client, request) = (&BackupClient::new(self.channels.to(&image.server)), &request);
        let read = self.repeat(|deadline| client.read_image(request, deadline)).await;
        let (reply, chunk) = read.map_err(|error| {
            BackupError(format!("{}: the transfer broke off ({error}); run the command again", image.server))
        })?;
        image.next = (!reply.last).then_some(ReadImageRequest { ordinal: request.ordinal + 1, ..*request });
        Ok(Some(chunk))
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
    async fn call<T, F>(&mut self, call: impl Fn(BackupClient<E>, Instant) -> F) -> Result<T, BackupError>
    where
        F: Future<Output = Result<T, CallError>>,
    {
        let end = self.env.clock().now() + self.timeout;
        loop {
            let server = self.route.current().clone();
            // A server that hangs must leave time for the others.
            let deadline = end.min(self.env.clock().now() + self.timeout / self.route.members().len() as u32);
            let error = match call(BackupClient::new(self.channels.to(&server)), deadline).await {
                Ok(reply) => {
                    self.route.hit();
                    return Ok(reply);
                }
                Err(error) => error,
            };
            let Some(miss) = Miss::of(&error) else { return Err(BackupError(format!("{server}: {error}"))) };
            sleep(&self.env, self.route.miss(&server, miss, &mut self.rng)).await;
            if self.env.clock().now() >= end {
                return Err(BackupError(format!(
                    "no leader answered ({server}: {error}); see `mooseng status`"
                )));
            }
        }
    }
}
