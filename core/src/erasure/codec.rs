//! The Reed-Solomon codec: it chooses the matrix rows, and a kernel multiplies the bytes by them.

use super::kernel::Kernel;
use super::matrix::{Row, generator, invert, product};

/// Too few parts remain to rebuild the slice.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{present} parts are left and {needed} are needed")]
pub struct PartsMissing {
    pub present: usize,
    pub needed: usize,
}

/// The codec for `data` and `parity` parts.
pub fn codec(data: u8, parity: u8) -> Codec {
    let data = usize::from(data);
    Codec { data, rows: generator(data, data + usize::from(parity)), kernel: Kernel::fastest() }
}

/// An erasure codec. Data parts shorter than the parity parts are implicitly zero-padded.
pub struct Codec {
    data: usize,
    rows: Vec<Row>,
    kernel: Kernel,
}

impl Codec {
    /// Fills the parity parts. The caller gives them one length, at least that of every data part.
    pub fn encode(&self, data: &[&[u8]], parity: &mut [Vec<u8>]) {
        self.kernel.multiply(&self.rows[self.data..], data, parity);
    }

    /// Rebuilds the `wanted` parts, `length` bytes each, from any K present ones.
    ///
    /// `parts` has one entry per part of the class. Present parts are at most `length` bytes long and are not
    /// modified.
    pub fn reconstruct(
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
        let mut rebuilt: Vec<Vec<u8>> = wanted.iter().map(|_| vec![0; length]).collect();
        self.kernel.multiply(&product(&rows, &inverse), &sources, &mut rebuilt);
        for (index, part) in wanted.into_iter().zip(rebuilt) {
            parts[index] = Some(part);
        }
        Ok(())
    }
}
