//! Three metadata servers and an operator's session. Each module of stories adds the steps that only it needs.

use super::Testbed;
use super::client::{Client, TIMEOUT, connect, servers};
use mooseng_client::{ClientError, Session};
use mooseng_core::env::Env;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Op, Outcome};
use mooseng_core::time::Instant;
use mooseng_meta_server::MetaServerConfig;
use mooseng_meta_state::State;
use mooseng_net::hosts::LeaderRoute;
use mooseng_net::proto::slot_moves::{MoveSlotsRequest, SlotMovesClient};
use mooseng_net::rpc::{CallError, Channel, ChannelConfig};

pub(crate) struct Cluster {
    pub(crate) testbed: Testbed,
    /// It has no cache.
    pub(crate) operator: Client,
    client: Option<Client>,
}

fn start_servers(groups: u16, adjust: impl Fn(&mut MetaServerConfig)) -> Testbed {
    let mut testbed = Testbed::with_groups(0, 3, None, groups);
    for server in 1..=3 {
        testbed.start_with(server, &adjust);
    }
    testbed.wait(3);
    testbed
}

impl Cluster {
    pub(crate) fn start(groups: u16, adjust: impl Fn(&mut MetaServerConfig)) -> Self {
        let mut testbed = start_servers(groups, adjust);
        let operator = connect(&mut testbed, "operator", false);
        Self { testbed, operator, client: None }
    }

    /// Also connects a client that caches.
    pub(crate) fn with_client(groups: u16) -> Self {
        let mut testbed = start_servers(groups, |_| {});
        let client = connect(&mut testbed, "client", true);
        let operator = connect(&mut testbed, "operator", false);
        testbed.wait(1);
        Self { testbed, operator, client: Some(client) }
    }

    pub(crate) fn client(&self) -> Client {
        self.client.clone().expect("the cluster was started with a client")
    }

    /// Runs a task on the operator's node.
    pub(crate) fn run<F: Future<Output: Send> + Send + 'static>(
        &mut self,
        work: impl FnOnce(Env) -> F,
    ) -> F::Output {
        self.run_as(self.operator.clone(), |env, _| work(env))
    }

    pub(crate) fn run_as<F: Future<Output: Send> + Send + 'static>(
        &mut self,
        (node, session): Client,
        work: impl FnOnce(Env, Session) -> F,
    ) -> F::Output {
        let work = work(self.testbed.sim.env(node), session);
        self.testbed.sim.run(node, 2 * TIMEOUT, work).expect("in time")
    }

    /// Calls the root group's leader as the operator.
    pub(crate) fn call<T: Send + 'static, F: Future<Output = Result<T, CallError>> + Send>(
        &mut self,
        call: impl Fn(Channel, Instant) -> F + Send + Sync + 'static,
    ) -> T {
        let env = self.testbed.sim.env(self.operator.0);
        let mut route = LeaderRoute::new(&env, servers(), ChannelConfig::default(), TIMEOUT);
        let called =
            self.testbed.sim.run(self.operator.0, 2 * TIMEOUT, async move { route.call(call).await });
        called.expect("in time").expect("a reply")
    }

    /// Makes a change as the operator.
    pub(crate) fn change(&mut self, op: Op) -> Outcome {
        self.change_as(self.operator.clone(), op)
    }

    pub(crate) fn change_as(&mut self, client: Client, op: Op) -> Outcome {
        self.try_change_as(client, op).expect("a reply")
    }

    pub(crate) fn try_change(&mut self, op: Op) -> Result<Outcome, ClientError> {
        self.try_change_as(self.operator.clone(), op)
    }

    fn try_change_as(&mut self, client: Client, op: Op) -> Result<Outcome, ClientError> {
        let reply = self.run_as(client, |_, session| async move { session.mutate(&op).await })?;
        Ok(reply.outcome)
    }

    /// Moves a directory's slot. Returns whether the slot has moved, or was in another group already.
    pub(crate) fn move_slot(&mut self, directory: InodeId, source: u64, target: u64) -> bool {
        let reply = self.call(move |channel, end| async move {
            let request = MoveSlotsRequest { source, target, slots: vec![directory.slot().get().into()] };
            SlotMovesClient::new(channel).move_slots(&request, end).await
        });
        reply.moved.len() + reply.elsewhere.len() == 1
    }

    pub(crate) fn leader(&self, group: u64) -> u64 {
        self.testbed.seen().leaders[&group]
    }

    pub(crate) fn state(&mut self, group: u64) -> State {
        self.testbed.state_of(self.leader(group), group)
    }
}
