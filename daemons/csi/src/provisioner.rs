//! Watches claims and PersistentVolumes, and calls the controller for them. Every step can be repeated.

pub mod plan;
pub mod secret;

use crate::controller::Controller;
use crate::monitor::Monitor;
use crate::proto::{CapacityRange, ControllerExpandVolumeRequest, VolumeName};
use crate::server::Part;
use futures::StreamExt;
use futures::future::{join, ready};
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::serde::de::DeserializeOwned;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use kube::runtime::controller::{self, Action};
use kube::runtime::events::{Event, EventType, Recorder};
use kube::runtime::watcher;
use kube::{Api, Client, Resource, ResourceExt};
use mooseng_machine::stderr;
use plan::{ClaimStep, FINALIZER, VolumeStep};
use serde_json::json;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Code, Status};

/// Max claims in progress, and max PersistentVolumes.
const CONCURRENCY: u16 = 16;
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// The API server's limit on the text of an event.
const NOTE_BYTES_MAX: usize = 1_024;

pub struct Provisioner {
    /// The name of the driver.
    name: String,
    client: Client,
    controller: Arc<Controller>,
    volumes: Api<PersistentVolume>,
    recorder: Recorder,
    monitor: Arc<Monitor>,
}

impl Provisioner {
    pub fn new(name: String, client: Client, controller: Arc<Controller>, monitor: Arc<Monitor>) -> Self {
        monitor.follow(Part::Controller(controller.clone()));
        let recorder = Recorder::new(client.clone(), name.as_str().into());
        Self { name, volumes: Api::all(client.clone()), client, controller, recorder, monitor }
    }

    /// Runs until the future is dropped.
    pub async fn run(self) {
        let this = Arc::new(self);
        let claims = watch(this.clone(), |claim: Arc<PersistentVolumeClaim>, this| async move {
            this.report(claim.object_ref(&()), "Provisioning", this.serve_claim(&claim).await).await
        });
        let volumes = watch(this, |volume: Arc<PersistentVolume>, this| async move {
            this.report(volume.object_ref(&()), "Deletion", this.serve_volume(&volume).await).await
        });
        join(claims, volumes).await;
    }

    async fn serve_claim(&self, claim: &PersistentVolumeClaim) -> Result<(), Status> {
        match plan::claim_step(claim, &self.name) {
            ClaimStep::Nothing => Ok(()),
            ClaimStep::Provision => self.count("Provision", self.provision(claim).await),
            ClaimStep::Expand => self.count("Expand", self.expand(claim).await),
        }
    }

    async fn provision(&self, claim: &PersistentVolumeClaim) -> Result<(), Status> {
        let class_name =
            claim.spec.as_ref().and_then(|spec| spec.storage_class_name.clone()).unwrap_or_default();
        let class =
            Api::<StorageClass>::all(self.client.clone()).get(&class_name).await.map_err(api_failure)?;
        let exists = self.volumes.get_opt(&plan::volume_name(claim)).await.map_err(api_failure)?.is_some();
        if exists || class.provisioner != self.name {
            return Ok(());
        }
        let source = match plan::source_claim(claim)? {
            Some(name) => Some(self.source_handle(claim, name).await?),
            None => None,
        };
        let request = plan::create_request(claim, &class, source)?;
        let bytes = self.controller.create(request).await?.volume.unwrap_or_default().capacity_bytes;
        let volume = plan::new_volume(claim, &class, bytes);
        self.volumes.create(&PostParams::default(), &volume).await.map_err(api_failure)?;
        let owner = describe(&claim.object_ref(&()));
        stderr::log(format_args!("{} is created for {owner}", volume.name_any()));
        Ok(())
    }

    async fn source_handle(&self, claim: &PersistentVolumeClaim, name: &str) -> Result<String, Status> {
        let source = self.claims_beside(claim).get(name).await.map_err(api_failure)?;
        let volume = self.bound_volume(&source).await?;
        let handle = volume.as_ref().and_then(|volume| plan::handle(volume, &self.name));
        handle.map(str::to_owned).ok_or_else(|| {
            Status::failed_precondition(format!(
                "dataSource: name a bound claim that {} has provisioned",
                self.name
            ))
        })
    }

    async fn expand(&self, claim: &PersistentVolumeClaim) -> Result<(), Status> {
        let Some(volume) = self.bound_volume(claim).await? else { return Ok(()) };
        let Some(handle) = plan::handle(&volume, &self.name) else { return Ok(()) };
        let capacity_range =
            Some(CapacityRange { required_bytes: plan::requested_bytes(claim)?, limit_bytes: 0 });
        let request = ControllerExpandVolumeRequest { volume_id: handle.to_owned(), capacity_range };
        let bytes = self.controller.expand(request).await?.capacity_bytes;
        let capacity = plan::capacity(claim, bytes);
        let params = PatchParams::default();
        let patch = Patch::Merge(json!({"spec": {"capacity": capacity}}));
        self.volumes.patch(&volume.name_any(), &params, &patch).await.map_err(api_failure)?;
        let patch = Patch::Merge(json!({"metadata": {"uid": claim.uid()}, "status": {"capacity": capacity}}));
        let claims = self.claims_beside(claim);
        claims.patch_status(&claim.name_any(), &params, &patch).await.map_err(api_failure)?;
        stderr::log(format_args!("{handle} now holds {bytes} bytes"));
        Ok(())
    }

    async fn bound_volume(&self, claim: &PersistentVolumeClaim) -> Result<Option<PersistentVolume>, Status> {
        let Some(name) = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_ref()) else {
            return Ok(None);
        };
        let volume = self.volumes.get_opt(name).await.map_err(api_failure)?;
        Ok(volume.filter(|volume| plan::belongs_to(volume, claim)))
    }

    async fn serve_volume(&self, cached: &PersistentVolume) -> Result<(), Status> {
        if plan::volume_step(cached, &self.name) == VolumeStep::Nothing {
            return Ok(());
        }
        self.count("Delete", self.release(cached.name_any()).await)
    }

    fn count(&self, operation: &str, result: Result<(), Status>) -> Result<(), Status> {
        self.monitor.record(operation, result.as_ref().map_or_else(Status::code, |()| Code::Ok));
        result
    }

    async fn release(&self, name: String) -> Result<(), Status> {
        // The watch may not yet show that an operator has chosen `Retain`.
        let Some(volume) = self.volumes.get_opt(&name).await.map_err(api_failure)? else { return Ok(()) };
        match plan::volume_step(&volume, &self.name) {
            VolumeStep::Nothing => {}
            VolumeStep::DeleteObject => {
                let preconditions =
                    Some(Preconditions { resource_version: volume.resource_version(), uid: None });
                let params = DeleteParams { preconditions, ..DeleteParams::default() };
                self.volumes.delete(&name, &params).await.map_err(api_failure)?;
            }
            VolumeStep::Finish { removes } => {
                if let Some(volume_id) = removes {
                    self.controller.delete(VolumeName { volume_id }).await?;
                    stderr::log(format_args!("the files of {name} are removed"));
                }
                let patch = Patch::Strategic(
                    json!({"metadata": {"$deleteFromPrimitiveList/finalizers": [FINALIZER]}}),
                );
                self.volumes.patch(&name, &PatchParams::default(), &patch).await.map_err(api_failure)?;
            }
        }
        Ok(())
    }

    /// Shows a failure in `kubectl describe`.
    async fn report(
        &self,
        object: ObjectReference,
        action: &str,
        result: Result<(), Status>,
    ) -> Result<Action, Status> {
        let Err(status) = result else { return Ok(Action::await_change()) };
        let text = status.message();
        stderr::log(format_args!("{}: {text}", describe(&object)));
        let event = Event {
            type_: EventType::Warning,
            reason: format!("{action}Failed"),
            note: Some(text[..text.floor_char_boundary(NOTE_BYTES_MAX)].to_owned()),
            action: action.to_owned(),
            secondary: None,
        };
        // The log has the line, too.
        let _ = self.recorder.publish(&event, &object).await;
        Err(status)
    }

    fn claims_beside(&self, claim: &PersistentVolumeClaim) -> Api<PersistentVolumeClaim> {
        Api::namespaced(self.client.clone(), &claim.namespace().unwrap_or_default())
    }
}

/// Calls `serve` for each object of a kind at the start, after each change, and again after a failure.
async fn watch<K, F>(this: Arc<Provisioner>, serve: impl FnMut(Arc<K>, Arc<Provisioner>) -> F)
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + Sync + 'static,
    F: Future<Output = Result<Action, Status>> + Send + 'static,
{
    let watched =
        kube::runtime::Controller::new(Api::<K>::all(this.client.clone()), watcher::Config::default());
    let watched = watched.with_config(controller::Config::default().concurrency(CONCURRENCY));
    let results = watched.run(serve, |_, _, _| Action::requeue(RETRY_PAUSE), this);
    let log = results.for_each(|result| {
        if let Err(controller::Error::QueueError(error)) = result {
            stderr::log(format_args!("cannot watch {}: {error}", K::plural(&())));
        }
        ready(())
    });
    log.await;
}

fn describe(object: &ObjectReference) -> String {
    object.namespace.iter().chain(&object.name).map(String::as_str).collect::<Vec<_>>().join("/")
}

fn api_failure(error: kube::Error) -> Status {
    Status::unavailable(match error {
        kube::Error::Api(status) => format!("API server: {}", status.message),
        other => format!("API server: {other}"),
    })
}
