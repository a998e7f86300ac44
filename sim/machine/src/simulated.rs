//! What workloads and oracles can ask a simulated node, beyond its `Env`.

use super::env::SimProcess;
use mooseng_core::env::{Disk, Env, Machine};
use mooseng_core::identity::Principal;
use mooseng_core::identity::records::{Adopted, Keyring};
use mooseng_core::time::Instant;
use std::sync::Arc;

/// Further methods of an [`Env`] that a [`crate::Sim`] has created.
pub trait Simulated {
    /// The node's name: the host part of its addresses.
    fn name(&self) -> Arc<str>;

    /// Whether the node has neither lost power nor booted since this process started. A power cut restarts the clock.
    fn is_clock_valid(&self) -> bool;

    /// The wire protocol version that this node uses.
    fn wire_version(&self) -> u32;

    /// True time, which a real node cannot know.
    fn true_time(&self) -> Instant;

    /// The node's disk, also for a process on another node. It answers nothing once this process has stopped.
    fn shared_disk(&self) -> Arc<dyn Disk>;

    /// A handle for another program on the same node. It has no credential until it adopts one.
    fn without_credential(&self) -> Env;

    /// A handle for another program on the same node, with a new credential.
    fn acting_as(&self, principal: Principal) -> Env;
}

impl Simulated for Env {
    fn name(&self) -> Arc<str> {
        let process = process(self);
        process.shared.lock().node(process.node).name.clone()
    }

    fn is_clock_valid(&self) -> bool {
        let process = process(self);
        let world = process.shared.lock();
        let node = world.node(process.node);
        // A stop and a boot each begin an epoch.
        node.powered && node.epoch <= process.epoch + 1
    }

    fn wire_version(&self) -> u32 {
        let process = process(self);
        process.shared.lock().node(process.node).config.wire_version
    }

    fn true_time(&self) -> Instant {
        Instant::from_nanos(process(self).shared.lock().now)
    }

    fn shared_disk(&self) -> Arc<dyn Disk> {
        Arc::new(process(self).clone())
    }

    fn without_credential(&self) -> Env {
        SimProcess { keyring: Some(Arc::default()), ..process(self).clone() }.env()
    }

    fn acting_as(&self, principal: Principal) -> Env {
        let process = process(self);
        let credential = process.shared.lock().issuer.issue(principal);
        let adopted = Adopted::new(&credential).expect("a new credential is valid");
        SimProcess { keyring: Some(Arc::new(Keyring::new(Some(adopted)))), ..process.clone() }.env()
    }
}

pub(super) fn process(env: &Env) -> &SimProcess {
    env.machine().expect("the simulator has created this Env")
}
