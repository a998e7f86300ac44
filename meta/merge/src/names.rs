//! M2: the latest claim gets the plain name. M7: equal directories that were created concurrently are united.

use crate::claims::{Claim, ClaimId, Entry};
use crate::directories::Directory;
use crate::moves::claim_of;
use crate::pass::Pass;
use crate::table::Table;
use crate::{Result, malformed};
use mooseng_core::id::{IdKind, InodeId, RegionId};
use mooseng_core::namespace::{NAME_BYTES_MAX, Name};
use mooseng_core::plant;
use mooseng_volume::Place;
use std::collections::{BTreeMap, BTreeSet};

const MARK: &str = ".conflict-";
/// Max length of an extension, with its dot.
const EXTENSION_BYTES_MAX: usize = 16;
/// Max continuation bytes of one character in UTF-8.
const CONTINUATION_BYTES_MAX: usize = 3;

/// The claims to one name in the directories of one union.
struct Contest<'a> {
    host: InodeId,
    union: &'a BTreeSet<InodeId>,
    /// The standing claims that can displace others, oldest first.
    rivals: Vec<Claim>,
    /// The conflict names given so far. Two can be equal if a region has the name of a removed one.
    given: BTreeSet<Name>,
}

impl Pass<'_> {
    pub(crate) fn decide_names(&mut self) -> Result<()> {
        while let Some(directory) = self.pending.unions.pop_first() {
            let claim = claim_of(self.records(), directory)?;
            self.pending.names.extend(claim.map(|claim| claim.place));
        }
        while let Some(place) = self.pending.names.pop_first() {
            self.decide_name(place.directory, &place.name)?;
            if marks(&place.name).next().is_some() {
                let union = self.union_of(place.directory)?;
                for plain in self.plain_names(Table::Claims, &union, &place.name)? {
                    self.decide_name(place.directory, &plain)?;
                }
            }
        }
        Ok(())
    }

    /// The directories that the tree shows as one with this one. None if it is not present.
    pub(crate) fn union_of(&self, id: InodeId) -> Result<BTreeSet<InodeId>> {
        let directory = self.directory(id)?;
        match directory.host {
            Some(host) if host == id => Ok(directory.hosted),
            Some(host) => Ok(self.directory(host)?.hosted),
            None => Ok(BTreeSet::new()),
        }
    }

    fn decide_name(&mut self, directory: InodeId, name: &Name) -> Result<()> {
        // A directory that gets a host later has all its names decided then.
        let Directory { host: Some(host), hosted, .. } = self.directory(directory)? else { return Ok(()) };
        let union = if host == directory { hosted } else { self.directory(host)?.hosted };
        let mut claims = self.claims_in(Table::Claims, &union, name)?;
        claims.sort_by_key(|claim| claim.id.added);
        let rivals = claims.iter().filter(|claim| !claim.is_copy).cloned().collect();
        let mut contest = Contest { host, union: &union, rivals, given: BTreeSet::new() };
        self.note_reused_name(&contest.rivals)?;

        let mut files = BTreeMap::<(InodeId, bool), Vec<Claim>>::new();
        let mut directories = Vec::new();
        for claim in claims {
            if claim.id.inode.kind() == IdKind::Directory {
                directories.push(claim);
            } else {
                files.entry((claim.id.inode, self.is_displaced(&contest, &claim)?)).or_default().push(claim);
            }
        }
        for ((_, is_displaced), group) in files {
            self.show_entry(&mut contest, group, is_displaced)?;
        }
        for group in self.unite(directories)? {
            let Some(latest) = group.last() else { continue };
            let is_displaced = self.is_displaced(&contest, latest)?;
            self.host_union(&group)?;
            self.show_entry(&mut contest, group, is_displaced)?;
        }
        Ok(())
    }

    fn is_displaced(&self, contest: &Contest<'_>, claim: &Claim) -> Result<bool> {
        let id = &claim.id;
        let has_lost = claim.is_copy || !claim.displaced_in.is_disjoint(contest.union);
        if has_lost || contest.rivals.iter().rev().any(|rival| rival.displaces(id)) {
            return Ok(true);
        }
        for &directory in contest.union {
            if !self.known_at_ends(directory, &id.place.name)?.has(id.added.id()) {
                continue;
            }
            for ended in self.scan::<Claim>(Table::EndedClaims.of(directory).name(&id.place.name)) {
                let ended = ended?;
                if ended.id.added <= id.added {
                    break;
                }
                if ended.displaces(id) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Groups the claims of directories. Claims are in stamp order, before and after.
    fn unite(&self, claims: Vec<Claim>) -> Result<Vec<Vec<Claim>>> {
        let mut groups = Vec::<Vec<(Claim, Directory)>>::new();
        for claim in claims {
            let new = self.directory(claim.id.inode)?;
            let may_unite = plant!("directories-never-united", new.created.dot == claim.id.added, false);
            let found = groups.iter().position(|group| {
                group.iter().all(|(other, old)| {
                    old.created.dot == other.id.added
                        && old.first_permissions == new.first_permissions
                        && !new.created.knew(old.created.dot)
                })
            });
            match found {
                Some(index) if may_unite => groups[index].push((claim, new)),
                _ => groups.push(vec![(claim, new)]),
            }
        }
        Ok(groups.into_iter().map(|group| group.into_iter().map(|(claim, _)| claim).collect()).collect())
    }

    fn host_union(&mut self, group: &[Claim]) -> Result<()> {
        let mut open: Vec<InodeId> = group.iter().map(|claim| claim.id.inode).collect();
        let host = open.first().copied();
        let mut visited = BTreeSet::new();
        while let Some(id) = open.pop() {
            let directory = self.directory(id)?;
            if directory.emptied.is_none() && visited.insert(id) {
                open.extend(directory.absorbed);
                self.set_host(id, host)?;
            }
        }
        Ok(())
    }

    /// Moves a directory to another union. Its names are decided again in both.
    pub(crate) fn set_host(&mut self, id: InodeId, host: Option<InodeId>) -> Result<()> {
        let Directory { host: before, is_remembered, .. } = self.directory(id)?;
        if before == host {
            return Ok(());
        }
        self.note_altered(id, before)?;
        for other in before.into_iter().chain(host).filter(|other| *other != id) {
            self.pending.permissions.insert(other);
            if is_remembered {
                // A forgotten claim in this directory has an effect on some name of that union.
                for united in self.directory(other)?.hosted {
                    self.begin_sweep(Table::Claims, united, united)?;
                }
            }
        }
        let mut affected = self.union_of(id)?;
        if affected.len() > 1 {
            let parted = Some(self.event.dot);
            for &other in &affected {
                self.alter_directory(other, |directory| directory.parted = directory.parted.max(parted))?;
            }
        }
        affected.remove(&id);
        self.alter_directory(id, |directory| directory.host = host)?;
        if let Some(before) = before {
            self.alter_directory(before, |directory| directory.hosted.retain(|other| *other != id))?;
        }
        if let Some(host) = host {
            self.alter_directory(host, |directory| directory.hosted.extend([id]))?;
            affected.insert(id);
        }
        let is_united = affected.iter().any(|other| *other != id) || self.union_of(id)?.len() > 1;
        for directory in affected {
            self.begin_sweep(Table::Claims, id, directory)?;
            if is_united {
                self.begin_sweep(Table::KnownAtEnds, id, directory)?;
            }
        }
        Ok(())
    }

    /// Shows claims as one entry: links of one file, or united directories.
    fn show_entry(&mut self, contest: &mut Contest<'_>, group: Vec<Claim>, is_displaced: bool) -> Result<()> {
        let Some((oldest, latest)) = group.first().zip(group.last()) else { return Ok(()) };
        let mut name = oldest.id.place.name.clone();
        let mut is_taken = is_displaced;
        let mut attempt = 0;
        while is_taken {
            name = self.conflict_name(&oldest.id, attempt)?;
            attempt += 1;
            is_taken = !contest.given.insert(name.clone());
            is_taken |= latest
                .blocked
                .iter()
                .any(|place| place.name == name && contest.union.contains(&place.directory));
            for table in [Table::Claims, Table::EndedClaims] {
                is_taken |=
                    self.claims_in(table, contest.union, &name)?.iter().any(|other| other.blocks(&latest.id));
            }
        }
        let entry = Entry { place: Place { directory: contest.host, name }, inode: oldest.id.inode };
        group.into_iter().try_for_each(|claim| self.show(claim, &entry))
    }

    fn conflict_name(&self, claim: &ClaimId, attempt: u64) -> Result<Name> {
        let (plain, extension) = match claim.inode.kind() {
            IdKind::File => split_extension(&claim.place.name),
            IdKind::Directory => (claim.place.name.as_bytes(), ""),
        };
        let number = if attempt == 0 { String::new() } else { format!(".{attempt}") };
        let mut suffix = self.suffix(claim.inode) + number.as_str() + extension;
        if plain.len() + suffix.len() + CONTINUATION_BYTES_MAX >= NAME_BYTES_MAX {
            // Two long names of one file may be equal once they are cut. Their tags differ.
            suffix = self.suffix(claim.tag) + number.as_str() + extension;
        }
        let limit = plain.len().min(NAME_BYTES_MAX.saturating_sub(suffix.len()));
        let is_boundary = |length: &usize| plain.get(*length).is_none_or(|byte| byte & 0xc0 != 0x80);
        let length =
            (limit.saturating_sub(CONTINUATION_BYTES_MAX)..=limit).rfind(is_boundary).unwrap_or(limit);
        Name::new([&plain[..length], suffix.as_bytes()].concat())
            .map_err(|_| malformed("the name of a region"))
    }

    fn suffix(&self, id: InodeId) -> String {
        match RegionId::new(id.region()).and_then(|region| self.context.region_names.get(&region)) {
            Some(region) => format!("{MARK}{region}-{}", id.counter()),
            None => format!("{MARK}{}-{}", id.region(), id.counter()),
        }
    }

    /// False if `name` cannot be a conflict name of the claim. A directory may be named after its host.
    pub(crate) fn may_be_named(&self, claim: &ClaimId, name: &Name) -> bool {
        let has_suffix =
            |id: InodeId| marks(name).any(|at| name.as_bytes()[at..].starts_with(self.suffix(id).as_bytes()));
        claim.inode.kind() == IdKind::Directory || has_suffix(claim.inode) || has_suffix(claim.tag)
    }

    /// The names of which `name` may be a conflict name.
    pub(crate) fn plain_names(
        &self,
        table: Table,
        union: &BTreeSet<InodeId>,
        name: &Name,
    ) -> Result<BTreeSet<Name>> {
        let mut found = BTreeSet::new();
        let (_, extension) = split_extension(name);
        for at in marks(name) {
            let stem = &name.as_bytes()[..at];
            found.extend(Name::new([stem, extension.as_bytes()].concat()).ok());
            if name.as_bytes().len() + CONTINUATION_BYTES_MAX >= NAME_BYTES_MAX {
                for directory in union {
                    let claims = self.all::<Claim>(table.of(*directory).bytes(stem))?;
                    found.extend(claims.into_iter().map(|claim| claim.id.place.name));
                }
            }
        }
        Ok(found)
    }
}

/// Splits `report.docx` before its dot. An extension has a letter and no hyphen, so no suffix looks like one.
fn split_extension(name: &Name) -> (&[u8], &str) {
    let bytes = name.as_bytes();
    if let Some(at @ 1..) = bytes.iter().rposition(|byte| *byte == b'.')
        && bytes.len() - at <= EXTENSION_BYTES_MAX
        && bytes[at + 1..].iter().all(u8::is_ascii_alphanumeric)
        && bytes[at + 1..].iter().any(u8::is_ascii_alphabetic)
        && let Ok(extension) = str::from_utf8(&bytes[at..])
    {
        return (&bytes[..at], extension);
    }
    (bytes, "")
}

/// The offsets at which the suffix of a conflict name may begin.
fn marks(name: &Name) -> impl Iterator<Item = usize> {
    let bytes = name.as_bytes();
    (1..bytes.len()).filter(move |at| bytes[*at..].starts_with(MARK.as_bytes()))
}
