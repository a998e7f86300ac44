//! Finds the files of a slice, and the paths of inodes. It needs no session, so it recalls nothing from any mount.

use crate::call;
use mooseng_core::id::{IdKind, InodeId, SliceId};
use mooseng_net::hosts::{LeaderError, LeaderRoute};
use mooseng_net::proto::admin::find_references_request::Step;
use mooseng_net::proto::admin::{
    AdminClient, FindReferencesReply, FindReferencesRequest, InodeList, NameSearch, SliceSearch,
};
use std::collections::{BTreeMap, BTreeSet};

/// Max inodes in one request.
const INODES_MAX: usize = 4_096;

/// All paths of each inode that exists. A removed one has none.
pub type Paths = BTreeMap<u64, Vec<Vec<u8>>>;

/// The directories and names of each inode that exists.
type Names = BTreeMap<u64, Vec<(u64, Vec<u8>)>>;

/// Whether a search of a directory goes on for further hard links.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Links {
    Any,
    All,
}

/// Takes the steps of one search, and joins their replies.
async fn search(
    leader: &mut LeaderRoute,
    first: Step,
    links: Links,
) -> Result<FindReferencesReply, LeaderError> {
    let mut all = FindReferencesReply::default();
    let mut next = Some(FindReferencesRequest { step: Some(first) });
    while let Some(request) = &next {
        let reply = call!(leader, AdminClient::find_references, request)?;
        all.files.extend(reply.files);
        all.parents.extend(reply.parents);
        all.names.extend(reply.names);
        if !reply.unused.is_empty() {
            all.unused = reply.unused;
            break;
        }
        next = reply.next;
        if let Some(FindReferencesRequest { step: Some(Step::Names(rest)) }) = &mut next {
            let is_directory =
                |inode| InodeId::from_raw(inode).is_some_and(|id| id.kind() == IdKind::Directory);
            let named = all.names.iter().map(|found| found.inode);
            let done = BTreeSet::from_iter(named.filter(|inode| links == Links::Any || is_directory(*inode)));
            rest.inodes.retain(|inode| !done.contains(inode));
            if rest.inodes.is_empty() {
                break;
            }
        }
    }
    Ok(all)
}

/// The files that use a slice, or why none does.
pub async fn files_of(
    leader: &mut LeaderRoute,
    slice: SliceId,
) -> Result<Result<BTreeSet<u64>, String>, LeaderError> {
    let found =
        search(leader, Step::Files(SliceSearch { slice: slice.raw(), ..SliceSearch::default() }), Links::All)
            .await?;
    Ok(if !found.unused.is_empty() {
        Err(found.unused)
    } else if found.files.is_empty() {
        Err("only a backup holds it, it is being freed, or its file has just moved to another group"
            .to_owned())
    } else {
        Ok(found.files.into_iter().collect())
    })
}

/// Leaves out the numbers that no inode can have.
pub async fn paths_of(
    leader: &mut LeaderRoute,
    inodes: &BTreeSet<u64>,
    links: Links,
) -> Result<Paths, LeaderError> {
    let mut names = Names::new();
    let mut waiting = inodes.clone();
    waiting.retain(|inode| InodeId::from_raw(*inode).is_some());
    let mut seen = waiting.clone();
    let mut children = BTreeMap::<u64, BTreeSet<u64>>::new();
    while !waiting.is_empty() {
        let list = InodeList { inodes: waiting.iter().copied().take(INODES_MAX).collect() };
        waiting.pop_first();
        for found in search(leader, Step::Parents(list), links).await?.parents {
            waiting.remove(&found.inode);
            if found.exists {
                names.entry(found.inode).or_default();
            }
            for directory in found.directories {
                children.entry(directory).or_default().insert(found.inode);
                if seen.insert(directory) {
                    waiting.insert(directory);
                }
            }
        }
    }
    for (directory, inodes) in children {
        for batch in Vec::from_iter(inodes).chunks(INODES_MAX) {
            let step = Step::Names(NameSearch { directory, cookie: 0, inodes: batch.to_vec() });
            for found in search(leader, step, links).await?.names {
                names.entry(found.inode).or_default().push((directory, found.name.to_vec()));
            }
        }
    }
    Ok(inodes.iter().filter_map(|inode| Some((*inode, join_names(&names, *inode)?))).collect())
}

fn join_names(names: &Names, inode: u64) -> Option<Vec<Vec<u8>>> {
    if inode == InodeId::ROOT.raw() {
        return Some(vec![b"/".to_vec()]);
    }
    let mut paths = Vec::from_iter(names.get(&inode)?.iter().filter_map(|last| {
        let upwards = std::iter::successors(Some(last), |(directory, _)| names.get(directory)?.first());
        // Renames during the search can make a cycle.
        let entries = Vec::from_iter(upwards.take(names.len()));
        let bytes = entries.iter().rev().flat_map(|(_, name)| b"/".iter().chain(name));
        (entries.last()?.0 == InodeId::ROOT.raw()).then(|| Vec::from_iter(bytes.copied()))
    }));
    paths.sort();
    Some(paths)
}
