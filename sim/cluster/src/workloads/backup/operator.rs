//! An operator who takes backups under one file name, and runs `fsck`. Some backups die or hit a full disk.

use super::PROMISE;
use crate::ClusterRun;
use crate::monitor::Monitor;
use crate::roster::Roster;
use bytes::Bytes;
use futures::channel::oneshot;
use futures::future::{pending, select};
use mooseng_core::env::{Env, sleep};
use mooseng_core::id::GroupId;
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_meta_server::backup::{self, BackupError, BackupTarget, LeaderClient};
use mooseng_meta_server::fsck::{self, FindingKind, PartFault};
use mooseng_meta_state::check;
use mooseng_net::rpc::{ChannelConfig, Channels};
use mooseng_sim_machine::lock;
use std::ops::RangeInclusive;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_millis(1_500);

/// The numbers of a group's servers.
type Group = RangeInclusive<u32>;

/// A published backup. Its state is from between `began` and `opened`.
#[derive(Clone)]
pub(super) struct Saved {
    pub(super) bytes: Bytes,
    pub(super) began: Instant,
    pub(super) opened: Instant,
}

pub(super) struct Operator {
    env: Env,
    monitor: Arc<Monitor>,
    channel: ChannelConfig,
    roster: Roster,
    /// Locked during a backup.
    running: futures::lock::Mutex<()>,
    saved: Mutex<Option<Saved>>,
    /// A backup may have been confirmed since the last one that succeeded.
    may_hold_more: AtomicBool,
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
}

impl Target<'_> {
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
        self.operator.may_hold_more.fetch_or(self.fate != Fate::Discarded, Ordering::Relaxed);
        Ok(())
    }

    async fn publish(&mut self) -> Result<(), BackupError> {
        self.die_if(Fate::DiesBeforeRename).await;
        let read = backup::file::read(&self.bytes[..]).map_err(|error| error.to_string());
        if let Err(what) = read.and_then(|(_, state)| check(&state)) {
            self.operator.monitor.record.fail("restored", PROMISE, what);
        }
        if self.fate == Fate::Discarded {
            return Ok(());
        }
        let (bytes, opened) =
            (std::mem::take(&mut self.bytes).into(), self.opened.expect("a file has a header"));
        *lock(&self.operator.saved) = Some(Saved { bytes, began: self.began, opened });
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
            may_hold_more: AtomicBool::default(),
        }
    }

    pub(super) fn may_hold_more(&self) -> bool {
        self.may_hold_more.load(Ordering::Relaxed)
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
        };
        let attempt = async {
            let hold = fate != Fate::Discarded;
            if backup::take(&mut self.client(group), &mut target, hold).await.is_ok() && hold {
                self.may_hold_more.store(false, Ordering::Relaxed);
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

    /// Waits for the last attempt, and returns the published backup.
    /// Takes one if there is none that began at `since` or later.
    pub(super) async fn ensure_backup(&self, group: Group, since: Instant) -> Result<Saved, String> {
        let _running = self.running.lock().await;
        let recent = || lock(&self.saved).clone().filter(|saved| saved.began >= since);
        if recent().is_none() {
            self.take_backup(group, Fate::Success, Duration::ZERO).await;
        }
        recent().ok_or_else(|| "no backup succeeds".to_owned())
    }

    pub(super) async fn release(&self, group: Group) -> Result<(), String> {
        let mut client = self.client(group);
        // The group may have to elect a leader first.
        let _ = client.fetch_state(GroupId::ROOT).await;
        client.release().await.map_err(|error| error.to_string())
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
