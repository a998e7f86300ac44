//! A Raft group runs a state machine that has nothing to do with files: a counter.

use bytes::Bytes;
use mooseng_core::env::{Address, Env, sleep};
use mooseng_core::id::{GroupId, ReplicaId, ServerId};
use mooseng_meta_raft::driver::{self, DriverConfig, GroupInit, RaftGroup};
use mooseng_meta_raft::handle::{Denied, Input, Responder};
use mooseng_meta_raft::inbox::Lane;
use mooseng_meta_raft::machine::{AppliedEntry, ReplicatedState, StateMachine};
use mooseng_meta_raft::records::{GroupCheckpoint, encode_checkpoint};
use mooseng_meta_raft::recovery::{Recovery, recover};
use mooseng_meta_raft::{Members, Replica};
use mooseng_net::rpc::Channels;
use mooseng_sim_machine::{MachineConfig, NodeConfig, Sim};
use mooseng_storage::{Journal, JournalConfig, snapshot};
use std::time::Duration;

#[derive(Clone, Default)]
struct Sum(u8);

impl ReplicatedState for Sum {
    type Restorer = Self;

    fn hash(&self) -> u128 {
        self.0.into()
    }

    fn image(self, _: usize) -> impl Iterator<Item = Bytes> {
        std::iter::once(vec![self.0].into())
    }

    fn restore_chunk(restorer: &mut Self, chunk: &[u8]) -> Result<(), String> {
        restorer.0 = *chunk.first().ok_or("empty chunk")?;
        Ok(())
    }

    fn restored(restorer: Self) -> Result<Self, String> {
        Ok(restorer)
    }
}

struct Counter(RaftGroup<Self>);

impl StateMachine for Counter {
    type State = Sum;
    type Request = (u8, Responder<u8>);
    type Proposer = Responder<u8>;
    type Output = u8;

    fn group(&mut self) -> &mut RaftGroup<Self> {
        &mut self.0
    }

    fn request(&mut self, (amount, reply): Self::Request) {
        if let Err((denied, proposers)) = self.0.propose(vec![(vec![amount].into(), reply)]) {
            proposers.into_iter().for_each(|reply| self.reply(reply, Err(denied.clone())));
        }
    }

    fn refuse((_, reply): Self::Request, denied: Denied) {
        let _ = reply.send(Err(denied));
    }

    fn apply(&mut self, _: u64, _: u64, data: Bytes) -> Result<AppliedEntry<u8>, String> {
        self.0.state.0 += data.first().unwrap_or(&0);
        Ok(AppliedEntry { output: self.0.state.0, request: None, stamp: None })
    }

    fn reply(&mut self, reply: Responder<u8>, result: Result<(u8, u64), Denied>) {
        let _ = reply.send(result.map(|(sum, _)| sum));
    }

    fn noop(&mut self) -> Bytes {
        vec![0].into()
    }
}

/// Creates a group with one voter.
async fn new_group(env: &Env) -> RaftGroup<Counter> {
    let (group, replica) = (GroupId(1), ReplicaId(1));
    let members = Members::genesis(&[(replica, ServerId(1), Address::new("counter:1"))]);
    let first = GroupCheckpoint::first(group, replica, (1, 1), members);
    let Recovery::Replica(recovered) = recover(group, [(0, encode_checkpoint(&first))]) else {
        panic!("the checkpoint is invalid")
    };
    let journal = JournalConfig { segment_bytes: 1 << 20, ..JournalConfig::default() };
    Journal::format(env, "journal", &journal).await.expect("an empty disk");
    snapshot::open_directory(env, "snapshots").await.expect("an empty disk");
    let config = DriverConfig { snapshot_every_entries: 4, ..DriverConfig::default() };
    let init = GroupInit {
        presence: Default::default(),
        conditions: Default::default(),
        retention: Default::default(),
        replica: Replica::new(group, *recovered, false, config.group.clone(), env.clock().now()),
        state: Sum(0),
        manifest: None,
        segment_bytes: journal.segment_bytes,
        journal: Journal::open(env, "journal", journal).await.expect("a new journal").0,
        channels: Channels::new(env.clone(), Default::default()),
        member_list: Default::default(),
        directory: "snapshots".into(),
        disk: Default::default(),
        uncertain: None,
    };
    RaftGroup::new(env.clone(), config, init)
}

#[test]
fn a_group_replicates_a_counter_and_takes_snapshots_of_it() {
    let mut sim = Sim::new(0, MachineConfig::calm());
    let node = sim.add_node("counter", NodeConfig::default());
    sim.boot_idle(node);
    let env = sim.env(node);
    let finished = sim.run(node, Duration::from_secs(30), async move {
        let group = new_group(&env).await;
        let handle = group.handle();
        env.spawn("group", async move { drop(driver::run(Counter(group)).await) });
        let add = |amount| handle.ask(Lane::Request, move |reply| Input::Request((amount, reply)));
        assert_eq!(add(1).await, Err(Denied::NotLeader(None)));
        sleep(&env, Duration::from_secs(2)).await;
        for amount in 1..=10 {
            assert_eq!(add(amount).await, Ok(amount * (amount + 1) / 2));
        }
        sleep(&env, Duration::from_secs(1)).await;
        let (view, sum) = handle.copy().await.unwrap();
        assert!(sum.0 == 55 && view.snapshot > 4, "{view:?}");
    });
    assert_eq!(finished, Some(()));
}

/// The next replica may write a snapshot with the same index, and thus to the same file.
#[test]
fn a_fenced_replica_waits_for_its_snapshot_writer() {
    // One of these counts starts a snapshot just before the fence.
    for count in 1..=4 {
        let mut sim = Sim::new(0, MachineConfig::calm());
        let node = sim.add_node("counter", NodeConfig::default());
        sim.boot_idle(node);
        let env = sim.env(node);
        let finished = sim.run(node, Duration::from_secs(30), async move {
            let group = new_group(&env).await;
            let (handle, client) = (group.handle(), env.clone());
            env.spawn("client", async move {
                sleep(&client, Duration::from_secs(2)).await;
                for _ in 0..count {
                    handle.ask(Lane::Request, |reply| Input::Request((1, reply))).await.unwrap();
                }
                handle.notify(Input::Fence { replica: ReplicaId(1), reason: "a test".into() });
            });
            driver::run(Counter(group)).await;
            let newest = snapshot::list(&env, "snapshots").await.unwrap().pop();
            sleep(&env, Duration::from_secs(1)).await;
            assert_eq!(snapshot::list(&env, "snapshots").await.unwrap().pop(), newest);
        });
        assert_eq!(finished, Some(()));
    }
}
