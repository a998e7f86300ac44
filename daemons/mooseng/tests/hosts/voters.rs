//! Waits for the end of a change of the voters.
//!
//! A replica lists the new voters as soon as the change begins. Until it ends, the group also needs a majority of the
//! old ones, so a test that stops a server too early leaves the group without a quorum.

use crate::binary::credential;
use crate::support::{runtime, wait_until};
use mooseng_core::env::{Address, Net};
use mooseng_machine::RealEnv;
use mooseng_meta_server::{survey_answer, survey_question};
use mooseng_net::proto::groups::{GroupsClient, ListHeartbeatsRequest};
use mooseng_net::rpc::{Channel, ChannelConfig};
use std::time::Duration;

const CALL_MAX: Duration = Duration::from_secs(10);

/// Waits until the leaders of the groups 1 to `groups` have completed the changes that any replica has shown so far.
#[track_caller]
pub(super) fn wait_for_complete_changes(servers: &str, groups: u64) {
    let runtime = runtime();
    let _entered = runtime.enter();
    let env = RealEnv::without_disk().expect("an Env");
    // Only a metadata server may ask these questions.
    env.net().adopt(&mooseng::credentials::load(&credential("meta/777")).expect("load")).expect("adopt");
    let connect =
        |server: &str| GroupsClient::new(Channel::new(&env, Address::new(server), ChannelConfig::default()));
    let clients: Vec<GroupsClient> = servers.split(',').map(connect).collect();
    let deadline = || env.clock().now() + CALL_MAX;
    let mut generation = 0;
    wait_until("the root group has changed its voters", || {
        // Without a receipt, the chunk servers would repeat their reports of damage.
        let request =
            ListHeartbeatsRequest { group: 1, receipt: Some(Default::default()), ..Default::default() };
        let ask = |client: &GroupsClient| runtime.block_on(client.list_heartbeats(&request, deadline())).ok();
        let Some(reply) = clients.iter().find_map(ask) else { return false };
        generation = reply.generation;
        !reply.members.is_empty()
    });
    for group in 2..=groups {
        wait_until(&format!("group {group} has changed its voters"), || {
            let request = survey_question(group, generation);
            let ask = |client: &GroupsClient| runtime.block_on(client.ask_leader(&request, deadline())).ok();
            let survey = clients.iter().find_map(ask).and_then(|reply| survey_answer(&reply));
            survey.is_some_and(|survey| !survey.changing_voters)
        });
    }
}
