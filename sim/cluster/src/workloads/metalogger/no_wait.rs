//! The oracle `no-wait`: a mount times its changes, in plans where only the metaloggers have faults.

use crate::ClusterRun;
use crate::monitor::Monitor;
use mooseng_client::mount::{Mount, MountConfig};
use mooseng_core::env::{Env, sleep, timeout};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Caller, Name, Op};
use mooseng_sim_machine::NodeId;
use mooseng_sim_oracle::Promise;
use std::sync::Arc;
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(100);
const CHANGE_MAX: Duration = Duration::from_millis(500);

pub(super) fn start(run: &mut ClusterRun<'_>, node: NodeId) {
    if !run.plan.has_only_metalogger_faults() {
        return;
    }
    let config = MountConfig::new(run.servers.session_config(run.plan, usize::MAX));
    let env = run.sim.env(node);
    let monitor = run.monitor.clone();
    run.sim.spawn(node, "timed changes", async move {
        if let Err(what) = keep_changing(&env, config, &monitor).await {
            monitor.record.fail("no-wait", Promise(6), what);
        }
    });
}

async fn keep_changing(env: &Env, config: MountConfig, monitor: &Arc<Monitor>) -> Result<(), String> {
    let mount = Mount::open(env, config).await.map_err(|error| format!("mount: {error}"))?;
    let parent = InodeId::ROOT;
    let name = Name::new("timed").expect("a valid name");
    let create = Op::Create { parent, name: name.clone(), mode: 0o644, umasked: 0, uid: 0, gid: 0 };
    let ops = [create, Op::Unlink { parent, name, expected: None }];
    while !monitor.is_healed() {
        for op in &ops {
            let ended = timeout(env, CHANGE_MAX, mount.change(&Caller::ROOT, op)).await;
            let changed = ended.map_err(|_| format!("a change waits for over {CHANGE_MAX:?}"))?;
            changed.map_err(|error| format!("a change fails: {error}"))?;
            sleep(env, PAUSE).await;
        }
    }
    Ok(())
}
