//! Attackers on the first client's machine. They call every method of every server with every kind of credential, and
//! report how far they get. The oracle [`rights`](mooseng_sim_oracle::rights) judges that. Their requests are malformed or
//! harmless, so a call that is rightly admitted changes nothing.

use super::{Program, Selected, Workload};
use crate::monitor::Monitor;
use crate::servers::{self, GROUP, versions};
use crate::{ClusterRun, chunks};
use bytes::Bytes;
use mooseng_core::env::{Address, Body, Env, sleep};
use mooseng_core::id::{ClusterId, ServerId};
use mooseng_core::identity::{CertificateAuthority, Claims, Principal, Role, Validity};
use mooseng_core::random::Rng;
use mooseng_core::time::{Instant, WallTime};
use mooseng_meta_raft::driver::inquire::parse_reply;
use mooseng_net::proto::METHODS;
use mooseng_net::proto::cluster::{
    ChunkHeartbeatRequest, ClusterClient, JoinReplicaRequest, RegisterChunkServerRequest,
};
use mooseng_net::proto::raft::{InquireRequest, RaftClient, RaftMessage};
use mooseng_net::rpc::{CallError, Channel, ChannelConfig, Code, Method};
use mooseng_sim_machine::simulated::Simulated;
use mooseng_sim_oracle::Fact;
use mooseng_sim_oracle::rights::{Attack, Attacker, FORGED_TERM, Outcome};
use mooseng_sim_plan::Topology;
use rand_chacha::ChaCha8Rng;
use std::sync::Arc;
use std::time::Duration;

const CALL_MAX: Duration = Duration::from_millis(300);
/// The number in the certificates of hostile servers. No honest server has it.
const HOSTILE: ServerId = ServerId(777);
/// No message decodes from these bytes.
const MALFORMED: Bytes = Bytes::from_static(&[0xff; 9]);

struct Attackers {
    monitor: Arc<Monitor>,
    topology: Topology,
    pause_micros: u64,
    authority: CertificateAuthority,
    /// The true wall time at the start of the run.
    start: WallTime,
}

struct Attacks;

pub(super) fn select(run: &mut ClusterRun<'_>) -> Selected {
    (run.plan.knobs.attack_pause_ms > 0).then(|| Box::new(Attacks) as _)
}

impl Workload for Attacks {
    fn program(&self, run: &ClusterRun<'_>, machine: usize) -> Option<Program> {
        let plan = run.plan;
        let attackers = Arc::new(Attackers {
            monitor: run.monitor.clone(),
            topology: plan.topology,
            pause_micros: plan.knobs.attack_pause_ms * 1_000,
            authority: run.sim.certificate_authority(),
            start: WallTime(plan.machine.clock.wall_ns),
        });
        let program = move |env: &Env| env.spawn("attackers", attackers.clone().run(env.clone()));
        (machine == 0).then(|| Arc::new(program) as _)
    }
}

impl Attackers {
    /// Attacks until the faults heal.
    async fn run(self: Arc<Self>, env: Env) {
        let mut rng = env.rng("attackers", 0);
        let is_used = |method: &Method| {
            self.topology.groups > 1
                || !["Groups.", "Layout.", "SlotMoves."].iter().any(|name| method.name.starts_with(name))
        };
        // The workload `regions` attacks gateways.
        let has_server = |method: &Method| {
            [Role::Console, Role::Gateway, Role::Metalogger]
                .iter()
                .all(|role| !method.served_by.contains(*role))
        };
        let methods: Vec<&'static Method> = METHODS
            .concat()
            .into_iter()
            .filter(|method| !method.one_way && has_server(method) && is_used(method))
            .collect();
        while !self.monitor.is_healed() {
            sleep(&env, Duration::from_micros(rng.below(2 * self.pause_micros))).await;
            match rng.weighted(&[8, 1, 1]) {
                0 => {
                    let method = *rng.pick(&methods);
                    self.call(&env, method, &mut rng).await;
                }
                1 => self.lie(&env, &mut rng).await,
                _ => self.forge_heartbeat(&env, &mut rng).await,
            }
        }
    }

    fn metadata_server(&self, rng: &mut ChaCha8Rng) -> Address {
        servers::address(rng.between(1, u64::from(self.topology.servers)) as u32)
    }

    /// A channel with the attacker's credential.
    fn channel(&self, env: &Env, attacker: Attacker, address: Address) -> Channel {
        let (env, tool) = (env.without_credential(), env.authority());
        let mut config = ChannelConfig { versions: versions(env.wire_version()), ..ChannelConfig::default() };
        let days = |from: i64, lifetime: u64| {
            Validity::starting(
                WallTime(self.start.0 + from * 86_400_000_000_000),
                Duration::from_secs(lifetime * 86_400),
            )
        };
        let (role, authority, validity) = match attacker {
            Attacker::Stranger => {
                config.anonymous = Some(tool.fingerprint(&self.authority.certificate));
                return Channel::new(&env, address, config);
            }
            Attacker::Foreign(role) => {
                (role, tool.create_authority(ClusterId(2), days(-1, 90)).expect("a CA"), days(-1, 90))
            }
            Attacker::Expired(role) => (role, self.authority.clone(), days(-100, 90)),
            Attacker::Member(role) => (role, self.authority.clone(), days(-1, 90)),
        };
        let principal = Principal::new(role, &HOSTILE.0.to_string()).expect("a valid name");
        let mut credential =
            tool.issue(&authority, &Claims { principal, validity, serial: 1 << 47 }).expect("a valid CA");
        // The attacker itself has no reason to distrust the servers.
        credential.authorities.push(self.authority.certificate.clone());
        env.net().adopt(&credential).expect("a consistent credential");
        Channel::new(&env, address, config)
    }

    async fn call(&self, env: &Env, method: &'static Method, rng: &mut ChaCha8Rng) {
        let role = *rng.pick(&Role::ALL);
        let attackers =
            [Attacker::Stranger, Attacker::Foreign(role), Attacker::Expired(role), Attacker::Member(role)];
        let attacker = attackers[rng.weighted(&[2, 1, 1, 6])];
        let address = match self.topology.chunk_servers {
            count @ 1.. if method.served_by.contains(Role::Chunk) => {
                chunks::address(rng.between(1, u64::from(count)) as u32)
            }
            _ => self.metadata_server(rng),
        };
        let result =
            self.channel(env, attacker, address).call(method, MALFORMED, Body::Empty, deadline(env)).await;
        self.report(Attack::Call { attacker, method }, result.map(drop));
    }

    /// A hostile server speaks for an honest one.
    async fn lie(&self, env: &Env, rng: &mut ChaCha8Rng) {
        let address = self.metadata_server(rng);
        let client = |role| ClusterClient::new(self.channel(env, Attacker::Member(role), address));
        let server = chunks::server_id(1).0;
        let (what, result) = match rng.below(3) {
            0 => {
                let request = RegisterChunkServerRequest { server, process: server, ..Default::default() };
                (
                    "register",
                    client(Role::Chunk).register_chunk_server(&request, deadline(env)).await.map(drop),
                )
            }
            1 => {
                let request = ChunkHeartbeatRequest { process: server, ..Default::default() };
                (
                    "send a heartbeat",
                    client(Role::Chunk).chunk_heartbeat(&request, deadline(env)).await.map(drop),
                )
            }
            _ => {
                let request = JoinReplicaRequest { group: GROUP.0, server: 1, ..Default::default() };
                ("join", client(Role::Meta).join_replica(&request, deadline(env)).await.map(drop))
            }
        };
        self.report(Attack::Lie(what), result);
    }

    /// Sends a Raft heartbeat of a far later term in the name of another replica: as a hostile metadata server, or as
    /// a chunk server that has the number of that replica's server.
    async fn forge_heartbeat(&self, env: &Env, rng: &mut ChaCha8Rng) {
        let address = self.metadata_server(rng);
        let mut client = RaftClient::new(self.channel(env, Attacker::Member(Role::Meta), address.clone()));
        let reply = client.inquire(&InquireRequest { group: GROUP.0, replica: 0 }, deadline(env)).await;
        let Some(answer) = reply.ok().as_ref().and_then(parse_reply) else { return };
        let other = answer.members.iter().find(|(replica, _)| Some(*replica) != answer.replica);
        let (Some(target), Some((source, member))) = (answer.replica, other) else { return };
        if rng.chance(500_000) {
            let config = ChannelConfig { versions: versions(env.wire_version()), ..ChannelConfig::default() };
            client = RaftClient::new(Channel::new(
                &env.acting_as(Principal::chunk(member.server)),
                address,
                config,
            ));
        }
        let (source, target) = (source.0, target.0);
        let payload = raft_heartbeat(source, target);
        let _ =
            client.step(&RaftMessage { group: GROUP.0, source, target, payload, ..RaftMessage::default() });
        // Dropping the channel would drop the message.
        sleep(env, Duration::from_millis(30)).await;
    }

    fn report(&self, attack: Attack, result: Result<(), CallError>) {
        let outcome = match result {
            Err(CallError::Status(status)) if status.code == Code::Denied => Outcome::Denied,
            Err(CallError::Status(status))
                if matches!(status.code, Code::Unavailable | Code::Unimplemented) =>
            {
                return;
            }
            Ok(()) | Err(CallError::Status(_)) => Outcome::Admitted,
            Err(_) => return,
        };
        self.monitor.record.report(Fact::Attacked { attack, outcome });
    }
}

fn deadline(env: &Env) -> Instant {
    env.clock().now() + CALL_MAX
}

/// Encodes the first four fields of raft-rs's message: its type, the target, the source and the term.
fn raft_heartbeat(source: u64, target: u64) -> Bytes {
    const HEARTBEAT: u64 = 8;
    let mut bytes = Vec::new();
    for (field, mut value) in (1..).zip([HEARTBEAT, target, source, FORGED_TERM]) {
        bytes.push(field << 3);
        while value >= 0x80 {
            bytes.push(value as u8 | 0x80);
            value >>= 7;
        }
        bytes.push(value as u8);
    }
    bytes.into()
}
