//! Writes plain bytes as their class asks: compressed, sealed, and in a pool. Below this, all bytes are stored bytes.

use super::table::ServerTable;
use super::{DataError, SliceStore, blocks, encode};
use bytes::Bytes;
use mooseng_core::blocks::BlockLayout;
use mooseng_core::capability::is_restricted;
use mooseng_core::class::{FileClass, SLICE_BYTES_MAX, SliceFormat, SliceTarget, StorageClass};
use mooseng_core::env::sleep;
use mooseng_core::erasure::Layout;
use mooseng_core::extent::NewSlice;
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::key::SliceSecret;
use mooseng_core::label::Label;
use mooseng_core::namespace::Refusal;

const OBJECT_ROUNDS_MAX: u32 = 8;

impl SliceStore {
    /// How new data of a class are stored. `None` until the table has arrived, and has the class.
    pub fn current_target(&self, class: FileClass) -> Option<SliceTarget> {
        self.servers.with_table(|table, _| {
            if table.is_loaded { table.classes.target(class, 0, table.has_default_key) } else { None }
        })
    }

    /// Fetches the definitions of the classes soon.
    pub(crate) fn request_refresh(&self) {
        self.servers.request_refresh();
    }

    /// Like [`Self::current_target`], but guesses. It serves estimates of space and sizes, and never a write.
    pub fn likely_target(&self, class: FileClass) -> SliceTarget {
        self.current_target(class).unwrap_or_else(|| class.plain().unwrap_or_default().into())
    }

    /// Writes a slice in the first stage of its class. Its id must be unused, even by a failed attempt. The returned
    /// parts are durable.
    pub async fn write_slice(
        &self,
        slice: SliceId,
        class: FileClass,
        plain: Bytes,
    ) -> Result<NewSlice, DataError> {
        let target = self.wait_for_target(slice, class).await?;
        self.write_as(slice, &target, plain).await
    }

    /// Describes a slice whose bytes travel in its commit. The leader seals them.
    pub async fn inline_slice(
        &self,
        slice: SliceId,
        class: FileClass,
        plain: Bytes,
    ) -> Result<NewSlice, DataError> {
        let redundancy = match class.plain() {
            Some(redundancy) => redundancy,
            None => self.wait_for_target(slice, class).await?.format.redundancy,
        };
        let new = NewSlice::inline(slice, class, plain);
        Ok(NewSlice { class: redundancy, format: SliceFormat { redundancy, ..new.format }, ..new })
    }

    /// Either [`Self::inline_slice`] or [`Self::write_slice`].
    pub async fn new_slice(
        &self,
        slice: SliceId,
        class: FileClass,
        plain: Bytes,
        is_inline: bool,
    ) -> Result<NewSlice, DataError> {
        if is_inline {
            return self.inline_slice(slice, class, plain).await;
        }
        self.write_slice(slice, class, plain).await
    }

    /// Does a file keep a key of its own through this change of class?
    pub(crate) async fn keeps_key(&self, old: FileClass, new: FileClass) -> bool {
        let keeps_key = |table: &ServerTable, _| table.classes.check_keeps_key(old, new).is_ok();
        old.plain().is_some()
            || (self.wait_for_class(old).await.is_some() && self.servers.with_table(keeps_key))
    }

    /// Even a class without a definition must wait, because only the table says whether to encrypt.
    async fn wait_for_class(&self, class: FileClass) -> Option<SliceTarget> {
        let servers = &*self.servers;
        let deadline = servers.now() + servers.config.write_max;
        let mut rounds = 0;
        loop {
            let target = self.current_target(class);
            if target.is_some() || servers.now() >= deadline {
                return target;
            }
            rounds += 1;
            servers.request_refresh();
            sleep(&servers.env, servers.backoff(rounds)).await;
        }
    }

    async fn wait_for_target(&self, slice: SliceId, class: FileClass) -> Result<SliceTarget, DataError> {
        // Like a class with too few disks: writers get the error, and buffered data wait.
        self.wait_for_class(class).await.ok_or_else(|| {
            if self.servers.with_table(|table, _| table.is_loaded) {
                DataError::NoSpace {
                    slice,
                    what: format!("{class} has no definition; see `mooseng class ls`"),
                }
            } else {
                DataError::TimedOut { slice, what: "the table of disks has not arrived".to_owned() }
            }
        })
    }

    /// Like [`Self::write_slice`], for the target of a job.
    pub async fn write_as(
        &self,
        slice: SliceId,
        target: &SliceTarget,
        plain: Bytes,
    ) -> Result<NewSlice, DataError> {
        let (new, encoded) = self.prepare(slice, target, plain).await?;
        let class = new.class;
        let targets = |table: &ServerTable, now| table.targets(class, target.pool, now);
        let parts = self.upload(slice, class, &encoded, targets).await?;
        Ok(NewSlice { parts, ..new })
    }

    /// Like [`Self::write_as`], but fails unless all parts are in the pool. The old slice can stay until they are.
    pub async fn rewrite(
        &self,
        slice: SliceId,
        target: &SliceTarget,
        plain: Bytes,
    ) -> Result<NewSlice, DataError> {
        let (new, encoded) = self.prepare(slice, target, plain).await?;
        if target.format.in_bucket {
            let bucket = self.upload_object(target.pool, &encoded[0]).await?;
            return Ok(NewSlice { parts: vec![Some(bucket)], ..new });
        }
        let strict = StorageClass::new(new.class.data(), new.class.parity(), true).expect("a valid class");
        let targets = |table: &ServerTable, now| table.targets_within(strict, target.pool, now);
        let parts = self.upload(slice, strict, &encoded, targets).await?;
        Ok(NewSlice { parts, ..new })
    }

    /// Stores a part in a bucket. The worker has other jobs, so it does not wait for the end of an outage.
    async fn upload_object(
        &self,
        pool: Option<Label>,
        encoded: &encode::Encoded,
    ) -> Result<ServerId, DataError> {
        let servers = &*self.servers;
        let slice = encoded.part.slice;
        let deadline = servers.now() + servers.config.write_max;
        let mut chosen = None;
        for round in 1..=OBJECT_ROUNDS_MAX {
            // A put that has failed may still finish, so all go to one bucket.
            chosen = chosen.or_else(|| servers.with_table(|table, _| table.buckets.bucket_for(pool)));
            if let Some(bucket) = chosen
                && servers
                    .put(bucket, encoded, None)
                    .await
                    .map_err(|refusal| DataError::Refused { slice, refusal })?
                    .is_ok()
            {
                return Ok(bucket);
            }
            if servers.now() >= deadline {
                break;
            }
            servers.request_refresh();
            sleep(&servers.env, servers.backoff(round)).await;
        }
        Err(DataError::TimedOut {
            slice,
            what: "its bucket has not taken it; see `mooseng status`".to_owned(),
        })
    }

    /// Computes the parts of a slice, and all of its description but their servers.
    async fn prepare(
        &self,
        slice: SliceId,
        target: &SliceTarget,
        plain: Bytes,
    ) -> Result<(NewSlice, Vec<encode::Encoded>), DataError> {
        assert!(plain.len() <= SLICE_BYTES_MAX as usize, "a slice of {} bytes", plain.len());
        let env = &self.servers.env;
        let SliceTarget { format, is_sealed, .. } = *target;
        let plain_length = plain.len() as u32;
        let layout = BlockLayout { codec: format.codec, is_sealed, plain_length };
        // Only the rewrite of a hostile writer's slice comes near the limit.
        if plain_length + layout.overhead_bytes() > SLICE_BYTES_MAX {
            return Err(DataError::Refused { slice, refusal: Refusal::Invalid });
        }
        let key = is_sealed.then(|| env.authority().create_slice_key());
        let cipher = key.map(|key| env.authority().slice_cipher(&key));
        let likely = format.redundancy.for_length(plain_length);
        let work = plain.len() / usize::from(likely.data()) * usize::from(likely.parts());
        let must_prove = env.net().identity().is_some_and(|own| is_restricted(&own.principal));
        let job = move || {
            let stored = blocks::encode(format.codec, cipher.as_deref(), &plain);
            let length = stored.len() as u32;
            let class = format.redundancy.for_length(length);
            let mut parts = encode::encode(slice, class, &stored);
            let digest = if must_prove {
                encode::add_cross_checksum(Layout::new(class, length), &mut parts)
            } else {
                encode::trusted_digest(&parts)
            };
            let key = key.map(SliceSecret::Clear);
            let new = NewSlice::stored(slice, class, length, Vec::new());
            (NewSlice { digest: Some(digest), plain_length, format, key, ..new }, parts)
        };
        Ok(env.compute(work, job).await)
    }
}

/// Scales a size that is set for copies to the larger slices of a target.
pub(crate) fn scaled(base: usize, target: &SliceTarget) -> usize {
    let of_copies = SliceTarget::from(StorageClass::default()).slice_bytes;
    let bytes = target.slice_bytes.clamp(of_copies, SLICE_BYTES_MAX / 2);
    base.saturating_mul(bytes as usize) / of_copies as usize
}
