//! Reed-Solomon codec without multiplication. Horner's rule evaluates each matrix row from the highest bit
//! down, so the only operations are doubling a block and XORing blocks. Both vectorize on any CPU, without
//! tables or unsafe code.

use super::field::REDUCTION;
use super::matrix::{Row, generator, invert, product};

/// Bytes processed at a time: few enough to keep the accumulator in registers.
const BLOCK_BYTES: usize = 128;

/// An erasure codec. Data parts shorter than the parity parts are implicitly zero-padded.
pub trait Codec: Send + Sync {
    /// Fills the parity parts. The caller sizes them, at least as long as every data part.
    fn encode(&self, data: &[&[u8]], parity: &mut [Vec<u8>]);

    /// Rebuilds the `wanted` parts, `length` bytes each, from any K present ones.
    ///
    /// `parts` has one entry per part of the class. Present parts are at most `length` bytes long and are not
    /// modified.
    fn reconstruct(
        &self,
        parts: &mut [Option<Vec<u8>>],
        wanted: &[u8],
        length: usize,
    ) -> Result<(), PartsMissing>;
}

/// Too few parts remain to rebuild the slice.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{present} parts are left and {needed} are needed")]
pub struct PartsMissing {
    pub present: usize,
    pub needed: usize,
}

/// The codec for `data` and `parity` parts.
pub fn codec(data: u8, parity: u8) -> impl Codec + use<> {
    XorCodec::new(data, parity)
}

pub struct XorCodec {
    data: usize,
    rows: Vec<Row>,
    parity: Vec<XorSchedule>,
}

impl XorCodec {
    pub fn new(data: u8, parity: u8) -> Self {
        let data = usize::from(data);
        let rows = generator(data, data + usize::from(parity));
        let parity = rows[data..].iter().map(XorSchedule::new).collect();
        Self { data, rows, parity }
    }
}

impl Codec for XorCodec {
    fn encode(&self, data: &[&[u8]], parity: &mut [Vec<u8>]) {
        assert_eq!((data.len(), parity.len()), (self.data, self.parity.len()), "wrong number of parts");
        for (schedule, target) in self.parity.iter().zip(parity) {
            schedule.fill(data, target);
        }
    }

    fn reconstruct(
        &self,
        parts: &mut [Option<Vec<u8>>],
        wanted: &[u8],
        length: usize,
    ) -> Result<(), PartsMissing> {
        assert_eq!(parts.len(), self.rows.len(), "wrong number of parts");
        let present: Vec<usize> = (0..parts.len()).filter(|index| parts[*index].is_some()).collect();
        if present.len() < self.data {
            return Err(PartsMissing { present: present.len(), needed: self.data });
        }
        let present = &present[..self.data];
        let wanted: Vec<usize> =
            wanted.iter().map(|index| usize::from(*index)).filter(|index| parts[*index].is_none()).collect();
        let square = present.iter().map(|index| self.rows[*index].clone()).collect();
        let inverse = invert(square).expect("any K rows of the generator are independent");
        let rows: Vec<Row> = wanted.iter().map(|index| self.rows[*index].clone()).collect();
        let sources: Vec<&[u8]> = present.iter().filter_map(|index| parts[*index].as_deref()).collect();
        let rebuilt: Vec<Vec<u8>> = product(&rows, &inverse)
            .iter()
            .map(|row| {
                let mut target = vec![0; length];
                XorSchedule::new(row).fill(&sources, &mut target);
                target
            })
            .collect();
        for (index, part) in wanted.into_iter().zip(rebuilt) {
            parts[index] = Some(part);
        }
        Ok(())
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
        assert!(
            sources.iter().all(|source| source.len() <= target.len()),
            "a source is longer than the target"
        );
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
fn add(sum: &mut [u8; BLOCK_BYTES], block: &[u8; BLOCK_BYTES]) {
    sum.iter_mut().zip(block).for_each(|(sum, byte)| *sum ^= byte);
}
