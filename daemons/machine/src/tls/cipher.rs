//! The production ciphers for file data: AES-256-GCM for blocks, and AES key wrap (RFC 3394) for their keys.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::key_wrap::{AES_256, AesKek, KeyWrap};
use mooseng_core::key::{
    ClassKey, KEY_BYTES, SliceCipher, SliceKey, TAG_BYTES, WRAPPED_KEY_BYTES, WrappedKey,
};

pub(super) struct AesGcm(LessSafeKey);

impl AesGcm {
    pub(super) fn new(key: &SliceKey) -> Self {
        Self(LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &key.0).expect("the key has 256 bits")))
    }
}

/// The block's number in 12 bytes, little-endian.
fn nonce(block: u32) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[..4].copy_from_slice(&block.to_le_bytes());
    Nonce::assume_unique_for_key(nonce)
}

impl SliceCipher for AesGcm {
    fn seal(&self, block: u32, bytes: &mut [u8]) -> [u8; TAG_BYTES] {
        let tag = self.0.seal_in_place_separate_tag(nonce(block), Aad::empty(), bytes);
        tag.expect("a block is shorter than 64 GiB").as_ref().try_into().expect("a tag has 16 bytes")
    }

    fn open(&self, block: u32, sealed: &[u8], plain: &mut [u8]) -> bool {
        sealed.split_last_chunk::<TAG_BYTES>().is_some_and(|(bytes, tag)| {
            self.0.open_separate_gather(nonce(block), Aad::empty(), bytes, tag, plain).is_ok()
        })
    }
}

fn wrapping_key(class: &ClassKey) -> AesKek {
    AesKek::new(&AES_256, &class.0).expect("the key has 256 bits")
}

pub(super) fn wrap_key(class: &ClassKey, key: &SliceKey) -> WrappedKey {
    let mut wrapped = [0; WRAPPED_KEY_BYTES];
    wrapping_key(class).wrap(&key.0, &mut wrapped).expect("wrapping adds 8 bytes");
    WrappedKey(wrapped)
}

pub(super) fn unwrap_key(class: &ClassKey, wrapped: &WrappedKey) -> Option<SliceKey> {
    let mut key = [0; KEY_BYTES];
    KeyWrap::unwrap(wrapping_key(class), &wrapped.0, &mut key).ok()?;
    Some(SliceKey(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// Section 4.6 of RFC 3394, and test case 14 of the specification of GCM.
    #[test]
    fn the_ciphers_match_their_standards() {
        let class = ClassKey(std::array::from_fn(|index| index as u8));
        let key = std::array::from_fn(|index| if index < 16 { index as u8 * 0x11 } else { index as u8 - 16 });
        assert_eq!(
            hex(&wrap_key(&class, &SliceKey(key)).0),
            "28c9f404c4b810f4cbccb35cfb87f8263f5786e2d80ed326cbc7f0e71a99f43bfb988b9b7a02dd21"
        );
        let mut block = [0; 16];
        let tag = AesGcm::new(&SliceKey([0; KEY_BYTES])).seal(0, &mut block);
        assert_eq!(hex(&block), "cea7403d4d606b6e074ec5d3baf39d18");
        assert_eq!(hex(&tag), "d0d1c8a799996bf0265b98b5d48ab919");
    }
}
