//! Hostile messages to real regions. `daemons/tests/regions/` has the cases that need only commands and mounts.

#![allow(clippy::disallowed_methods, reason = "this test runs real processes")]

#[path = "support/binary.rs"]
mod binary;
mod support;

use mooseng::credentials::{self, LocalAuthority};
use mooseng_client::{Session, SessionConfig};
use mooseng_core::codec::Field;
use mooseng_core::env::{Address, Body, Net};
use mooseng_core::id::{ClusterId, InodeId};
use mooseng_core::identity::ForeignRegion;
use mooseng_core::time::{Stamp, WallTime};
use mooseng_gateway::operator::Operator;
use mooseng_machine::RealEnv;
use mooseng_net::proto::regions::{BodyOnly, GatewayClient, RegionClient};
use mooseng_net::rpc::{Channel, ChannelConfig};
use mooseng_volume::{
    Attribute, Batch, Change, ChangeId, Effect, Heartbeat, Order, VolumeCommand, VolumeQuery, VolumeReply,
    VolumeRequest,
};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Output, Stdio};
use std::time::Duration;
use support::TempDir;

const SERVER: &str = "127.0.0.1:9421";
const GATEWAY: &str = "127.0.0.1:9426";
const CALL_MAX: Duration = Duration::from_secs(10);

/// Its servers end with it.
struct Up(Child);

impl Drop for Up {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn run(line: &str) -> Output {
    binary::run(&Vec::from_iter(line.split(' ').chain(["--metadata", SERVER])))
}

/// A principal of a region. It trusts the gateways of r1, so that only r1 can refuse the connection.
fn acting_as(data: &Path, region: &str, principal: &str) -> RealEnv {
    let open = |region: &str| {
        LocalAuthority::open(&data.join(region).join("credentials"), ClusterId(1)).expect("a CA")
    };
    let path =
        open(region).ensure_named(&principal.parse().expect("a principal"), "test.pem").expect("a file");
    let credential = credentials::load(&path).expect("a credential");
    let env = RealEnv::without_disk().expect("a machine");
    env.net().adopt(&credential).expect("a valid credential");
    let authorities = vec![open("r1").authority().certificate.clone()];
    env.net().trust_regions(vec![ForeignRegion {
        name: "r1".to_owned(),
        authorities,
        revoked_gateways: Default::default(),
    }]);
    env
}

async fn open_session(env: &RealEnv) -> Option<Session> {
    let config =
        SessionConfig { operation_timeout: CALL_MAX, ..SessionConfig::new(vec![Address::new(SERVER)]) };
    Session::open(env, config).await.ok()
}

fn gateway(env: &RealEnv) -> Channel {
    Channel::new(env, Address::new(GATEWAY), ChannelConfig::default())
}

async fn gets_heartbeat(env: &RealEnv) -> bool {
    let heartbeat = Heartbeat {
        time: env.clock().wall(),
        level: 1,
        table: Default::default(),
        description_hash: 0,
        alive: Default::default(),
        changed: Vec::new(),
    };
    let body = Body::Bytes(heartbeat.to_bytes());
    RegionClient::new(gateway(env)).heartbeat(&BodyOnly {}, body, env.clock().now() + CALL_MAX).await.is_ok()
}

/// Proposes the next change of r2, which alters an inode outside the volume.
async fn merge_malformed(env: &RealEnv, session: &Session) {
    let volume = Operator::new(env, session.clone()).find("/shared").await.expect("a volume");
    let reply = session.call_volume(volume, &VolumeRequest::Query(VolumeQuery::Status)).await;
    let Ok(VolumeReply::Status(status)) = reply else { panic!("no status") };
    let own = &status.progress;
    let member = *status.members.keys().find(|member| **member != own.member).expect("a peer");
    let change = Change {
        id: ChangeId { member, number: own.vector.get(member) + 1 },
        is_marked: false,
        stamp: Stamp::new(env.clock().wall().0.unsigned_abs() / 1_000_000, 0),
        epoch: own.promised,
        seen: own.vector.clone(),
        previous: own.hashes.get(&member).copied().unwrap_or(0),
        effects: vec![Effect::Set {
            inode: InodeId::ROOT,
            value: Attribute::Mtime(WallTime(1)),
            before: None,
        }],
        origin: None,
    };
    let batch = Batch { sender: member, epoch: own.promised, changes: vec![change] };
    let request = VolumeRequest::Command(VolumeCommand::Merge { batch, payloads: Vec::new() });
    session.call_volume(volume, &request).await.expect("a reply");
}

async fn attack(data: &Path) {
    let own = acting_as(data, "r1", "operator/admin");
    let session = open_session(&own).await.expect("a session");
    let order = Order::Sync(Operator::new(&own, session.clone()).find("/mirror").await.expect("a volume"));
    for principal in ["operator/admin", "mount/laptop.1", "meta/1", "gateway/g1"] {
        let env = acting_as(data, "r2", principal);
        assert_eq!(gets_heartbeat(&env).await, principal == "gateway/g1", "{principal}");
        let client = GatewayClient::new(gateway(&env));
        let reply =
            client.operate(&BodyOnly {}, Body::Bytes(order.to_bytes()), env.clock().now() + CALL_MAX).await;
        assert!(reply.is_err(), "{principal}");
    }
    let root = binary::stdout(run("debug ns stat /"));
    merge_malformed(&own, &session).await;
    let mut attempts = (0..600).inspect(|_| std::thread::sleep(Duration::from_millis(100)));
    assert!(
        attempts.any(|_| String::from_utf8_lossy(&run("status").stdout).contains("volume resync /shared"))
    );
    assert_eq!(binary::stdout(run("debug ns stat /")), root);
    for line in [
        "debug ns mkdir /mirror/works --region r2",
        "debug ns stat /mirror/works",
        "debug ns mkdir /shared/later --region r2",
        "volume resync /shared --wait=5m --yes",
        "volume sync /shared --wait=5m",
        "debug ns stat /shared/later",
        "region rm r2 --yes",
    ] {
        binary::stdout(run(line));
    }
    let removed = acting_as(data, "r2", "gateway/g1");
    while gets_heartbeat(&removed).await {
        attempts.next().expect("a removed region loses the trust");
    }
}

#[test]
#[ignore = "takes the default ports; `.ci/long hostile_regions` gives it a network of its own"]
fn strangers_get_nothing_and_a_malformed_change_stops_one_volume() {
    let data = TempDir::fresh();
    let log = data.path().join("up.log");
    let mut command = binary::mooseng(&["up", "--data", data.as_str()]);
    command.args("--regions 2 --raft-groups 4 --servers 1 --chunks 2 --mount none --console none".split(' '));
    command.stdout(Stdio::piped()).stderr(std::fs::File::create(&log).unwrap());
    let mut up = Up(command.spawn().unwrap());
    let mut lines = BufReader::new(up.0.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().starts_with("ready")));
    tokio::runtime::Runtime::new().unwrap().block_on(attack(data.path()));
    let log = std::fs::read_to_string(log).unwrap();
    assert!(!log.contains("exited"), "{log}");
}
