//! The format of a backup, and of the saved replicas of a stopped server. Pure encoding and decoding.
//!
//! ```text
//!   header   magic "MOOSEBAK" | version u32 | length u32 | ImageInfo of backup.proto | CRC-32C of all before
//!   chunks   (length u32 | chunk of an image | position of that image u32) ... | 0 u32
//!   trailer  Blake3 hash of all before
//! ```

use super::BackupError;
use bytes::Bytes;
use mooseng_core::checksum::crc32c_of;
use mooseng_core::level::Level;
use mooseng_meta_raft::stream::frame;
use mooseng_meta_state::image::Restorer;
use mooseng_meta_state::{GROUPS_MAX, State};
use mooseng_net::proto::backup::ImageInfo;
use prost::Message;
use std::io::{ErrorKind, Read};

const MAGIC: &[u8; 8] = b"MOOSEBAK";
const VERSION: u32 = 11;

/// Max length of the header's message, and of a chunk.
const FRAME_BYTES_MAX: usize = 16 << 20;

/// Produces the bytes of a file, in order.
#[derive(Default)]
pub(super) struct Encoder {
    hasher: blake3::Hasher,
}

impl Encoder {
    pub(super) fn header(&mut self, info: &ImageInfo) -> Bytes {
        let mut header = [&MAGIC[..], &VERSION.to_le_bytes(), &frame(&info.encode_to_vec())].concat();
        header.extend(crc32c_of(&[&header]).to_le_bytes());
        self.hasher.update(&header);
        header.into()
    }

    pub(super) fn chunk(&mut self, image: u32, chunk: &[u8]) -> Bytes {
        let mut framed = frame(chunk);
        if !chunk.is_empty() {
            framed = [&framed[..], &image.to_le_bytes()].concat().into();
        }
        self.hasher.update(&framed);
        framed
    }

    pub(super) fn finish(mut self) -> Bytes {
        let end = self.chunk(0, &[]);
        [&end[..], self.hasher.finalize().as_bytes()].concat().into()
    }
}

/// Reads only the header.
pub fn read_info(source: impl Read) -> Result<ImageInfo, BackupError> {
    Decoder { source, hasher: blake3::Hasher::new() }.header()
}

/// Is the header intact, and of a later version or level than this build knows?
pub fn is_newer(source: impl Read) -> bool {
    let is_unknown = |info: ImageInfo| Level::new(info.level).is_some_and(|level| !level.is_known());
    let header = Decoder { source, hasher: blake3::Hasher::new() }.version_and_message();
    header.is_ok_and(|(version, message)| {
        version > VERSION || ImageInfo::decode(&message[..]).is_ok_and(is_unknown)
    })
}

/// Reads and verifies the whole file. Returns the state of each group, at least one.
pub fn read(source: impl Read) -> Result<(ImageInfo, Vec<State>), BackupError> {
    let mut decoder = Decoder { source, hasher: blake3::Hasher::new() };
    let (info, mut refusal) = (decoder.header()?, None);
    let mut restorers =
        Vec::from_iter((0..(info.terms.len() as u64).clamp(1, GROUPS_MAX)).map(|_| Restorer::default()));
    loop {
        let chunk = decoder.frame()?;
        if chunk.is_empty() {
            break;
        }
        let image = decoder.u32()? as usize;
        let restorer = restorers.get_mut(image).ok_or_else(|| damaged("a chunk belongs to no group"))?;
        // Keep reading: the hash shows whether the file is damaged, or from a newer version.
        refusal = refusal.or(restorer.chunk(&chunk).err());
    }
    let hash = decoder.hasher.finalize();
    if decoder.bytes(blake3::OUT_LEN)? != hash.as_bytes() || decoder.bytes(1).is_ok() {
        return Err(damaged("it fails its checksum"));
    }
    let states = refusal.map_or_else(|| restorers.into_iter().map(Restorer::finish).collect(), Err);
    Ok((info, states.map_err(|error| BackupError(error.to_string()))?))
}

fn damaged(why: &str) -> BackupError {
    BackupError(format!("the backup is damaged: {why}; use another copy"))
}

struct Decoder<R> {
    source: R,
    hasher: blake3::Hasher,
}

impl<R: Read> Decoder<R> {
    fn version_and_message(&mut self) -> Result<(u32, Vec<u8>), BackupError> {
        if self.bytes(MAGIC.len())? != MAGIC {
            return Err(BackupError(
                "not a MooseNG backup; name a file that `mooseng backup create` wrote".into(),
            ));
        }
        let (version, message) = (self.u32()?, self.frame()?);
        if self.u32()? != crc32c_of(&[MAGIC, &version.to_le_bytes(), &frame(&message)]) {
            return Err(damaged("its header fails its checksum"));
        }
        Ok((version, message))
    }

    fn header(&mut self) -> Result<ImageInfo, BackupError> {
        let (version, message) = self.version_and_message()?;
        if version != VERSION {
            let why =
                format!("the backup has format version {version}; use the version of MooseNG that wrote it");
            return Err(BackupError(why));
        }
        ImageInfo::decode(&message[..]).map_err(|_| damaged("its header is malformed"))
    }

    fn frame(&mut self) -> Result<Vec<u8>, BackupError> {
        match self.u32()? as usize {
            length @ ..=FRAME_BYTES_MAX => self.bytes(length),
            _ => Err(damaged("a length is out of range")),
        }
    }

    fn u32(&mut self) -> Result<u32, BackupError> {
        Ok(self.bytes(4)?.iter().rev().fold(0, |number, byte| number << 8 | u32::from(*byte)))
    }

    fn bytes(&mut self, length: usize) -> Result<Vec<u8>, BackupError> {
        let mut bytes = vec![0; length];
        self.source.read_exact(&mut bytes).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => damaged("it is truncated"),
            _ => BackupError(error.to_string()),
        })?;
        self.hasher.update(&bytes);
        Ok(bytes)
    }
}
