//! Lists and resolves the conflicts of a volume.

mod lost_and_found;

pub use lost_and_found::LostAndFound;
pub use mooseng_volume::Keep;

use mooseng_client::mount::FsError;
use mooseng_client::{ClientError, Session};
use mooseng_core::id::VolumeId;
use mooseng_core::namespace::Refusal;
use mooseng_volume::{
    Conflict, ConflictKind, ListedConflict, VolumeCommand, VolumeError, VolumeQuery, VolumeReply,
    VolumeRequest,
};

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
    #[error("unexpected reply from the metadata service")]
    Unexpected,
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
    let command = VolumeCommand::Resolve { conflict: Box::new(conflict.clone()), keep };
    call(session, volume, VolumeRequest::Command(command)).await.map(drop)
}
