//! The small files of a data directory that are replaced as a whole. Each is one envelope (see `envelope`).

use crate::envelope::{ENVELOPE_BYTES, Envelope};
use crate::error::{Result, StorageError};
use mooseng_core::env::{Env, OpenMode, open_if_exists, remove_if_exists};

const BYTES_MAX: usize = 4 << 20;

/// The file has the name of its envelope.
#[derive(Clone, Copy, Debug)]
pub struct SmallFile(Envelope);

impl SmallFile {
    pub(crate) const GENERATION: Self = Self::new(b"MOOSEGEN", "generation");
    /// A chunk server's copy of the revoked principals.
    pub const REVOCATIONS: Self = Self::new(b"MOOSEREV", "revocations");
    /// How far a chunk server's scrub pass has come.
    pub const SCRUB: Self = Self::new(b"MOOSESCR", "scrub");
    /// The records that replace a metadata server's journal at its next start.
    pub const NEXT_JOURNAL: Self = Self::new(b"MOOSENXT", "next-journal");

    const fn new(magic: &'static [u8; 8], name: &'static str) -> Self {
        Self(Envelope { magic, version: 1, name, bytes_max: BYTES_MAX })
    }

    /// Reads and decodes the body. `None` if there is no file.
    pub async fn read<T>(self, env: &Env, decode: fn(&[u8]) -> Option<T>) -> Result<Option<T>> {
        let Some(file) = open_if_exists(env, self.0.name).await? else { return Ok(None) };
        let length = file.length().await?.min(BYTES_MAX as u64);
        let bytes = file.read_at(0, length as usize).await?;
        let damaged =
            || StorageError::Damaged { file: self.0.name.into(), why: "it fails its checksum".into() };
        self.0.open(&bytes).ok().and_then(|(body, _)| decode(body)).map(Some).ok_or_else(damaged)
    }

    /// Replaces the file atomically and durably.
    pub async fn write(self, env: &Env, body: &[u8]) -> Result<()> {
        let new_name = format!("{}.new", self.0.name);
        if body.len() + ENVELOPE_BYTES > BYTES_MAX {
            return Err(StorageError::Refused {
                file: new_name,
                why: "it is too long".into(),
                remedy: "report this bug",
            });
        }
        remove_if_exists(env, &new_name).await?;
        let file = env.disk().open(&new_name, OpenMode::New).await?;
        file.write_durably(0, self.0.seal(body).into()).await?;
        env.disk().rename(&new_name, self.0.name).await?;
        Ok(env.disk().sync_dir("").await?)
    }

    /// Removes the file durably.
    pub async fn remove(self, env: &Env) -> Result<()> {
        remove_if_exists(env, self.0.name).await?;
        Ok(env.disk().sync_dir("").await?)
    }
}
