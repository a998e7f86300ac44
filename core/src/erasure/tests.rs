//! Tests that the codec recovers from every tolerated loss pattern and matches `reed-solomon-erasure` byte
//! for byte.

use super::*;
use crate::random::{Rng, stream};
use reed_solomon_erasure::galois_8::ReedSolomon;

fn random(rng: &mut impl Rng, length: usize) -> Vec<u8> {
    (0..length.div_ceil(8)).flat_map(|_| rng.word().to_le_bytes()).take(length).collect()
}

fn encoded(data: &[Vec<u8>], parity: u8, length: usize) -> Vec<Vec<u8>> {
    let mut outputs = vec![vec![0xee; length]; usize::from(parity)];
    let sources: Vec<&[u8]> = data.iter().map(Vec::as_slice).collect();
    codec(data.len() as u8, parity).encode(&sources, &mut outputs);
    outputs
}

/// All subsets of `0..all` with `count` elements.
fn combinations(all: u8, count: u8) -> Vec<Vec<u8>> {
    if count == 0 {
        return vec![Vec::new()];
    }
    (count - 1..all)
        .flat_map(|last| {
            combinations(last, count - 1).into_iter().map(move |mut rest| {
                rest.push(last);
                rest
            })
        })
        .collect()
}

#[test]
fn every_tolerated_loss_pattern_is_recovered() {
    for (data, parity) in [(1u8, 3u8), (2, 1), (4, 2), (8, 3), (8, 4), (16, 4)] {
        let mut rng = stream(1, "losses", u64::from(data), u64::from(parity));
        let length = 5;
        let mut parts: Vec<Vec<u8>> = (0..data).map(|_| random(&mut rng, length)).collect();
        parts.extend(encoded(&parts, parity, length));
        let codec = codec(data, parity);
        for count in 0..=parity {
            for lost in combinations(data + parity, count) {
                let mut left: Vec<Option<Vec<u8>>> = parts.iter().cloned().map(Some).collect();
                lost.iter().for_each(|index| left[usize::from(*index)] = None);
                codec.reconstruct(&mut left, &lost, length).unwrap();
                assert!(left.iter().zip(&parts).all(|(left, part)| left.as_ref() == Some(part)), "{lost:?}");
            }
        }
        let mut left: Vec<Option<Vec<u8>>> = parts.iter().cloned().map(Some).collect();
        left[..=usize::from(parity)].fill(None);
        let missing = PartsMissing { present: usize::from(data) - 1, needed: usize::from(data) };
        assert_eq!(codec.reconstruct(&mut left, &[0], length), Err(missing));
    }
}

#[test]
fn only_wanted_parts_are_rebuilt() {
    let mut rng = stream(2, "wanted", 0, 0);
    let data: Vec<Vec<u8>> = (0..4).map(|_| random(&mut rng, 100)).collect();
    let parity = encoded(&data, 2, 100);
    let mut left: Vec<Option<Vec<u8>>> = data.iter().chain(&parity).cloned().map(Some).collect();
    (left[1], left[5]) = (None, None);
    codec(4, 2).reconstruct(&mut left, &[0, 1], 100).unwrap();
    assert_eq!((&left[1], &left[5]), (&Some(data[1].clone()), &None));
}

#[test]
fn parity_matches_the_reference_codec() {
    for (data, parity) in [(1u8, 2u8), (2, 1), (3, 2), (4, 2), (8, 3), (8, 4), (16, 4), (32, 32), (5, 17)] {
        let mut rng = stream(3, "reference", u64::from(data), u64::from(parity));
        for length in [1, 2, 127, 128, 129, 255, 256, 4096, 4097] {
            let parts: Vec<Vec<u8>> = (0..data).map(|_| random(&mut rng, length)).collect();
            let mut reference = vec![vec![0; length]; usize::from(parity)];
            let rows = ReedSolomon::new(usize::from(data), usize::from(parity)).unwrap();
            rows.encode_sep(&parts, &mut reference).unwrap();
            assert_eq!(encoded(&parts, parity, length), reference, "{data}+{parity} of {length}");
        }
    }
}

/// Lays out slices of boundary lengths, drops parts and rebuilds them.
#[test]
fn short_parts_are_treated_as_zero_padded() {
    let class: crate::class::StorageClass = "ec=4+2".parse().unwrap();
    for length in [1u32, 4095, 4096, 4097, 8192, 12_289, 16_383, 16_384, 16_385, 40_000] {
        let slice = random(&mut stream(4, "slice", 0, u64::from(length)), length as usize);
        let layout = Layout::new(class, length);
        let longest = layout.part_bytes_max() as usize;
        let mut parts: Vec<Vec<u8>> = slice.chunks(longest).map(<[u8]>::to_vec).collect();
        parts.resize(4, Vec::new());
        assert!((0..4).all(|index| parts[usize::from(index)].len() == layout.part_bytes(index) as usize));
        parts.extend(encoded(&parts, 2, longest));
        for lost in combinations(6, 2) {
            let mut left: Vec<Option<Vec<u8>>> = parts.iter().cloned().map(Some).collect();
            lost.iter().for_each(|index| left[usize::from(*index)] = None);
            codec(4, 2).reconstruct(&mut left, &lost, longest).unwrap();
            for index in lost {
                let mut whole = parts[usize::from(index)].clone();
                whole.resize(longest, 0);
                assert_eq!(left[usize::from(index)], Some(whole), "part {index} of {length}");
            }
        }
    }
}

/// `--nocapture` shows which kernels this processor has.
#[test]
#[allow(clippy::disallowed_macros, reason = "it names the kernels that were tested")]
fn every_kernel_computes_the_sums_of_products() {
    for kernel in kernel::Kernel::available() {
        println!("testing {kernel:?}");
        let mut rng = stream(5, "kernels", 0, 0);
        let mut factors = (0..=u8::MAX).cycle();
        for targets_count in 1..=9 {
            for length in [0, 1, 64, 127, 128, 129, 1000] {
                let lengths = [length, length / 2, 0, length, length * 9 / 10];
                let sources = lengths.map(|length| random(&mut rng, length));
                let rows: Vec<Vec<u8>> =
                    (0..targets_count).map(|_| factors.by_ref().take(sources.len()).collect()).collect();
                let mut targets = vec![vec![0xee; length]; targets_count];
                kernel.multiply(&rows, &sources.each_ref().map(Vec::as_slice), &mut targets);
                let mut padded = sources;
                padded.iter_mut().for_each(|source| source.resize(length, 0));
                assert_eq!(targets, matrix::product(&rows, &padded), "{kernel:?}, {length} bytes");
            }
        }
        for factor in 0..=u8::MAX {
            let bytes = Vec::from_iter(0..=u8::MAX);
            let mut targets = vec![vec![0; bytes.len()]];
            kernel.multiply(&[vec![factor]], &[&bytes], &mut targets);
            assert_eq!(targets, matrix::product(&[vec![factor]], &[bytes]), "{kernel:?}, factor {factor}");
        }
    }
}
