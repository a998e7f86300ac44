//! The snapshot format: the state image as length-prefixed chunks, plus metadata that holds the state hash
//! and the membership.
//!
//! ```text
//!   image:  (u32 length | chunk) ...
//!   meta:   u128 hash of the state | members
//! ```

use super::machine::ReplicatedState;
use super::members::Members;
use super::wire::{WireError, malformed, put_string};
use bytes::{Buf, Bytes, BytesMut};

const CHUNK_BYTES_MAX: usize = 16 << 20;

/// Smaller chunks would be mostly headers.
pub const CHUNK_BYTES_MIN: usize = 1_024;
pub const CHUNK_BYTES: usize = 256 << 10;

/// Size of a chunk's length prefix.
pub const FRAME_BYTES: usize = 4;

/// Prefixes a chunk with its length.
pub fn frame(chunk: &[u8]) -> Bytes {
    let mut framed = Vec::with_capacity(4 + chunk.len());
    put_string(&mut framed, chunk);
    framed.into()
}

pub fn encode_meta(hash: u128, members: &Members) -> Bytes {
    let mut meta = hash.to_le_bytes().to_vec();
    meta.extend_from_slice(&members.encode());
    meta.into()
}

pub fn decode_meta(meta: &Bytes) -> Result<(u128, Members), WireError> {
    let Some((hash, _)) = meta.split_first_chunk::<16>() else {
        return malformed("snapshot.meta", "too short");
    };
    Ok((u128::from_le_bytes(*hash), Members::decode(meta.slice(16..))?))
}

/// Rebuilds a state from an image that arrives in pieces of any length.
pub struct Assembler<S: ReplicatedState> {
    rest: BytesMut,
    restorer: S::Restorer,
}

impl<S: ReplicatedState> Default for Assembler<S> {
    fn default() -> Self {
        Self { rest: BytesMut::new(), restorer: S::Restorer::default() }
    }
}

impl<S: ReplicatedState> Assembler<S> {
    pub fn piece(&mut self, piece: &[u8]) -> Result<(), WireError> {
        self.rest.extend_from_slice(piece);
        while let Some((length, _)) = self.rest.split_first_chunk::<4>() {
            let length = u32::from_le_bytes(*length) as usize;
            if length > CHUNK_BYTES_MAX {
                return malformed("snapshot.chunk", format!("{length} bytes is too long"));
            }
            if self.rest.len() < 4 + length {
                break;
            }
            self.rest.advance(4);
            let chunk = self.rest.split_to(length);
            S::restore_chunk(&mut self.restorer, &chunk).or_else(|why| malformed("snapshot.chunk", why))?;
        }
        Ok(())
    }

    /// Returns the state if the image is complete and matches `hash`.
    pub fn finish(self, hash: u128) -> Result<S, WireError> {
        if !self.rest.is_empty() {
            return malformed("snapshot.chunk", "the last chunk is truncated");
        }
        let state = S::restored(self.restorer).or_else(|why| malformed("snapshot", why))?;
        if state.hash() != hash {
            return malformed("snapshot", "the state hash does not match the snapshot metadata");
        }
        Ok(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl ReplicatedState for Vec<u8> {
        type Restorer = Self;

        fn hash(&self) -> u128 {
            self.iter().fold(0, |hash, byte| hash * 31 + u128::from(*byte))
        }

        fn image(self, _: usize) -> impl Iterator<Item = Bytes> {
            self.into_iter().map(|byte| vec![byte].into())
        }

        fn restore_chunk(restorer: &mut Self, chunk: &[u8]) -> Result<(), String> {
            restorer.extend(chunk);
            Ok(())
        }

        fn restored(restorer: Self) -> Result<Self, String> {
            Ok(restorer)
        }
    }

    fn image(state: &[u8]) -> Vec<u8> {
        state.to_vec().image(CHUNK_BYTES_MIN).flat_map(|chunk| frame(&chunk)).collect()
    }

    #[test]
    fn state_is_rebuilt_from_pieces_of_any_length() {
        let state = b"a state".to_vec();
        let bytes = image(&state);
        for length in [1, 7, bytes.len()] {
            let mut assembler = Assembler::<Vec<u8>>::default();
            bytes.chunks(length).for_each(|piece| assembler.piece(piece).unwrap());
            assert_eq!(assembler.finish(state.hash()).unwrap().hash(), state.hash());
        }
    }

    #[test]
    fn a_piece_may_end_just_before_the_end_of_a_chunk() {
        let bytes = frame(&Bytes::from_static(b"a long chunk")).to_vec();
        let (head, tail) = bytes.split_at(bytes.len() - 1);
        let mut assembler = Assembler::<Vec<u8>>::default();
        assembler.piece(head).unwrap();
        assembler.piece(tail).unwrap();
        assert_eq!(assembler.restorer, b"a long chunk");
    }

    #[test]
    fn truncated_image_or_wrong_hash_is_rejected() {
        let state = b"a state".to_vec();
        let bytes = image(&state);
        let mut short = Assembler::<Vec<u8>>::default();
        short.piece(&bytes[..bytes.len() - 1]).unwrap();
        assert!(short.finish(state.hash()).is_err());
        let mut other = Assembler::<Vec<u8>>::default();
        other.piece(&bytes).unwrap();
        assert!(other.finish(state.hash() + 1).is_err());
        assert!(Assembler::<Vec<u8>>::default().piece(&[0xff; 8]).is_err());
    }

    #[test]
    fn meta_round_trips() {
        let meta = encode_meta(7, &Members::default());
        assert_eq!(decode_meta(&meta), Ok((7, Members::default())));
        assert!(decode_meta(&meta.slice(..15)).is_err());
    }
}
