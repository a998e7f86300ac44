//! The kernels for x86-64. A pass reads each source once, and keeps the sums of up to four targets in registers.

#![expect(unsafe_code, reason = "vector instructions are chosen at run time")]

use super::field::multiply;
use super::matrix::Row;
use std::arch::x86_64::*;
use std::array::from_fn;
use std::mem::transmute;

const ROWS_PER_PASS: usize = 4;
/// A cache line.
const STEP_BYTES: usize = 64;

type Step = [u8; STEP_BYTES];

/// Instructions that this processor has: only [`Self::available`] makes a value.
#[derive(Clone, Copy, Debug)]
pub(super) struct Instructions(Extension);

#[derive(Clone, Copy, Debug)]
enum Extension {
    Avx2,
    Avx512Gfni,
}

impl Instructions {
    /// Fastest last.
    pub(super) fn available() -> impl Iterator<Item = Self> {
        let has_gfni = is_x86_feature_detected!("avx512f") && is_x86_feature_detected!("gfni");
        let avx2 = is_x86_feature_detected!("avx2").then_some(Extension::Avx2);
        avx2.into_iter().chain(has_gfni.then_some(Extension::Avx512Gfni)).map(Self)
    }

    /// The targets consist of whole blocks. Each source is empty or at least as long.
    pub(super) fn multiply(self, rows: &[Row], sources: &[&[u8]], targets: &mut [&mut [u8]]) {
        for (rows, targets) in rows.chunks(ROWS_PER_PASS).zip(targets.chunks_mut(ROWS_PER_PASS)) {
            match targets {
                [a] => self.pass(rows, sources, [a]),
                [a, b] => self.pass(rows, sources, [a, b]),
                [a, b, c] => self.pass(rows, sources, [a, b, c]),
                [a, b, c, d] => self.pass(rows, sources, [a, b, c, d]),
                _ => unreachable!("a pass has 1 to {ROWS_PER_PASS} targets"),
            }
        }
    }

    fn pass<const ROWS: usize>(self, rows: &[Row], sources: &[&[u8]], targets: [&mut [u8]; ROWS]) {
        let targets = targets.map(|target| target.as_chunks_mut().0);
        match self.0 {
            // SAFETY: `available` has detected AVX2.
            Extension::Avx2 => unsafe { avx2(&columns(rows, sources, nibble_tables), targets) },
            // SAFETY: `available` has detected AVX-512F and GFNI.
            Extension::Avx512Gfni => unsafe { gfni(&columns(rows, sources, bit_matrix), targets) },
        }
    }
}

/// A source, and its factor for each target in the form that a kernel needs.
struct Column<'a, Factor, const ROWS: usize> {
    source: &'a [Step],
    factors: [Factor; ROWS],
}

fn columns<'a, Factor, const ROWS: usize>(
    rows: &[Row],
    sources: &[&'a [u8]],
    prepare: fn(u8) -> Factor,
) -> Vec<Column<'a, Factor, ROWS>> {
    let column = |at: usize| Column {
        source: sources[at].as_chunks().0,
        factors: from_fn(|row| prepare(rows[row][at])),
    };
    (0..sources.len()).filter(|at| !sources[*at].is_empty()).map(column).collect()
}

/// Multiplication by `factor` as a matrix over GF(2). GFNI's own multiplication uses another polynomial.
fn bit_matrix(factor: u8) -> i64 {
    let products: [u8; 8] = from_fn(|bit| multiply(factor, 1 << bit));
    i64::from_be_bytes(from_fn(|output| (0..8).map(|input| (products[input] >> output & 1) << input).sum()))
}

#[target_feature(enable = "avx512f,gfni")]
fn gfni<const ROWS: usize>(columns: &[Column<'_, i64, ROWS>], mut targets: [&mut [Step]; ROWS]) {
    for at in 0..targets[0].len() {
        let mut sums = [_mm512_setzero_si512(); ROWS];
        for column in columns {
            // SAFETY: Any bits are a valid vector.
            let bytes = unsafe { transmute::<Step, __m512i>(column.source[at]) };
            for (sum, matrix) in sums.iter_mut().zip(&column.factors) {
                let product = _mm512_gf2p8affine_epi64_epi8::<0>(bytes, _mm512_set1_epi64(*matrix));
                *sum = _mm512_xor_si512(*sum, product);
            }
        }
        for (target, sum) in targets.iter_mut().zip(&sums) {
            // SAFETY: A vector has no padding.
            target[at] = unsafe { transmute::<__m512i, Step>(*sum) };
        }
    }
}

/// The products of `factor` with all low nibbles and with all high ones. Each half of a vector has the whole table.
fn nibble_tables(factor: u8) -> [__m256i; 2] {
    vectors(from_fn(|at| multiply(factor, (at as u8 % 16) << (at / 32 * 4))))
}

#[inline(always)]
fn vectors(bytes: Step) -> [__m256i; 2] {
    // SAFETY: Any bits are a valid vector.
    unsafe { transmute(bytes) }
}

#[target_feature(enable = "avx2")]
fn avx2<const ROWS: usize>(columns: &[Column<'_, [__m256i; 2], ROWS>], mut targets: [&mut [Step]; ROWS]) {
    let nibble = _mm256_set1_epi8(0xf);
    for at in 0..targets[0].len() {
        let mut sums = [[_mm256_setzero_si256(); 2]; ROWS];
        for column in columns {
            for (half, bytes) in vectors(column.source[at]).iter().enumerate() {
                let low = _mm256_and_si256(*bytes, nibble);
                let high = _mm256_and_si256(_mm256_srli_epi64::<4>(*bytes), nibble);
                for (sum, tables) in sums.iter_mut().zip(&column.factors) {
                    let product = _mm256_xor_si256(
                        _mm256_shuffle_epi8(tables[0], low),
                        _mm256_shuffle_epi8(tables[1], high),
                    );
                    sum[half] = _mm256_xor_si256(sum[half], product);
                }
            }
        }
        for (target, sum) in targets.iter_mut().zip(&sums) {
            // SAFETY: A vector has no padding.
            target[at] = unsafe { transmute::<[__m256i; 2], Step>(*sum) };
        }
    }
}
