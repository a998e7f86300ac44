//! What all tasks of a gateway share.

use crate::GatewayConfig;
use crate::failure::{Failure, Result};
use crate::link::{Lane, Link};
use crate::members::member_in;
use crate::tasks::Signal;
use crate::view::View;
use crate::volume::Volume;
use mooseng_client::data::SliceStore;
use mooseng_client::file::compactor::WorkerSession;
use mooseng_core::env::{Address, Env};
use mooseng_core::event::Event;
use mooseng_core::id::{RegionId, VolumeId};
use mooseng_core::plant;
use mooseng_core::random::Rng;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_volume::{
    FederationCommand, FederationRequest, FederationTable, PeerReply, PeerRequest, TableEdit, VolumeError,
    VolumeKey,
};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Weak};
use std::time::Duration;

const WARNING_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) struct Gateway {
    pub(crate) env: Env,
    pub(crate) config: GatewayConfig,
    pub(crate) worker: WorkerSession,
    pub(crate) store: SliceStore,
    pub(crate) started_at: Instant,
    view: Mutex<Arc<View>>,
    pub(crate) view_changed: Signal,
    /// Held during a call to the root group, so that an older view never replaces a newer one.
    federating: futures::lock::Mutex<()>,
    pub(crate) links: Mutex<BTreeMap<RegionId, Arc<Link>>>,
    /// Their tasks own them.
    pub(crate) volumes: Mutex<BTreeMap<VolumeId, Weak<Volume>>>,
    rng: Mutex<ChaCha8Rng>,
    warned_at: Mutex<BTreeMap<String, Instant>>,
}

impl Gateway {
    pub(crate) fn new(env: Env, config: GatewayConfig) -> Self {
        let worker = WorkerSession::new(&env, config.session.clone());
        Self {
            store: SliceStore::new(&env, config.store.clone(), worker.clone()),
            rng: Mutex::new(env.rng("gateway", env.clock().now().as_nanos())),
            started_at: env.clock().now(),
            env,
            config,
            worker,
            view: Mutex::default(),
            view_changed: Signal::default(),
            federating: futures::lock::Mutex::new(()),
            links: Mutex::default(),
            volumes: Mutex::default(),
            warned_at: Mutex::default(),
        }
    }

    pub(crate) fn now(&self) -> Instant {
        self.env.clock().now()
    }

    pub(crate) fn random_id(&self) -> u64 {
        random_id(&mut self.rng.lock())
    }

    pub(crate) fn view(&self) -> Arc<View> {
        self.view.lock().clone()
    }

    pub(crate) fn route(&self, address: &Address) -> Address {
        self.config.routes.get(address).unwrap_or(address).clone()
    }

    pub(crate) fn link(&self, region: RegionId) -> Result<Arc<Link>> {
        let link = self.links.lock().get(&region).cloned();
        link.ok_or_else(|| Failure::unavailable(format!("there is no link to {}", self.view().name(region))))
    }

    pub(crate) fn all_links(&self) -> Vec<Arc<Link>> {
        self.links.lock().values().cloned().collect()
    }

    pub(crate) fn volume(&self, key: VolumeKey) -> Result<Arc<Volume>, VolumeError> {
        let volume = self.volumes.lock().get(&key.id).and_then(Weak::upgrade);
        volume.filter(|volume| volume.key == key).ok_or(VolumeError::Unknown)
    }

    pub(crate) fn all_volumes(&self) -> Vec<Arc<Volume>> {
        self.volumes.lock().values().filter_map(Weak::upgrade).collect()
    }

    pub(crate) async fn federate(&self, request: FederationRequest) -> Result<Arc<View>> {
        let _turn = self.federating.lock().await;
        let session = self.worker.current().await?;
        let view = Arc::new(View::after(&self.env, &session, &request).await?);
        let before = self.view();
        if view != before {
            self.env.net().trust_regions(view.foreign_regions());
            *self.view.lock() = view.clone();
            self.view_changed.notify();
        }
        if view.position() != before.position() {
            self.all_links().iter().for_each(|link| link.notify_all());
        }
        Ok(view)
    }

    pub(crate) async fn fresh_view(&self) -> Result<Arc<View>> {
        self.federate(FederationRequest::Get).await
    }

    pub(crate) async fn command(&self, command: FederationCommand) -> Result<Arc<View>> {
        self.federate(FederationRequest::Command(command)).await
    }

    /// Adopting ends the trust in ambiguous regions. Any region can forge a table, so that must remove no member.
    pub(crate) async fn adopt(&self, table: FederationTable) -> Result<Arc<View>> {
        let view = self.fresh_view().await?;
        let ambiguous = Vec::from_iter(view.table()?.ambiguous_regions(&table));
        for region in plant!("table-displaces-member", ambiguous, Vec::new()) {
            for key in &view.federation.accepted {
                if member_in(&self.volume(*key)?.status().await?, region).is_some() {
                    return Err(Failure::refused(format!(
                        "another region has the number of {}; remove one of them with `mooseng region rm`",
                        view.name(region)
                    )));
                }
            }
        }
        self.command(FederationCommand::Adopt(table)).await
    }

    /// Edits the table at its home, and adopts the result.
    pub(crate) async fn edit(&self, edit: TableEdit) -> Result<Arc<View>> {
        let view = self.fresh_view().await?;
        let home = view.table()?.position.epoch.home;
        if home == view.region() {
            return self.command(FederationCommand::Edit(edit)).await;
        }
        let link = self.link(home)?;
        match link.call(Lane::Urgent, &PeerRequest::Edit(edit)).await {
            Ok(PeerReply::Description { table, .. }) => self.adopt(table).await,
            Ok(_) => Err(Failure::unexpected()),
            Err(Failure::Unavailable(why)) => Err(Failure::Unavailable(format!(
                "{why}; if {} is lost, move the table here with `mooseng region promote --force`",
                link.name
            ))),
            Err(decision) => Err(decision),
        }
    }

    /// Logs a failure, at most twice a minute for each subject.
    pub(crate) fn warn(&self, subject: String, failure: &Failure) {
        let now = self.now();
        let mut warned_at = self.warned_at.lock();
        warned_at.retain(|_, time| now.since(*time) < WARNING_INTERVAL);
        if let Entry::Vacant(entry) = warned_at.entry(subject) {
            self.env.note(Event::Note(format!("{}: {failure}", entry.key())));
            entry.insert(now);
        }
    }
}

/// It is never 0, and is valid wherever a counter is.
pub(crate) fn random_id(rng: &mut ChaCha8Rng) -> u64 {
    1 + rng.below(1 << 60)
}
