//! An operator who takes backups and runs `fsck`. Some backups die or hit a full disk.

use super::files::Files;
use super::{Attempt, PROMISE};
use crate::ClusterRun;
use crate::monitor::Monitor;
use crate::roster::Roster;
use bytes::Bytes;
use futures::channel::oneshot;
use futures::future::{pending, select};
use mooseng_core::env::{Env, sleep};
use mooseng_core::id::GroupId;
use mooseng_core::random::Rng;
use mooseng_core::setting::BACKUPS_HELD;
use mooseng_core::sync::Mutex;
use mooseng_core::time::{Instant, WallTime};
use mooseng_core::visits::uncounted;
use mooseng_meta_server::Sources;
use mooseng_meta_server::backup::{self, BackupError, BackupTarget, LeaderClient};
use mooseng_meta_server::fsck::{self, FindingKind, PartFault};
use mooseng_meta_state::backup::regroup::{GroupCopy, Regrouped, Relinked, regroup};
use mooseng_meta_state::{CrossCheck, State, check, union};
use mooseng_net::proto::backup::ImageInfo;
use mooseng_net::rpc::{ChannelConfig, Channels};
use mooseng_sim_machine::lock;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_millis(1_500);
/// The time of restores in memory, in 2033. Faults may set the clocks to any year.
const TRIAL_TIME: WallTime = WallTime(2_000_000_000_000_000_000);

/// The numbers of a group's servers.
type Group = RangeInclusive<u32>;

/// A backup, as read from its file. Its state is from between `began` and `opened`.
#[derive(Clone)]
pub(super) struct Saved {
    info: ImageInfo,
    states: Vec<State>,
    is_published: bool,
    /// The program has reported success.
    is_complete: bool,
    pub(super) began: Instant,
    pub(super) opened: Instant,
}

impl Saved {
    pub(super) fn add_to(&self, sources: &mut Sources) {
        sources.add("backup", &self.info, self.states.clone()).expect("there is one cluster");
    }

    pub(super) fn attempt(&self, files: &Files) -> Attempt {
        let mut sources = Sources::default();
        self.add_to(&mut sources);
        let trees = files.trees_between(self.began, self.opened);
        Attempt { copies: sources.copies, trees, is_one_instant: true }
    }
}

/// Restores the copies of a backup or a restore point in memory.
pub(crate) fn check_one_instant(copies: Vec<GroupCopy>) -> Result<(), String> {
    check_regrouped(&regroup(copies, Some(2), TRIAL_TIME)?, true).map(drop)
}

/// Checks that new groups form one tree. Copies of one instant must not have needed a repair.
pub(super) fn check_regrouped(new: &Regrouped, is_one_instant: bool) -> Result<State, String> {
    if new.missing_slots > 0 {
        return Err(format!("{} slots are lost", new.missing_slots));
    }
    if is_one_instant && new.relinked != Relinked::default() {
        return Err(format!("the groups contradict each other: {:?}", new.relinked));
    }
    new.states.iter().try_for_each(check)?;
    CrossCheck::of_all(&new.states).into_iter().try_for_each(|defect| Err(defect.text))?;
    union(&Vec::from_iter(&new.states))
}

pub(super) struct Operator {
    env: Env,
    monitor: Arc<Monitor>,
    channel: ChannelConfig,
    roster: Roster,
    /// Locked during a backup.
    running: futures::lock::Mutex<()>,
    /// The backups that the cluster may hold, by their log index.
    saved: Mutex<BTreeMap<u64, Saved>>,
}

/// How an attempt ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Success,
    /// It holds no data, and its file is only checked.
    Discarded,
    DiskFull,
    DiesWriting,
    DiesBeforeRename,
    DiesAfterRename,
}

struct Target<'a> {
    operator: &'a Operator,
    fate: Fate,
    /// How long a sync takes. Files change meanwhile.
    delay: Duration,
    death: Option<oneshot::Sender<()>>,
    bytes: Vec<u8>,
    began: Instant,
    opened: Option<Instant>,
    /// Known once the file is written.
    index: u64,
}

impl Target<'_> {
    /// Reads the finished file, and restores it in memory.
    fn read_back(&self) -> Result<Saved, String> {
        let (info, states) = backup::file::read(&self.bytes[..]).map_err(|error| error.to_string())?;
        let opened = self.opened.expect("a file has a header");
        let saved =
            Saved { info, states, is_published: false, is_complete: false, began: self.began, opened };
        let mut sources = Sources::default();
        saved.add_to(&mut sources);
        check_one_instant(sources.copies)?;
        Ok(saved)
    }

    async fn die_if(&mut self, fate: Fate) {
        if self.fate == fate {
            self.death = None;
            pending::<()>().await;
        }
    }
}

impl BackupTarget for Target<'_> {
    async fn append(&mut self, bytes: Bytes) -> Result<(), BackupError> {
        self.opened.get_or_insert(self.operator.monitor.record.now());
        self.die_if(Fate::DiesWriting).await;
        self.bytes.extend_from_slice(&bytes);
        if self.fate == Fate::DiskFull { Err(BackupError("no space".into())) } else { Ok(()) }
    }

    async fn sync(&mut self) -> Result<(), BackupError> {
        sleep(&self.operator.env, self.delay).await;
        match uncounted(|| self.read_back()) {
            Ok(_) if self.fate == Fate::Discarded => {}
            Ok(saved) => {
                self.index = saved.info.index;
                lock(&self.operator.saved).insert(self.index, saved);
            }
            Err(what) => self.operator.monitor.record.fail("restored", PROMISE, what),
        }
        Ok(())
    }

    async fn publish(&mut self) -> Result<(), BackupError> {
        self.die_if(Fate::DiesBeforeRename).await;
        lock(&self.operator.saved).entry(self.index).and_modify(|saved| saved.is_published = true);
        self.die_if(Fate::DiesAfterRename).await;
        Ok(())
    }
}

impl Operator {
    pub(super) fn new(run: &ClusterRun<'_>) -> Self {
        Self {
            env: run.sim.env(run.machines[0]),
            monitor: run.monitor.clone(),
            roster: run.roster.clone(),
            channel: run.servers.session_config(run.plan, 0).channel,
            running: Default::default(),
            saved: Mutex::default(),
        }
    }

    /// Fails if the root group holds a backup that enough complete ones have replaced.
    pub(super) fn states_of_held_backups(&self, root: &State) -> Result<Vec<State>, String> {
        let saved = lock(&self.saved);
        let mut states = Vec::new();
        for (index, _) in root.backups.confirmed() {
            let newer = saved.range(index + 1..).filter(|(_, saved)| saved.is_complete).count() as u64;
            match saved.get(&index) {
                Some(saved) if newer < BACKUPS_HELD => states.extend(saved.states.iter().cloned()),
                _ => return Err(format!("the backup at index {index} is held, with {newer} newer ones")),
            }
        }
        Ok(states)
    }

    fn client(&self, group: Group) -> LeaderClient {
        let channels = Channels::new(self.env.clone(), self.channel);
        LeaderClient::new(&self.env, channels, self.roster.addresses(group), TIMEOUT)
    }

    async fn take_backup(&self, group: Group, fate: Fate, delay: Duration) {
        let ((death, died), began) = (oneshot::channel(), self.monitor.record.now());
        let mut target = Target {
            operator: self,
            fate,
            delay,
            death: Some(death),
            bytes: Vec::new(),
            began,
            opened: None,
            index: 0,
        };
        let attempt = async {
            let hold = fate != Fate::Discarded;
            if backup::take(&mut self.client(group), &mut target, hold).await.is_ok() {
                lock(&self.saved).entry(target.index).and_modify(|saved| saved.is_complete = true);
            }
        };
        select(pin!(attempt), died).await;
    }

    pub(super) async fn take_backups(self: Arc<Self>, group: Group) {
        use Fate::{DiesAfterRename, DiesBeforeRename, DiesWriting, DiskFull, Success};
        let (_running, mut rng) = (self.running.lock().await, self.env.rng("backups", 0));
        while !self.monitor.is_healed() {
            let fate = *rng.pick(&[
                Success,
                Success,
                Success,
                DiskFull,
                DiesWriting,
                DiesBeforeRename,
                DiesAfterRename,
            ]);
            self.take_backup(group.clone(), fate, Duration::from_millis(*rng.pick(&[0, 500, 2_500]))).await;
            sleep(&self.env, Duration::from_millis(rng.below(1_500))).await;
        }
    }

    /// Takes many further backups, so that some meet a transaction or a slot move.
    pub(super) async fn sample_backups(self: Arc<Self>, group: Group) {
        let mut rng = self.env.rng("sampled backups", 0);
        while !self.monitor.is_healed() {
            self.take_backup(group.clone(), Fate::Discarded, Duration::ZERO).await;
            sleep(&self.env, Duration::from_micros(rng.below(200_000))).await;
        }
    }

    /// Waits for the last attempt, and returns the published backups that the cluster must hold.
    /// Takes one if there is none that began at `since` or later.
    pub(super) async fn ensure_backup(&self, group: Group, since: Instant) -> Result<Vec<Saved>, String> {
        let _running = self.running.lock().await;
        let recent = || {
            let mut all = Vec::from_iter(lock(&self.saved).values().cloned());
            all.retain(|saved| saved.is_published && saved.began >= since);
            all.split_off(all.len().saturating_sub(BACKUPS_HELD as usize))
        };
        if recent().is_empty() {
            self.take_backup(group, Fate::Success, Duration::ZERO).await;
        }
        Some(recent()).filter(|recent| !recent.is_empty()).ok_or_else(|| "no backup succeeds".to_owned())
    }

    pub(super) async fn confirm(&self, group: Group) -> Result<(), String> {
        backup::confirm(&mut self.client(group), false).await.map_err(|error| error.to_string())
    }

    pub(super) async fn release(&self, group: Group) -> Result<(), String> {
        let mut client = self.client(group);
        // The group may have to elect a leader first.
        let _ = client.fetch_state(GroupId::ROOT).await;
        client.release(None).await.map_err(|error| error.to_string())
    }

    /// Runs `fsck` again and again. No disk is damaged, so each part that has a server must be there.
    pub(super) async fn keep_checking(self: Arc<Self>, group: Group) {
        let mut rng = self.env.rng("fsck", 0);
        while !self.monitor.is_healed() {
            let report = fsck::run(&mut self.client(group.clone()), rng.chance(200_000)).await;
            if let (Ok(report), true) = (report, !self.monitor.is_healed()) {
                let mut faults = report.damaged.iter().flat_map(|slice| &slice.faults);
                let is_wrong =
                    faults.any(|(_, fault)| matches!(fault, PartFault::Missing(_) | PartFault::Damaged(_)));
                if is_wrong || report.findings.counts.contains_key(&FindingKind::Metadata) {
                    let what = format!("a false alarm: {:?}", report.findings.listed);
                    self.monitor.record.fail("fsck", PROMISE, what);
                }
            }
            sleep(&self.env, Duration::from_millis(rng.below(600))).await;
        }
    }

    pub(super) async fn check_clean(&self, group: Group) -> Result<(), String> {
        let report = fsck::run(&mut self.client(group), false).await.map_err(|error| error.to_string())?;
        let first = report.findings.listed.first();
        first.map_or(Ok(()), |finding| Err(format!("fsck still reports: {}", finding.text)))
    }
}
