//! `mooseng class set --recursive`: sets the class of each file and directory of a tree, and follows the conversion.
//!
//! The command moves no data. Compaction copies the slices that are not in their file's class, and its commits skip
//! what writers have changed meanwhile. So the command can be interrupted and repeated.

use crate::context::Surface;
use crate::error::{AdminError, Result};
use crate::keys::is_erased;
use crate::namespace::{Namespace, attr_of, unexpected_reply};
use crate::path::NsPath;
use crate::words::{count, escaped, human_size};
use futures::future::join_all;
use mooseng_core::class::{Classes, FileClass};
use mooseng_core::env::sleep;
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::{Answer, Attr, FileKind, Op, Query, Refusal, SliceInfo};
use mooseng_core::time::Instant;
use std::collections::BTreeSet;
use std::time::Duration;

/// Max files with a call in flight.
const FILES_MAX: usize = 32;
/// A rename can hide a file from a walk, so walks repeat until one changes nothing, at most this often.
const SETTING_WALKS_MAX: usize = 4;
/// The time between two lines of progress.
const INTERVAL: Duration = Duration::from_secs(2);
/// After this long without progress, the lines say where to look.
const STALL: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Task {
    Set,
    Measure,
}

/// The result of a walk, or of one inode.
#[derive(Default)]
struct Counts {
    inodes: u64,
    changed: u64,
    bytes: u64,
    /// Those of `bytes` that are stored in another class.
    bytes_left: u64,
    /// The class that an inode keeps for its key, and the line that says so.
    kept_key: Option<(FileClass, String)>,
}

struct Conversion<'a> {
    namespace: &'a Namespace,
    surface: Surface,
    top: &'a NsPath,
    class: FileClass,
    /// Files of these classes keep their key.
    guarded: Classes,
    /// The lines that were printed about refusals.
    refusals: BTreeSet<String>,
    kept_classes: Vec<FileClass>,
}

pub(super) async fn convert(
    namespace: &Namespace,
    top: &NsPath,
    (class, guarded): (FileClass, Classes),
    waits: bool,
) -> Result<()> {
    let surface = namespace.admin.surface;
    let mut conversion = Conversion {
        namespace,
        surface,
        top,
        class,
        guarded,
        refusals: BTreeSet::new(),
        kept_classes: Vec::new(),
    };
    let mut changed = 0;
    for number in 1..=SETTING_WALKS_MAX {
        match conversion.walk(Task::Set).await?.changed {
            0 => break,
            more => changed += more,
        }
        if number == SETTING_WALKS_MAX {
            surface.warn("warning: files keep moving, so some may have their old class; repeat the command");
        }
    }
    surface.warn(format_args!("changed the class of {}", count(changed, "inode")));
    if waits {
        conversion.follow().await?;
    }
    match conversion.refusals.len() {
        0 if conversion.kept_classes.is_empty() => Ok(()),
        0 => Err(AdminError::Other("class: skipped the files that would lose their key; give them a class with that key, or add --change-key".into())),
        skipped => Err(AdminError::Other(format!(
            "class: skipped {}; check the owners and `lsattr`, and repeat the command",
            count(skipped as u64, "path")
        ))),
    }
}

impl Conversion<'_> {
    fn now(&self) -> Instant {
        self.namespace.admin.env.clock().now()
    }

    async fn follow(&mut self) -> Result<()> {
        let mut least_left = u64::MAX;
        let mut progressed = self.now();
        loop {
            let began = self.now();
            let Counts { bytes, bytes_left, .. } = self.walk(Task::Measure).await?;
            if bytes_left < least_left {
                least_left = bytes_left;
                progressed = self.now();
            }
            let hint =
                if self.now() > progressed + STALL { "; no progress, see `mooseng status`" } else { "" };
            self.surface.warn(format_args!(
                "{} of {} left to convert{hint}",
                human_size(bytes_left),
                human_size(bytes)
            ));
            if bytes_left == 0 {
                return Ok(());
            }
            // Walks load the leader for at most a fifth of the time.
            sleep(&self.namespace.admin.env, INTERVAL.max(4 * self.now().since(began))).await;
        }
    }

    /// Visits each directory before it lists it, so files that are created meanwhile inherit the class.
    async fn walk(&mut self, task: Task) -> Result<Counts> {
        let top = self.namespace.find(self.top).await?;
        let mut total = Counts::default();
        self.visit_all(task, &[(self.top.clone(), top.inode)], &mut total).await?;
        let mut pages =
            Vec::from_iter((top.kind == FileKind::Directory).then(|| (self.top.clone(), top.inode, 0)));
        let mut printed = self.now();
        while let Some((path, directory, cookie)) = pages.pop() {
            let page = self.namespace.page(&path, directory, cookie).await;
            let (entries, is_last) = self.skip_if_refused(page)?;
            if let (Some(last), false) = (entries.last(), is_last) {
                pages.push((path.clone(), directory, last.cookie));
            }
            let mut inodes = Vec::new();
            for entry in entries {
                let path = path.join(entry.name);
                match entry.kind {
                    FileKind::Directory => pages.push((path.clone(), entry.inode, 0)),
                    FileKind::Regular => {}
                    _ => continue,
                }
                inodes.push((path, entry.inode));
            }
            self.visit_all(task, &inodes, &mut total).await?;
            if task == Task::Set && self.now() >= printed + INTERVAL {
                printed = self.now();
                self.surface.warn(format_args!(
                    "checked {}, changed {}",
                    count(total.inodes, "inode"),
                    total.changed
                ));
            }
        }
        Ok(total)
    }

    async fn visit_all(
        &mut self,
        task: Task,
        inodes: &[(NsPath, InodeId)],
        total: &mut Counts,
    ) -> Result<()> {
        for batch in inodes.chunks(FILES_MAX) {
            for result in join_all(batch.iter().map(|(path, inode)| self.visit(task, path, *inode))).await {
                let counts = self.skip_if_refused(result)?;
                if let Some((class, line)) = counts.kept_key
                    && !self.kept_classes.contains(&class)
                {
                    self.kept_classes.push(class);
                    self.surface.warn(format_args!("skipping all of this class: {}", escaped(&line)));
                }
                total.inodes += 1;
                total.changed += counts.changed;
                total.bytes += counts.bytes;
                total.bytes_left += counts.bytes_left;
            }
        }
        Ok(())
    }

    /// A removed inode is no error. Other refusals are printed once.
    fn skip_if_refused<T: Default>(&mut self, result: Result<T>) -> Result<T> {
        match result {
            Err(AdminError::Refused { refusal: Refusal::Stale | Refusal::NotFound, .. }) => {}
            Err(error @ AdminError::Refused { .. }) => {
                let line = escaped(&error.to_string());
                if self.refusals.insert(line.clone()) {
                    self.surface.warn(line);
                }
            }
            result => return result,
        }
        Ok(T::default())
    }

    async fn visit(&self, task: Task, path: &NsPath, inode: InodeId) -> Result<Counts> {
        let attr = attr_of(self.namespace.query(path, Query::GetAttr { inode }).await?)?;
        match task {
            Task::Set if attr.class != self.class => {
                if let Err(why) = self.guarded.check_keeps_key(attr.class, self.class) {
                    return Ok(Counts {
                        kept_key: Some((attr.class, format!("{path} {why}"))),
                        ..Counts::default()
                    });
                }
                self.namespace.change(path, Op::SetClass { inode, class: self.class }).await?;
                Ok(Counts { changed: 1, ..Counts::default() })
            }
            Task::Measure if attr.class == self.class && attr.kind == FileKind::Regular => {
                self.measure(path, &attr).await
            }
            _ => Ok(Counts::default()),
        }
    }

    async fn measure(&self, path: &NsPath, attr: &Attr) -> Result<Counts> {
        // An inline slice has the class that its file had. No worker can convert an erased one.
        let is_converted =
            |info: &SliceInfo| is_erased(info) || self.class.may_share(info.format.class, info.plain_length);
        let mut counts = Counts::default();
        let mut offset = 0;
        while offset < attr.size {
            let map = Query::Map { inode: attr.inode, offset, length: attr.size - offset };
            match self.namespace.query(path, map).await? {
                Answer::Map { extents, slices, end, .. } if end > offset => {
                    let left: BTreeSet<SliceId> =
                        slices.iter().filter(|info| !is_converted(info)).map(|info| info.slice).collect();
                    for extent in extents {
                        counts.bytes += u64::from(extent.length);
                        if left.contains(&extent.slice) {
                            counts.bytes_left += u64::from(extent.length);
                        }
                    }
                    offset = end;
                }
                other => return Err(unexpected_reply(&other)),
            }
        }
        Ok(counts)
    }
}
