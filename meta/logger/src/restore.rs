//! Turns an archive into copies of the groups, at a restore point or at its end. It needs no cluster, and writes nothing.

mod access;
mod listing;
pub(crate) mod playback;

pub use access::Access;
pub use listing::{ListedPoint, Listing, list};

use crate::archive::{self, ArchiveError, Backup};
use crate::replay::ReplayError;
use mooseng_core::env::{DiskError, Env};
use mooseng_meta_server::Sources;
use mooseng_meta_state::command::DecodeError;
use playback::Playback;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error("{file}: {error}")]
    Replay { file: String, error: ReplayError },
    #[error("has no archive; name the data directory of a metalogger, or a copy of it")]
    NoArchive,
    #[error("has no backup of generation {0}; see `mooseng backup show`")]
    NoGeneration(u64),
    #[error("the archive lacks entries of restore point {0}; see `mooseng backup verify`")]
    Unreachable(u64),
}

impl RestoreError {
    /// Damage is a defect, which an earlier backup may get around. Data of a later version stay an error.
    fn into_defect(self) -> Result<String, Self> {
        match self {
            Self::Replay { file, error: ReplayError::Undecodable { error: DecodeError::Newer(_), .. } } => {
                Err(ArchiveError::Newer(file).into())
            }
            Self::Archive(ArchiveError::Newer(_)) => Err(self),
            _ => Ok(self.to_string()),
        }
    }
}

pub struct Restored {
    pub sources: Sources,
    /// Why the copies are older than the end of the archive.
    pub defects: Vec<String>,
    /// The last log ends amid a record. Only the operator can know whether a crash explains that.
    pub torn_end: Option<String>,
}

/// The backups whose headers can be read, oldest first, and the errors of the others.
pub(crate) async fn backups(env: &Env) -> Result<(Vec<Backup>, Vec<ArchiveError>), RestoreError> {
    let numbers = match archive::Listing::read(env).await {
        Err(ArchiveError::Disk(DiskError::NotFound { .. })) => return Err(RestoreError::NoArchive),
        listing => listing?.backups,
    };
    let mut backups = Vec::new();
    let mut errors = Vec::new();
    for number in numbers {
        match Backup::open(env, number).await {
            Ok(backup) => backups.push(backup),
            Err(error @ ArchiveError::Newer(_)) => return Err(error.into()),
            Err(error) => errors.push(error),
        }
    }
    if backups.is_empty() {
        return Err(errors.pop().map_or(RestoreError::NoArchive, RestoreError::from));
    }
    Ok((backups, errors))
}

/// The states at a point, with the hashes that the cluster had. If a backup is damaged, an earlier one serves.
pub async fn at(env: &Env, listed: &ListedPoint) -> Result<Restored, RestoreError> {
    let (backups, _) = backups(env).await?;
    let mut failure = None;
    for backup in backups.iter().rev().filter(|backup| listed.follows(backup)) {
        match replay_to(env, backup, listed).await {
            Ok(sources) => return Ok(Restored { sources, defects: Vec::new(), torn_end: None }),
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    Err(failure.unwrap_or(RestoreError::Unreachable(listed.number)))
}

async fn replay_to(env: &Env, backup: &Backup, listed: &ListedPoint) -> Result<Sources, RestoreError> {
    let ends = listed.positions();
    let mut playback = Playback::open(env, backup, Some(ends.clone())).await?;
    playback.expect(listed);
    playback.run(env, Some(&ends)).await?;
    if !playback.has_confirmed(listed) {
        return Err(RestoreError::Unreachable(listed.number));
    }
    Ok(playback.into_sources(Some((listed.number, listed.point.time))))
}

/// The states at the end of a generation's logs; by default of the newest one. The groups may differ in age.
pub async fn latest(env: &Env, generation: Option<u64>) -> Result<Restored, RestoreError> {
    let (backups, _) = backups(env).await?;
    let generation = generation.or(backups.last().map(|backup| backup.info.generation)).unwrap_or(0);
    let (playback, defects) = replay_to_end(env, &backups, generation, Playback::ALL_GROUPS).await?;
    Ok(Restored { torn_end: playback.torn_end(), sources: playback.into_sources(None), defects })
}

/// Starts at the newest backup from which the end can be reached. Otherwise it stops early, and says why.
async fn replay_to_end(
    env: &Env,
    backups: &[Backup],
    generation: u64,
    ends: Option<playback::Positions>,
) -> Result<(Playback, Vec<String>), RestoreError> {
    let mut failure = None;
    let mut newest = None;
    for backup in backups.iter().rev().filter(|backup| backup.info.generation == generation) {
        let mut playback = match Playback::open(env, backup, ends.clone()).await {
            Ok(playback) => playback,
            Err(error) => {
                failure.get_or_insert(error);
                continue;
            }
        };
        let is_successor =
            |number| backups.iter().any(|one| one.number == number && one.info.generation > generation);
        let defect = match playback.run(env, None).await {
            Err(error) => error.into_defect()?,
            Ok(Some(gap)) if !is_successor(gap.backup) => {
                let path = archive::FileKind::Backup.path(gap.backup);
                format!("{path}: is missing or damaged, and follows a gap")
            }
            Ok(_) => return Ok((playback, Vec::new())),
        };
        newest = newest.or(Some((playback, vec![defect])));
    }
    newest.ok_or(failure.unwrap_or(RestoreError::NoGeneration(generation)))
}
