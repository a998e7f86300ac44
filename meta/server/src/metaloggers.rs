//! The `Metaloggers` service: the committed log, and the list of its readers. No call needs the leader.

mod announcements;
mod log;

use crate::{MetaServer, Result, Service};
use announcements::Announcements;
use mooseng_core::env::{Env, sleep};
use mooseng_core::id::GroupId;
use mooseng_core::identity::Principal;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_meta_state::State;
use mooseng_meta_state::hosts::HostCommand;
use mooseng_net::convert;
use mooseng_net::proto::metalogger::{
    AnnounceMetaloggerReply, AnnounceMetaloggerRequest, ListMetaloggersReply, ListMetaloggersRequest,
    MetaloggerStatus, Metaloggers, ReadLogReply, ReadLogRequest,
};
use mooseng_net::rpc::Call;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const TIDY_PAUSE: Duration = Duration::from_secs(1);

/// What one server knows of the metaloggers.
pub(crate) struct MetaloggerState {
    announcements: Mutex<Announcements>,
    /// Set by the first `ReadLog`, which starts the task that tidies the retention.
    is_tidied: AtomicBool,
}

impl MetaloggerState {
    pub(crate) fn new(env: &Env) -> Self {
        Self { announcements: Mutex::new(Announcements::new(env.clock().now())), is_tidied: false.into() }
    }
}

impl MetaServer {
    /// The metaloggers that `root` has a certificate of, or that this server has heard.
    pub(crate) fn metaloggers(&self, root: &State) -> Vec<MetaloggerStatus> {
        let announcements = self.metalogger_state.announcements.lock();
        announcements.list(root.metaloggers(), |name| root.hosts.is_revoked(name), self.now())
    }

    fn member_addresses(&self) -> Vec<String> {
        self.addresses.lock().values().map(ToString::to_string).collect()
    }

    /// Retained entries take only the memory that the states leave free, so they never cause a refusal.
    fn tidy_retention(&self, now: Instant) {
        let memory = self.known_groups.memory.lock().own();
        let free_memory = (memory.budget > 0).then(|| memory.budget.saturating_sub(memory.used));
        let is_revoked = |reader: &Principal| self.admission.revoked.has_principal(reader);
        self.retention.lock().tidy(now, free_memory, is_revoked);
    }
}

async fn keep_retention_tidy(server: Arc<MetaServer>) {
    loop {
        server.tidy_retention(server.now());
        sleep(&server.env, TIDY_PAUSE).await;
    }
}

impl Metaloggers for Service {
    async fn read_log(&self, call: Call, request: ReadLogRequest) -> Result<ReadLogReply> {
        let server = &self.server;
        if !server.metalogger_state.is_tidied.swap(true, Ordering::Relaxed) {
            server.env.spawn("retention tidied", keep_retention_tidy(server.clone()));
        }
        let groups = log::read(server, &call.claims()?.principal, &request).await?;
        let generation = server.known_groups.generation();
        let last_group = server.known_groups.last().0 as u32;
        let is_removed = |group: &u32| server.known_groups.is_removed(GroupId((*group).into()));
        Ok(ReadLogReply {
            cluster: server.identity.cluster.0,
            generation,
            // A snapshot of a later generation may have replaced a replica during the call.
            groups: if generation == request.generation { groups } else { Vec::new() },
            members: server.member_addresses(),
            last_group,
            removed_groups: (1..=last_group).filter(is_removed).collect(),
            notes: request.notes.map(|position| server.notes.notes_since(position)),
        })
    }

    async fn announce_metalogger(
        &self,
        call: Call,
        request: AnnounceMetaloggerRequest,
    ) -> Result<AnnounceMetaloggerReply> {
        let server = &self.server;
        let sender = call.claims()?;
        let report = announcements::checked(convert::required("report", request.report)?)?;
        let now = server.now();
        let is_due = server.metalogger_state.announcements.lock().insert(&sender.principal, report, now);
        if is_due && let Ok((_, _, root)) = server.leading().await {
            // The cluster may not have issued the certificate. Its record keeps a dead metalogger in the list.
            let is_recorded = root.metaloggers().any(|known| *known == sender.principal);
            let steps = root.hosts.rotation().steps;
            drop(root);
            if !is_recorded {
                let principal = sender.principal.clone();
                let command = HostCommand::Certify { principal, expires: sender.validity.not_after, steps };
                // A later announcement repeats what has failed.
                let _ = server.hosts.commit_hosts(command).await;
            }
        }
        let revoked = server.admission.revoked.list_unless_known(request.revoked_count);
        Ok(AnnounceMetaloggerReply { members: server.member_addresses(), revoked })
    }

    async fn list_metaloggers(&self, _: Call, _: ListMetaloggersRequest) -> Result<ListMetaloggersReply> {
        let (_, root) = self.server.group()?.copy().await?;
        let metaloggers = self.server.metaloggers(&root);
        let retention = self.server.retention.lock();
        Ok(ListMetaloggersReply {
            metaloggers,
            retained_bytes: retention.bytes(),
            retained_bytes_max: retention.bytes_max(),
        })
    }
}
