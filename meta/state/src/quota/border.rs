//! Totals across groups. A *border inode* belongs to one group, and has a name in another.
//!
//! The two leaders exchange their views of it in the background: the owner its contents, the other group its
//! [`Ceiling`]. Each logs what differs. Views are absolute, so the next exchange corrects one that was lost or late.

use super::allowance::{AllowanceStep, Growth};
use super::ceiling::Ceiling;
use super::totals::add_to;
use crate::store::field::keyed_records;
use crate::store::record::{Reader, Sink};
use crate::{Amount, Field, QuotaSet, State, fields};
use mooseng_core::id::{GroupId, IdKind, InodeId};
use mooseng_core::time::WallTime;
use std::collections::{BTreeMap, BTreeSet};

/// No report has more files or directories, so sums cannot overflow.
const COUNT_MAX: u64 = 1 << 40;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BorderView {
    Contents(Amount),
    Ceiling(Ceiling),
    /// The group has neither the inode nor a name of it.
    Unnamed,
}

/// What one group knows of some inodes at its border with another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BorderViews {
    pub group: GroupId,
    /// How far that group had applied its log.
    pub(super) index: u64,
    pub views: BTreeMap<InodeId, BorderView>,
    pub steps: BTreeMap<InodeId, AllowanceStep>,
    /// The quotas below which claims get little more than they need. The receiving leader sets them.
    pub scarce: QuotaSet,
}

fields!(enum BorderView {
    1 => Contents(amount),
    2 => Ceiling(ceiling),
    3 => Unnamed,
});
fields!(struct BorderViews { group, index, views, steps, scarce });

impl Field for Amount {
    fn write<S: Sink>(&self, sink: &mut S) {
        [self.files, self.directories].into_iter().for_each(|count| sink.u64(count.cast_unsigned()));
        self.bytes.cast_unsigned().write(sink);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        Ok(Self::reported([u64::read(reader)?, u64::read(reader)?], u128::read(reader)?))
    }
}

impl Amount {
    pub(super) fn reported(counts: [u64; 2], bytes: u128) -> Self {
        let [files, directories] = counts.map(|count| count.min(COUNT_MAX) as i64);
        Self { files, directories, bytes: bytes.min(u128::from(COUNT_MAX) << 63) as i128 }
    }
}

keyed_records! { 143 => Amount: InodeId, }

impl State {
    /// The views of up to `count_max` border inodes from `first` on, by the other group. Also returns the next inode.
    pub fn border_pages(
        &self,
        first: InodeId,
        count_max: usize,
        time: WallTime,
    ) -> (BTreeMap<GroupId, BorderViews>, Option<InodeId>) {
        let mut inodes = distinct(
            self.remote_names.iter_from(&(first, InodeId::default())).map(|((inode, _), _)| *inode),
            count_max + 1,
        );
        let owned = self.ceilings.iter_from(&(first, GroupId(0))).map(|((inode, _), _)| *inode);
        inodes.extend(distinct(owned, count_max + 1));
        let mut pages = BTreeMap::new();
        for (inode, view) in self.views_of(inodes.iter().copied().take(count_max), time).views {
            let others = self.ceilings_of(inode).map(|(group, _)| group).chain([self.owner_of(inode)]);
            for other in others.filter(|other| *other != self.group()) {
                let page = pages.entry(other).or_insert_with(|| self.views_of([], time));
                page.views.insert(inode, view.clone());
            }
        }
        (pages, inodes.into_iter().nth(count_max))
    }

    pub(crate) fn views_of(&self, inodes: impl IntoIterator<Item = InodeId>, time: WallTime) -> BorderViews {
        let contents = self.contents();
        let view = |inode| match self.is_remote(inode) {
            true if self.remote_names_of(inode).next().is_none() => (inode, BorderView::Unnamed),
            true => (inode, BorderView::Ceiling(self.ceiling_for(inode, time))),
            false => (inode, BorderView::Contents(contents(inode))),
        };
        let views = inodes.into_iter().map(view).collect();
        BorderViews {
            group: self.group(),
            index: self.applied(),
            views,
            steps: BTreeMap::new(),
            scarce: QuotaSet::new(),
        }
    }

    /// The reply to another group's page. The news in its steps must be applied first.
    pub fn reply_to(&mut self, page: &BorderViews, time: WallTime) -> BorderViews {
        BorderViews { steps: self.answer_steps(page), ..self.views_of(page.views.keys().copied(), time) }
    }

    /// What to log of another group's page, and the growths for which its claims must wait.
    pub fn news_in(mut self, page: &BorderViews, time: WallTime) -> (Option<BorderViews>, Vec<Growth>) {
        let mut news = page.clone();
        if !page.steps.is_empty() {
            // A step relies on its view, which entries ahead in the log may turn into news.
            let before = self.tables_sum();
            self.scalars.applied += 1;
            let waiting = self.adopt_page(page, time);
            return ((self.tables_sum() != before).then_some(news), waiting);
        }
        news.views.retain(|inode, view| self.is_news(page, *inode, view));
        ((!news.views.is_empty()).then_some(news), Vec::new())
    }

    /// Returns the growths for which claims must wait.
    pub(crate) fn adopt_page(&mut self, page: &BorderViews, time: WallTime) -> Vec<Growth> {
        self.adopt_views(page);
        page.steps
            .iter()
            .filter_map(|(inode, step)| self.take_step(page, *inode, *step, time).err())
            .collect()
    }

    /// Would another group's view change this state?
    fn is_news(&self, page: &BorderViews, inode: InodeId, view: &BorderView) -> bool {
        match view {
            BorderView::Contents(amount) => {
                self.remote_names_of(inode).next().is_some()
                    && self.remote_contents_of(inode) != *amount
                    && !self.is_outdated(page)
            }
            BorderView::Ceiling(ceiling) => {
                !self.is_remote(inode)
                    && self.ceilings.get(&(inode, page.group)).unwrap_or(&Ceiling::default()) != ceiling
                    && !self.predates_ceiling(page, inode)
            }
            // If the parent should be there, its slot is moving, or this group has yet to learn where it went.
            BorderView::Unnamed => {
                self.ceilings.get(&(inode, page.group)).is_some()
                    && self.group_of_parent(inode) != Some(page.group)
                    && !self.predates_ceiling(page, inode)
            }
        }
    }

    /// The group that should have the name of a directory.
    pub(crate) fn group_of_parent(&self, inode: InodeId) -> Option<GroupId> {
        self.recorded_parent(inode).map(|parent| self.owner_of(parent))
    }

    pub(crate) fn adopt_views(&mut self, page @ BorderViews { group, views, .. }: &BorderViews) {
        let mut changed = BTreeSet::new();
        for (&inode, view) in views {
            let had_limit = self.has_limit(inode);
            match view {
                _ if !self.is_news(page, inode, view) => {}
                BorderView::Contents(amount) => {
                    self.set_remote_contents(inode, *amount);
                    self.note_report(page);
                }
                BorderView::Unnamed => {
                    if let Some((ceiling, next)) =
                        self.remove_ceiling((inode, *group)).zip(self.group_of_parent(inode))
                    {
                        self.assume_ceiling((inode, next), ceiling);
                    }
                }
                BorderView::Ceiling(none) if *none == Ceiling::default() => {
                    _ = self.remove_ceiling((inode, *group))
                }
                BorderView::Ceiling(ceiling) => {
                    self.ceilings.insert((inode, *group), ceiling.clone());
                    self.note_ceiling(page, inode);
                }
            }
            if inode.kind() == IdKind::Directory && had_limit != self.has_limit(inode) {
                changed.insert(inode);
            }
        }
        if !changed.is_empty() {
            self.reset_quota_use(changed);
        }
    }

    /// An inode of this group's own slots counts as remote, too, while a transaction creates or deletes it.
    pub(crate) fn is_remote(&self, inode: InodeId) -> bool {
        self.inodes.get(&inode).is_none()
    }

    pub(super) fn remote_contents_of(&self, inode: InodeId) -> Amount {
        self.remote_contents.get(&inode).copied().unwrap_or_default()
    }

    /// The directories with names of a remote inode, and the number of names.
    pub(crate) fn remote_names_of(&self, inode: InodeId) -> impl Iterator<Item = (InodeId, u32)> {
        let all = self.remote_names.iter_from(&(inode, InodeId::default()));
        all.map_while(move |((of, directory), count)| (*of == inode).then_some((*directory, *count)))
    }

    pub(super) fn count_remote_name(&mut self, directory: InodeId, inode: InodeId, sign: i32) {
        let count = self.remote_names.remove(&(inode, directory)).unwrap_or(0).saturating_add_signed(sign);
        if count > 0 {
            self.remote_names.insert((inode, directory), count);
        } else if self.remote_names_of(inode).next().is_none() {
            self.remote_contents.remove(&inode);
        }
    }

    /// Does nothing unless the inode is remote and has a name here.
    pub(crate) fn set_remote_contents(&mut self, inode: InodeId, contents: Amount) {
        let gain = contents + -self.remote_contents_of(inode);
        for (directory, count) in
            Vec::from_iter(self.remote_names_of(inode).take_while(|_| gain != Amount::default()))
        {
            self.remote_contents.insert(inode, contents);
            add_to(&mut self.unpropagated, directory, gain.times(count));
            let quota = self.nearest_quota(directory);
            self.charge(vec![(quota, gain.times(count))]);
        }
    }

    /// The directory of each name that an inode has here.
    pub(crate) fn directories_naming(&self, inode: InodeId) -> impl Iterator<Item = InodeId> {
        let names = self.names_of(inode).chain(self.remote_names_of(inode));
        names.flat_map(|(directory, count)| std::iter::repeat_n(directory, count as usize))
    }

    /// Inserts or removes the record of an inode that may have names here.
    pub(crate) fn keeping_names<T>(&mut self, inode: InodeId, change: impl FnOnce(&mut Self) -> T) -> T {
        if self.is_scratch {
            return change(self);
        }
        let names = Vec::from_iter(self.directories_naming(inode));
        names.iter().for_each(|directory| self.subtract_name(*directory, inode));
        let result = change(self);
        names.iter().for_each(|directory| self.count_name(*directory, inode));
        if !names.is_empty() {
            self.rebuild_quota_use();
        }
        result
    }
}

/// The first `count` different inodes.
fn distinct(mut inodes: impl Iterator<Item = InodeId>, count: usize) -> BTreeSet<InodeId> {
    let mut found = BTreeSet::new();
    while found.len() < count
        && let Some(inode) = inodes.next()
    {
        found.insert(inode);
    }
    found
}
