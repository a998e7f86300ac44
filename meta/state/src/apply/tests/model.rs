//! A naive reference model of a namespace, built only from paths. A file is a number that several paths may
//! share, and a directory is a path prefix. It has no inode ids, hashes, link counters or parent pointers.

use mooseng_core::namespace::{Refusal, RenameMode};
use std::collections::BTreeMap;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Node {
    Directory(u64),
    File(u64),
}

/// Maps every path except the root to its node. A node's number identifies the inode.
#[derive(Clone, Default)]
pub(super) struct Model {
    pub(super) paths: BTreeMap<String, Node>,
    pub(super) created: u64,
    pub(super) links_max: u32,
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

fn is_under(path: &str, directory: &str) -> bool {
    path.len() > directory.len() && path.starts_with(directory) && path.as_bytes()[directory.len()] == b'/'
}

impl Model {
    /// The empty path is the root.
    fn get(&self, path: &str) -> Option<Node> {
        if path.is_empty() { Some(Node::Directory(0)) } else { self.paths.get(path).copied() }
    }

    fn is_directory(&self, path: &str) -> bool {
        matches!(self.get(path), Some(Node::Directory(_)))
    }

    pub(super) fn children(&self, directory: &str) -> impl Iterator<Item = (&String, &Node)> {
        self.paths.iter().filter(move |(path, _)| parent(path) == directory)
    }

    pub(super) fn links(&self, path: &str) -> u32 {
        match self.get(path) {
            Some(Node::File(_)) => {
                self.paths.values().filter(|other| Some(**other) == self.get(path)).count() as u32
            }
            _ => {
                2 + self.children(path).filter(|(_, other)| matches!(other, Node::Directory(_))).count()
                    as u32
            }
        }
    }

    pub(super) fn create(&mut self, path: &str, directory: bool) -> Result<(), Refusal> {
        if self.get(path).is_some() {
            return Err(Refusal::Exists);
        }
        if directory && self.links(parent(path)) >= self.links_max {
            return Err(Refusal::TooManyLinks);
        }
        self.created += 1;
        let node = if directory { Node::Directory(self.created) } else { Node::File(self.created) };
        self.paths.insert(path.into(), node);
        Ok(())
    }

    pub(super) fn unlink(&mut self, path: &str) -> Result<(), Refusal> {
        match self.paths.get(path) {
            None => Err(Refusal::NotFound),
            Some(Node::Directory(_)) => Err(Refusal::IsDirectory),
            Some(Node::File(_)) => {
                self.paths.remove(path);
                Ok(())
            }
        }
    }

    pub(super) fn rmdir(&mut self, path: &str) -> Result<(), Refusal> {
        match self.paths.get(path) {
            None => Err(Refusal::NotFound),
            Some(Node::File(_)) => Err(Refusal::NotDirectory),
            Some(Node::Directory(_)) if self.children(path).next().is_some() => Err(Refusal::NotEmpty),
            Some(Node::Directory(_)) => {
                self.paths.remove(path);
                Ok(())
            }
        }
    }

    pub(super) fn link(&mut self, path: &str, to: &str) -> Result<(), Refusal> {
        let node = self.get(path).ok_or(Refusal::Stale)?;
        if self.get(to).is_some() {
            return Err(Refusal::Exists);
        }
        if self.is_directory(path) {
            return Err(Refusal::NotPermitted);
        }
        if self.links(path) >= self.links_max {
            return Err(Refusal::TooManyLinks);
        }
        self.paths.insert(to.into(), node);
        Ok(())
    }

    pub(super) fn rename(&mut self, source: &str, target: &str, mode: RenameMode) -> Result<(), Refusal> {
        let moved = self.get(source).ok_or(Refusal::NotFound)?;
        let existing = self.get(target);
        match (mode, existing) {
            (RenameMode::Keep, Some(_)) => return Err(Refusal::Exists),
            (RenameMode::Exchange, None) => return Err(Refusal::NotFound),
            _ => {}
        }
        let exchange = mode == RenameMode::Exchange;
        if is_under(target, source) && self.is_directory(source) {
            return Err(Refusal::Invalid);
        }
        if is_under(source, target) && self.is_directory(target) {
            return Err(if exchange { Refusal::Invalid } else { Refusal::NotEmpty });
        }
        if existing == Some(moved) {
            return Ok(());
        }
        let (source_is_dir, target_is_dir) = (self.is_directory(source), self.is_directory(target));
        match existing {
            Some(_) if exchange => {}
            Some(_) if source_is_dir && !target_is_dir => return Err(Refusal::NotDirectory),
            Some(_) if !source_is_dir && target_is_dir => return Err(Refusal::IsDirectory),
            Some(_) if target_is_dir && self.children(target).next().is_some() => {
                return Err(Refusal::NotEmpty);
            }
            _ => {}
        }
        let full = |path: &str| self.links(parent(path)) >= self.links_max;
        if parent(source) != parent(target) {
            let gains_target = source_is_dir && !target_is_dir && full(target);
            let gains_source = exchange && target_is_dir && !source_is_dir && full(source);
            if gains_target || gains_source {
                return Err(Refusal::TooManyLinks);
            }
        }
        let from = self.cut(source);
        let to = self.cut(target);
        self.paste(from, target);
        if exchange {
            self.paste(to, source);
        }
        Ok(())
    }

    /// Removes the subtree at `path` and returns it with relative paths.
    fn cut(&mut self, path: &str) -> Vec<(String, Node)> {
        let all: Vec<String> =
            self.paths.keys().filter(|other| *other == path || is_under(other, path)).cloned().collect();
        let take =
            |other: String| self.paths.remove(&other).map(|node| (other[path.len()..].to_string(), node));
        all.into_iter().filter_map(take).collect()
    }

    fn paste(&mut self, nodes: Vec<(String, Node)>, path: &str) {
        self.paths.extend(nodes.into_iter().map(|(rest, node)| (format!("{path}{rest}"), node)));
    }
}
