//! Decides with which content ID an uploaded part is stored. Each failure is a `Mismatch`.

use bytes::Bytes;
use mooseng_core::capability::is_restricted;
use mooseng_core::cross_checksum::{ContentId, CrossChecksum, PartVerifier};
use mooseng_core::env::Env;
use mooseng_core::identity::Principal;
use mooseng_storage::StoreError;
use mooseng_storage::store::PartUpload;

pub(crate) enum ContentCheck {
    /// The writer may replace the data of any file anyway.
    Trusted,
    Verify(PartVerifier),
}

impl ContentCheck {
    pub(crate) fn new(writer: &Principal, cross_checksum: Bytes, index: u8) -> Result<Self, StoreError> {
        if cross_checksum.is_empty() && !is_restricted(writer) {
            return Ok(Self::Trusted);
        }
        let verifier = CrossChecksum::decode(cross_checksum).and_then(|sum| sum.verifier(index));
        verifier.map(Self::Verify).ok_or(StoreError::Mismatch)
    }

    pub(crate) async fn of_bytes(self, env: &Env, part: Bytes) -> Result<ContentId, StoreError> {
        let Self::Verify(verifier) = self else { return Ok(ContentId::TRUSTED) };
        env.compute(part.len(), move || verifier.update(&part).finish()).await.ok_or(StoreError::Mismatch)
    }

    /// Reads the file back, because its pieces have arrived in any order.
    pub(super) async fn of_file(
        self,
        env: &Env,
        file: &PartUpload,
        length: u32,
    ) -> Result<ContentId, StoreError> {
        let Self::Verify(mut verifier) = self else { return Ok(ContentId::TRUSTED) };
        for offset in (0..length).step_by(PartVerifier::STEP_BYTES) {
            let bytes = PartVerifier::STEP_BYTES.min((length - offset) as usize);
            let piece = file.read(offset, bytes).await.ok_or(StoreError::Mismatch)?;
            verifier = env.compute(bytes, move || verifier.update(&piece)).await;
        }
        verifier.finish().ok_or(StoreError::Mismatch)
    }
}
