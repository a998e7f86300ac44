//! An operator who takes snapshots of whatever directories the other workloads have made, and reads the past.

use super::client::{Client, Failure, Scene, Turn, require};
use mooseng_core::env::{Env, sleep};
use mooseng_core::id::InodeId;
use mooseng_core::probe;
use mooseng_core::random::Rng;
use mooseng_sim_oracle::past::INSTANT;
use mooseng_sim_oracle::past::snapshots::Taken;
use mooseng_sim_plan::Disaster;
use rand_chacha::ChaCha8Rng;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const PREFIX: &str = "operator";
const SNAPSHOTS_MAX: usize = 5;
/// How many inodes of a snapshot the client reads in one turn, and in the end. The model reads all from the states.
const TURN_INODES: usize = 3;
const FINAL_INODES: usize = 16;
/// It keeps the reads below the rate of a busy loop.
const READ_PAUSE: Duration = Duration::from_millis(10);

fn stream(env: &Env) -> ChaCha8Rng {
    env.rng("snapshots", env.clock().now().as_nanos())
}

/// Takes turns until the faults heal.
pub(super) async fn work(env: Env, scene: Arc<Scene>) {
    let mut rng = stream(&env);
    let pause_ms_max = *rng.pick(&[300, 1_000]);
    while scene.is_under_faults() {
        sleep(&env, Duration::from_millis(300)).await;
        let Ok(mut client) = Client::reader(&env, &scene).await else { continue };
        while scene.is_under_faults() {
            scene.report(client.take_turn(&mut rng).await);
            sleep(&env, Duration::from_millis(rng.between(1, pause_ms_max))).await;
        }
        scene.report(client.close(Ok(())).await);
    }
    scene.working.fetch_sub(1, Relaxed);
}

/// Reads all snapshots, and compares the oldest with a new one.
pub(super) async fn finish(env: Env, scene: Arc<Scene>) -> Turn {
    let mut client = Client::reader(&env, &scene).await?;
    let result = client.last_turn(&mut stream(&env)).await;
    client.close(result).await
}

pub(super) async fn remove_all(env: Env, scene: Arc<Scene>) -> Turn {
    let mut client = Client::reader(&env, &scene).await?;
    let mut result = Ok(());
    for taken in client.existing() {
        result = result.and(client.remove(&taken.snapshot).await);
    }
    client.close(result).await
}

pub(super) async fn read_survivors(env: Env, scene: Arc<Scene>) -> Turn {
    let mut client = Client::reader(&env, &scene).await?;
    let result = client.read_listed(&mut stream(&env)).await;
    client.close(result).await
}

impl Client {
    fn existing(&self) -> Vec<Taken> {
        self.past().snapshots.existing().cloned().collect()
    }

    /// A directory with many names is more likely. The directory of a name is sure to exist at its leader.
    fn draw_root(&self, rng: &mut impl Rng) -> InodeId {
        let past = self.past();
        let mut roots = match rng.below(8) {
            0 => Vec::new(),
            1..4 => past.snapshots.existing().map(|taken| taken.snapshot.root).collect(),
            _ => {
                let parents =
                    past.states.all().flat_map(|state| state.namespace.names().map(|(parent, ..)| parent));
                parents.filter(|parent| *parent != InodeId::ROOT).collect()
            }
        };
        roots.push(InodeId::ROOT);
        *rng.pick(&roots)
    }

    async fn take_turn(&mut self, rng: &mut ChaCha8Rng) -> Turn {
        let mut own = self.existing();
        own.retain(|taken| taken.snapshot.name.as_bytes().starts_with(PREFIX.as_bytes()));
        if own.is_empty() || (own.len() < SNAPSHOTS_MAX && rng.chance(450_000)) {
            let root = self.draw_root(rng);
            return self.take(PREFIX, root).await.map(drop);
        }
        rng.shuffle(&mut own);
        let taken = &own[0];
        match rng.below(8) {
            0..3 => self.remove(&taken.snapshot).await?,
            3 => {
                if let Some(other) = own[1..].iter().find(|other| other.snapshot.root == taken.snapshot.root)
                {
                    return self.check_diff(taken, other).await;
                }
            }
            _ => self.read_trash(rng).await?,
        }
        self.read_some(taken, TURN_INODES, rng).await
    }

    async fn last_turn(&mut self, rng: &mut ChaCha8Rng) -> Turn {
        self.read_trash(rng).await?;
        self.read_listed(rng).await?;
        let is_live = |taken: &Taken| {
            let root = taken.snapshot.root;
            self.past().states.owner(root).is_some_and(|state| state.attr(root).is_some())
        };
        let oldest = self.existing().into_iter().find(is_live);
        let newest =
            self.take(PREFIX, oldest.as_ref().map_or(InodeId::ROOT, |taken| taken.snapshot.root)).await?;
        self.check_diff(oldest.as_ref().unwrap_or(&newest), &newest).await
    }

    async fn read_trash(&self, rng: &mut ChaCha8Rng) -> Turn {
        let mut removals = self.past().removals.kept.clone();
        removals.retain(|removal| self.past().removals.files.contains_key(&removal.inode));
        if removals.is_empty() { Ok(()) } else { self.check_removal(rng.pick(&removals)).await }
    }

    async fn read_some(&self, taken: &Taken, count: usize, rng: &mut ChaCha8Rng) -> Turn {
        let mut inodes = Vec::from_iter(taken.image.nodes.keys().copied());
        rng.shuffle(&mut inodes);
        for inode in inodes.into_iter().take(count) {
            self.check_inode(taken, inode).await?;
            sleep(&self.env, READ_PAUSE).await;
        }
        Ok(())
    }

    /// A restore brings back the snapshots of its backup or archive. A recovery may drop any, but changes none.
    async fn read_listed(&mut self, rng: &mut ChaCha8Rng) -> Turn {
        let has_one_history = self.scene.monitor.record.has_one_history();
        let is_recovered = self.scene.workloads.disaster == Disaster::LostQuorum;
        let archived = mooseng_sim_machine::lock(&self.scene.monitor.record.restored_root).clone();
        let required: Vec<_> = match (has_one_history, is_recovered, archived) {
            (true, ..) => self.existing().into_iter().map(|taken| taken.snapshot).collect(),
            (false, true, _) => Vec::new(),
            (false, false, Some(root)) => root.snapshots.catalog().all().collect(),
            (false, false, None) => {
                self.past().snapshots.in_newest_backup().map(|taken| taken.snapshot.clone()).collect()
            }
        };
        let listed =
            Vec::from_iter(self.snapshots.list(None).await?.into_iter().map(|listed| listed.snapshot));
        for snapshot in required {
            require(INSTANT, listed.contains(&snapshot), || format!("{snapshot:?} is not among {listed:?}"))?;
        }
        for snapshot in listed {
            // The model ends at a recovery.
            let taken = self.past().snapshots.find(&snapshot).cloned();
            let Some(taken) = taken else { continue };
            if !has_one_history {
                probe!("a snapshot outlives its metadata servers");
            }
            match self.read_some(&taken, if has_one_history { FINAL_INODES } else { usize::MAX }, rng).await {
                // An older copy of the catalog has it, but another group has begun to sweep it.
                Err(Failure::Call(_)) if is_recovered && !taken.exists() => {}
                result => result?,
            }
        }
        Ok(())
    }
}
