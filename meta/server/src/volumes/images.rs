//! The images of volumes that other regions are loading. Each keeps a copy of the state until it is read or idle.

use super::{BUSY, CalledVolume};
use crate::Result;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use mooseng_core::env::Env;
use mooseng_core::id::VolumeId;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_meta_state::volumes::VolumeImage;
use mooseng_volume::{BATCH_BYTES_MAX, VolumeError, VolumeReply};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Max unfinished images of one group.
const IMAGES_MAX: usize = 16;
const IDLE_MAX: Duration = Duration::from_secs(60);
const GONE: VolumeReply = VolumeReply::Failed(VolumeError::Gone);

/// All requests for a piece share its encoding, so a cancelled one loses nothing.
type Piece = Shared<BoxFuture<'static, VolumeReply>>;
/// `None` after the last piece.
type Remainder = Arc<Mutex<Option<VolumeImage>>>;

/// By volume and random number.
#[derive(Default)]
pub(crate) struct VolumeImages(BTreeMap<(VolumeId, u64), OpenImage>);

struct OpenImage {
    remainder: Remainder,
    number: u64,
    piece: Piece,
    read_at: Instant,
}

fn next_piece(env: &Env, remainder: Remainder) -> Piece {
    let env = env.clone();
    let encode = move || {
        let mut remainder = remainder.lock();
        let Some((piece, is_last)) = remainder.as_mut().map(VolumeImage::next_piece) else { return GONE };
        if is_last {
            *remainder = None;
        }
        VolumeReply::Piece { piece, is_last }
    };
    async move { env.compute(BATCH_BYTES_MAX, encode).await }.boxed().shared()
}

impl VolumeImages {
    pub(crate) fn close_idle(&mut self, env: &Env) {
        self.0.retain(|_, open| env.clock().now() < open.read_at + IDLE_MAX);
    }

    /// Returns the first piece, or `None` if too many images are open.
    fn open(&mut self, env: &Env, volume: VolumeId, image: u64, contents: VolumeImage) -> Option<Piece> {
        if self.0.len() >= IMAGES_MAX {
            self.0.retain(|_, open| {
                !matches!(open.piece.peek(), Some(VolumeReply::Piece { is_last: true, .. }))
            });
        }
        if self.0.len() < IMAGES_MAX {
            let remainder = Arc::new(Mutex::new(Some(contents)));
            let piece = next_piece(env, remainder.clone());
            let open = OpenImage { remainder, number: 0, piece, read_at: env.clock().now() };
            self.0.entry((volume, image)).or_insert(open);
        }
        self.piece(env, volume, image, 0)
    }

    /// The last piece again, or the one after it.
    fn piece(&mut self, env: &Env, volume: VolumeId, image: u64, number: u64) -> Option<Piece> {
        let open = self.0.get_mut(&(volume, image))?;
        if number == open.number + 1 && open.piece.peek().is_some() {
            open.number = number;
            open.piece = next_piece(env, open.remainder.clone());
        }
        open.read_at = env.clock().now();
        (number == open.number).then(|| open.piece.clone())
    }
}

impl CalledVolume<'_> {
    pub(super) async fn read_image(&self, image: u64, number: u64) -> Result<VolumeReply> {
        let env = &self.server.env;
        let tables = self.server.tables(self.group);
        let known = tables.volume_images.lock().piece(env, self.volume, image, number);
        if let Some(piece) = known {
            return Ok(piece.await);
        }
        // The image must have the `Add` that the caller has just committed.
        let state = self.confirmed_state().await?;
        if number != 0 {
            return Ok(GONE);
        }
        let first = match VolumeImage::new(&state, self.volume) {
            Ok(contents) => tables.volume_images.lock().open(env, self.volume, image, contents),
            Err(error) => return Ok(VolumeReply::Failed(error)),
        };
        let Some(first) = first else { return Ok(BUSY) };
        Ok(first.await)
    }
}
