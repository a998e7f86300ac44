//! Checks what a restart needs: the identity, the journal, the snapshots and `master.key`. The server heals a damaged
//! journal or snapshot by writing a new snapshot from memory, which also frees the journal's old segments.

use crate::disk;
use crate::groups::Leaders;
use crate::hosts::HostsService;
use futures::channel::oneshot;
use mooseng_core::env::{sleep, timeout};
use mooseng_core::event::Event;
use mooseng_core::id::GroupId;
use mooseng_core::sync::Mutex;
use mooseng_core::{limit, plant, probe};
use mooseng_meta_raft::handle::Input;
use mooseng_net::proto::admin::ScrubReply;
use mooseng_storage::{Identity, Journal, Role, SnapshotReader};
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

const SCRUB_PAUSE: Duration = Duration::from_secs(6 * 3_600);
/// Between checks of the master key, and of damage that is not healed yet.
const CHECK_PAUSE: Duration = Duration::from_secs(10);
/// How long a scrub waits for the healing, and how often it looks.
const HEALING_MAX: Duration = Duration::from_secs(30);
const HEALING_PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Identity,
    Journal,
    Snapshot(GroupId),
    MasterKey,
}

impl Fault {
    fn name(self) -> String {
        match self {
            Self::Identity => "the file `identity` is damaged".to_owned(),
            Self::Journal => "the journal is damaged".to_owned(),
            Self::Snapshot(group) => format!("the snapshot of group {} is damaged", group.0),
            Self::MasterKey => "master.key is missing or lacks the key in use".to_owned(),
        }
    }

    fn heals_by_itself(self) -> bool {
        matches!(self, Self::Journal | Self::Snapshot(_))
    }

    fn warning(self) -> String {
        let remedy = match self {
            Self::MasterKey => {
                "write it again with `mooseng cluster fsck --verify`, or copy it from another metadata host"
            }
            Self::Identity => "check its disk, and replace the host with `mooseng host replace`",
            _ => "the server tries to write it again; check its disk and its free space",
        };
        format!("{}, so a restart would fail; {remedy}", self.name())
    }
}

pub(crate) struct Scrubber {
    pub(crate) leaders: Arc<Leaders>,
    hosts: HostsService,
    journal: OnceLock<Journal>,
    /// Found, and not healed yet.
    faults: Mutex<BTreeSet<Fault>>,
    turn: futures::lock::Mutex<()>,
}

pub(crate) async fn run(scrubber: Arc<Scrubber>, journal: Journal) {
    let _ = scrubber.journal.set(journal);
    // The start has just read everything.
    let mut due = scrubber.now() + limit!(SCRUB_PAUSE, CHECK_PAUSE);
    loop {
        sleep(&scrubber.env, CHECK_PAUSE).await;
        let _turn = scrubber.turn.lock().await;
        if scrubber.now() >= due {
            scrubber.check_all().await;
            due = scrubber.now() + limit!(SCRUB_PAUSE, CHECK_PAUSE);
        } else {
            scrubber.check_again().await;
            scrubber.check(Fault::MasterKey).await;
        }
    }
}

impl Scrubber {
    pub(crate) fn new(hosts: HostsService) -> Self {
        let (journal, faults, turn) = Default::default();
        Self { leaders: hosts.leaders.clone(), hosts, journal, faults, turn }
    }

    pub(crate) fn warnings(&self) -> Vec<String> {
        self.faults.lock().iter().map(|fault| fault.warning()).collect()
    }

    /// Checks everything now, and waits for the healing. Only this writes the master key again.
    pub(crate) async fn scrub(self: &Arc<Self>) -> ScrubReply {
        let (scrubber, (sender, reply)) = (self.clone(), oneshot::channel());
        self.env.spawn("scrub", async move {
            let _turn = scrubber.turn.lock().await;
            scrubber.check_all().await;
            let found = scrubber.faults.lock().clone();
            if found.contains(&Fault::MasterKey) {
                scrubber.hosts.save_master_keys_again().await;
                scrubber.check(Fault::MasterKey).await;
            }
            let healing = async {
                while scrubber.faults.lock().iter().any(|fault| fault.heals_by_itself()) {
                    sleep(&scrubber.env, HEALING_PAUSE).await;
                    scrubber.check_again().await;
                }
            };
            let _ = timeout(&scrubber.env, HEALING_MAX, healing).await;
            let healed = found.difference(&scrubber.faults.lock()).map(|fault| fault.name()).collect();
            let _ = sender.send(ScrubReply { healed, faults: scrubber.warnings() });
        });
        reply.await.unwrap_or_default()
    }

    async fn check_all(&self) {
        let snapshots = self.replicas.groups().into_iter().map(Fault::Snapshot);
        for fault in
            Vec::from_iter([Fault::Identity, Fault::Journal, Fault::MasterKey].into_iter().chain(snapshots))
        {
            self.check(fault).await;
        }
    }

    async fn check_again(&self) {
        let faults = self.faults.lock().clone();
        for fault in faults {
            self.check(fault).await;
        }
    }

    async fn check(&self, fault: Fault) {
        let is_present = match fault {
            Fault::Identity => Identity::read(&self.env, "", Role::Metadata).await.is_err(),
            Fault::Journal | Fault::Snapshot(_) if plant!("scrub-trusts-the-metadata", false, true) => false,
            Fault::Journal => self.is_journal_damaged().await,
            Fault::Snapshot(group) => self.is_snapshot_damaged(group).await,
            Fault::MasterKey => self.is_master_key_missing().await,
        };
        if is_present && self.faults.lock().insert(fault) {
            self.env.note(Event::Note(fault.warning()));
        } else if !is_present && self.faults.lock().remove(&fault) {
            probe!("damage to the metadata on disk is healed");
            self.env.note(Event::Note(format!("healed: {}", fault.name())));
        }
    }

    async fn is_journal_damaged(&self) -> bool {
        let Some(journal) = self.journal.get() else { return false };
        if !journal.has_damage() && journal.verify(&self.env).await {
            return false;
        }
        // Any request makes an idle group look at what it pins.
        for handle in self.replicas.groups().into_iter().filter_map(|group| self.replicas.serving(group).ok())
        {
            let _ = handle.view_despite_load().await;
        }
        true
    }

    async fn is_snapshot_damaged(&self, group: GroupId) -> bool {
        let Ok(handle) = self.replicas.serving(group) else { return false };
        let newest = || async { handle.view_despite_load().await.map_or(0, |view| view.snapshot) };
        let index = newest().await;
        let directory = disk::group_directory(group);
        let read = SnapshotReader::verify(&self.env, &directory, index);
        // A newer one may have replaced it meanwhile.
        if index == 0 || read.await.is_ok() || newest().await != index {
            return false;
        }
        probe!("a scrub finds a damaged snapshot");
        self.replicas.drop_snapshot(group, index);
        handle.notify(Input::SnapshotDamaged { index });
        true
    }

    async fn is_master_key_missing(&self) -> bool {
        let Some(file) = &self.config.master_key_file else { return false };
        let _saving = self.hosts.authority.saving.lock().await;
        let Some(key) = self.master_keys().into_iter().next() else { return false };
        !file.contains(key).await
    }
}
