//! Bodies between regions: compressed with LZ4, and checked with Blake3.

use bytes::Bytes;
use mooseng_core::codec::Field;
use mooseng_core::env::{Body, Env, FRAME_BODY_BYTES_MAX};
use mooseng_net::proto::regions::PackedBody;
use mooseng_net::rpc::{Code, Status};

/// A shorter body is not worth another thread.
const COMPUTE_BYTES_MIN: usize = 32 << 10;

pub(crate) fn plain(value: &impl Field) -> Body {
    Body::Bytes(value.to_bytes())
}

pub(crate) fn decode<T: Field>(bytes: &[u8]) -> Result<T, Status> {
    T::from_bytes(bytes).map_err(malformed)
}

pub(crate) fn decode_report<T: Field>(bytes: &[u8]) -> Result<T, Status> {
    T::from_report(bytes).map_err(malformed)
}

fn malformed(field: &str) -> Status {
    Status::new(Code::Invalid, format!("body: the field `{field}` is malformed"))
}

pub(crate) async fn pack(env: &Env, bytes: Bytes) -> (PackedBody, Bytes) {
    if bytes.len() < COMPUTE_BYTES_MIN {
        return compress(bytes);
    }
    env.compute(bytes.len(), move || compress(bytes)).await
}

pub(crate) async fn unpack(env: &Env, head: PackedBody, body: Bytes) -> Result<Bytes, Status> {
    let length = body.len().max(head.length as usize).min(FRAME_BODY_BYTES_MAX);
    if length < COMPUTE_BYTES_MIN {
        return expand(&head, body);
    }
    env.compute(length, move || expand(&head, body)).await
}

pub(crate) async fn hash(env: &Env, bytes: Bytes) -> [u8; 32] {
    env.compute(bytes.len(), move || *blake3::hash(&bytes).as_bytes()).await
}

fn compress(bytes: Bytes) -> (PackedBody, Bytes) {
    let hash = Bytes::copy_from_slice(blake3::hash(&bytes).as_bytes());
    let compressed = lz4_flex::block::compress(&bytes);
    if compressed.len() < bytes.len() {
        (PackedBody { length: bytes.len() as u32, hash }, compressed.into())
    } else {
        (PackedBody { length: 0, hash }, bytes)
    }
}

fn expand(head: &PackedBody, body: Bytes) -> Result<Bytes, Status> {
    let bytes = match head.length as usize {
        0 => body,
        length if length > FRAME_BODY_BYTES_MAX => return Err(malformed("length")),
        length => {
            let mut bytes = vec![0; length];
            if lz4_flex::block::decompress_into(&body, &mut bytes).ok() != Some(length) {
                return Err(malformed("length"));
            }
            Bytes::from(bytes)
        }
    };
    if blake3::hash(&bytes).as_bytes()[..] == head.hash[..] { Ok(bytes) } else { Err(malformed("hash")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_body_gives_no_other_bytes() {
        for bytes in [Bytes::from_static(b"short"), Bytes::from("long ".repeat(1_000))] {
            let (head, body) = compress(bytes.clone());
            assert!(body.len() < 100);
            assert_eq!(expand(&head, body.clone()), Ok(bytes.clone()));
            for length in [head.length + 1, u32::MAX] {
                assert!(expand(&PackedBody { length, ..head.clone() }, body.clone()).is_err());
            }
            for index in 0..body.len() {
                let mut damaged = body.to_vec();
                damaged[index] ^= 1;
                assert!(expand(&head, damaged.into()).ok().is_none_or(|found| found == bytes));
            }
        }
    }
}
