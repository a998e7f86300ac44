//! The oracle `audit`: each call of an operator and each denied call has one line, or lies in a counted loss. No fault
//! makes `security audit verify` fail.

use super::{Logger, Loggers};
use crate::ClusterRun;
use crate::workloads::{Selected, Workload};
use mooseng_core::env::{Address, Env, sleep};
use mooseng_core::identity::Principal;
use mooseng_core::random::{self, Rng};
use mooseng_core::sync::Mutex;
use mooseng_meta_logger::audit::verify;
use mooseng_meta_logger::feed::event::{Event, EventOp};
use mooseng_net::hosts::LeaderRoute;
use mooseng_net::proto::audit::{AuditChainsClient, AuditClient, ListChainRequest, NotesRequest};
use mooseng_net::proto::exports::{ExportsClient, RevokeExportRequest};
use mooseng_net::proto::metalogger::{MetaloggersClient, ReadLogRequest};
use mooseng_net::rpc::{CallError, Channel, ChannelConfig, Channels, Code};
use mooseng_sim_machine::{Simulated, lock};
use mooseng_sim_oracle::Promise;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const BURSTS: usize = 16;
const CALL_MAX: Duration = Duration::from_secs(1);
const OPERATOR: &str = "operator/audited";
const READER: &str = "reader/audited";

/// A server's number, and that of its run.
type Run = (u64, u64);
/// How many calls of each principal a run has answered.
type Answered = BTreeMap<(Run, &'static str), u64>;

struct Audit {
    loggers: Arc<Loggers>,
    answered: Arc<Mutex<Answered>>,
}

pub(crate) fn select(run: &mut ClusterRun<'_>) -> Selected {
    Some(Box::new(Audit { loggers: run.loggers.clone()?, answered: Arc::default() }))
}

fn channels_of(env: &Env, principal: &str, config: ChannelConfig) -> Channels {
    Channels::new(env.acting_as(principal.parse::<Principal>().expect("a valid principal")), config)
}

/// The server's run, and the members that it knows. The request is of no cluster, so the server retains nothing for it.
async fn ask_run(env: &Env, channel: Channel) -> Option<(Run, Vec<String>)> {
    let request = ReadLogRequest { notes: Some(NotesRequest::default()), ..ReadLogRequest::default() };
    let reply =
        MetaloggersClient::new(channel).read_log(&request, env.clock().now() + CALL_MAX).await.ok()?;
    let end = reply.notes?.end?;
    Some(((end.server, end.run), reply.members))
}

/// Revokes an export that does not exist, so that it disturbs no other workload. Is a note certain?
async fn call(env: &Env, channel: Channel) -> bool {
    let request = RevokeExportRequest { principal: "mount/absent.00000000".to_owned() };
    match ExportsClient::new(channel).revoke_export(&request, env.clock().now() + CALL_MAX).await {
        Ok(_) => true,
        Err(CallError::Status(status)) => matches!(status.code, Code::Invalid | Code::Denied),
        Err(_) => false,
    }
}

impl Workload for Audit {
    fn start(&mut self, run: &mut ClusterRun<'_>) {
        let env = run.sim.env(self.loggers.watcher);
        let mut rng = random::stream(run.plan.seed, "audited calls", 0, 0);
        let loggers = self.loggers.clone();
        let answered = self.answered.clone();
        run.sim.spawn(self.loggers.watcher, "audited calls", async move {
            let observer = channels_of(&env, "metalogger/observer", loggers.channel);
            let callers = [OPERATOR, READER].map(|name| (name, channels_of(&env, name, loggers.channel)));
            for _ in 0..BURSTS {
                sleep(&env, Duration::from_millis(rng.below(1_000))).await;
                let server = &loggers.servers[rng.below(loggers.servers.len() as u64) as usize];
                let Some((before, _)) = ask_run(&env, observer.to(server)).await else { continue };
                let mut noted = Vec::new();
                for _ in 0..rng.between(1, 10) {
                    let (principal, channels) = &callers[rng.below(2) as usize];
                    noted.extend(call(&env, channels.to(server)).await.then_some(*principal));
                }
                if ask_run(&env, observer.to(server)).await.is_some_and(|(after, _)| after == before) {
                    for principal in noted {
                        *lock(&answered).entry((before, principal)).or_default() += 1;
                    }
                }
            }
        });
    }

    fn check(&mut self, run: &mut ClusterRun<'_>) {
        if self.loggers.catch_up(run).is_none() {
            return;
        }
        let answered = lock(&self.answered).clone();
        let judged = self.loggers.eventually(run, |run| {
            let env = run.sim.env(self.loggers.watcher);
            let asked =
                run.run_task(self.loggers.watcher, 30 * CALL_MAX, runs_of_members(env, self.loggers.clone()));
            let running = asked.ok_or("the servers hang")?;
            self.loggers.all.iter().try_for_each(|logger| self.check_logger(run, logger, &answered, &running))
        });
        if let Err(what) = judged {
            run.record.fail("audit", Promise(14), what);
        }
    }
}

/// The current run of each server that no other one regards as removed.
async fn runs_of_members(env: Env, loggers: Arc<Loggers>) -> BTreeMap<u64, u64> {
    let observer = channels_of(&env, "metalogger/observer", loggers.channel);
    let mut replies = Vec::new();
    for server in &loggers.servers {
        replies.extend(ask_run(&env, observer.to(server)).await.map(|(run, members)| (server, run, members)));
    }
    let is_member =
        |server: &Address| replies.iter().all(|(.., members)| members.contains(&server.to_string()));
    replies.iter().filter(|(server, ..)| is_member(server)).map(|(_, run, _)| *run).collect()
}

impl Audit {
    fn check_logger(
        &self,
        run: &mut ClusterRun<'_>,
        logger: &Logger,
        answered: &Answered,
        running: &BTreeMap<u64, u64>,
    ) -> Result<(), String> {
        let files = run.sim.files(logger.node, "events");
        let lines = files.values().flat_map(|file| file.bytes.split(|byte| *byte == b'\n'));
        let events = Vec::from_iter(lines.filter_map(Event::parse).filter(|event| run_of(event).is_some()));
        let mut ids = BTreeSet::new();
        if let Some(twice) = events.iter().find(|event| !ids.insert(&event.id)) {
            return Err(format!("a note has two lines: {}", twice.to_json()));
        }
        let has_all_files = files.keys().any(|name| name.contains("000000000000-"));
        if has_all_files {
            check_notes(&events, answered, running)?;
        }
        let task =
            verify_chain(run.sim.env(self.loggers.watcher), self.loggers.clone(), logger.address.clone());
        run.run_task(self.loggers.watcher, 30 * CALL_MAX, task).ok_or("`security audit verify` hangs")?
    }
}

/// The run that a note or a loss is from.
fn run_of(event: &Event) -> Option<Run> {
    let mut parts = event.id.strip_prefix("note.").or(event.id.strip_prefix("lost."))?.split('.');
    Some((parts.next()?.parse().ok()?, u64::from_str_radix(parts.next()?, 16).ok()?))
}

fn check_notes(events: &[Event], answered: &Answered, running: &BTreeMap<u64, u64>) -> Result<(), String> {
    let mut missing = BTreeMap::<Run, u64>::new();
    for ((run, principal), count) in answered {
        let op = if *principal == OPERATOR { EventOp::Call } else { EventOp::Refused };
        let own =
            events.iter().filter(|event| event.op == op && event.principal.as_deref() == Some(principal));
        let lines = own.filter(|event| run_of(event) == Some(*run)).count() as u64;
        *missing.entry(*run).or_default() += count.saturating_sub(lines);
    }
    for ((server, run), missing) in missing {
        let Some(current) = running.get(&server) else { continue };
        let of_server = || events.iter().filter(|event| run_of(event).is_some_and(|(own, _)| own == server));
        let of_run = || of_server().filter(|event| run_of(event) == Some((server, run)));
        let counted: u64 = of_run().filter_map(|event| event.count).sum();
        let is_reported = match of_run().next_back() {
            _ if *current == run => false,
            // The next line of this server must report the restart.
            Some(last) => {
                let next = of_server().skip_while(|event| *event != last).nth(1);
                next.is_some_and(|next| next.op == EventOp::Lost)
            }
            // The metalogger may not have run yet.
            None => true,
        };
        if missing > counted && !is_reported {
            return Err(format!(
                "server {server}: {missing} calls have no line, and the losses count {counted}"
            ));
        }
    }
    Ok(())
}

async fn verify_chain(env: Env, loggers: Arc<Loggers>, address: Address) -> Result<(), String> {
    let list = |channel, deadline| async move {
        AuditChainsClient::new(channel).list_chain(&ListChainRequest::default(), deadline).await
    };
    let mut leader = LeaderRoute::new(&env, loggers.servers.clone(), loggers.channel, 5 * CALL_MAX);
    let mut marks = leader.call(list).await.map_err(|error| error.to_string())?.marks;
    let client = AuditClient::new(Channel::new(&env, address, loggers.channel));
    let first = client.read_audit(&Default::default(), env.clock().now() + CALL_MAX).await;
    let feed = first.map_err(|error| error.to_string())?.newest.map(|newest| newest.feed);
    marks.retain(|mark| Some(mark.feed) == feed);
    let verdict = verify(&env, &client, marks, None, CALL_MAX).await.map_err(|error| error.to_string())?;
    match verdict.problems.first() {
        Some(problem) => Err(format!("`security audit verify` fails: {problem}")),
        None => verdict.proven_until.map(drop).ok_or("the root group has no hash of the events".to_owned()),
    }
}
