//! Lists keys by a walk through the sorted names of directories.
//!
//! The names may be as old as the listing's first page. Sizes and ETags are read for each page.

use crate::location::{DIRECTORY_OBJECT, KEY_BYTES_MAX, bucket_name, component, directories_of, fixed_name};
use crate::names::{NameSorter, Names};
use crate::pruning::Removal;
use crate::request::{CALLER, CALLS_MAX, Request, outcome};
use crate::scan::{Scan, TOKEN_VERSIONS_MAX, successor};
use crate::{Error, ListRequest, ListToken, Metadata, ObjectInfo, Reply, Result, UniqueId};
use futures::FutureExt;
use futures::future::join_all;
use mooseng_core::export::Operation;
use mooseng_core::history::View;
use mooseng_core::id::InodeId;
use mooseng_core::limit;
use mooseng_core::namespace::{Access, FileKind, Query, Refusal};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// Entries per query.
const READ_ENTRIES: u32 = 1_000;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ListPage {
    /// They have no metadata.
    pub objects: Vec<(String, ObjectInfo)>,
    pub prefixes: Vec<String>,
    /// `None` on the last page.
    pub next: Option<NextPage>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NextPage {
    pub token: String,
    /// The last key or prefix.
    pub marker: String,
}

/// A position in the sorted names of a directory.
pub(crate) struct Cursor {
    directory: InodeId,
    /// The next name is this or a later one.
    from: String,
    /// A version that the directory had after the listing began.
    version: Option<u64>,
    /// The temporary files and uploads that its first read has found.
    temporary: Vec<UniqueId>,
}

/// A directory that the walk is in.
struct Level {
    path: String,
    cursor: Cursor,
}

/// An object, or a common prefix.
struct Item {
    key: String,
    info: Option<ObjectInfo>,
}

/// How the walk goes on after some names of a directory.
enum Step {
    Stay,
    Enter(Level),
    Leave,
}

impl Cursor {
    pub(crate) fn new(directory: InodeId, from: String) -> Self {
        Self { directory, from, version: None, temporary: Vec::new() }
    }
}

impl Level {
    /// `None` if the page wants none of its keys.
    fn new(scan: &Scan, directory: InodeId, path: String) -> Option<Self> {
        let cursor =
            Cursor { version: scan.version_of(directory), ..Cursor::new(directory, scan.start_in(&path)?) };
        Some(Self { path, cursor })
    }
}

impl Request {
    pub(crate) async fn list(&self, bucket: &str, wanted: &ListRequest) -> Result<ListPage> {
        let scan = Scan::new(wanted)?;
        self.bucket(&bucket_name(bucket)?).await?;
        // No key has a prefix that is no path.
        let Ok(directories) = directories_of(bucket, scan.top()) else { return Ok(ListPage::default()) };
        let Some(top) = self.find_directory(&directories).await? else { return Ok(ListPage::default()) };
        let mut levels = Vec::from_iter(Level::new(&scan, top, scan.top().to_owned()));
        let mut items = Vec::new();
        // One more item shows that there is a next page.
        while scan.keys_max > 0
            && items.len() <= scan.keys_max
            && let Some(level) = levels.last_mut()
        {
            let step = match self.list_some(&scan, level, &mut items).await {
                Err(Error::AccessDenied) if level.cursor.directory != top => Step::Leave,
                step => step?,
            };
            let _ = self.remove_leftovers(bucket, level).await;
            match step {
                Step::Stay => {}
                Step::Enter(child) => levels.push(child),
                Step::Leave => drop(levels.pop()),
            }
        }
        Ok(page(items, scan.keys_max, &levels))
    }

    async fn list_some(&self, scan: &Scan, level: &mut Level, items: &mut Vec<Item>) -> Result<Step> {
        let directory = level.cursor.directory;
        let count = CALLS_MAX.min(scan.keys_max + 1 - items.len());
        let mut names = self.next_names(&mut level.cursor, count).await?;
        if scan.is_recursive
            && let Some(first_directory) = names.iter().position(|name| name.ends_with('/'))
        {
            names.truncate(first_directory + 1);
            level.cursor.from = successor(&names[first_directory]);
        }
        // The cursor has begun at the prefix, so no name after one without it can have it.
        names.retain(|name| format!("{}{name}", level.path).starts_with(&scan.prefix));
        let mut step = if names.is_empty() { Step::Leave } else { Step::Stay };
        names.retain(|name| level.path.len() + name.len() <= KEY_BYTES_MAX);
        if let Some(name) = names.pop_if(|name| scan.is_recursive && name.ends_with('/')) {
            let child = self
                .find_kind(directory, &component(name.trim_end_matches('/'))?, FileKind::Directory)
                .await?;
            let child =
                child.and_then(|child| Level::new(scan, child.inode, format!("{}{name}", level.path)));
            step = child.map_or(Step::Stay, Step::Enter);
        }
        let calls = Vec::from_iter(names.iter().map(|name| self.item(directory, &level.path, name)));
        for item in join_all(calls).await {
            items.extend(item?);
        }
        Ok(step)
    }

    /// `None` if the object is gone.
    fn item<'a>(&'a self, directory: InodeId, path: &'a str, name: &'a str) -> Reply<'a, Option<Item>> {
        Box::pin(async move {
            let key = format!("{path}{name}");
            if name.ends_with('/') {
                return Ok(Some(Item { key, info: None }));
            }
            let name = if name.is_empty() { fixed_name(DIRECTORY_OBJECT) } else { component(name)? };
            let Some((_, info)) = self.describe_name(directory, name).await? else { return Ok(None) };
            Ok(Some(Item { key, info: Some(ObjectInfo { metadata: Metadata::default(), ..info }) }))
        })
    }

    /// Removes the temporary files of servers that have died, and expired uploads.
    async fn remove_leftovers(&self, bucket: &str, level: &mut Level) -> Result<()> {
        let clock = self.shared.clock();
        let age = self.shared.config.leftover_age;
        let directory = level.cursor.directory;
        let mut old = std::mem::take(&mut level.cursor.temporary);
        old.retain(|id| clock.has_lasted(id.time, age));
        if old.is_empty() || self.mount().export().is_some_and(|export| !export.rule.writable) {
            return Ok(());
        }
        for id in old {
            let name = id.temporary_name();
            let Some(found) = self.find(directory, &name).await? else { continue };
            if found.kind == FileKind::Directory {
                if self.has_upload_expired(id) {
                    let _ = self.remove_upload(directory, id).await;
                }
            } else if self.may(Operation::Unlink) && clock.has_lasted(found.ctime, age) {
                self.remove_file(directory, name).await?;
            }
        }
        self.prune(&directories_of(bucket, &level.path)?, Removal::Unused).await
    }

    /// Up to `count` names, and none only at the end.
    pub(crate) async fn next_names(&self, cursor: &mut Cursor, count: usize) -> Result<Vec<String>> {
        self.commit_if_long().await?;
        let inode = cursor.directory;
        self.note_inode(inode);
        let query = Query::Access { inode, access: Access::READ.and(Access::EXECUTE) };
        let version = match outcome(self.mount().view_attr(&CALLER, View::Live, &query).boxed().await)? {
            Err(Refusal::Stale) => return Ok(Vec::new()),
            directory => directory?.version,
        };
        let is_first = cursor.version.is_none();
        let versions = version.min(*cursor.version.get_or_insert(version))..=version;
        let Some(names) = self.names(cursor, &versions).await? else { return Ok(Vec::new()) };
        if is_first {
            cursor.temporary.clone_from(&names.temporary);
        }
        let next: Vec<String> =
            names.starting_at(&cursor.from).iter().take(count).map(|name| name.to_string()).collect();
        if let Some(last) = next.last() {
            cursor.from = successor(last);
        }
        Ok(next)
    }

    /// `None` if the directory is gone. The last of `versions` is its current one.
    async fn names(&self, cursor: &Cursor, versions: &RangeInclusive<u64>) -> Result<Option<Arc<Names>>> {
        let directory = cursor.directory;
        let cached = || self.shared.names().get(directory, versions, self.late_changes, &cursor.from);
        if let Some(names) = cached() {
            return Ok(Some(names));
        }
        // A large directory leaves half of the cache to its subdirectories.
        let mut sorter = NameSorter::new(&cursor.from, self.shared.config.names_bytes_max / 2);
        let mut turn = None;
        let mut next_cookie = Some(0);
        while let Some(cookie) = next_cookie {
            if cookie != 0 && turn.is_none() {
                turn = Some(self.shared.large_read.lock().await);
                if let Some(names) = cached() {
                    return Ok(Some(names));
                }
            }
            let Some(page) = self.entries(directory, cookie, limit!(READ_ENTRIES, 3)).await? else {
                return Ok(None);
            };
            page.entries.iter().for_each(|entry| sorter.add(entry));
            next_cookie = page.next_cookie;
        }
        let names = Arc::new(sorter.finish());
        self.shared.names().insert(directory, *versions.end(), self.late_changes, names.clone());
        Ok(Some(names))
    }
}

fn page(mut items: Vec<Item>, keys_max: usize, levels: &[Level]) -> ListPage {
    let mut page = ListPage::default();
    if items.len() > keys_max {
        items.truncate(keys_max);
        let versions =
            levels.iter().rev().filter_map(|level| Some((level.cursor.directory, level.cursor.version?)));
        let versions = versions.take(TOKEN_VERSIONS_MAX).collect();
        page.next = items.last().map(|last| NextPage {
            token: ListToken { last_key: last.key.clone(), versions }.encode(),
            marker: last.key.clone(),
        });
    }
    for Item { key, info } in items {
        match info {
            Some(info) => page.objects.push((key, info)),
            None => page.prefixes.push(key),
        }
    }
    page
}
