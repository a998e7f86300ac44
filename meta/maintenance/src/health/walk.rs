//! Finds the paths of files by the health of their slices. The state has no index from slices to files, or from
//! files to names. So this walks the tree depth first, in bounded steps, and the caller keeps the position.
//!
//! The walk stops at an inode of another group, and continues there. That group cannot look up
//! the directories above, so the position carries them. If one is renamed meanwhile, its old path is reported.

use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{FileKind, SliceInfo};
use mooseng_meta_state::State;

/// The walk skips directories with longer paths. This bounds the size of a position and the cost of resuming.
pub(super) const PATH_BYTES_MAX: usize = 32 << 10;
/// One call ends when its paths have this many bytes.
const FOUND_BYTES_MAX: usize = 256 << 10;

/// Where a walk resumes. The default is the start.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TreePosition {
    /// The cookie of one entry for each level, from the root down. If an entry is gone, the walk continues with the
    /// next one.
    pub cookies: Vec<u64>,
    /// The offset in the file that the last entry names.
    pub offset: u64,
    /// The inodes and the path of the entries. The last entry is included only during the search
    /// of its file.
    pub inodes: Vec<InodeId>,
    pub path: Vec<u8>,
}

impl TreePosition {
    /// The inode whose group continues the walk.
    pub fn inode(&self) -> InodeId {
        self.inodes.last().copied().unwrap_or(InodeId::ROOT)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FoundFiles {
    pub paths: Vec<Vec<u8>>,
    /// `None` if the walk is complete.
    pub next: Option<TreePosition>,
    /// Directories whose paths are too long.
    pub skipped: u64,
}

/// A directory on the way from the root to the current entry.
struct Level {
    directory: InodeId,
    /// Entries with lower cookies are done.
    cookie: u64,
    /// The length of the directory's path.
    path_bytes: usize,
}

#[derive(Clone, Copy)]
struct Entry<'a> {
    name: &'a [u8],
    inode: InodeId,
    kind: FileKind,
}

struct TreeWalk<'a> {
    state: &'a State,
    levels: Vec<Level>,
    /// The path of the deepest level.
    path: Vec<u8>,
    /// The file that is being searched, and how far.
    file: Option<Entry<'a>>,
    offset: u64,
    steps_left: usize,
}

/// Lists files with a `wanted` slice. It visits at most `steps_max` entries and extents, and one more extent.
pub fn find_files(
    state: &State,
    wanted: impl Fn(&SliceInfo) -> bool,
    from: &TreePosition,
    steps_max: usize,
) -> FoundFiles {
    assert!(steps_max > 0, "a call must make progress");
    let mut walk = TreeWalk::resume(state, from, steps_max);
    let (mut found, mut found_bytes) = (FoundFiles::default(), 0);
    while walk.inode().is_some_and(|inode| state.owns(inode))
        && walk.steps_left > 0
        && found_bytes < FOUND_BYTES_MAX
    {
        walk.steps_left -= 1;
        let Some(entry) = walk.entry() else {
            walk.ascend();
            continue;
        };
        match entry.kind {
            FileKind::Directory if walk.descend(entry) => continue,
            FileKind::Directory => found.skipped += 1,
            FileKind::Regular => match walk.search(entry, &wanted) {
                None => break,
                Some(false) => {}
                Some(true) => {
                    let path = [&walk.path[..], b"/", entry.name].concat();
                    found_bytes += path.len();
                    found.paths.push(path);
                }
            },
            _ => {}
        }
        walk.pass_entry();
    }
    found.next = (!walk.levels.is_empty()).then(|| walk.position());
    found
}

impl<'a> TreeWalk<'a> {
    fn resume(state: &'a State, from: &'a TreePosition, steps_left: usize) -> Self {
        let levels = vec![Level { directory: InodeId::ROOT, cookie: 0, path_bytes: 0 }];
        let mut walk = Self { state, levels, path: Vec::new(), file: None, offset: 0, steps_left };
        let names = from.path.split(|byte| *byte == b'/').skip(1);
        let mut carried = names.zip(&from.inodes).map(|(name, &inode)| {
            let kind = if inode.kind() == IdKind::File { FileKind::Regular } else { FileKind::Directory };
            Entry { name, inode, kind }
        });
        for (depth, cookie) in from.cookies.iter().enumerate() {
            walk.levels[depth].cookie = *cookie;
            let Some(entry) = carried.next() else { break };
            if depth + 1 == from.cookies.len() {
                (walk.file, walk.offset) = ((entry.kind == FileKind::Regular).then_some(entry), from.offset);
            } else if entry.kind != FileKind::Directory || !walk.descend(entry) {
                break;
            }
        }
        walk
    }

    fn position(self) -> TreePosition {
        let cookies = self.levels.iter().map(|level| level.cookie).collect();
        let mut position = TreePosition { cookies, offset: self.offset, ..TreePosition::default() };
        position.inodes = self.levels.iter().skip(1).map(|level| level.directory).collect();
        position.path = self.path;
        if let Some(file) = self.file {
            position.inodes.push(file.inode);
            position.path.push(b'/');
            position.path.extend_from_slice(file.name);
        }
        position
    }

    /// The inode that the next step reads. `None` at the end.
    fn inode(&self) -> Option<InodeId> {
        self.file.map(|file| file.inode).or(self.levels.last().map(|level| level.directory))
    }

    /// Moves to the deepest level's first entry that is not done.
    fn entry(&mut self) -> Option<Entry<'a>> {
        if self.file.is_some() {
            return self.file;
        }
        let (state, level) = (self.state, self.levels.last_mut()?);
        let (cookie, entry) = state.entries_after(level.directory, level.cookie.saturating_sub(1)).next()?;
        level.cookie = cookie;
        Some(Entry { name: entry.name(), inode: entry.inode(), kind: entry.kind() })
    }

    fn pass_entry(&mut self) {
        (self.file, self.offset) = (None, 0);
        if let Some(level) = self.levels.last_mut() {
            level.cookie = level.cookie.saturating_add(1);
            self.path.truncate(level.path_bytes);
        }
    }

    /// Enters a directory. Returns false if its path is too long.
    fn descend(&mut self, entry: Entry<'_>) -> bool {
        let path_bytes = self.path.len() + 1 + entry.name.len();
        if path_bytes > PATH_BYTES_MAX {
            return false;
        }
        self.path.push(b'/');
        self.path.extend_from_slice(entry.name);
        self.levels.push(Level { directory: entry.inode, cookie: 0, path_bytes });
        self.offset = 0;
        true
    }

    fn ascend(&mut self) {
        self.levels.pop();
        self.pass_entry();
    }

    /// Does the file have a wanted slice? Returns `None` if the steps run out first, or another group has it.
    fn search(&mut self, file: Entry<'a>, wanted: impl Fn(&SliceInfo) -> bool) -> Option<bool> {
        let state = self.state;
        self.file = Some(file);
        if !state.owns(file.inode) {
            return None;
        }
        for extent in state.extents_in(file.inode, self.offset, u64::MAX) {
            if state.slice(extent.slice).is_some_and(|info| wanted(&info)) {
                return Some(true);
            }
            self.offset = extent.end();
            self.steps_left = self.steps_left.checked_sub(1)?;
        }
        Some(false)
    }
}
