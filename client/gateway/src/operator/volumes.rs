//! Creates, joins and removes this region's member of a volume.

use super::{Operator, STEP_MAX, line, no_such_region};
use crate::gateway::random_id;
use crate::view::View;
use mooseng_core::class::FileClass;
use mooseng_core::id::{InodeId, RegionId, VolumeId};
use mooseng_core::level::Level;
use mooseng_core::namespace::{Answer, Name, Op, Query, Refusal};
use mooseng_volume::{
    FederationCommand, FederationRequest, FederationTable, LocalLimits, MemberCommand, MemberId,
    MemberStatus, Mode, NewMember, Order, Peer, Phase, Settings, TableEdit, VolumeCommand, VolumeEntry,
    VolumeError, VolumeKey, VolumeQuery, VolumeReply, VolumeRequest,
};
use std::collections::BTreeSet;
use std::time::Duration;

const STILL_DELETING: &str = "the files are still being deleted; run this command again";
const FAILOVER_AFTER_MS: u64 = 400;
/// How long a new entry of the table may take to arrive in this region.
const ARRIVAL_MAX: Duration = Duration::from_secs(10);

/// Where a volume's root has its name, and what is there now.
struct Site {
    path: String,
    parent: InodeId,
    name: Name,
    occupant: Option<InodeId>,
    /// Of the parent.
    class: FileClass,
}

impl Site {
    fn explain(&self, refusal: Refusal) -> String {
        let remedy = match refusal {
            Refusal::QuotaExceeded => "raise it, and run this command again",
            _ => "if the volume was moved, move it back",
        };
        format!("{}: {refusal}; {remedy}", self.path)
    }

    fn require_free(&self, volume: Option<VolumeId>) -> Result<(), String> {
        if self.occupant.is_some() && self.occupant != volume.map(VolumeId::root) {
            return Err(format!("{}: exists; a volume begins empty, so move that away first", self.path));
        }
        Ok(())
    }
}

fn normalized(path: &str) -> String {
    format!("/{}", Vec::from_iter(path.split('/').filter(|name| !name.is_empty())).join("/"))
}

fn entry_at(table: &FederationTable, path: &str) -> Option<(VolumeId, VolumeEntry)> {
    let path = normalized(path);
    table.volumes.iter().find(|(_, entry)| entry.path == path).map(|(id, entry)| (*id, entry.clone()))
}

fn unknown(path: &str) -> String {
    format!("{path}: is no volume; see `mooseng volume ls`")
}

fn invited(view: &View, names: &[String]) -> Result<BTreeSet<RegionId>, String> {
    let mut regions = BTreeSet::from([view.region()]);
    if names.is_empty() {
        regions.extend(view.peers().map(|(region, _)| region));
    }
    for name in names.iter().filter(|name| *name != view.name(view.region())) {
        regions.insert(view.peer_named(name).ok_or_else(|| no_such_region(name))?);
    }
    Ok(regions)
}

impl Operator {
    /// The volume that has this path in the table.
    pub async fn find(&self, path: &str) -> Result<VolumeId, String> {
        let view = self.view().await?;
        entry_at(view.table().map_err(line)?, path).map(|(id, _)| id).ok_or_else(|| unknown(path))
    }

    /// Creates a volume, and invites these regions to it; all, if the list is empty.
    pub async fn create_volume(
        &self,
        path: &str,
        mode: Mode,
        regions: &[String],
        limits: LocalLimits,
    ) -> Result<VolumeId, String> {
        if limits.cache_bytes_max.is_some() {
            return Err("the first member of a volume cannot be a cache".to_owned());
        }
        let view = self.view().await?;
        let mut existing = entry_at(view.table().map_err(line)?, path);
        let regions = invited(&view, regions)?;
        let site = self.site(path).await?;
        site.require_free(existing.as_ref().map(|(id, _)| *id))?;
        // The entry names the other regions only once the first member exists. So no second one becomes the first.
        let alone = BTreeSet::from([view.region()]);
        if existing.is_none() {
            let nonce = self.random_id();
            let entry = VolumeEntry { nonce, path: site.path.clone(), mode, regions: alone.clone() };
            existing = entry_at(&self.edit(TableEdit::PutVolume(entry)).await?, path);
        }
        let (id, mut entry) = existing.ok_or_else(|| unknown(path))?;
        let is_unfinished = entry.regions == alone;
        if entry.mode != mode || (!is_unfinished && site.occupant.is_none()) {
            return Err(format!(
                "{path}: is a volume already; see `mooseng volume ls` and `mooseng volume join`"
            ));
        }
        if is_unfinished {
            entry.regions = regions;
            let new = self.new_member(&view, id, &entry, limits);
            let status = self.add_member(NewMember { is_first: true, class: site.class, ..new }).await?;
            self.attach(id, &site).await?;
            self.edit(TableEdit::PutVolume(VolumeEntry { regions: status.settings.invited, ..entry }))
                .await?;
        }
        Ok(id)
    }

    /// Waits until the table invites this region.
    async fn invitation(&self, path: &str, limits: LocalLimits) -> Result<(NewMember, Site), String> {
        let end = self.now() + ARRIVAL_MAX;
        let new = loop {
            let view = self.view().await?;
            let why = match entry_at(view.table().map_err(line)?, path) {
                Some((id, entry)) if entry.regions.contains(&view.region()) => {
                    break self.new_member(&view, id, &entry, limits);
                }
                Some(_) => format!(
                    "{path}: this region is not invited; run `mooseng volume set --invite` in a member"
                ),
                None => unknown(path),
            };
            self.pause(end, &why).await?;
        };
        let site = self.site(path).await?;
        site.require_free(Some(new.volume.id))?;
        Ok((new, site))
    }

    /// The volume that [`Self::join_volume`] would load. `None` if this region has a member already.
    pub async fn unjoined_volume(&self, path: &str, limits: LocalLimits) -> Result<Option<VolumeId>, String> {
        let (new, _) = self.invitation(path, limits).await?;
        Ok(self.status(new.volume.id).await?.is_none().then_some(new.volume.id))
    }

    /// Accepts an invitation, or undoes an unfinished removal. Returns when the volume is complete here.
    pub async fn join_volume(&self, path: &str, limits: LocalLimits) -> Result<VolumeId, String> {
        let (new, site) = self.invitation(path, limits).await?;
        let id = new.volume.id;
        let status = self.add_member(NewMember { class: site.class, ..new }).await?;
        if status.progress.phase == Phase::Leaving {
            self.order(&Order::Stay(id), STEP_MAX).await?;
        }
        self.wait_for_resync(id, path).await?;
        self.attach(id, &site).await?;
        Ok(id)
    }

    /// Waits for as long as the resync advances.
    async fn wait_for_resync(&self, volume: VolumeId, path: &str) -> Result<(), String> {
        let mut last = None;
        let mut end = self.now();
        loop {
            let VolumeReply::Work(work) =
                self.call(volume, VolumeRequest::Watch { token: 0, wait_ms: 0 }).await?
            else {
                return Err(unknown(path));
            };
            match &work.status.progress.phase {
                Phase::Active => return Ok(()),
                Phase::Joining | Phase::Loading { .. } | Phase::Filling => {}
                _ => return Err(format!("{path}: merges nothing here; see `mooseng volume ls`")),
            }
            if last.replace(work.token) != Some(work.token) {
                end = self.now() + 2 * STEP_MAX;
            }
            self.pause(
                end,
                "no member sends the volume; check `mooseng region ls`, and run this command again",
            )
            .await?;
        }
    }

    /// Leaves the volume, and deletes this region's copy. With the last member, the volume ends.
    pub async fn remove_volume(&self, volume: VolumeId) -> Result<(), String> {
        let view = self.federate(FederationRequest::CheckNoSnapshot(volume)).await?;
        let region = view.region();
        let mut is_alone = false;
        if let Some(status) = self.status(volume).await? {
            is_alone = status.progress.phase == Phase::Active
                && status.members.values().all(|peer| peer.region == region);
            if status.progress.phase != Phase::Dropped && !is_alone {
                self.order(&Order::RemoveMember { volume, region, is_forced: false }, 2 * STEP_MAX).await?;
            }
            let entry = view.table().map_err(line)?.volumes.get(&volume);
            let path = entry.map_or_else(|| format!("/volume-{}", volume.get()), |entry| entry.path.clone());
            let command = VolumeCommand::Member(MemberCommand::SetPhase(Phase::Dropped));
            self.call(volume, VolumeRequest::Command(command)).await?;
            self.detach(volume, &path).await?;
        }
        let view = self.view().await?;
        let accepted = view.federation.accepted.iter().find(|key| key.id == volume).copied();
        if let Some(key) = accepted {
            self.command(FederationCommand::Accept { volume: key, is_accepted: false }).await?;
        }
        let Some(mut entry) = view.table().map_err(line)?.volumes.get(&volume).cloned() else {
            return Ok(());
        };
        let key = VolumeKey { id: volume, nonce: entry.nonce };
        if accepted.is_none_or(|accepted| accepted == key) && entry.regions.remove(&region) {
            let is_last = is_alone || entry.regions.is_empty();
            self.edit(if is_last { TableEdit::RemoveVolume(key) } else { TableEdit::PutVolume(entry) })
                .await?;
        }
        Ok(())
    }

    /// Removing the name removes the member. A join that has not ended has left it without one.
    async fn detach(&self, volume: VolumeId, path: &str) -> Result<(), String> {
        let site = self.site(path).await?;
        site.require_free(Some(volume))?;
        let end = self.now() + 10 * STEP_MAX;
        match self.try_attach(volume, &site).await? {
            // A member without a name also goes by itself.
            Err(Refusal::QuotaExceeded | Refusal::Stale) => {
                while self.status(volume).await?.is_some() {
                    self.pause(end, STILL_DELETING).await?;
                }
                return Ok(());
            }
            attached => attached.map_err(|refusal| site.explain(refusal))?,
        }
        let op = Op::Rmdir { parent: site.parent, name: site.name };
        loop {
            match self.session.mutate(&op).await.map_err(line)?.outcome {
                Ok(_) | Err(Refusal::NotFound) => return Ok(()),
                Err(Refusal::NotEmpty | Refusal::VolumeRoot) => {
                    self.pause(end, STILL_DELETING).await?;
                }
                Err(refusal) => return Err(format!("{path}: {refusal}")),
            }
        }
    }

    fn random_id(&self) -> u64 {
        random_id(&mut self.rng.lock())
    }

    fn new_member(&self, view: &View, id: VolumeId, entry: &VolumeEntry, limits: LocalLimits) -> NewMember {
        let region = view.region();
        NewMember {
            volume: VolumeKey { id, nonce: entry.nonce },
            mode: entry.mode,
            id: MemberId(self.random_id()),
            peer: Peer {
                region,
                region_name: view.name(region).to_owned(),
                is_cache: limits.cache_bytes_max.is_some(),
            },
            settings: Settings {
                invited: entry.regions.clone(),
                backlog_bytes_max: self.backlog_bytes_max,
                failover_after_ms: FAILOVER_AFTER_MS,
                level: Level::OLDEST,
            },
            limits,
            class: FileClass::default(),
            is_first: false,
        }
    }

    async fn add_member(&self, new: NewMember) -> Result<MemberStatus, String> {
        let key = new.volume;
        self.command(FederationCommand::Accept { volume: key, is_accepted: true }).await?;
        if self.status(key.id).await?.is_none() {
            // One may have been taken during the removal of an earlier volume. The new root has the same inode.
            self.federate(FederationRequest::CheckNoSnapshot(key.id)).await?;
            self.call(key.id, VolumeRequest::Command(VolumeCommand::Create(Box::new(new)))).await?;
        }
        let status = self.status(key.id).await?.filter(|status| status.progress.volume == key);
        status.ok_or_else(|| {
            "an older volume has this number here; remove it with `mooseng volume rm`".to_owned()
        })
    }

    async fn attach(&self, volume: VolumeId, site: &Site) -> Result<(), String> {
        self.try_attach(volume, site).await?.map_err(|refusal| site.explain(refusal))
    }

    async fn try_attach(&self, volume: VolumeId, site: &Site) -> Result<Result<(), Refusal>, String> {
        if site.occupant == Some(volume.root()) {
            return Ok(Ok(()));
        }
        let outcome = self.session.attach_volume(volume, site.parent, &site.name).await.map_err(line)?;
        Ok(outcome.map(drop))
    }

    async fn site(&self, path: &str) -> Result<Site, String> {
        let path = normalized(path);
        let names: Result<Vec<Name>, Refusal> =
            path[1..].split('/').map(|name| Name::new(name.to_owned())).collect();
        let mut names = names.unwrap_or_default();
        let name = names.pop().ok_or_else(|| format!("{path}: must name a new directory, like /shared"))?;
        let mut parent = InodeId::ROOT;
        for name in names {
            let found = self.lookup(&path, parent, name).await?;
            parent = found.ok_or_else(|| format!("{path}: its parent does not exist; create that first"))?;
            if parent.volume().is_some() {
                return Err(format!("{path}: is inside another volume"));
            }
        }
        let occupant = self.lookup(&path, parent, name.clone()).await?;
        match self.session.query(&Query::GetAttr { inode: parent }).await.map_err(line)?.outcome {
            Ok(Answer::Attr(attr)) => Ok(Site { path, parent, name, occupant, class: attr.class }),
            _ => Err(format!("{path}: its parent does not exist; create that first")),
        }
    }

    async fn lookup(&self, path: &str, parent: InodeId, name: Name) -> Result<Option<InodeId>, String> {
        match self.session.query(&Query::Lookup { parent, name }).await.map_err(line)?.outcome {
            Ok(Answer::Attr(attr)) => Ok(Some(attr.inode)),
            Ok(Answer::Elsewhere { inode, .. }) => Ok(Some(inode)),
            Ok(_) | Err(Refusal::NotFound) => Ok(None),
            Err(refusal) => Err(format!("{path}: {refusal}")),
        }
    }

    async fn status(&self, volume: VolumeId) -> Result<Option<MemberStatus>, String> {
        let request = VolumeRequest::Query(VolumeQuery::Status);
        match self.session.call_volume(volume, &request).await.map_err(line)? {
            VolumeReply::Status(status) => Ok(Some(*status)),
            VolumeReply::Failed(VolumeError::Unknown) => Ok(None),
            VolumeReply::Failed(error) => Err(line(error)),
            _ => Err(line(crate::failure::Failure::unexpected())),
        }
    }

    async fn call(&self, volume: VolumeId, request: VolumeRequest) -> Result<VolumeReply, String> {
        let end = self.now() + STEP_MAX;
        loop {
            match self.session.call_volume(volume, &request).await.map_err(line)? {
                VolumeReply::Failed(error @ VolumeError::Busy) => self.pause(end, &line(error)).await?,
                VolumeReply::Failed(error) => return Err(line(error)),
                reply => return Ok(reply),
            }
        }
    }
}
