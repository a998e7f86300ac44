//! Reports to the root group's leader, and runs the tasks that its answer calls for.

use crate::gateway::Gateway;
use crate::heartbeat;
use crate::link::{Endpoint, Link};
use crate::tasks::Task;
use crate::view::View;
use crate::volume::{self, Volume};
use mooseng_core::env::{Address, sleep};
use mooseng_core::id::RegionId;
use mooseng_core::identity::{Principal, Role};
use mooseng_volume::{FederationRequest, GatewayReport, VolumeKey};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub(crate) const REPORT_INTERVAL: Duration = Duration::from_millis(250);

struct LinkTasks {
    link: Arc<Link>,
    heartbeats: BTreeMap<Address, Task>,
    _descriptions: Task,
}

pub(crate) async fn report(gateway: Arc<Gateway>) {
    loop {
        let mut report = GatewayReport {
            gateway: gateway.config.entry.clone(),
            links: gateway.all_links().iter().map(|link| link.report()).collect(),
            volumes: Vec::new(),
            obstacles: BTreeMap::new(),
            merge_failures: BTreeMap::new(),
            detours: BTreeSet::new(),
        };
        for volume in gateway.all_volumes() {
            report.volumes.extend(volume.recent_work().map(|work| work.status.clone()));
            report.obstacles.extend(volume.obstacle().map(|why| (volume.key, why)));
            report.merge_failures.extend(volume.merge_failure().map(|why| (volume.key, why)));
            report.detours.extend(volume.detour_targets().into_iter().map(|region| (volume.key, region)));
        }
        if let Err(failure) = gateway.federate(FederationRequest::Report(report)).await {
            gateway.warn("cannot report to the metadata servers".to_owned(), &failure);
        }
        sleep(&gateway.env, REPORT_INTERVAL).await;
    }
}

pub(crate) async fn run(gateway: &Arc<Gateway>) {
    let mut links = BTreeMap::new();
    let mut volumes = BTreeMap::new();
    loop {
        let changed = gateway.view_changed.listen();
        let view = gateway.view();
        update_links(gateway, &view, &mut links);
        update_volumes(gateway, &view, &mut volumes);
        let _ = changed.await;
    }
}

fn update_links(gateway: &Arc<Gateway>, view: &View, links: &mut BTreeMap<RegionId, LinkTasks>) {
    let env = &gateway.env;
    links.retain(|region, tasks| view.peer_named(&tasks.link.name) == Some(*region));
    for (region, known) in view.peers() {
        let Ok(principal) = Principal::new(Role::Region, view.name(region)) else { continue };
        let LinkTasks { link, heartbeats, .. } = links.entry(region).or_insert_with(|| {
            let link = Arc::new(Link::new(env, region, view.name(region)));
            let work = heartbeat::exchange_descriptions(gateway.clone(), link.clone());
            LinkTasks {
                link,
                heartbeats: BTreeMap::new(),
                _descriptions: Task::spawn(env, "gateway link", work),
            }
        });
        let addresses = &known.contact.gateways;
        link.state().bytes_per_second_max = known.bytes_per_second_max;
        link.state().endpoints.retain(|address, _| addresses.contains(address));
        heartbeats.retain(|address, _| addresses.contains(address));
        for address in addresses {
            heartbeats.entry(address.clone()).or_insert_with(|| {
                let endpoint = Arc::new(Endpoint::new(env, gateway.route(address), principal.clone()));
                link.state().endpoints.insert(address.clone(), endpoint.clone());
                let work = heartbeat::send(gateway.clone(), link.clone(), endpoint);
                Task::spawn(env, "gateway heartbeats", work)
            });
        }
    }
    *gateway.links.lock() = links.iter().map(|(region, tasks)| (*region, tasks.link.clone())).collect();
}

fn update_volumes(gateway: &Arc<Gateway>, view: &View, volumes: &mut BTreeMap<VolumeKey, Task>) {
    let accepted = &view.federation.accepted;
    for (key, _task) in volumes.extract_if(.., |key, _| !accepted.contains(key)) {
        gateway.volumes.lock().remove(&key.id);
    }
    for key in accepted {
        volumes.entry(*key).or_insert_with(|| {
            let volume = Arc::new(Volume::new(gateway.clone(), *key));
            gateway.volumes.lock().insert(key.id, Arc::downgrade(&volume));
            Task::spawn(&gateway.env, "gateway volume", volume::run(volume))
        });
    }
}
