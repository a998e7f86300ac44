//! Follows the committed slices: where their parts lie, and how many bytes it takes to put them there.

use crate::ClusterRun;
use crate::record::RunRecord;
use mooseng_core::extent::SliceInfo;
use mooseng_core::id::{ServerId, SessionId, SliceId};
use mooseng_core::sync::Mutex;
use mooseng_meta_state::State;
use mooseng_sim_machine::lock;
use mooseng_sim_oracle::Fact;
use mooseng_sim_oracle::racks::Domains;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Default)]
pub(super) struct Commits {
    applied: u64,
    /// The live disks. Empty if faults may excuse a poor spread.
    disks: BTreeMap<ServerId, Domains>,
    lost: Option<ServerId>,
    parts: BTreeMap<SliceId, Vec<Option<ServerId>>>,
    pub(super) sessions: BTreeSet<SessionId>,
    /// The bytes that writers and repairs have had to send.
    pub(super) needed_bytes: u64,
}

impl Commits {
    pub(super) fn watch(run: &mut ClusterRun<'_>) -> Arc<Mutex<Self>> {
        let mut commits = Self::default();
        if run.plan.has_only_short_stalls() {
            commits.disks = run.chunk_servers.domains();
        }
        let commits = Arc::new(Mutex::new(commits));
        let shared = commits.clone();
        let record = run.record.clone();
        run.servers
            .watch(Arc::new(move |index, _, _, state, _| lock(&shared).on_apply(index, state, &record)));
        commits
    }

    pub(super) fn lose(&mut self, server: ServerId) {
        self.disks.remove(&server);
        self.lost = Some(server);
    }

    pub(super) fn is_repaired(&self) -> bool {
        self.parts.values().flatten().all(|server| server.is_some() && *server != self.lost)
    }

    fn on_apply(&mut self, index: u64, state: &State, record: &RunRecord) {
        if index <= self.applied {
            return;
        }
        self.applied = index;
        self.sessions = state.sessions.ids().collect();
        let before = std::mem::take(&mut self.parts);
        for info in state.data.slices_from(None).filter(|info| !info.is_inline()) {
            if !before.contains_key(&info.slice) && !self.disks.is_empty() {
                record.report(Fact::SliceCommitted { slice: &info, disks: &self.disks });
            }
            self.needed_bytes += needed_bytes(&info, before.get(&info.slice));
            self.parts.insert(info.slice, info.parts);
        }
    }
}

/// Each part of a new slice crosses the network once. A rebuild reads as many bytes as the slice has.
fn needed_bytes(info: &SliceInfo, before: Option<&Vec<Option<ServerId>>>) -> u64 {
    let length = u64::from(info.length);
    match before {
        None => length * info.parts.iter().flatten().count() as u64 / u64::from(info.class.data()),
        Some(before) => {
            length
                * info.parts.iter().zip(before).filter(|(new, old)| new.is_some() && new != old).count()
                    as u64
        }
    }
}
