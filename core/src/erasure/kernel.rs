//! Multiplies parts by a matrix, with the best instructions that the processor has. All kernels give the same bytes.

use super::matrix::Row;
use super::portable;
#[cfg(target_arch = "x86_64")]
use super::x86;

/// Bytes processed at a time: few enough to keep the sums in registers.
pub(super) const BLOCK_BYTES: usize = 128;

#[derive(Clone, Copy, Debug)]
pub(super) enum Kernel {
    Portable,
    #[cfg(target_arch = "x86_64")]
    X86(x86::Instructions),
}

impl Kernel {
    /// The kernels that this processor can run, fastest last.
    pub(super) fn available() -> impl Iterator<Item = Self> {
        let kernels = [Self::Portable].into_iter();
        #[cfg(target_arch = "x86_64")]
        let kernels = kernels.chain(x86::Instructions::available().map(Self::X86));
        kernels
    }

    pub(super) fn fastest() -> Self {
        Self::available().last().unwrap_or(Self::Portable)
    }

    /// Fills each target with the sum of the sources, multiplied by the factors in its row.
    ///
    /// Sources that are shorter than the targets count as padded with zeros.
    pub(super) fn multiply(self, rows: &[Row], sources: &[&[u8]], targets: &mut [Vec<u8>]) {
        assert_eq!(rows.len(), targets.len(), "wrong number of targets");
        assert!(rows.iter().all(|row| row.len() == sources.len()), "wrong number of sources");
        let Some(length) = targets.first().map(Vec::len) else { return };
        assert!(targets.iter().all(|target| target.len() == length), "the targets differ in length");
        assert!(sources.iter().all(|source| source.len() <= length), "a source is longer than the targets");
        let mut start = 0;
        while start < length {
            // Only the portable kernel takes a block in which a part ends.
            let ends = sources.iter().map(|source| source.len()).filter(|end| *end > start);
            let (kernel, end) = match (ends.min().unwrap_or(length) - start) / BLOCK_BYTES {
                0 => (Self::Portable, length.min(start + BLOCK_BYTES)),
                blocks => (self, start + blocks * BLOCK_BYTES),
            };
            let sources =
                Vec::from_iter(sources.iter().map(|source| source.get(start..).unwrap_or_default()));
            let mut targets = Vec::from_iter(targets.iter_mut().map(|target| &mut target[start..end]));
            match kernel {
                Self::Portable => portable::multiply(rows, &sources, &mut targets),
                #[cfg(target_arch = "x86_64")]
                Self::X86(instructions) => instructions.multiply(rows, &sources, &mut targets),
            }
            start = end;
        }
    }
}
