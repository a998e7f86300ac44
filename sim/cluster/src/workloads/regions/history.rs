//! Each region's operator takes snapshots in its volumes, and reads them and the trash. Some stay through the disaster.

use super::past::{REGIONAL_PAST, RemovedFile};
use super::region::Region;
use super::users::ROOT;
use super::{Judged, Regions, Volume, WAIT_MAX, eventually};
use crate::ClusterRun;
use mooseng_client::Session;
use mooseng_client::mount::{FsError, Mount};
use mooseng_core::env::{Env, sleep, timeout};
use mooseng_core::history::{Snapshot, View};
use mooseng_core::id::{InodeId, VolumeId};
use mooseng_core::namespace::{Access, FileKind, Query, Refusal};
use mooseng_core::probe;
use mooseng_core::random::{self, Rng};
use mooseng_core::time::Instant;
use mooseng_core::visits::uncounted;
use mooseng_meta_state::State;
use mooseng_meta_state::query::query;
use mooseng_meta_state::undo::is_undo_file;
use mooseng_net::history::{SnapshotClient, SnapshotError, SnapshotRoot};
use mooseng_net::hosts::LeaderRoute;
use mooseng_sim_machine::Simulated;
use mooseng_sim_oracle::past::image::Image;
use mooseng_sim_oracle::past::origins::Origins;
use mooseng_sim_regions::model::is_directory;
use mooseng_sim_regions::name;
use mooseng_volume::{MemberCommand, Phase, VolumeCommand, VolumeError, VolumeReply, VolumeRequest};
use std::sync::Arc;
use std::time::Duration;

const KEPT_MAX: usize = 3;
/// Under faults, the operator gives up a call after this time.
const CALL_MAX: Duration = Duration::from_secs(2);

/// Half of the regions take snapshots, so the others merge their changes without any.
fn takes_snapshots(region: &Region) -> bool {
    random::once(region.plan.seed, "regional snapshots", 0, region.site.0.into()).is_multiple_of(2)
}

pub(super) fn snapshot_client(region: &Region, env: &Env) -> SnapshotClient {
    SnapshotClient::new(LeaderRoute::new(
        env,
        region.session.servers.clone(),
        region.session.channel,
        WAIT_MAX / 2,
    ))
}

pub(super) async fn take(region: Arc<Region>, env: Env, root: InodeId) -> Result<Snapshot, SnapshotError> {
    let name = name(&region.observer.next_number().to_string());
    snapshot_client(&region, &env).create(&SnapshotRoot::of(root), &name).await
}

/// A repair from another region changes the extents, so the bytes are compared with the model instead.
fn without_extents(mut image: Image) -> Image {
    for node in image.nodes.values_mut() {
        node.extents.clear();
        node.attr.replacements = 0;
    }
    image
}

/// Its errors are those of calls. It reports wrong results itself.
struct Reader<'a> {
    region: &'a Region,
    mount: Mount,
}

impl Reader<'_> {
    async fn snapshot(&self, snapshot: &Snapshot) -> Result<(), FsError> {
        let view = View::Snapshot(snapshot.number);
        let mount = &self.mount;
        let ask = |query: Query| async move { mount.query_view(ROOT, view, &query).await };
        let found = without_extents(Image::read(snapshot.root, ask).await?);
        let Some(volume) = snapshot.root.volume() else { return self.border(view, &found).await };
        let instant =
            self.region.observer.past(self.region.site, |past| past.instants[&snapshot.number].clone());
        let expected = uncounted(|| Image::of(snapshot.root, |asked| query(&instant, ROOT, asked)))
            .expect("the root existed");
        if let Err(what) = without_extents(expected).compare(&found, &Origins::default()) {
            self.region.fail(REGIONAL_PAST, &format!("in {view:?}, {what}"));
            return Ok(());
        }
        let files = found.nodes.values().filter(|node| node.attr.kind == FileKind::Regular);
        let files = Vec::from_iter(files.map(|node| node.attr.inode));
        let contents = self.region.observer.contents_in(&instant, volume, &files).expect("the model has it");
        for (file, expected) in files.into_iter().zip(contents) {
            if !self.has_bytes(view, file, &expected).await? {
                self.region.fail(REGIONAL_PAST, &format!("in {view:?}, {file:?} differs from the model"));
            }
        }
        probe!("a snapshot in a volume is compared with the model");
        Ok(())
    }

    /// A snapshot outside all volumes has their roots, but nothing in them.
    async fn border(&self, view: View, image: &Image) -> Result<(), FsError> {
        for (root, node) in &image.nodes {
            let Some(volume) = root.volume() else { continue };
            let mut shows_contents = !node.entries.is_empty();
            let files = self.region.observer.shown(self.region.site, volume).unwrap_or_default().files();
            if let Some(&inode) = files.first() {
                shows_contents |= self.mount.query_view(ROOT, view, &Query::GetAttr { inode }).await.is_ok();
            }
            if shows_contents {
                self.region.fail(REGIONAL_PAST, &format!("{view:?} reaches into {volume:?}"));
            }
        }
        Ok(())
    }

    async fn has_bytes(&self, view: View, file: InodeId, expected: &[u8]) -> Result<bool, FsError> {
        let open = self.mount.open_view(ROOT, view, file, Access::READ).await?;
        Ok(open.read(0, expected.len() + 1).await? == expected)
    }

    async fn trash(&self) -> Result<(), FsError> {
        let Region { observer, site, .. } = self.region;
        for (file, RemovedFile { before, attr }) in observer.past(*site, |past| past.removed.clone()) {
            let volume = file.volume().expect("it is in a volume");
            let contents = observer.contents_in(&before, volume, &[file]).expect("the model has it");
            let is_equal = self.has_bytes(View::Trash, file, &contents[0]).await;
            let is_unchanged = observer.state(*site, volume).is_ok_and(|state| {
                state.trash.is_trashed(file) && state.attr(file).is_none_or(|now| now.version == attr.version)
            });
            if is_unchanged {
                probe!("a file in the trash of a volume is compared with the model");
                if !is_equal? {
                    self.region
                        .fail(REGIONAL_PAST, &format!("in the trash, {file:?} differs from the model"));
                }
            }
        }
        Ok(())
    }
}

async fn keep_taking(region: Arc<Region>, env: Env, volumes: Vec<Volume>, end: Instant) {
    let mut rng = env.rng("regional snapshots", 0);
    let Ok(mount) = region.mount(&env).await else { return };
    let reader = Reader { region: &region, mount };
    let mut kept = Vec::new();
    while env.true_time() < end {
        sleep(&env, Duration::from_millis(rng.between(1, 400))).await;
        let volume = rng.pick(&volumes).id;
        let shown = region.observer.shown(region.site, volume).unwrap_or_default();
        let mut roots = vec![InodeId::ROOT, volume.root()];
        roots.extend(shown.tree.values().filter(|inode| is_directory(**inode)));
        let root = if rng.chance(600_000) { volume.root() } else { *rng.pick(&roots) };
        if let Ok(Ok(snapshot)) = timeout(&env, CALL_MAX, take(region.clone(), env.clone(), root)).await {
            kept.push(snapshot);
        }
        rng.shuffle(&mut kept);
        let Some(snapshot) = kept.last().cloned() else { continue };
        if let Ok(Err(FsError::Refused(Refusal::Stale))) =
            timeout(&env, CALL_MAX, reader.snapshot(&snapshot)).await
        {
            region.fail(REGIONAL_PAST, &format!("{snapshot:?} lacks an inode"));
        }
        if kept.len() > KEPT_MAX || rng.chance(200_000) {
            kept.pop();
            snapshot_client(&region, &env).remove_found(&snapshot).await.expect("the faults end");
        }
    }
    // Otherwise its session expires.
    let _ = reader.mount.close().await;
}

async fn read_all(region: Arc<Region>, env: Env, snapshots: Vec<Snapshot>) -> Result<(), FsError> {
    let reader = Reader { region: &region, mount: region.mount(&env).await? };
    for snapshot in &snapshots {
        reader.snapshot(snapshot).await?;
    }
    reader.trash().await?;
    let _ = reader.mount.close().await;
    Ok(())
}

/// The servers must not rely on the check of the operator's program.
async fn require_refused_drop(region: Arc<Region>, env: Env, volume: VolumeId) -> Result<(), String> {
    let session = Session::open(&env, region.session.clone()).await.map_err(|error| error.to_string())?;
    let command = VolumeCommand::Member(MemberCommand::SetPhase(Phase::Dropped));
    let reply = session.call_volume(volume, &VolumeRequest::Command(command)).await;
    let _ = session.close().await;
    match reply {
        Ok(VolumeReply::Failed(VolumeError::Refused(_))) => Ok(()),
        other => Err(format!("the drop of a volume with snapshots gives {other:?}")),
    }
}

fn leftover(state: &State) -> Option<&'static str> {
    let leftovers = [
        ("an undo record", state.undo.all_records().next().is_some()),
        ("an undo file", state.extents().any(|(file, _)| is_undo_file(file))),
        ("a scope that still saves", !state.undo.saving_scopes().is_empty()),
        ("trash", state.trash.total().records > 0),
        ("a hidden file", state.namespace.inodes().iter().any(|(inode, _)| state.is_hidden(*inode))),
    ];
    leftovers.into_iter().find_map(|(what, remains)| remains.then_some(what))
}

impl Regions {
    pub(super) fn start_snapshots(&self, run: &mut ClusterRun<'_>, end: Instant) {
        for region in self.regions.iter().filter(|region| takes_snapshots(region)) {
            let task = keep_taking(region.clone(), run.sim.env(region.client), self.volumes.clone(), end);
            self.spawn(run, region, task);
        }
    }

    /// Takes a snapshot of each volume at rest, which must succeed unless the member is a cache.
    pub(super) fn take_snapshots(&self, run: &mut ClusterRun<'_>) -> Judged {
        for region in self.regions.iter().filter(|region| takes_snapshots(region)) {
            for volume in &self.volumes {
                let is_cache = self.observer.status(region.site, volume.id)?.limits.cache_bytes_max.is_some();
                let taking = take(region.clone(), run.sim.env(region.client), volume.id.root());
                region.finish(run, REGIONAL_PAST, async move {
                    match (taking.await, is_cache) {
                        (Ok(_), false) | (Err(SnapshotError::Refused(..)), true) => Ok(()),
                        (result, _) => Err(format!("a snapshot at rest gives {result:?}")),
                    }
                })?;
            }
        }
        Ok(())
    }

    /// Reads the trash and these snapshots of a region.
    fn read_past(&self, run: &mut ClusterRun<'_>, region: &Arc<Region>, snapshots: Vec<Snapshot>) -> Judged {
        if snapshots.is_empty() && self.observer.past(region.site, |past| past.removed.is_empty()) {
            return Ok(());
        }
        let task = read_all(region.clone(), run.sim.env(region.client), snapshots);
        region.finish(run, REGIONAL_PAST, task)
    }

    /// Reads all of a region's past for the last time, and removes its snapshots.
    pub(super) fn end_past(&self, run: &mut ClusterRun<'_>, region: &Arc<Region>) -> Judged {
        let snapshots = self.observer.snapshots(region.site);
        self.read_past(run, region, snapshots.clone())?;
        self.observer.past(region.site, |past| past.removed.clear());
        for snapshot in snapshots {
            let mut client = snapshot_client(region, &run.sim.env(region.client));
            region.finish(run, REGIONAL_PAST, async move { client.remove_found(&snapshot).await })?;
        }
        Ok(())
    }

    /// `volume rm` must not begin while the volume has a snapshot.
    pub(super) fn free_for_removal(
        &self,
        run: &mut ClusterRun<'_>,
        region: &Arc<Region>,
        volume: VolumeId,
    ) -> Judged {
        if self.observer.snapshots(region.site).iter().any(|snapshot| snapshot.root.volume() == Some(volume))
        {
            if region
                .operate(run, move |operator| async move { operator.remove_volume(volume).await })
                .is_ok()
            {
                return Err((
                    REGIONAL_PAST,
                    format!("{} removes {volume:?}, which has snapshots", region.site),
                ));
            }
            let task = require_refused_drop(region.clone(), run.sim.env(region.client), volume);
            region.finish(run, REGIONAL_PAST, task)?;
        }
        self.end_past(run, region)
    }

    pub(super) fn check_nothing_remains(&self, run: &mut ClusterRun<'_>) -> Judged {
        self.regions.iter().try_for_each(|region| self.end_past(run, region))?;
        run.empty_trash();
        eventually(run, |_| {
            let mut states = self.observer.states().into_iter();
            match states.find_map(|((site, group), state)| Some((site, group, leftover(&state)?))) {
                Some((site, group, what)) => {
                    Err((REGIONAL_PAST, format!("{group} in {site} has {what} at rest")))
                }
                None => Ok(()),
            }
        })?;
        self.observer.check_states()
    }
}
