//! The file `master.key`: one key per line, the newest first. A backup needs the one of its time, so only
//! `security ca rotate --forget` removes any.

use super::credential;
use super::failure::{CliError, Result, unless_missing};
use super::host::failure_at;
use crate::credentials::write_secret;
use mooseng_core::env::async_trait;
use mooseng_core::identity::{CertificateAuthority, MasterKey};
use mooseng_machine::{X509, stderr};
use mooseng_meta_server::MasterKeyFile;
use mooseng_meta_state::State;
use mooseng_net::hosts::{from_hex, to_hex};
use std::fs;
use std::path::{Path, PathBuf};
use tokio::task::spawn_blocking;

pub(super) const FILE: &str = "master.key";

/// The file of a running metadata server.
#[derive(Debug)]
pub(super) struct KeyFile {
    pub(super) path: PathBuf,
    pub(super) allows_rotation: bool,
}

#[async_trait]
impl MasterKeyFile for KeyFile {
    async fn contains(&self, key: MasterKey) -> bool {
        let path = self.path.clone();
        spawn_blocking(move || load(&path).is_ok_and(|keys| keys.contains(&key))).await.unwrap_or(false)
    }

    async fn save(&self, key: MasterKey, forget: bool) -> Result<(), String> {
        let path = self.path.clone();
        let save = move || {
            if forget {
                let written = write_secret(&path, format!("{}\n", to_hex(&key.0)).as_bytes());
                return written.map_err(|error| failure_at(&path)(error).to_string());
            }
            add(&path, [&key]).map_err(|error| error.to_string())?;
            stderr::log(format_args!("{}: has a new master key; back it up", path.display()));
            Ok(())
        };
        spawn_blocking(save).await.map_err(|error| error.to_string())?
    }

    fn allows_rotation(&self) -> bool {
        self.allows_rotation
    }
}

pub(super) fn default_path() -> PathBuf {
    credential::directory().join(FILE)
}

/// Returns at least one key.
pub(super) fn load(path: &Path) -> Result<Vec<MasterKey>> {
    let unusable = |why: &str| refusal(path, &format!("{why}; copy the cluster's master key here"));
    let keys = parse(&fs::read(path).map_err(|error| unusable(&error.to_string()))?);
    if keys.is_empty() { Err(unusable("has no line of 64 hexadecimal digits")) } else { Ok(keys) }
}

/// Puts the keys that the file lacks at its start.
pub(super) fn add<'a>(path: &Path, keys: impl IntoIterator<Item = &'a MasterKey>) -> Result<()> {
    let old = unless_missing(fs::read(path)).map_err(failure_at(path))?.unwrap_or_default();
    let mut known = parse(&old);
    let mut new = String::new();
    for key in keys {
        if !known.contains(key) {
            new += &format!("{}\n", to_hex(&key.0));
            known.push(key.clone());
        }
    }
    write_secret(path, &[new.as_bytes(), &old].concat()).map_err(failure_at(path))
}

/// Opens the CA in the state of a backup.
pub(super) fn open_backup(path: &Path, state: &State) -> Result<CertificateAuthority> {
    let why =
        "does not open the backup's CA, so it cannot restore it; use a copy from after the backup was taken";
    Ok(state.hosts.open_authority(&X509, &load(path)?).map_err(|_| refusal(path, why))?.0)
}

/// A damaged line does not make the other keys useless.
fn parse(bytes: &[u8]) -> Vec<MasterKey> {
    String::from_utf8_lossy(bytes).lines().filter_map(|line| from_hex(line.trim()).map(MasterKey)).collect()
}

fn refusal(path: &Path, why: &str) -> CliError {
    CliError::Other(format!("master-key: {}: {why}", path.display()))
}
