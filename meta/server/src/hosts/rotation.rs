//! Drives a rotation of the CA: draws the new keys, collects the members' reports, and commits each step.
//! [`mooseng_meta_state::hosts`] has the rules.

use super::{HostsService, may_renew};
use crate::Result;
use bytes::Bytes;
use futures::future::join_all;
use mooseng_core::env::{async_trait, sleep};
use mooseng_core::event::Event;
use mooseng_core::identity::{MasterKey, Principal};
use mooseng_core::probe;
use mooseng_core::sync::Mutex;
use mooseng_meta_raft::handle::GroupView;
use mooseng_meta_state::State;
use mooseng_meta_state::hosts::{HostCommand, RotationProgress, RotationStage};
use mooseng_net::proto::hosts::{
    Authorities, AwaitedMember, CheckAuthoritiesRequest, HostsClient, RotateAuthorityRequest,
    RotationStatusReply, SaveMasterKeyRequest,
};
use mooseng_net::rpc::{Code, Status};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(500);
const SAVE_TIMEOUT: Duration = Duration::from_secs(1);
/// Max awaited members in one reply.
const AWAITED_MAX: usize = 64;
const NO_STORE: &str = "a metadata server lacks the setting master-key or host-credential; to replace the CA of \
                        `mooseng up`, stop it and move its directory credentials away";

/// Where the next start finds the master keys.
#[async_trait]
pub trait MasterKeyFile: fmt::Debug + Send + Sync {
    async fn contains(&self, key: MasterKey) -> bool;

    /// Adds a key to the stored ones, atomically and durably. With `forget`, it replaces them.
    async fn save(&self, key: MasterKey, forget: bool) -> Result<(), String>;

    /// `mooseng up` issues its credentials from a copy of the CA that no rotation reaches.
    fn allows_rotation(&self) -> bool {
        true
    }
}

/// What a server keeps in memory about the CA.
pub(crate) struct AuthorityState {
    /// Held while the master key is written.
    pub(crate) saving: Arc<futures::lock::Mutex<()>>,
    progress: Mutex<RotationProgress>,
}

impl AuthorityState {
    pub(crate) fn new(report_window: Duration) -> Self {
        let progress = Mutex::new(RotationProgress::new(report_window));
        Self { saving: Arc::default(), progress }
    }
}

pub(crate) async fn finish_rotations(hosts: HostsService) {
    loop {
        // The next round, or the next leader, repeats what has failed.
        let _ = hosts.advance_rotation().await;
        sleep(&hosts.env, PAUSE).await;
    }
}

impl HostsService {
    pub(super) async fn begin_rotation(&self, request: RotateAuthorityRequest) -> Result<()> {
        let (RotateAuthorityRequest { steps, force }, (view, state)) =
            (request, self.confirmed_state().await?);
        if self.file_for_rotation().is_none() {
            return Err(Status::new(Code::Unimplemented, NO_STORE));
        }
        if state.hosts.rotation_stage() == RotationStage::Idle {
            let (next, sealed_master_key) = self.signer(&view, &state).await?.successor()?;
            self.commit_hosts(HostCommand::BeginRotation { steps, next, sealed_master_key }).await?;
        }
        if force {
            self.commit_hosts(HostCommand::ForceRotation { steps }).await?;
        }
        Ok(())
    }

    async fn advance_rotation(&self) -> Result<()> {
        let (_, view, state) = self.leading().await?;
        let version = state.authorities().map_or(0, |authorities| authorities.version);
        self.authority.progress.lock().observe(view.answer.term, version, self.now());
        let steps = state.hosts.rotation().steps;
        if state.keys_to_reseal().next().is_some() {
            return self.keys.reseal_keys(&state).await;
        }
        if state.hosts.rotation_stage() == RotationStage::Reissuing {
            self.spread_master_key(&view, steps).await;
        }
        // The last step deletes the new master key from the state. After a restore, no file may have that key yet.
        if state.hosts.rotation_stage() == RotationStage::Dropping && self.has_old_master_key(&state) {
            self.save_master_key(steps, false).await?;
        }
        let now = self.now();
        if !self.authority.progress.lock().may_advance(&state, &view.answer.members, now) {
            return Ok(());
        }
        let skipped = self.authority.progress.lock().awaited(&state);
        self.commit_hosts(HostCommand::AdvanceRotation { steps }).await?;
        for (principal, why) in skipped {
            probe!("a forced rotation skips a member");
            self.env.note(Event::Note(format!(
                "the rotation of the CA goes on without {principal}, which {why}"
            )));
        }
        if RotationStage::after(steps + 1) == RotationStage::Idle {
            probe!("the CA is replaced");
            self.env.note(Event::Info("the CA and the master key are replaced".to_owned()));
        }
        Ok(())
    }

    fn has_old_master_key(&self, state: &State) -> bool {
        let stored = self.master_keys();
        let opened = state.hosts.open_authority(self.env.authority(), &stored);
        opened.is_ok_and(|(_, current)| !stored.contains(&current))
    }

    async fn spread_master_key(&self, view: &GroupView, steps: u64) {
        let request = &SaveMasterKeyRequest { steps, forget: false };
        let deadline = self.now() + SAVE_TIMEOUT;
        let members = view.answer.members.iter().map(|(_, member)| member);
        let missing = members.filter(|member| !self.authority.progress.lock().has_master_key(member.server));
        let calls = missing.map(|member| async move {
            let client = HostsClient::new(self.channels.to_server(&member.address, member.server));
            let result =
                client.save_master_key(request, deadline).await.map(drop).map_err(|why| why.to_string());
            self.authority.progress.lock().report_master_key(member.server, result);
        });
        join_all(calls.collect::<Vec<_>>()).await;
    }

    /// Fails unless every metadata server has only the current master key afterwards.
    pub(crate) async fn forget_master_keys(&self) -> Result<()> {
        let (view, state) = self.confirmed_state().await?;
        let request = &SaveMasterKeyRequest { steps: state.hosts.rotation().steps, forget: true };
        let deadline = self.now() + SAVE_TIMEOUT;
        let mut calls = Vec::new();
        for (_, member) in view.answer.members.iter() {
            let client = HostsClient::new(self.channels.to_server(&member.address, member.server));
            let number = member.server.0;
            calls.push(async move { (number, client.save_master_key(request, deadline).await) });
        }
        for (number, result) in join_all(calls).await {
            if let Err(why) = result {
                let line = format!("metadata server {number} keeps its earlier master keys: {why}");
                return Err(Status::unavailable(line));
            }
        }
        Ok(())
    }

    /// Runs to its end even if the call is cancelled, so that a slow disk succeeds at a later call.
    pub(super) async fn save_master_key(&self, steps: u64, forget: bool) -> Result<()> {
        let saving = self.authority.saving.clone().lock_owned().await;
        let (_, state) = self.group()?.copy().await?;
        if state.hosts.rotation().steps < steps {
            return Err(Status::unavailable("its replica lags behind"));
        }
        if forget
            && (state.hosts.rotation().steps != steps || state.hosts.rotation_stage() != RotationStage::Idle)
        {
            return Err(Status::unavailable("another rotation has begun"));
        }
        let stored = self.master_keys();
        let Some(file) = self.file_for_rotation() else {
            return Err(Status::unavailable(NO_STORE));
        };
        let opened = state.hosts.open_authority(self.env.authority(), &stored);
        let (_, new) = opened
            .map_err(|why| Status::unavailable(format!("{why}; restart it with the current master.key")))?;
        if stored.contains(&new) && (!forget || stored.len() == 1) {
            return Ok(());
        }
        let mut kept = if forget { Vec::new() } else { stored };
        kept.insert(0, new.clone());
        let (hosts, (sender, saved)) = (self.clone(), futures::channel::oneshot::channel());
        self.env.spawn("save master key", async move {
            let result = file.save(new, forget).await;
            if result.is_ok() {
                hosts.known_groups.keys.lock().set_master_keys(kept);
            }
            drop((sender.send(result), saving));
        });
        saved.await.map_err(|_| Status::unavailable("it is stopping"))?.map_err(Status::unavailable)
    }

    fn file_for_rotation(&self) -> Option<Arc<dyn MasterKeyFile>> {
        self.config.master_key_file.clone().filter(|file| file.allows_rotation())
    }

    /// Writes the keys in memory to a file that has lost them. The next check shows whether that has worked.
    pub(crate) async fn save_master_keys_again(&self) {
        let Some(file) = &self.config.master_key_file else { return };
        let _saving = self.authority.saving.lock().await;
        for key in self.master_keys().into_iter().rev() {
            let _ = file.save(key, false).await;
        }
    }

    pub(super) async fn check_authorities(
        &self,
        caller: &Principal,
        request: CheckAuthoritiesRequest,
    ) -> Result<Option<Authorities>> {
        let (subject, (_, _, state)) =
            (request.principal.parse().map_err(super::invalid)?, self.leading().await?);
        if !may_renew(&state, caller, &subject) {
            return Err(Status::new(Code::Denied, format!("{caller} may not renew {subject}")));
        }
        // Without a master key, no task ends old reports.
        if !self.config.master_keys.is_empty() {
            // A server that restarts replaces its own report.
            let process = caller.server().map_or(request.process, |server| server.0);
            self.authority.progress.lock().report(subject, process, request.version, self.now());
        }
        Ok(state.authorities())
    }

    pub(crate) fn rotation_report(&self, view: &GroupView, state: &State) -> Result<RotationStatusReply> {
        let signing = &state.hosts.authority().ok_or_else(super::signer::no_authority)?.certificate;
        let (record, awaited) = (state.hosts.rotation(), self.authority.progress.lock().awaited(state));
        // Without a master key, no task takes the next step.
        let stuck = (self.config.master_keys.is_empty()
            && state.hosts.rotation_stage() != RotationStage::Idle)
            || self.authority.progress.lock().is_stuck(state, view.answer.term, self.now());
        let member = |(principal, reason): (Principal, String)| AwaitedMember {
            host: state.hosts.host_of(&principal).map(|(_, host)| host.name.to_string()).unwrap_or_default(),
            principal: principal.to_string(),
            reason,
        };
        Ok(RotationStatusReply {
            steps: record.steps,
            forced: record.is_forced,
            stuck,
            fingerprint: Bytes::copy_from_slice(&self.env.authority().fingerprint(signing).0),
            awaited_count: awaited.len() as u64,
            awaited: awaited.into_iter().take(AWAITED_MAX).map(member).collect(),
        })
    }
}
