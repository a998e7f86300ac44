//! Rebuilds a state from image chunks. They come from disk or the network, so they are validated: damaged,
//! missing, reordered or unsupported chunks give a one-line error.

use super::{
    FORMAT, HEADER_BYTES, MAGIC, PREAMBLE, RECORD_BYTES_MAX, STAGED, TRAILER, header, supported_level,
};
use crate::{Field, Reader, Scalars, State, StateConfig};
use bytes::Bytes;
use mooseng_core::level::Level;
use mooseng_meta_store::edits::RecordEdit;
use std::sync::Arc;

/// Why an image is refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("image refused: {0}")]
pub struct ImageError(pub String);

/// Restores the state from a complete image.
pub fn restore(chunks: impl IntoIterator<Item = Bytes>) -> Result<State, ImageError> {
    let mut restorer = Restorer::default();
    for chunk in chunks {
        restorer.chunk(&chunk)?;
    }
    restorer.finish()
}

/// Restores a state incrementally from an image's chunks, in order.
#[derive(Default)]
pub struct Restorer {
    state: Option<State>,
    chunks: u32,
    /// The state hash from the trailer. No record may follow the trailer.
    hash: Option<u128>,
    refused: bool,
}

impl Restorer {
    /// Adds the next chunk. After an error, all further chunks are refused.
    pub fn chunk(&mut self, chunk: &[u8]) -> Result<(), ImageError> {
        if self.refused {
            return Err(ImageError("an earlier chunk was refused".into()));
        }
        let ordinal = self.chunks;
        let result = self.decode_chunk(chunk);
        self.refused = result.is_err();
        self.chunks += 1;
        result.map_err(|reason| ImageError(format!("chunk {ordinal}: {reason}")))
    }

    /// Returns the state if the image is complete and its hash matches.
    pub fn finish(self) -> Result<State, ImageError> {
        let (Some(mut state), Some(hash), false) = (self.state, self.hash, self.refused) else {
            return Err(ImageError(format!("truncated after {} chunks: no trailer", self.chunks)));
        };
        if state.hash() != hash {
            return Err(ImageError("the state hash does not match the trailer".into()));
        }
        state.check_staged().map_err(ImageError)?;
        state.sessions.rebuild_indexes().map_err(|field| ImageError(format!("invalid {field}")))?;
        state.rebuild_derived();
        Ok(state)
    }

    fn decode_chunk(&mut self, chunk: &[u8]) -> Result<(), String> {
        let Some((raw_header, records)) = chunk.split_first_chunk::<HEADER_BYTES>() else {
            return Err(format!("{} bytes is too short for a chunk header", chunk.len()));
        };
        if !raw_header.starts_with(MAGIC) {
            return Err("not an image chunk".into());
        }
        let format = raw_header[7];
        let Some(level) = supported_level(format) else {
            return Err(format!("format {format}, this build reads {FORMAT}: use the build that wrote it"));
        };
        if *raw_header != header(format, self.chunks, records) {
            return Err("damaged, or out of order".into());
        }
        let mut reader = Reader::up_to(level, records);
        while !reader.is_empty() {
            let before = reader.remaining().len();
            self.record(&mut reader, level).map_err(|field| format!("invalid {field}"))?;
            if before - reader.remaining().len() > RECORD_BYTES_MAX {
                return Err("a record is too long".into());
            }
        }
        Ok(())
    }

    fn record(&mut self, reader: &mut Reader<'_>, level: Level) -> Result<(), &'static str> {
        if self.hash.is_some() {
            return Err("data after the trailer");
        }
        let table = reader.u8("table")?;
        let Some(state) = &mut self.state else {
            if table != PREAMBLE {
                return Err("first record");
            }
            let config = StateConfig::take(reader, level)?;
            self.state = Some(State::empty(config, Scalars::read(reader)?));
            return Ok(());
        };
        match table {
            STAGED => Arc::make_mut(&mut state.staged).apply(&RecordEdit::read(reader)?),
            TRAILER => {
                self.hash = Some(reader.u128("hash")?);
                Ok(())
            }
            _ => state.restore_record(table, reader)?.ok_or("record (duplicate key)"),
        }
    }
}
