//! Reads the sources and the target, and decides what to copy and to remove. Changes nothing.

use super::flags::Reminder;
use super::moves::Move;
use super::place::Place;
use super::temporary::{self, UNFINISHED_MODE, is_temporary};
use super::{Copier, Entry, Files, Found, Task, unless};
use crate::mount::FsError;
use mooseng_core::codec::Field;
use mooseng_core::history::{REMOVED_XATTR_PREFIX, TRASH_GAPS_XATTR, TrashGaps, View, name_stem, older_name};
use mooseng_core::namespace::{NAME_BYTES_MAX, Name, Refusal, XattrName};
use mooseng_core::plant;
use mooseng_core::probe;
use mooseng_core::time::WallTime;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

/// A directory of the target. A plan lists them by depth.
pub(super) struct Folder<N> {
    /// An index into the plan.
    pub(super) parent: usize,
    pub(super) path: Vec<Name>,
    pub(super) origin: Origin<N>,
    /// Set once it exists.
    pub(super) target: OnceLock<Arc<Place<N>>>,
    pub(super) is_new: bool,
    /// The run creates or changes it.
    pub(super) changes: bool,
    pub(super) work: Work<N>,
}

/// Where the entries of a directory come from.
pub(super) struct Origin<N> {
    /// The first that has a name decides.
    pub(super) sources: Vec<Arc<Place<N>>>,
    /// A restore reads the trash of this directory before the sources, and goes on in its subdirectories.
    pub(super) live: Option<Arc<Place<N>>>,
}

pub(super) struct Work<N> {
    /// All but directories, by their names in the target.
    pub(super) leaves: Vec<(Name, SourceFile<N>)>,
    pub(super) obsolete: Vec<Name>,
    /// The files that stay, by the numbers of the source files that they may stand for.
    pub(super) present: Vec<(u64, Name)>,
    pub(super) moves: Vec<Move>,
    /// Those of earlier runs.
    pub(super) reminders: Vec<Reminder>,
    pub(super) children: Vec<Folder<N>>,
}

pub(super) struct SourceFile<N> {
    /// Its directory or, without a name, the file itself.
    pub(super) place: Arc<Place<N>>,
    pub(super) name: Option<Name>,
    pub(super) number: u64,
}

/// What an origin has under one name: a file, or else a directory.
pub(super) struct Offer<N> {
    pub(super) file: Option<SourceFile<N>>,
    pub(super) origin: Origin<N>,
}

pub(super) type Offers<N> = BTreeMap<Name, Offer<N>>;

impl<N> Offer<N> {
    pub(super) fn new() -> Self {
        Self { file: None, origin: Origin { sources: Vec::new(), live: None } }
    }
}

impl<N> Origin<N> {
    /// The directory whose attributes a copy gets.
    pub(super) fn model(&self) -> Option<&Arc<Place<N>>> {
        self.live.as_ref().or(self.sources.first())
    }
}

impl<N> Work<N> {
    fn new() -> Self {
        Self {
            leaves: Vec::new(),
            obsolete: Vec::new(),
            present: Vec::new(),
            moves: Vec::new(),
            reminders: Vec::new(),
            children: Vec::new(),
        }
    }
}

impl<N> Folder<N> {
    pub(super) fn top(origin: Origin<N>, target: Arc<Place<N>>) -> Self {
        Self::new(Vec::new(), origin, Some(target))
    }

    pub(super) fn child(&self, name: Name, origin: Origin<N>, target: Option<Arc<Place<N>>>) -> Self {
        Self::new(self.path.iter().cloned().chain([name]).collect(), origin, target)
    }

    fn new(path: Vec<Name>, origin: Origin<N>, target: Option<Arc<Place<N>>>) -> Self {
        let is_new = target.is_none();
        let target = target.map(OnceLock::from).unwrap_or_default();
        Self { parent: 0, path, origin, target, is_new, changes: false, work: Work::new() }
    }

    pub(super) fn differs(&self) -> bool {
        let both = self.origin.model().zip(self.target.get());
        both.is_some_and(|(model, target)| !model.status.is_unchanged(&target.status))
    }
}

fn add_work<N>(plan: &mut Vec<Folder<N>>, index: usize, mut work: Work<N>) {
    plan.extend(
        std::mem::take(&mut work.children).into_iter().map(|child| Folder { parent: index, ..child }),
    );
    plan[index].work = work;
}

/// A missing directory that only leads to others, such as the first `way` levels, is made only for their sake.
fn mark_changes<N>(plan: &mut [Folder<N>], task: Task, way: usize) {
    for index in (0..plan.len()).rev() {
        let folder = &mut plan[index];
        folder.changes |= !folder.work.leaves.is_empty() || !folder.work.obsolete.is_empty();
        folder.changes |= !folder.work.moves.is_empty();
        folder.changes |= folder.is_new && !folder.origin.sources.is_empty() && folder.path.len() >= way;
        folder.changes |= task == Task::Rollback && folder.differs();
        if folder.is_new && folder.changes {
            let parent = folder.parent;
            plan[parent].changes = true;
        }
    }
}

/// Whether the trash may have cut this name. It appends `@TIME` to some names, and cuts them to the max length.
fn is_shortened(name: &Name) -> bool {
    name.as_bytes().len() == NAME_BYTES_MAX && older_name(name.as_bytes()).is_some()
}

/// Leaves the newest file of each name in the listing of a trash.
fn newest(entries: Vec<Entry>) -> Vec<Entry> {
    let plain = entries.iter().filter(|entry| older_name(entry.name.as_bytes()).is_none());
    let mut names = BTreeSet::from_iter(plain.map(|entry| name_stem(entry.name.as_bytes()).to_vec()));
    let keep = |entry: Entry| match older_name(entry.name.as_bytes()) {
        Some((stem, _)) if names.contains(stem) => None,
        // Such a name is listed only with a second time, but a lookup finds it. The newest comes first.
        Some((stem, _))
            if older_name(stem).is_some() && plant!("restore-garbles-names-with-a-time", true, false) =>
        {
            names.insert(stem.to_vec());
            Some(Entry { name: Name::new(stem.to_vec()).ok()?, ..entry })
        }
        _ => Some(entry),
    };
    entries.into_iter().filter_map(keep).collect()
}

impl<F: Files> Copier<'_, F> {
    /// Completes a plan from the folder `next` on. It follows only `way`, and covers all below its end.
    pub(super) async fn plan(
        &self,
        mut plan: Vec<Folder<F::Node>>,
        mut next: usize,
        way: &[Name],
    ) -> Vec<Folder<F::Node>> {
        while next < plan.len() {
            let level =
                self.all(plan[next..].iter().map(|folder| self.scan(folder, way.get(folder.path.len()))));
            let level = level.await;
            for work in level {
                add_work(&mut plan, next, work.unwrap_or_else(Work::new));
                next += 1;
            }
        }
        mark_changes(&mut plan, self.task, way.len());
        plan
    }

    /// Plans a copy under another name. Only a restore may add to an existing directory.
    pub(super) async fn plan_as(
        &self,
        offer: Offer<F::Node>,
        parent: Found<F::Node>,
        name: Name,
    ) -> Vec<Folder<F::Node>> {
        let top = Folder::top(Offer::new().origin, Place::top(parent));
        let work = self.compare(&top, Offers::from([(name.clone(), offer)]), Some(&name)).await;
        let Some(mut work) = self.check(&[], Some(&name), work) else { return Vec::new() };
        work.children.retain(|child| child.is_new || matches!(self.task, Task::Restore { .. }));
        if work.leaves.is_empty() && work.children.is_empty() && work.reminders.is_empty() {
            self.fail(&[], Some(&name), true, Refusal::Exists.into());
        }
        let mut plan = vec![top];
        add_work(&mut plan, 0, work);
        self.plan(plan, 1, &[]).await
    }

    pub(super) async fn offer_at(
        &self,
        origin: Origin<F::Node>,
        path: &[Name],
    ) -> Result<Option<Offer<F::Node>>, FsError> {
        let mut offer = Offer { file: None, origin };
        for name in path {
            let Some(next) = self.gather(&[], &offer.origin, Some(name)).await?.remove(name) else {
                return Ok(None);
            };
            offer = next;
        }
        Ok(Some(offer))
    }

    async fn scan(&self, folder: &Folder<F::Node>, only: Option<&Name>) -> Option<Work<F::Node>> {
        if self.has_stopped() {
            return None;
        }
        let offers = self.gather(&folder.path, &folder.origin, only).await;
        // A restore passes the directories of other users, in whose trash it would see nothing.
        if matches!(offers, Err(FsError::Refused(Refusal::AccessDenied))) && folder.origin.sources.is_empty()
        {
            return None;
        }
        let offers = self.check(&folder.path, None, offers)?;
        let work = self.compare(folder, offers, only).await;
        self.check(&folder.path, None, work)
    }

    async fn entries(&self, directory: &Found<F::Node>, only: Option<&Name>) -> Result<Vec<Entry>, FsError> {
        let is_trash = directory.status.view == View::Trash;
        let Some(name) = only else {
            let entries = self.files.list(&directory.node).await?;
            return Ok(if is_trash { newest(entries) } else { entries });
        };
        match self.files.find(directory, name).await {
            Ok(Found { status, .. }) => Ok(vec![Entry {
                name: name.clone(),
                number: status.inode,
                is_directory: status.is_directory(),
            }]),
            Err(FsError::Refused(Refusal::NotFound)) => Ok(Vec::new()),
            Err(FsError::Refused(Refusal::AccessDenied)) if is_trash => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    async fn gather(
        &self,
        path: &[Name],
        origin: &Origin<F::Node>,
        only: Option<&Name>,
    ) -> Result<Offers<F::Node>, FsError> {
        let mut offers = Offers::new();
        if let Some(live) = &origin.live {
            let directory = self.open(live).await?;
            for Entry { name, is_directory, .. } in self.entries(&directory, only).await? {
                if !is_directory || is_temporary(&name) {
                    continue;
                }
                let found = self.files.find(&directory, &name).await;
                if let Some(found) = self.check(path, Some(&name), found) {
                    let origin =
                        Origin { sources: Vec::new(), live: Some(self.place(live, Some(&name), found)) };
                    offers.insert(name, Offer { file: None, origin });
                }
            }
            let trash = self.files.trash(&directory).await;
            let is_closed_ancestor =
                only.is_some() && !offers.is_empty() && matches!(trash, Err(FsError::Refused(_)));
            if !is_closed_ancestor && let Some(trash) = self.check(path, None, trash) {
                self.add_offers(&mut offers, path, &self.place(live, None, trash), only).await?;
            }
        }
        for source in &origin.sources {
            self.add_offers(&mut offers, path, source, only).await?;
        }
        Ok(offers)
    }

    async fn add_offers(
        &self,
        offers: &mut Offers<F::Node>,
        path: &[Name],
        source: &Arc<Place<F::Node>>,
        only: Option<&Name>,
    ) -> Result<(), FsError> {
        let since = if let Task::Restore { since } = self.task { since } else { None };
        let directory = self.open(source).await?;
        for Entry { name, number, is_directory } in self.entries(&directory, only).await? {
            let is_taken = offers.get(&name).is_some_and(|earlier| earlier.file.is_some() || !is_directory);
            if is_taken || is_temporary(&name) && self.task != Task::Rollback || self.has_stopped() {
                continue;
            }
            if since.is_some()
                && self.check(path, Some(&name), self.removed_at(&directory, &name).await) < since
            {
                continue;
            }
            if directory.status.view == View::Trash && only.is_none() && is_shortened(&name) {
                let what = "is restored under this name, because the trash has shortened its own".to_owned();
                self.fail(path, Some(&name), false, FsError::Io { what });
            }
            if is_directory {
                let found = match self.files.find(&directory, &name).await {
                    // A rollback would remove the name that has no offer.
                    Err(error) if self.task == Task::Rollback => return Err(error),
                    found => found,
                };
                let Some(found) = self.check(path, Some(&name), found) else { continue };
                let origin = &mut offers.entry(name.clone()).or_insert_with(Offer::new).origin;
                match self.check_merge(&found, origin).await {
                    Ok(()) => origin.sources.push(self.place(source, Some(&name), found)),
                    Err(error) => self.fail(path, Some(&name), false, error),
                }
                continue;
            }
            let file = SourceFile { place: source.clone(), name: Some(name.clone()), number };
            offers.insert(name, Offer { file: Some(file), ..Offer::new() });
        }
        if directory.status.view == View::Trash && (only.is_none() || offers.is_empty()) {
            let gaps = match self.files.xattr(&directory.node, &XattrName::new(TRASH_GAPS_XATTR)?).await {
                Err(FsError::Refused(_)) => None,
                value => TrashGaps::decode(&value?),
            };
            let Some(TrashGaps { purge_times, hidden_at }) = gaps else { return Ok(()) };
            self.purge_times.lock().push(purge_times);
            if only.is_none() && hidden_at > since {
                self.report().partly_hidden.push(path.to_vec());
            }
        }
        Ok(())
    }

    async fn removed_at(&self, trash: &Found<F::Node>, name: &Name) -> Result<WallTime, FsError> {
        let asked = XattrName::new([REMOVED_XATTR_PREFIX.as_bytes(), &name_stem(name.as_bytes())].concat())?;
        let value = unless(Refusal::NoAttribute, self.files.xattr(&trash.node, &asked).await)?;
        let time = value.and_then(|value| WallTime::from_bytes(&value).ok());
        Ok(time.or(older_name(name.as_bytes()).map(|(_, time)| time)).ok_or(Refusal::NotFound)?)
    }

    /// Fails if the files of a removed directory may not enter the newer one of its name.
    async fn check_merge(&self, removed: &Found<F::Node>, origin: &Origin<F::Node>) -> Result<(), FsError> {
        let Some(newer) = origin.model() else { return Ok(()) };
        // Another user may have taken the name, to get the files that the directory has hidden.
        if ![removed.status.uid, self.files.user()].contains(&newer.status.uid) {
            return Err(Refusal::Exists.into());
        }
        let newer = self.open(newer).await?;
        if self.admits_more(&newer, removed).await? {
            let what = "admits other users than the removed directory did; run `chmod 700` on it or move it away, and repeat the command";
            return Err(FsError::Io { what: what.to_owned() });
        }
        Ok(())
    }

    async fn compare(
        &self,
        folder: &Folder<F::Node>,
        mut offers: Offers<F::Node>,
        only: Option<&Name>,
    ) -> Result<Work<F::Node>, FsError> {
        let mut work = Work::new();
        if let Some(target) = folder.target.get() {
            let directory = self.open(target).await?;
            let mut recent = None;
            let mut entries = self.entries(&directory, only).await?;
            if self.task == Task::Rollback {
                entries = self.plan_moves(folder, &directory, entries, &mut offers, &mut work).await?;
            } else {
                work.reminders = self.find_reminders(&directory, &entries, only.is_none()).await?;
            }
            for entry in entries {
                let name = entry.name;
                if self.task != Task::Rollback && !entry.is_directory {
                    let removed = offers.remove(&name).and_then(|offer| offer.file);
                    work.present.extend(removed.map(|file| (file.number, name.clone())));
                    work.present.push((entry.number, name));
                    continue;
                }
                let Some(offer) = offers.remove(&name) else {
                    work.obsolete.extend((self.task == Task::Rollback).then_some(name));
                    continue;
                };
                let found = self.files.find(&directory, &name).await;
                let Some(found) = self.check(&folder.path, Some(&name), found) else { continue };
                if self.task == Task::Rollback && found.status.volume != target.status.volume {
                    // A snapshot shows a volume as empty.
                } else if found.status.is_directory() && offer.file.is_none() {
                    let place = self.place(target, Some(&name), found);
                    work.children.push(folder.child(name, offer.origin, Some(place)));
                } else if self.task == Task::Rollback {
                    if let Some(file) = &offer.file
                        && !found.status.is_directory()
                    {
                        let old = self.open_source(file, &mut recent).await?;
                        if self.may_stay(&old, &found).await? {
                            work.present.push((file.number, name));
                            continue;
                        }
                    } else {
                        work.obsolete.push(name.clone());
                    }
                    offers.insert(name, offer);
                }
            }
            if self.task != Task::Rollback && !offers.is_empty() {
                work.obsolete = self.leftovers(&directory, &offers).await?;
            }
        }
        for (name, offer) in offers {
            match offer.file {
                Some(file) => work.leaves.push((name, file)),
                None => work.children.push(folder.child(name, offer.origin, None)),
            }
        }
        Ok(work)
    }

    /// The unfinished copies that earlier runs have made of these names.
    async fn leftovers(
        &self,
        directory: &Found<F::Node>,
        missing: &Offers<F::Node>,
    ) -> Result<Vec<Name>, FsError> {
        let user = self.files.user();
        let mut owners = BTreeMap::new();
        for (name, offer) in missing {
            owners.insert(temporary::purpose(user, name), offer.origin.model().map(|model| model.status.uid));
        }
        let mut leftovers = Vec::new();
        let entries = match self.files.list(&directory.node).await {
            Err(FsError::Refused(Refusal::AccessDenied | Refusal::NotPermitted)) => Vec::new(),
            entries => entries?,
        };
        for entry in entries {
            let Some(owner) = temporary::purpose_of(&entry.name).and_then(|purpose| owners.get(&purpose))
            else {
                continue;
            };
            let status = self.files.find(directory, &entry.name).await?.status;
            // A user may give this name to a tree that only root can remove.
            let is_unfinished = status.mode & 0o1777 == UNFINISHED_MODE || Some(status.uid) == *owner;
            if user != 0 || !status.is_directory() || is_unfinished {
                probe!("the copier finds an unfinished copy");
                leftovers.push(entry.name);
            }
        }
        Ok(leftovers)
    }
}
