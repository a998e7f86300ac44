//! Turns the steps of a local operation into effects, which name links by their tags and versions by their bases.

use crate::attributes::{is_permissions, register_of};
use crate::claims::{ClaimId, Entry};
use crate::links::Link;
use crate::pass::Pass;
use crate::table::Table;
use crate::{Context, Result, malformed, require};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_volume::{Attribute, Effect, Node, Place, TreeEdit, Version, VolumeError, VolumeStore};

/// The tree shows the steps already. New tags come from the store's counter. The caller must `record` the change.
pub fn describe(
    store: &mut dyn VolumeStore,
    context: &Context<'_>,
    steps: &[TreeEdit],
) -> Result<Vec<Effect>> {
    let mut description = Description { pass: Pass::new(store, context)?, steps, effects: Vec::new() };
    for step in steps {
        description.add_step(step)?;
    }
    if context.keeps_history {
        for step in steps {
            description.add_access(step)?;
        }
    }
    Ok(description.effects)
}

struct Description<'a> {
    pass: Pass<'a>,
    steps: &'a [TreeEdit],
    effects: Vec<Effect>,
}

impl Description<'_> {
    fn add_step(&mut self, step: &TreeEdit) -> Result<()> {
        match step {
            TreeEdit::Create { inode, node } => {
                self.effects.push(Effect::Create { inode: *inode, node: node.clone() })
            }
            TreeEdit::Unlink { inode, place } if inode.kind() == IdKind::File => {
                self.unlink(*inode, place)?
            }
            TreeEdit::Unlink { .. } => {}
            TreeEdit::Link { inode, place } if inode.kind() == IdKind::File => self.link(*inode, place)?,
            TreeEdit::Link { inode, place } => self.move_directory(*inode, place)?,
            TreeEdit::RemoveDirectory { directory, node } => self.remove_directory(*directory, node)?,
            TreeEdit::Write(write) => {
                let place = self.place_of(write.file)?;
                let base = self.version_of(write.file);
                self.effects.push(Effect::Write { write: write.clone(), base, place });
            }
            TreeEdit::Set { inode, value, before } => self.set(*inode, value, before.clone()),
            TreeEdit::Undo { .. } | TreeEdit::Fork { .. } | TreeEdit::Alias { .. } => {
                return Err(malformed("only a merge takes this step"));
            }
        }
        Ok(())
    }

    /// Any version with history may have lost a conflict of which this region has not heard.
    fn add_access(&mut self, step: &TreeEdit) -> Result<()> {
        let is_unstable = |file: InodeId| crate::needs_version(self.pass.records(), self.version_of(file));
        let (file, permissions, place) = match step {
            TreeEdit::Write(write) => {
                let node = self.pass.edited_node(write.file)?;
                (write.file, node.attributes.into_iter().find(is_permissions), None)
            }
            TreeEdit::Set { inode, value, .. } if is_permissions(value) && is_unstable(*inode) => {
                (*inode, Some(value.clone()), None)
            }
            TreeEdit::Unlink { inode, .. } if is_unstable(*inode) => (*inode, None, self.place_of(*inode)?),
            _ => return Ok(()),
        };
        if permissions.is_some() || place.is_some() {
            self.effects.push(Effect::Access { file, version: self.version_of(file), permissions, place });
        }
        Ok(())
    }

    /// One place that a file has after the operation.
    fn place_of(&self, file: InodeId) -> Result<Option<Place>> {
        if let Some(target) = self.target_of(file) {
            return Ok(Some(target));
        }
        for link in self.pass.scan::<Link>(Table::Links.of(file)) {
            let id = link?.id;
            let removes =
                |effect: &Effect| matches!(effect, Effect::RemoveLink { tag, .. } if *tag == id.tag);
            if !self.effects.iter().any(removes) {
                return Ok(Some(id.place));
            }
        }
        Ok(None)
    }

    fn unlink(&mut self, file: InodeId, place: &Place) -> Result<()> {
        let links = self.claims_behind(&Entry { place: place.clone(), inode: file })?;
        require(!links.is_empty(), "an unknown link")?;
        let deletes = self.target_of(file).is_none();
        let is_last = deletes && self.pass.scan::<Link>(Table::Links.of(file)).nth(links.len()).is_none();
        let version = self.version_of(file);
        for ClaimId { place, tag, .. } in links {
            self.effects.push(Effect::RemoveLink { file, tag, place, is_last, deletes, version });
        }
        Ok(())
    }

    /// In the order of their tags, as the replay takes them.
    fn claims_behind(&self, entry: &Entry) -> Result<Vec<ClaimId>> {
        let union = self.pass.union_of(entry.place.directory)?;
        let mut names = self.pass.plain_names(Table::Claims, &union, &entry.place.name)?;
        names.insert(entry.place.name.clone());
        let mut found: Vec<ClaimId> = Vec::new();
        for name in names {
            let claims = self.pass.claims_in(Table::Claims, &union, &name)?;
            found.extend(
                claims.into_iter().filter(|claim| claim.shown.as_ref() == Some(entry)).map(|claim| claim.id),
            );
        }
        found.sort_by_key(|claim| claim.tag);
        Ok(found)
    }

    fn link(&mut self, file: InodeId, place: &Place) -> Result<()> {
        let has_had_name = self.pass.find_file(file)?.is_some_and(|record| record.has_had_name(file));
        let is_first = !has_had_name && self.target_of(file).as_ref() == Some(place);
        let tag = if is_first { Some(file) } else { self.pass.store.allocate() };
        let tag =
            tag.ok_or_else(|| VolumeError::Refused("the volume has no inode numbers left".to_owned()))?;
        self.effects.push(Effect::AddLink { file, tag, place: place.clone() });
        Ok(())
    }

    fn move_directory(&mut self, moved: InodeId, target: &Place) -> Result<()> {
        let source = self.source_of(moved);
        self.effects.push(Effect::MoveDirectory { directory: moved, source, target: target.clone() });
        let hosted = self.pass.find_directory(moved)?.unwrap_or_default().hosted;
        let others = hosted.into_iter().filter(|other| *other != moved);
        self.effects.extend(others.map(|directory| Effect::Unite { directory, into: moved }));
        Ok(())
    }

    fn remove_directory(&mut self, removed: InodeId, node: &Node) -> Result<()> {
        let place = self.source_of(removed).ok_or_else(|| malformed("a removed directory had no place"))?;
        for directory in self.pass.union_of(removed)? {
            self.effects.push(Effect::RemoveDirectory { directory, place: place.clone() });
        }
        // The tree has lost it, and it may come back. Every other member takes the attributes from its own tree.
        self.pass.put(&Table::RemovedNodes.of(removed), node);
        self.pass.save_summary();
        Ok(())
    }

    /// A change assigns each register once, because all its assignments have the same marker.
    fn set(&mut self, target: InodeId, new: &Attribute, before: Option<Box<Attribute>>) {
        for effect in &mut self.effects {
            if let Effect::Set { inode, value, .. } = effect
                && *inode == target
                && register_of(value) == register_of(new)
            {
                *value = new.clone();
                return;
            }
        }
        self.effects.push(Effect::Set { inode: target, value: new.clone(), before });
    }

    fn version_of(&self, file: InodeId) -> Version {
        let written = self.effects.iter().rev().find_map(|effect| match effect {
            Effect::Write { write, .. } if write.file == file => Some(write.version),
            _ => None,
        });
        written.unwrap_or_else(|| crate::version(self.pass.records(), file))
    }

    fn source_of(&self, id: InodeId) -> Option<Place> {
        self.steps.iter().find_map(|step| match step {
            TreeEdit::Unlink { inode, place } if *inode == id => Some(place.clone()),
            _ => None,
        })
    }

    fn target_of(&self, id: InodeId) -> Option<Place> {
        self.steps.iter().find_map(|step| match step {
            TreeEdit::Link { inode, place } if *inode == id => Some(place.clone()),
            _ => None,
        })
    }
}
