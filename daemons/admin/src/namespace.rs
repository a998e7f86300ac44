//! Reads and changes the namespace by paths, in a short session.

use crate::context::Admin;
use crate::error::{AdminError, Result};
use crate::path::NsPath;
use mooseng_client::Session;
use mooseng_core::class::{Classes, FileClass};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Attr, DirEntry, FileKind, Name, Op, Query, Quota, Refusal, Totals};
use std::collections::BTreeMap;

/// Directory entries per `ReadDir` query.
const PAGE: u32 = 1_000;

#[derive(Clone)]
pub struct Namespace {
    pub session: Session,
    pub admin: Admin,
}

impl Namespace {
    pub async fn page(
        &self,
        path: &NsPath,
        directory: InodeId,
        cookie: u64,
    ) -> Result<(Vec<DirEntry>, bool)> {
        match self.query(path, Query::ReadDir { directory, cookie, limit: PAGE }).await? {
            Answer::Entries { entries, end } => Ok((entries.to_vec(), end)),
            other => Err(unexpected_reply(&other)),
        }
    }

    pub fn below_export<'a>(&self, path: &'a NsPath) -> Result<&'a [Name]> {
        path.below(self.session.export()).map_err(|why| AdminError::Other(format!("{path}: {why}")))
    }

    /// Resolves a path to its attributes.
    pub async fn find(&self, path: &NsPath) -> Result<Attr> {
        let found = mooseng_fs::path::find(&self.session, self.below_export(path)?).await?;
        found.map_err(|refusal| refused(path, refusal))
    }

    /// Finds the path of a directory by listing its ancestors. `known` keeps the parent and name of every directory
    /// that was listed.
    pub async fn path_of(
        &self,
        mut directory: InodeId,
        known: &mut BTreeMap<InodeId, (InodeId, Name)>,
    ) -> Result<NsPath> {
        let (root, mut names) = (NsPath::default(), Vec::new());
        while directory != InodeId::ROOT {
            if !known.contains_key(&directory) {
                let parent = match self.query(&root, Query::Parent { directory }).await? {
                    Answer::Parent(parent) => parent,
                    other => return Err(unexpected_reply(&other)),
                };
                let mut next = Some(0);
                while let Some(cookie) = next {
                    let (entries, end) = self.page(&root, parent, cookie).await?;
                    next = entries.last().filter(|_| !end).map(|last| last.cookie);
                    let directories = entries.into_iter().filter(|entry| entry.kind == FileKind::Directory);
                    known.extend(directories.map(|entry| (entry.inode, (parent, entry.name))));
                }
            }
            // Renames between two listings can hide a directory, or feign a cycle.
            let found = known.get(&directory).filter(|_| names.len() < known.len());
            let (parent, name) =
                found.ok_or_else(|| AdminError::Other("a directory has moved; try again".to_owned()))?;
            names.push(name.clone());
            directory = *parent;
        }
        names.reverse();
        Ok(NsPath::new(names))
    }

    pub async fn usage(&self, path: &NsPath, directory: InodeId) -> Result<(Totals, Option<Quota>)> {
        match self.query(path, Query::Usage { directory }).await? {
            Answer::Usage { totals, quota, .. } => Ok((totals, quota)),
            other => Err(unexpected_reply(&other)),
        }
    }

    /// The definitions, as a mount gets them. So this works with an export, too.
    pub async fn classes(&self) -> Result<Classes> {
        Ok(self.session.disk_lists(false).await?.0.table.value.classes.clone())
    }

    pub async fn class_name(&self, class: FileClass) -> Result<String> {
        Ok(if class.plain().is_some() { class.to_string() } else { self.classes().await?.name_of(class) })
    }

    /// Resolves a path to its parent directory and last component.
    pub async fn find_parent(&self, path: &NsPath) -> Result<(InodeId, Name)> {
        let (Some((parent, name)), [_, ..]) = (path.split_last(), self.below_export(path)?) else {
            return Err(refused(path, Refusal::Invalid));
        };
        Ok((self.find(&parent).await?.inode, name))
    }

    pub async fn find_directory(&self, path: &NsPath) -> Result<InodeId> {
        match self.find(path).await? {
            Attr { kind: FileKind::Directory, inode, .. } => Ok(inode),
            _ => Err(refused(path, Refusal::NotDirectory)),
        }
    }

    pub async fn query(&self, path: &NsPath, query: Query) -> Result<Answer> {
        let reply = self.session.query(&query).await?;
        reply.outcome.map_err(|refusal| refused(path, refusal))
    }

    pub async fn change(&self, path: &NsPath, op: Op) -> Result<()> {
        let reply = self.session.mutate(&op).await?;
        reply.outcome.map(|_| ()).map_err(|refusal| refused(path, refusal))
    }
}

pub fn refused(path: &NsPath, refusal: Refusal) -> AdminError {
    AdminError::Refused { path: path.to_string(), refusal }
}

pub fn attr_of(answer: Answer) -> Result<Attr> {
    match answer {
        Answer::Attr(attr) => Ok(attr),
        other => Err(unexpected_reply(&other)),
    }
}

pub fn unexpected_reply(answer: &Answer) -> AdminError {
    AdminError::Other(format!("unexpected reply from the metadata service: {answer:?}"))
}

pub fn kind_name(kind: FileKind) -> &'static str {
    match kind {
        FileKind::Regular => "file",
        FileKind::Directory => "directory",
        FileKind::Symlink => "symlink",
        FileKind::Fifo => "fifo",
        FileKind::Socket => "socket",
        FileKind::CharDevice => "character device",
        FileKind::BlockDevice => "block device",
    }
}
