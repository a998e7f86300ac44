//! Asks every member and chunk server for its build.

use super::UpgradeService;
use crate::Result;
use crate::groups::{Leader, Proto, Question, put_question, question, read_answer};
use futures::future::{join, join_all};
use mooseng_core::env::Address;
use mooseng_core::id::{GroupId, ReplicaId, ServerId};
use mooseng_core::identity::Principal;
use mooseng_core::placement::host_of;
use mooseng_meta_maintenance::registry::ServerLiveness;
use mooseng_meta_maintenance::upgrade::BuildSurvey;
use mooseng_meta_raft::handle::{Denied, GroupView};
use mooseng_meta_state::State;
use mooseng_net::process::DISKS_MAX;
use mooseng_net::proto::groups::{LeaderAnswer, LeaderQuestion};
use mooseng_net::proto::upgrade::{
    DescribeProcessRequest, GroupSurvey, ProcessClient, ProcessReport, ServerKind, SurveyId, SurveyedServer,
    SurveyedVoter,
};
use std::collections::BTreeMap;
use std::time::Duration;

/// Max bytes of each text in a report.
const TEXT_BYTES_MAX: usize = 255;

impl UpgradeService {
    /// Fails unless this server leads. A permit may follow if the survey has a `number`. Also returns the state from
    /// before the calls.
    pub(super) async fn survey(
        &self,
        number: Option<u64>,
        timeout: Duration,
    ) -> Result<(BuildSurvey, State)> {
        let (_, view, state) = self.confirmed(GroupId::ROOT).await?;
        let (term, deadline) = (view.answer.term, self.now() + timeout);
        let request = &DescribeProcessRequest { survey: number.map(|number| SurveyId { term, number }) };
        let ask = |server: SurveyedServer| async move {
            let report = self.process_client(&server).describe_process(request, deadline).await.ok();
            let is_valid = |report: &ProcessReport| {
                report.host.len().max(report.build.len()) <= TEXT_BYTES_MAX && report.disks.len() <= DISKS_MAX
            };
            SurveyedServer { report: report.filter(is_valid), ..server }
        };
        let servers = join_all(self.all_servers(&view, &state).into_iter().map(ask));
        let (mut servers, groups) = join(servers, self.ask_each(Survey)).await;
        let groups = groups.into_iter().map(|(group, reply)| {
            reply.map_or(GroupSurvey { group: group.0, ..GroupSurvey::default() }, |survey| survey.0)
        });
        name_hosts(&mut servers);
        let mut survey = BuildSurvey {
            level: state.level(),
            leader: self.identity.server,
            term,
            last_index: view.answer.end.index,
            applied: view.applied,
            is_changing_voters: view.is_changing_voters,
            successors: view.successors.clone(),
            servers,
            groups: groups.collect(),
        };
        self.state.planner.lock().mark_restarting(&mut survey, self.now());
        Ok((survey, state))
    }

    /// Fails if a server has joined since the survey began, or another one has led.
    pub(super) async fn check_unchanged(&self, survey: &BuildSurvey) -> Result<()> {
        let (_, view, state) = self.leading().await?;
        let key = |server: &SurveyedServer| (server.server, server.replica);
        let is_same = self.all_servers(&view, &state).iter().map(key).eq(survey.servers.iter().map(key));
        if is_same && view.answer.term == survey.term {
            return Ok(());
        }
        Err(Denied::Unavailable("the servers of the cluster have just changed".into()).into())
    }

    pub(super) fn process_client(&self, server: &SurveyedServer) -> ProcessClient {
        ProcessClient::new(
            self.channels.to_server(&Address::new(server.address.clone()), ServerId(server.server)),
        )
    }

    fn all_servers(&self, view: &GroupView, state: &State) -> Vec<SurveyedServer> {
        let (now, dead_after) = (self.now(), self.config.driver.voter_dead_after);
        let members = view.answer.members.iter().map(|(replica, member)| SurveyedServer {
            server: member.server.0,
            kind: if member.votes() { ServerKind::Voter } else { ServerKind::Learner }.into(),
            replica: replica.0,
            address: member.address.to_string(),
            lost: !member.votes() && view.silence(replica, now).is_some_and(|span| span >= dead_after),
            ..SurveyedServer::default()
        });
        let mut chunk_servers = BTreeMap::new();
        for (disk, record) in state.disks.all() {
            let server = chunk_servers.entry(record.process).or_insert_with(|| SurveyedServer {
                server: record.process.0,
                kind: ServerKind::Chunk.into(),
                address: record.address.to_string(),
                rack: record.rack.to_string(),
                lost: true,
                ..SurveyedServer::default()
            });
            if self.with_registry(|registry| registry.liveness(disk, now)) != ServerLiveness::Lost {
                // The record of a lost disk may have an earlier address.
                server.address = record.address.to_string();
                server.lost = false;
                server.disks.push(disk.0);
            }
        }
        let hosts =
            state.hosts.all().flat_map(|(number, host)| host.principals(number).map(move |one| (one, host)));
        let hosts: BTreeMap<_, _> = hosts.collect();
        let with_host = |server: SurveyedServer| {
            let principal =
                if server.kind() == ServerKind::Chunk { Principal::chunk } else { Principal::meta };
            match hosts.get(&principal(ServerId(server.server))) {
                Some(host) => {
                    SurveyedServer { host: host.name.to_string(), rack: host.rack.to_string(), ..server }
                }
                None => server,
            }
        };
        members.chain(chunk_servers.into_values()).map(with_host).collect()
    }
}

question!(110 => Survey -> Proto<GroupSurvey>);

/// The group's members, as its leader sees them.
impl Question for Survey {
    /// A permit must follow its survey soon.
    const TIMEOUT: Duration = Duration::from_millis(400);

    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        Ok(Proto(group_survey(leader.group, leader.leaders.identity.server, &leader.view)))
    }
}

/// Lets a test ask for a survey as a metadata server does.
pub fn survey_question(group: u64, generation: u64) -> LeaderQuestion {
    put_question(&Survey, GroupId(group), generation)
}

pub fn survey_answer(answer: &LeaderAnswer) -> Option<GroupSurvey> {
    read_answer(answer).ok().map(|Proto(survey)| survey)
}

/// Describes a group that this server leads.
pub(crate) fn group_survey(group: GroupId, leader: ServerId, view: &GroupView) -> GroupSurvey {
    let members = &view.answer.members;
    let listed = |replicas: &[ReplicaId]| {
        let found = members.iter().filter(|(replica, _)| replicas.contains(replica));
        found.map(|(replica, member)| SurveyedVoter { server: member.server.0, replica: replica.0 }).collect()
    };
    GroupSurvey {
        group: group.0,
        leader: leader.0,
        term: view.answer.term,
        last_index: view.answer.end.index,
        changing_voters: view.is_changing_voters,
        voters: listed(&members.all_voters()),
        learners: listed(&members.learners()),
        successors: listed(&view.successors),
    }
}

/// Names the hosts that have no record. A server that did not reply gets the name that another one at its IP address
/// reported, or else that address.
fn name_hosts(servers: &mut [SurveyedServer]) {
    let address = |server: &SurveyedServer| host_of(&server.address).to_owned();
    let reported =
        |server: &SurveyedServer| Some(server.report.as_ref()?.host.clone()).filter(|host| !host.is_empty());
    let names: BTreeMap<String, String> =
        servers.iter().filter_map(|server| Some((address(server), reported(server)?))).collect();
    for server in servers.iter_mut().filter(|server| server.host.is_empty()) {
        let address = address(server);
        server.host = reported(server).or_else(|| names.get(&address).cloned()).unwrap_or(address);
    }
}
