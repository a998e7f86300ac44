//! The CRCs of S3. `crc-fast` is compiled where it is called, and only packages optimise the S3 server, so the calls
//! are here and never inlined.

use crc_fast::{CrcAlgorithm, Digest};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CrcKind {
    Crc32,
    Crc32c,
    Crc64Nvme,
}

/// The CRC of the bytes so far.
pub struct Crc {
    algorithm: CrcAlgorithm,
    value: u64,
    width_bytes: usize,
}

impl Crc {
    pub fn new(kind: CrcKind) -> Self {
        let (algorithm, width_bytes) = match kind {
            CrcKind::Crc32 => (CrcAlgorithm::Crc32IsoHdlc, 4),
            CrcKind::Crc32c => (CrcAlgorithm::Crc32Iscsi, 4),
            CrcKind::Crc64Nvme => (CrcAlgorithm::Crc64Nvme, 8),
        };
        Self { algorithm, value: 0, width_bytes }
    }

    #[inline(never)]
    pub fn update(&mut self, data: &[u8]) {
        // All three invert the state at both ends.
        let ones = u64::MAX >> (64 - 8 * self.width_bytes);
        let mut digest = Digest::new_with_init_state(self.algorithm, self.value ^ ones);
        digest.update(data);
        self.value = digest.finalize();
    }

    /// Appends `length` bytes of which only the CRC is known, as [`Crc::to_bytes`] has returned it.
    #[inline(never)]
    pub fn append(&mut self, crc: &[u8], length: u64) {
        let other = crc.iter().fold(0, |value, byte| value << 8 | u64::from(*byte));
        self.value = crc_fast::checksum_combine(self.algorithm, self.value, other, length);
    }

    /// Big-endian.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.value.to_be_bytes()[8 - self.width_bytes..].to_vec()
    }
}
