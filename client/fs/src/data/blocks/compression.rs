//! Compresses single blocks: as an LZ4 block, or as a Zstandard frame.

use mooseng_core::blocks::Codec;
use mooseng_core::probe;

const ZSTD_LEVEL: i32 = 3;

/// Each variant has a buffer for its output.
pub(super) enum Compressor {
    None,
    Lz4(Vec<u8>),
    Zstd(zstd::bulk::Compressor<'static>, Vec<u8>),
}

impl Compressor {
    pub(super) fn new(codec: Codec) -> Self {
        match codec {
            Codec::None => Self::None,
            Codec::Lz4 => Self::Lz4(Vec::new()),
            Codec::Zstd => {
                Self::Zstd(zstd::bulk::Compressor::new(ZSTD_LEVEL).expect("memory for zstd"), Vec::new())
            }
        }
    }

    /// `None` unless it saves an eighth.
    pub(super) fn compress(&mut self, block: &[u8]) -> Option<&[u8]> {
        let packed = match self {
            Self::None => return None,
            Self::Lz4(buffer) => {
                buffer.resize(lz4_flex::block::get_maximum_output_size(block.len()), 0);
                let length = lz4_flex::block::compress_into(block, buffer).ok()?;
                &buffer[..length]
            }
            Self::Zstd(context, buffer) => {
                buffer.resize(zstd::zstd_safe::compress_bound(block.len()), 0);
                let length = context.compress_to_buffer(block, &mut buffer[..]).ok()?;
                &buffer[..length]
            }
        };
        (packed.len() * 8 <= block.len() * 7).then_some(packed)
    }
}

pub(super) enum Decompressor {
    None,
    Lz4,
    Zstd(zstd::bulk::Decompressor<'static>),
}

impl Decompressor {
    pub(super) fn new(codec: Codec) -> Self {
        match codec {
            Codec::None => Self::None,
            Codec::Lz4 => Self::Lz4,
            Codec::Zstd => Self::Zstd(zstd::bulk::Decompressor::new().expect("memory for zstd")),
        }
    }

    /// `None` unless the untrusted input yields exactly as many bytes as `plain` has.
    pub(super) fn fill(&mut self, packed: &[u8], plain: &mut [u8]) -> Option<()> {
        let length = match self {
            Self::None => return None,
            Self::Lz4 => lz4_flex::block::decompress_into(packed, plain).ok()?,
            Self::Zstd(context) => context.decompress_to_buffer(packed, plain).ok()?,
        };
        probe!("a compressed block is read");
        (length == plain.len()).then_some(())
    }
}
