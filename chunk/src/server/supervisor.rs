//! Opens and closes the disks of a [`DiskList`], each in a task of its own. It never formats one.
//!
//! ```text
//!   listed ──> Opening ──> Open ──> Failed ──> Opening, three times a day
//!                 └── not mounted, or in use ──> Failed, until it is there
//! ```

use super::disk_machine::{DiskMachine, Halted};
use super::disks::{DiskPhase, Disks};
use super::{AttachedDisk, ChunkServerConfig, ChunkShared, DiskList, DiskSource, identity};
use crate::reopening::Reopenings;
use futures::future::{BoxFuture, pending};
use futures::{FutureExt, select_biased};
use mooseng_core::env::{Env, sleep, timeout};
use mooseng_core::event::Event;
use mooseng_core::id::ServerId;
use mooseng_core::time::Instant;
use mooseng_net::process::DISKS_MAX;
use mooseng_net::proto::cluster::DiskState;
use mooseng_storage::Identity;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The pause between two looks at the list, or for a missing disk.
const POLL_PAUSE: Duration = Duration::from_millis(500);
/// A disk that takes longer to show its identity hangs.
const ATTACH_MAX: Duration = Duration::from_secs(10);
const SCAN_POLL_PAUSE: Duration = Duration::from_millis(50);
/// How the store ends its reason for a halt.
const SERVER_STOPS: &str = ", so this server stops";

/// Starts to open the listed disks, and later those that are added.
pub(super) fn start(disks: Arc<Disks>, list: DiskList) {
    add_new(&disks, &list);
    disks.env.clone().spawn("add disks", async move {
        loop {
            sleep(&disks.env, POLL_PAUSE).await;
            add_new(&disks, &list);
        }
    });
}

fn add_new(disks: &Arc<Disks>, list: &DiskList) {
    for server in list.numbers() {
        if disks.state(server).is_none() && disks.count.load(Ordering::Relaxed) < DISKS_MAX {
            disks.set(server, DiskPhase::Opening { percent: 0 });
            let supervisor = DiskSupervisor { disks: disks.clone(), list: list.clone(), server };
            disks.env.spawn("disk", supervisor.run());
        }
    }
}

struct DiskSupervisor {
    disks: Arc<Disks>,
    list: DiskList,
    server: ServerId,
}

/// An attached disk with the right identity.
struct VerifiedDisk {
    env: Env,
    config: ChunkServerConfig,
    identity: Identity,
    halted: Halted,
    detached: BoxFuture<'static, String>,
}

impl DiskSupervisor {
    async fn run(self) {
        let clock = self.disks.env.clock();
        let mut reopenings = Reopenings::default();
        while let Some(source) = self.list.get(self.server) {
            let retry_at = match self.report_stall(self.attach(&*source)).await {
                Ok(disk) => {
                    self.fail(self.serve(disk).await);
                    reopenings.on_failure(clock.now())
                }
                Err(why) => {
                    self.fail(why);
                    clock.now() + POLL_PAUSE
                }
            };
            if self.is_replaced_before(retry_at).await {
                reopenings = Reopenings::default();
            }
        }
        self.disks.remove(self.server);
    }

    async fn report_stall<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        if let Ok(result) = timeout(&self.disks.env, ATTACH_MAX, work.as_mut()).await {
            return result;
        }
        self.disks.set(self.server, DiskPhase::Stalled);
        self.disks.env.note(Event::Note(format!("disk {}: has not answered for 10 s", self.server.0)));
        work.await
    }

    async fn attach(&self, source: &dyn DiskSource) -> Result<VerifiedDisk, String> {
        let AttachedDisk { disk, path, file_system, is_spinning, store, mut detached } =
            source.attach().await?;
        let common = self.disks.config.clone();
        let mut config =
            ChunkServerConfig { server: self.server, disk: file_system, is_spinning, store, ..common };
        config.process.data_path = path;
        let (env, halted) = DiskMachine::start(&self.disks.env, self.server, disk);
        let found = select_biased! {
            why = detached.as_mut().fuse() => Err(why),
            found = identity::load(&env, &config).fuse() => found.map_err(|error| error.0),
        };
        let identity = found?.ok_or("has no store; mount the disk")?;
        Ok(VerifiedDisk { env, config, identity, halted, detached })
    }

    /// Returns why the disk no longer serves.
    async fn serve(&self, disk: VerifiedDisk) -> String {
        let VerifiedDisk { env, config, identity, halted, detached } = disk;
        let open = async {
            while !self.disks.begin_scan(self.server) {
                sleep(&env, SCAN_POLL_PAUSE).await;
            }
            match ChunkShared::open(&self.disks, env.clone(), config, identity, Some(halted.clone())).await {
                Ok(disk) => {
                    disk.log_ready();
                    self.disks.set(self.server, DiskPhase::Open(disk));
                }
                Err(error) => return error.0,
            }
            pending().await
        };
        let why = select_biased! {
            why = halted.clone() => why.unwrap_or_default().replace(SERVER_STOPS, ""),
            why = detached.fuse() => why,
            why = open.fuse() => why,
            () = self.until_removed().fuse() => "is no longer listed".to_owned(),
        };
        env.halt(why.clone());
        why
    }

    /// A hung disk stays, because its process must get no permit to restart.
    async fn until_removed(&self) {
        while self.list.get(self.server).is_some()
            || self.disks.state(self.server) == Some(DiskState::Stalled)
        {
            sleep(&self.disks.env, POLL_PAUSE).await;
        }
    }

    fn fail(&self, why: String) {
        let earlier = self.disks.set(self.server, DiskPhase::Failed(why.clone()));
        if !matches!(earlier, Some(DiskPhase::Failed(same)) if same == why) {
            self.disks.env.note(Event::Note(format!("disk {} is closed: {why}", self.server.0)));
        }
    }

    /// Waits until `end`. Returns true at once if the disk is removed from the list, or listed anew.
    async fn is_replaced_before(&self, end: Instant) -> bool {
        let Some(source) = self.list.get(self.server) else { return true };
        while self.disks.env.clock().now() < end {
            sleep(&self.disks.env, POLL_PAUSE).await;
            if self.list.get(self.server).is_none_or(|listed| !Arc::ptr_eq(&listed, &source)) {
                return true;
            }
        }
        false
    }
}
