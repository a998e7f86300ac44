//! Attacks on a cluster of real processes. Nothing gets through, no server dies, and a client goes on meanwhile.

mod credentials;
mod methods;
mod traffic;
mod wire;

use crate::support::{self, WAIT_MAX};
use crate::{CHUNKS, Cluster, chunk_port, create_until, grpc_port};
use mooseng::credentials::LocalAuthority;
use mooseng_client::{Session, SessionConfig};
use mooseng_core::env::{Address, Authority, Clock, Net};
use mooseng_core::id::ClusterId;
use mooseng_core::identity::{CertificateAuthority, Claims, Credential, Validity};
use mooseng_core::time::WallTime;
use mooseng_machine::{RealEnv, X509};
use std::time::Duration;

impl Cluster {
    fn authority(&self) -> CertificateAuthority {
        let directory = self.directory().join("credentials");
        assert!(directory.join("ca.pem").exists(), "`up` keeps its CA here");
        LocalAuthority::open(&directory, ClusterId(0)).expect("the CA").authority().clone()
    }

    /// A credential that is valid for 90 days, from `days` after now.
    fn issue(&self, principal: &str, days: i64) -> Credential {
        issue(&self.authority(), principal, days)
    }

    /// A credential of another CA with the same name. Its holder trusts the cluster's servers.
    fn forge(&self, principal: &str) -> Credential {
        let id =
            self.status()["servers"][0]["cluster"].as_str().and_then(|id| id.parse().ok()).expect("an ID");
        let mut credential =
            issue(&X509.create_authority(ClusterId(id), validity(-1)).expect("a CA"), principal, -1);
        credential.authorities.push(self.authority().certificate);
        credential
    }

    fn first_chunk_server(&self) -> Address {
        Address::new(format!("127.0.0.1:{}", chunk_port(self.port)))
    }

    /// The RPC ports of one metadata server and of one chunk server, and one gRPC port.
    fn ports(&self) -> [u16; 3] {
        [self.port, chunk_port(self.port), grpc_port(self.port)].map(|port| port as u16)
    }
}

fn validity(days: i64) -> Validity {
    let start = WallTime(mooseng_machine::BootClock.wall().0 + days * 86_400_000_000_000);
    Validity::starting(start, Duration::from_secs(90 * 86_400))
}

fn issue(authority: &CertificateAuthority, principal: &str, days: i64) -> Credential {
    let claims =
        Claims { principal: principal.parse().expect("a principal"), validity: validity(days), serial: 777 };
    X509.issue(authority, &claims).expect("a credential")
}

fn env_with(credential: &Credential) -> RealEnv {
    let env = RealEnv::without_disk().expect("an Env");
    env.net().adopt(credential).expect("adopt");
    env
}

#[test]
fn attackers_get_nothing_and_clients_go_on() {
    let cluster = Cluster::start();
    let status = cluster.status();
    assert_eq!(
        status["chunk_servers"].as_array().map(Vec::len),
        Some(CHUNKS as usize),
        "`up` was ready too early"
    );
    let processes = || (cluster.processes(), [101, 102].map(|server| cluster.chunk_process(server)));
    let (before, runtime) = (processes(), support::runtime());
    let _entered = runtime.enter();
    credentials::commands_explain_a_bad_credential(&cluster);
    runtime.block_on(methods::each_method_admits_only_its_callers(&cluster));
    runtime.block_on(methods::no_server_acts_for_another(&cluster));
    runtime.block_on(methods::grpc_calls_have_the_rights_of_their_client(&cluster));

    let env = cluster.env("operator.pem");
    let config = SessionConfig { operation_timeout: WAIT_MAX, ..SessionConfig::new(cluster.servers()) };
    let open = || runtime.block_on(Session::open(&env, config.clone())).expect("a session");
    let (stop, stopped) = std::sync::mpsc::channel();
    let writer = runtime.spawn(create_until(open(), open(), stopped));
    runtime.block_on(traffic::plain_text_and_old_tls_are_refused(&cluster));
    traffic::half_open_handshakes_block_no_client(&cluster);
    stop.send(()).expect("the writer is running");
    runtime.block_on(writer).expect("the client is served throughout");

    runtime.block_on(traffic::a_relay_can_neither_read_nor_alter_nor_replay(&cluster));
    runtime.block_on(traffic::an_anonymous_caller_cannot_send_long_frames(&cluster));
    assert_eq!(processes(), before, "a server restarted");
    cluster.stop();
}
