//! One chunk server has four disks, of which one after another hangs, fails or is replaced.
//!
//! Meanwhile the others stay alive and answer promptly, over the same connection. The leader shows each fault, and the
//! files stay readable. In the end the first disk is retired, whose number the server has.

use super::cluster::{CLUSTER, Cluster, READ_WRITE, ROOT, SharedMount, address, needed};
use super::support::name;
use crate::{Checked, Trial, ensure};
use futures::future::join_all;
use mooseng_chunk::{ChunkServerConfig, DiskList};
use mooseng_client::mount::{NewFile, WriteMode};
use mooseng_core::checksum::{encode_checksums, leaves};
use mooseng_core::class::StorageClass;
use mooseng_core::env::{Address, Body};
use mooseng_core::id::{InodeId, PartId, ServerId, SliceId};
use mooseng_core::identity::Principal;
use mooseng_core::namespace::Op;
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_net::proto::admin::{AdminClient, HealthRequest};
use mooseng_net::proto::chunk::{ChunkClient, PartOutcome, PutPartRequest, ReadPartRequest};
use mooseng_net::proto::cluster::{ChunkServerLiveness, DiskState};
use mooseng_net::proto::drain::{DrainClient, RetireChunkServerRequest};
use mooseng_net::rpc::{Channel, ChannelConfig};
use mooseng_sim_cluster::disk_bay::DiskBay;
use mooseng_sim_cluster::programs;
use mooseng_sim_machine::{Fault, NodeId, Spot};
use mooseng_sim_plan::NodeName;
use mooseng_storage::{Identity, Role};
use std::sync::Arc;
use std::time::Duration;

const HOST: NodeName = NodeName::Chunk(2);
const DISKS: [u64; 4] = [102, 1_001, 1_002, 1_003];
const SECOND: Duration = Duration::from_secs(1);
/// A healthy disk stores a part within this time.
const PROMPT: Duration = Duration::from_millis(200);
const CONNECTION_CALLS_MAX: usize = 12;
const SMALL_BYTES_MAX: usize = 8 << 10;
const FILE_BYTES: usize = 10_000;

struct HostTrial<'a> {
    cluster: Cluster<'a>,
    mounts: [SharedMount; 2],
    list: DiskList,
    bays: Vec<(NodeId, DiskBay)>,
    host: ChunkClient,
    leader: Channel,
    /// The index of the disk with the fault.
    victim: usize,
    /// The slice of the last put. No file has it.
    slice: u64,
    files: Vec<InodeId>,
}

pub(super) fn play(trial: &mut Trial) -> Checked {
    let cluster = Cluster::start_with(trial, 1, 1, |config| {
        config.registry.lost_after = SECOND * 4;
        config.files.inline_bytes_max = 0;
    })?;
    let mut trial = HostTrial::start(cluster)?;
    for _ in 0..2 {
        trial.write_file()?;
        trial.victim = trial.cluster.trial.rng.below(DISKS.len() as u64) as usize;
        match trial.cluster.trial.rng.weighted(&[2, 2, 1, 1, 1]) {
            0 => trial.stall()?,
            1 => trial.fail_sync()?,
            2 => trial.replace()?,
            3 => trial.restart_while_stalled()?,
            _ => trial.read_bad_sector()?,
        }
        trial.watch_until(Some(DiskState::Serving))?;
    }
    trial.retire_first()?;
    trial.write_file()?;
    trial.read_files()
}

impl<'a> HostTrial<'a> {
    fn start(mut cluster: Cluster<'a>) -> Checked<Self> {
        let mounts = cluster.mount()?;
        let list = DiskList::default();
        let mut config = ChunkServerConfig {
            cluster: Some(CLUSTER),
            metadata: cluster.addresses.clone(),
            disks: Some(list.clone()),
            write_check_pause: Some(SECOND),
            ..ChunkServerConfig::new(ServerId(DISKS[0]), Address::new(format!("{HOST}:9422")))
        };
        config.store.segment_bytes = 64 << 10;
        config.store.sector_bytes = 512;
        config.store.small_bytes_max = SMALL_BYTES_MAX as u32;
        config.rpc.clients.connection_calls_max = CONNECTION_CALLS_MAX;
        let node = cluster.trial.add_node(HOST);
        let bays = Vec::from_iter((3..).take(DISKS.len()).map(|number| {
            let node = cluster.trial.add_node(NodeName::Chunk(number));
            let bay = DiskBay::new(config.store.clone());
            let own = bay.clone();
            cluster.trial.sim.boot(node, move |env| own.run(env));
            (node, bay)
        }));
        let env = cluster.trial.sim.env(cluster.clients[0]);
        let host = ChunkClient::new(Channel::new(&env, config.address.clone(), ChannelConfig::default()));
        let leader = Channel::new(&env, address(1), ChannelConfig::default());
        cluster.trial.sim.certify(node, Principal::chunk(config.server));
        cluster.trial.sim.boot(node, move |env| programs::chunk_server(env, config.clone()));
        let mut trial =
            Self { cluster, mounts, list, bays, host, leader, victim: 0, slice: 1 << 30, files: Vec::new() };
        (0..DISKS.len()).try_for_each(|index| trial.add_disk(index))?;
        trial.cluster.trial.sim.run_for(SECOND * 3);
        Ok(trial)
    }

    /// Does what `disk add` does.
    fn add_disk(&mut self, index: usize) -> Checked {
        let (node, bay) = self.bays[index].clone();
        let identity = Identity { cluster: CLUSTER, server: ServerId(DISKS[index]) };
        let env = self.cluster.trial.sim.env(node);
        self.cluster.run(0, async move {
            let found = needed(env.disk().list("").await)?;
            ensure!(found.is_empty(), "the server has written {found:?} to an empty disk");
            needed(identity.format(&env, "", Role::Chunks).await)
        })?;
        self.list.insert(identity.server, Arc::new(bay));
        Ok(())
    }

    fn node(&self, index: usize) -> String {
        self.cluster.trial.sim.name(self.bays[index].0).to_string()
    }

    fn deadline(&self, wait: Duration) -> Instant {
        self.cluster.trial.sim.env(self.cluster.clients[0]).clock().now() + wait
    }

    fn stall(&mut self) -> Checked {
        self.cluster.inject(&Fault::DiskStall { node: self.node(self.victim), for_ms: 14_000 });
        for _ in 0..2 * CONNECTION_CALLS_MAX {
            let put = self.put(self.victim, 100, SECOND * 5);
            self.cluster.trial.sim.spawn(self.cluster.clients[0], "put", async move { drop(put.await) });
        }
        self.watch_until(Some(DiskState::Stalled))
    }

    fn fail_sync(&mut self) -> Checked {
        self.cluster.inject(&Fault::SyncFails { node: self.node(self.victim), prefix: "store/0".to_owned() });
        let put = self.put(self.victim, 100, PROMPT);
        ensure!(self.cluster.run(0, put).is_err(), "a put succeeds although a sync has failed");
        self.watch_until(Some(DiskState::Failed))
    }

    /// The empty disk stays in its bay until the server has tried to open it.
    fn replace(&mut self) -> Checked {
        self.cluster.inject(&Fault::Empty { node: self.node(self.victim), restart_ms: Some(1) });
        (0..7).try_for_each(|_| self.watch_until(Some(DiskState::Failed)))?;
        self.add_disk(self.victim)
    }

    fn restart_while_stalled(&mut self) -> Checked {
        self.cluster.inject(&Fault::Kill { node: HOST.to_string(), restart_ms: Some(10) });
        for index in 0..DISKS.len() {
            self.cluster.inject(&Fault::Crash { node: self.node(index), restart_ms: Some(1) });
        }
        self.cluster.inject(&Fault::DiskStall { node: self.node(self.victim), for_ms: 7_000 });
        self.cluster.trial.sim.run_for(SECOND);
        (0..5).try_for_each(|_| self.watch_until(Some(DiskState::Opening)))
    }

    /// A reply shows that the connection has not ended.
    fn read_bad_sector(&mut self) -> Checked {
        let put = self.put(self.victim, 2 * SMALL_BYTES_MAX, PROMPT);
        self.cluster.run(0, put)?;
        let slice = self.slice;
        let spot = Spot { prefix: format!("store/parts/{slice:016x}"), to: Some(4_096), ..Spot::default() };
        self.cluster.inject(&Fault::LatentError { node: self.node(self.victim), spot, sectors: 1 });
        let request =
            ReadPartRequest { server: DISKS[self.victim], slice, length: u32::MAX, ..Default::default() };
        let host = self.host.clone();
        let deadline = self.deadline(PROMPT);
        self.cluster.run(0, async move { needed(host.read(&request, deadline).await).map(drop) })
    }

    fn retire_first(&mut self) -> Checked {
        let first = ServerId(DISKS[0]);
        self.victim = 0;
        self.list.remove(first);
        self.watch_until(None)?;
        self.cluster.wait_for(SECOND * 30, |states| {
            let left = states.find(|state| state.data.slices_on(first, None).next());
            ensure!(left.is_none(), "{left:?} is not rebuilt from the lost disk");
            Ok(())
        })?;
        let client = DrainClient::new(self.leader.clone());
        let request = RetireChunkServerRequest { server: first.0, force: true };
        let deadline = self.deadline(SECOND);
        self.cluster.run(0, async move { needed(client.retire_chunk_server(&request, deadline).await) })?;
        (0..4).try_for_each(|_| self.watch_until(None))
    }

    fn put(
        &mut self,
        index: usize,
        length: usize,
        wait: Duration,
    ) -> impl Future<Output = Checked> + Send + use<> {
        self.slice += 1;
        let part = PartId { slice: SliceId::from_raw(self.slice).expect("a valid slice"), index: 0 };
        let bytes = vec![7; length];
        let request = PutPartRequest {
            server: DISKS[index],
            slice: self.slice,
            sums: encode_checksums(&leaves(part, 0, &bytes)).into(),
            seal: true,
            length: length as u32,
            ..Default::default()
        };
        let host = self.host.clone();
        let deadline = self.deadline(wait);
        async move {
            let reply = host.put(&request, Body::Checksummed(bytes.into()), deadline).await;
            let outcome = reply.map(|reply| reply.outcome());
            ensure!(
                matches!(outcome, Ok(PartOutcome::Done)),
                "a put to disk {} returns {outcome:?}",
                request.server
            );
            Ok(())
        }
    }

    /// Checks the other disks each second, until the leader shows the victim in this state.
    fn watch_until(&mut self, wanted: Option<DiskState>) -> Checked {
        let victim = self.victim;
        self.cluster.trial.log.step(|| format!("disk {} is to become {wanted:?}", DISKS[victim]));
        for _ in 0..15 {
            self.cluster.trial.sim.run_for(SECOND);
            let others = (0..DISKS.len()).filter(|index| *index != victim);
            let puts = join_all(others.map(|index| self.put(index, 100, PROMPT)));
            self.cluster.run(0, async move { puts.await.into_iter().collect::<Checked>() })?;
            if self.check_health()? == wanted {
                return Ok(());
            }
        }
        Err(format!("disk {} does not become {wanted:?}", DISKS[victim]))
    }

    /// Returns the state of the victim.
    fn check_health(&mut self) -> Checked<Option<DiskState>> {
        let admin = AdminClient::new(self.leader.clone());
        let deadline = self.deadline(SECOND);
        let health = async move { needed(admin.health(&HealthRequest::default(), deadline).await) };
        let listed = self.cluster.run(0, health)?.report.ok_or("no leader")?.chunk_servers;
        let find = |number| listed.iter().find(|disk| disk.server == number);
        for number in DISKS.into_iter().filter(|number| *number != DISKS[self.victim]) {
            let liveness = find(number).map(|disk| disk.liveness());
            ensure!(
                liveness == Some(ChunkServerLiveness::Alive),
                "the healthy disk {number} is {liveness:?}"
            );
        }
        let Some(victim) = find(DISKS[self.victim]) else { return Ok(None) };
        let state = victim.condition.as_ref().map(|condition| condition.state());
        let is_lost = victim.liveness() == ChunkServerLiveness::Lost;
        ensure!(!is_lost || state != Some(DiskState::Opening), "an opening disk counts as lost");
        Ok(state)
    }

    fn write_file(&mut self) -> Checked {
        let mount = self.mounts[0].clone();
        let number = self.files.len();
        let inode = self.cluster.run(0, async move {
            let class = StorageClass::copies(3).expect("a valid class").into();
            needed(mount.change(ROOT, &Op::SetClass { inode: InodeId::ROOT, class }).await)?;
            let file = NewFile::plain(InodeId::ROOT, name(number));
            let (attr, handle) = needed(mount.create(ROOT, file, READ_WRITE).await)?;
            needed(mount.write(handle, 0, &contents(number), WriteMode::default()).await)?;
            needed(mount.release(handle).await)?;
            Ok(attr.inode)
        })?;
        self.files.push(inode);
        Ok(())
    }

    /// Stops the other chunk server first, so that the bytes come from this one.
    fn read_files(&mut self) -> Checked {
        self.cluster.trial.sim.run_for(SECOND);
        self.cluster.inject(&Fault::Kill { node: NodeName::Chunk(1).to_string(), restart_ms: None });
        let mount = self.mounts[1].clone();
        let files = self.files.clone();
        self.cluster.run(1, async move {
            for (number, inode) in files.into_iter().enumerate() {
                let handle = needed(mount.open_file(ROOT, inode, READ_WRITE).await)?.handle;
                let bytes = needed(mount.read(handle, 0, FILE_BYTES).await)?;
                ensure!(bytes == contents(number), "file {number} has wrong bytes");
            }
            Ok(())
        })
    }
}

fn contents(file: usize) -> Vec<u8> {
    (0..FILE_BYTES).map(|at| (at % 251 + file) as u8).collect()
}
