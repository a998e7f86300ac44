//! Checks a whole archive: the checksums of its files, and the hashes of its entries and restore points.

use crate::archive::{self, check_log};
use crate::restore::playback::Playback;
use crate::restore::{self, RestoreError};
use mooseng_core::env::Env;
use mooseng_core::time::WallTime;
use std::collections::BTreeSet;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Verdict {
    pub files: u64,
    /// The entries that were replayed.
    pub entries: u64,
    /// The points whose hashes are right.
    pub points: u64,
    /// A gap is no damage: the metalogger has recorded it.
    pub gaps: u64,
    /// One line for each defect, which begins with its file.
    pub problems: Vec<String>,
    /// An open log that is cut short may be a copy that was interrupted, or a log that is being written.
    pub warnings: Vec<String>,
    /// The time of the root group's last entry.
    pub end: Option<WallTime>,
}

pub async fn run(env: &Env) -> Result<Verdict, RestoreError> {
    let listing = restore::list(env).await?;
    let files = archive::Listing::read(env).await?;
    let mut problems = BTreeSet::from_iter(listing.defects);
    // A metalogger that died while it pruned has left logs without their backup.
    let first = files.backups.first().copied().unwrap_or(0);
    let mut warnings = Vec::new();
    for log in files.logs.iter().filter(|log| **log >= first) {
        match check_log(env, *log).await {
            Ok(warning) => warnings.extend(warning),
            Err(error) => _ = problems.insert(error.to_string()),
        }
    }
    let mut entries = 0;
    let mut confirmed = BTreeSet::new();
    for (position, backup) in listing.backups.iter().enumerate() {
        let mut playback = match Playback::open(env, backup, Playback::ALL_GROUPS).await {
            Ok(playback) => playback,
            Err(error) => {
                problems.insert(error.to_string());
                continue;
            }
        };
        let points = || listing.points.iter().filter(|listed| listed.follows(backup));
        points().for_each(|listed| playback.expect(listed));
        let goal = listing.backups.get(position + 1).map(archive::Backup::positions);
        problems.extend(playback.run(env, goal.as_ref()).await.err().map(|error| error.to_string()));
        confirmed
            .extend(points().filter(|listed| playback.has_confirmed(listed)).map(|listed| listed.number));
        entries += playback.entries;
    }
    if problems.is_empty() {
        let missed = listing.points.iter().filter(|listed| !confirmed.contains(&listed.number));
        problems.extend(
            missed.map(|listed| format!("{}: no replay reaches point {}", archive::DIRECTORY, listed.number)),
        );
    }
    Ok(Verdict {
        files: (files.backups.len() + files.logs.len()) as u64,
        entries,
        points: confirmed.len() as u64,
        gaps: listing.gaps.len() as u64,
        problems: problems.into_iter().collect(),
        warnings,
        end: listing.end,
    })
}
