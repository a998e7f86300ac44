//! Lists and resolves the conflicts of a volume. A resolution is an ordinary rename or removal, and then a change that
//! clears the record. So it can be repeated after an interruption.

mod lost_and_found;

pub use lost_and_found::LostAndFound;

use mooseng_client::mount::FsError;
use mooseng_client::{ClientError, Session};
use mooseng_core::id::{IdKind, InodeId, VolumeId};
use mooseng_core::namespace::{Answer, Op, Query, Refusal, RenameMode};
use mooseng_volume::{
    Conflict, ConflictKind, ListedConflict, Place, VolumeCommand, VolumeError, VolumeQuery, VolumeReply,
    VolumeRequest,
};
use std::str::FromStr;

#[derive(Debug, thiserror::Error)]
pub enum ConflictError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Volume(#[from] VolumeError),
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("cannot copy the file to /lost+found: {0}")]
    Copy(#[from] FsError),
    #[error("the names have changed since the conflict; arrange the files by hand, and then keep `both`")]
    Changed,
    #[error("unexpected reply from the metadata service")]
    Unexpected,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keep {
    /// The listed file or directory.
    This,
    /// What it has lost against: another file, a removal or a move.
    Other,
    Both,
}

impl FromStr for Keep {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "this" => Ok(Self::This),
            "other" => Ok(Self::Other),
            "both" => Ok(Self::Both),
            _ => Err("use this, other or both"),
        }
    }
}

impl Keep {
    /// Whether the caller must [`LostAndFound::save`] the file before it calls [`resolve`].
    pub fn needs_copy(self, conflict: &Conflict) -> bool {
        conflict.kind == ConflictKind::Unsent && self != Self::Other
    }
}

pub fn kind_name(kind: ConflictKind) -> &'static str {
    match kind {
        ConflictKind::DisplacedName => "name",
        ConflictKind::ConcurrentWrite => "write",
        ConflictKind::UndoneRemoval => "removal",
        ConflictKind::SkippedMove => "move",
        ConflictKind::Unsent => "unsent",
    }
}

/// Joins the path of a volume and one below it.
pub fn full_path(volume: &str, below: &[u8]) -> Vec<u8> {
    [volume.as_bytes(), b"/".as_slice(), below].concat()
}

pub async fn call(
    session: &Session,
    volume: VolumeId,
    request: VolumeRequest,
) -> Result<VolumeReply, ConflictError> {
    match session.call_volume(volume, &request).await? {
        VolumeReply::Failed(error) => Err(error.into()),
        reply => Ok(reply),
    }
}

/// The first `limit` conflicts. A region that is no member has none.
pub async fn list(
    session: &Session,
    volume: VolumeId,
    limit: usize,
) -> Result<Vec<ListedConflict>, ConflictError> {
    let mut all = Vec::<ListedConflict>::new();
    while all.len() < limit {
        let after = all.last().map(|last| last.conflict.inode);
        match call(session, volume, VolumeRequest::Query(VolumeQuery::Conflicts { after })).await {
            Ok(VolumeReply::Conflicts(page)) if !page.is_empty() => all.extend(page),
            Ok(VolumeReply::Conflicts(_)) | Err(ConflictError::Volume(VolumeError::Unknown)) => break,
            Ok(_) => return Err(ConflictError::Unexpected),
            Err(error) => return Err(error),
        }
    }
    all.truncate(limit);
    Ok(all)
}

pub async fn resolve(session: &Session, conflict: &Conflict, keep: Keep) -> Result<(), ConflictError> {
    let volume = conflict.inode.volume().ok_or(ConflictError::Unexpected)?;
    if conflict.kind != ConflictKind::Unsent && keep != Keep::Both {
        let shown = lookup(session, &conflict.place).await?;
        let rival = lookup(session, &conflict.wanted).await?;
        if let Some(op) = plan(conflict, keep, shown, rival)? {
            session.mutate(&op).await?.outcome?;
        }
    }
    call(session, volume, VolumeRequest::Command(VolumeCommand::ClearConflict(conflict.inode)))
        .await
        .map(drop)
}

async fn lookup(session: &Session, place: &Place) -> Result<Option<InodeId>, ConflictError> {
    let query = Query::Lookup { parent: place.directory, name: place.name.clone() };
    match session.query(&query).await?.outcome {
        Ok(Answer::Attr(attr)) => Ok(Some(attr.inode)),
        Ok(_) => Err(ConflictError::Unexpected),
        Err(Refusal::NotFound | Refusal::Stale) => Ok(None),
        Err(refusal) => Err(refusal.into()),
    }
}

/// `shown` and `rival` are the inodes that the conflict's place and its wanted place have now.
fn plan(
    conflict: &Conflict,
    keep: Keep,
    shown: Option<InodeId>,
    rival: Option<InodeId>,
) -> Result<Option<Op>, ConflictError> {
    let Conflict { kind, inode, place, wanted, .. } = conflict;
    let is_shown = shown == Some(*inode);
    let has_won = rival == Some(*inode);
    let rename = |mode| Op::Rename {
        source_parent: place.directory,
        source_name: place.name.clone(),
        target_parent: wanted.directory,
        target_name: wanted.name.clone(),
        mode,
    };
    let remove = match inode.kind() {
        IdKind::File => Op::Unlink { parent: place.directory, name: place.name.clone() },
        IdKind::Directory => Op::Rmdir { parent: place.directory, name: place.name.clone() },
    };
    match (kind, keep) {
        (ConflictKind::Unsent, _) | (_, Keep::Both) | (ConflictKind::SkippedMove, Keep::This) => Ok(None),
        (ConflictKind::SkippedMove, Keep::Other) if has_won => Ok(None),
        (ConflictKind::SkippedMove, Keep::Other) if is_shown => Ok(Some(rename(RenameMode::Keep))),
        (ConflictKind::SkippedMove, Keep::Other) => Err(ConflictError::Changed),
        // A rename between two names of one file does nothing.
        (_, Keep::This) if has_won => Ok((is_shown && place != wanted).then_some(remove)),
        (_, Keep::This) if is_shown => Ok(Some(rename(RenameMode::Replace))),
        (_, Keep::Other) if shown.is_none() && !has_won => Ok(None),
        (ConflictKind::UndoneRemoval, Keep::Other) if is_shown => Ok(Some(remove)),
        (_, Keep::Other) if is_shown && rival.is_some() && place != wanted => Ok(Some(remove)),
        _ => Err(ConflictError::Changed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::namespace::Name;
    use mooseng_core::time::Stamp;

    #[test]
    fn a_resolution_removes_neither_a_stranger_nor_the_last_version() {
        let [this, other] = [7, 8].map(InodeId::from_raw);
        let place = |name: &'static str| Place { directory: InodeId::ROOT, name: Name::new(name).unwrap() };
        let conflict = Conflict {
            kind: ConflictKind::ConcurrentWrite,
            inode: this.unwrap(),
            place: place("f.conflict-r1-7"),
            wanted: place("f"),
            stamp: Stamp(1),
        };
        assert!(matches!(plan(&conflict, Keep::This, this, other), Ok(Some(Op::Rename { .. }))));
        assert!(matches!(plan(&conflict, Keep::This, this, this), Ok(Some(Op::Unlink { .. }))));
        assert!(matches!(plan(&conflict, Keep::Other, this, other), Ok(Some(Op::Unlink { .. }))));
        assert!(matches!(plan(&conflict, Keep::This, None, this), Ok(None)), "a repetition");
        assert!(matches!(plan(&conflict, Keep::Other, None, other), Ok(None)), "a repetition");
        assert!(plan(&conflict, Keep::Other, this, None).is_err());
        assert!(plan(&conflict, Keep::Other, other, other).is_err());
        assert!(plan(&conflict, Keep::This, other, None).is_err());
    }
}
