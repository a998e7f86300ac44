//! Paths for administration: plain names from the root, through a session. No symbolic link is followed.

use mooseng_client::{ClientError, Session};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Attr, Name, Query, Refusal};

pub(crate) fn components(path: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/').filter(|component| !component.is_empty())
}

/// Splits a path at its slashes. Refuses `.` and `..`.
pub fn names(path: &[u8]) -> Result<Vec<Name>, Refusal> {
    components(path).map(|name| Name::new(name.to_vec())).collect()
}

/// Looks up the names, from the root of the session's export.
pub async fn find(session: &Session, names: &[Name]) -> Result<Result<Attr, Refusal>, ClientError> {
    let root = session.export().map_or(InodeId::ROOT, |export| export.root);
    let mut found = attr(session, Query::GetAttr { inode: root }).await?;
    for name in names {
        let Ok(directory) = found else { break };
        found = attr(session, Query::Lookup { parent: directory.inode, name: name.clone() }).await?;
    }
    Ok(found)
}

async fn attr(session: &Session, query: Query) -> Result<Result<Attr, Refusal>, ClientError> {
    match session.query(&query).await?.outcome {
        Ok(Answer::Attr(attr)) => Ok(Ok(attr)),
        Ok(other) => Err(ClientError::Refused { what: format!("unexpected reply: {other:?}") }),
        Err(refusal) => Ok(Err(refusal)),
    }
}
