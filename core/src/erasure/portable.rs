//! The kernel for any processor. Horner's rule evaluates each matrix row from the highest bit down, so the only
//! operations are doubling a block and XORing blocks. The compiler vectorizes both.

use super::field::REDUCTION;
use super::kernel::BLOCK_BYTES;
use super::matrix::Row;

/// Fills each target with the sum of the sources, multiplied by the factors in its row.
pub(super) fn multiply(rows: &[Row], sources: &[&[u8]], targets: &mut [&mut [u8]]) {
    for (row, target) in rows.iter().zip(targets) {
        XorSchedule::new(row).fill(sources, target);
    }
}

/// A matrix row split by bit: the sources to add for each bit, highest first.
struct XorSchedule([Vec<u8>; 8]);

impl XorSchedule {
    fn new(row: &Row) -> Self {
        let at = |bit: usize| {
            let chosen = row.iter().enumerate().filter(|(_, factor)| *factor >> bit & 1 == 1);
            chosen.map(|(source, _)| source as u8).collect()
        };
        Self(std::array::from_fn(|step| at(7 - step)))
    }

    fn fill(&self, sources: &[&[u8]], target: &mut [u8]) {
        for (number, target) in target.chunks_mut(BLOCK_BYTES).enumerate() {
            let block = self.block(sources, number * BLOCK_BYTES);
            target.copy_from_slice(&block[..target.len()]);
        }
    }

    fn block(&self, sources: &[&[u8]], start: usize) -> [u8; BLOCK_BYTES] {
        let mut sum = [0u8; BLOCK_BYTES];
        for (step, chosen) in self.0.iter().enumerate() {
            if step > 0 {
                sum = doubled(sum);
            }
            for source in chosen {
                let rest = sources[usize::from(*source)].get(start..).unwrap_or_default();
                match rest.first_chunk::<BLOCK_BYTES>() {
                    Some(block) => add(&mut sum, block),
                    None => add(&mut sum, &padded(rest)),
                }
            }
        }
        sum
    }
}

/// Pads `rest` to a full block. Partial updates would make the compiler keep the accumulator in memory, at
/// half the speed.
fn padded(rest: &[u8]) -> [u8; BLOCK_BYTES] {
    let mut block = [0; BLOCK_BYTES];
    block[..rest.len()].copy_from_slice(rest);
    block
}

#[inline(always)]
fn doubled(block: [u8; BLOCK_BYTES]) -> [u8; BLOCK_BYTES] {
    // The sign-extended top bit selects the bytes in which x^8 must be reduced.
    block.map(|byte| (byte << 1) ^ ((byte as i8 >> 7) as u8 & REDUCTION))
}

#[inline(always)]
pub(super) fn add<const BYTES: usize>(sum: &mut [u8; BYTES], block: &[u8; BYTES]) {
    sum.iter_mut().zip(block).for_each(|(sum, byte)| *sum ^= byte);
}
