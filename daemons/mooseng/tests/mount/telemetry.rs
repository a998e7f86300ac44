//! The test acts as a console: it gets reports from every role, learns of a slowed disk, and signs a user in.

use super::Mounted;
use crate::Cluster;
use crate::binary::{failure, run, stdout};
use crate::support::{KillOnDrop, WAIT_MAX, leave_out, wait_for, wait_until};
use mooseng_core::env::{Address, Net};
use mooseng_core::identity::Credential;
use mooseng_core::sync::Mutex;
use mooseng_machine::RealEnv;
use mooseng_net::hosts::{self, LeaderError, LeaderRoute, Token};
use mooseng_net::proto::hosts::revoke_identity_request::Subject;
use mooseng_net::proto::hosts::{HostsClient, RevokeIdentityRequest};
use mooseng_net::proto::telemetry::{
    ConsoleAddress, ConsoleAnswer, ConsoleQuestion, ProcessRole, SlowCall, Telemetry, TelemetryHandler,
    TelemetryReply, TelemetryReport,
};
use mooseng_net::rpc::route::MemberList;
use mooseng_net::rpc::{
    self, Admission, Call, Channel, ChannelConfig, REMOVED, Revoked, ServerConfig, Status,
};
use mooseng_net::telemetry::{
    announce_console, certify_console, create_sign_in, list_consoles, redeem_sign_in,
};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

const SYNC_DELAY_MS: u64 = 400;
const WRITE: &str = "dd if=/dev/zero of=file bs=128k count=1 conv=fsync,notrunc status=none";

#[derive(Clone, Default)]
struct Reports(Arc<Mutex<Vec<TelemetryReport>>>);

impl Telemetry for Reports {
    async fn ask(&self, _: Call, _: ConsoleQuestion) -> Result<ConsoleAnswer, Status> {
        Ok(ConsoleAnswer::default())
    }

    async fn report(&self, _: Call, report: TelemetryReport) -> Result<TelemetryReply, Status> {
        self.0.lock().push(report);
        Ok(TelemetryReply {})
    }
}

impl Reports {
    fn any(&self, role: ProcessRole, check: impl Fn(&TelemetryReport) -> bool) -> bool {
        let has_role =
            |report: &TelemetryReport| report.process.as_ref().is_some_and(|own| own.role() == role);
        self.0.lock().iter().any(|report| has_role(report) && check(report))
    }
}

fn route(cluster: &Cluster, env: &RealEnv) -> LeaderRoute {
    LeaderRoute::new(env, cluster.servers(), ChannelConfig::default(), WAIT_MAX)
}

#[test]
fn a_console_gets_reports_and_signs_users_in() {
    let Some(mounted) = Mounted::start("a_console_gets_reports_and_signs_users_in") else { return };
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let reports = Reports::default();
    let revoked = Revoked::default();
    let console = runtime.block_on(start_console(&mounted.cluster, &reports, &revoked));
    every_role_reports(&mounted, &reports);
    a_slowed_disk_is_named(&mounted, &reports);
    let user = runtime.block_on(a_sign_in_works_once(&mounted.cluster, &console));
    runtime.block_on(revoke(&mounted.cluster, &user));
    wait_until("the console learns of it", || revoked.contains(&user.net().identity().expect("claims")));
    for server in mounted.cluster.servers() {
        let channel = Channel::new(&user, server, ChannelConfig::default());
        let call = || runtime.block_on(list_consoles(channel.clone(), user.clock().now() + WAIT_MAX));
        wait_for("the sign-in is refused", call, |result| format!("{result:?}").contains(REMOVED))
            .expect_err("refused");
    }
    mounted.stop();
}

async fn start_console(cluster: &Cluster, reports: &Reports, revoked: &Revoked) -> RealEnv {
    let operator = cluster.env("operator.pem");
    let leader = &mut route(cluster, &operator);
    for host in ["META.mooseng.internal", "*.internal"] {
        assert!(
            matches!(certify_console(leader, vec![host.into()]).await, Err(LeaderError::Refused(_))),
            "{host}"
        );
    }
    let credential =
        certify_console(leader, vec!["one.example".into(), "::1".into()]).await.expect("certify");
    assert!(credential.certificate.0.escape_ascii().to_string().contains("one.example"));
    let env = operator.acting_as(&credential).expect("adopt");
    let without_operator = Revoked::default();
    without_operator.extend(operator.net().identity().map(|own| own.principal));
    assert!(without_operator.contains(&env.net().identity().expect("claims")));
    let listener = env.net().listen(&Address::new("127.0.0.1:0")).await.expect("listen");
    let own = ConsoleAddress { address: listener.address().to_string(), url: "https://one.example".into() };
    let config = ServerConfig::default();
    let handler = TelemetryHandler::new(reports.clone());
    tokio::spawn(rpc::serve(env.handle(), listener, handler, config, Admission::new(&config)));
    tokio::spawn(announce_console(
        env.handle(),
        own,
        cluster.servers(),
        MemberList::default(),
        revoked.clone(),
    ));
    env
}

fn every_role_reports(mounted: &Mounted, reports: &Reports) {
    let expect = |what: &str, role, check: &dyn Fn(&TelemetryReport) -> bool| {
        wait_until(&format!("{role:?} reports {what}"), || {
            mounted.shell(WRITE);
            reports.any(role, check)
        });
    };
    for (role, gauge, histogram) in [
        (ProcessRole::Meta, "mooseng_group_term", "mooseng_rpc_stage_seconds"),
        (ProcessRole::Chunk, "mooseng_chunk_parts", "mooseng_disk_seconds"),
        (ProcessRole::Mount, "mooseng_mount_open_files", "mooseng_mount_operation_seconds"),
    ] {
        expect(gauge, role, &|report| report.gauges.iter().any(|sample| sample.name == gauge));
        expect(histogram, role, &|report| report.histograms.iter().any(|sample| sample.name == histogram));
        let time = "process_cpu_seconds_total";
        expect(time, role, &|report| {
            report.counters.iter().any(|sample| sample.name == time && sample.value > 0.0)
        });
        expect("a round trip", role, &|report| {
            report.round_trips.iter().any(|trip| trip.peer.starts_with("meta/"))
        });
    }
    expect("the load of slots", ProcessRole::Meta, &|report| {
        report.slots.iter().any(|slot| slot.changes > 0)
    });
    expect("its session", ProcessRole::Mount, &|report| {
        report.process.as_ref().is_some_and(|own| own.session > 0)
    });
}

fn a_slowed_disk_is_named(mounted: &Mounted, reports: &Reports) {
    let server = mounted.cluster.chunk_process(102).expect("a process").as_raw_nonzero().to_string();
    let delay = format!("inject=fdatasync:delay_exit={SYNC_DELAY_MS}ms");
    let options = ["-fq", "-o", "/dev/null", "-e", "trace=fdatasync", "-e", &delay, "-p", &server];
    let Ok(_slowed) = Command::new("strace").args(options).spawn().map(KillOnDrop) else {
        return leave_out("a slowed disk", "needs strace");
    };
    let blames_disk = |call: &SlowCall| {
        let main = &call.causes()[0];
        main.stage == "disk" && main.duration_ns >= SYNC_DELAY_MS * 1_000_000
    };
    let is_named = |call: &SlowCall| {
        call.operation == "fsync" && blames_disk(call) && call.causes()[0].peer == "chunk/102"
    };
    wait_until("the mount and the server name the disk", || {
        mounted.shell(WRITE);
        reports.any(ProcessRole::Mount, |report| report.slow_calls.iter().any(is_named))
            && reports.any(ProcessRole::Chunk, |report| report.served_calls.iter().any(blames_disk))
    });
    let profile = || {
        std::thread::scope(|scope| {
            let profile = scope
                .spawn(|| stdout(run(&["debug", "profile", mounted.point.as_str(), "--duration", "2s"])));
            while !profile.is_finished() {
                mounted.shell(WRITE);
            }
            profile.join().expect("a profile")
        })
    };
    let names_disk = |line: &str| line.contains(" fsync ") && line.contains("  chunk server 102: disk ");
    println!("{}", wait_for("the profile names the disk", profile, |text| text.lines().any(names_disk)));
    assert!(
        failure(run(&["debug", "profile", "/proc"])).1.starts_with("mooseng: /proc: is not a MooseNG mount")
    );
}

/// Returns the `Env` with which the console acts for a reader.
async fn a_sign_in_works_once(cluster: &Cluster, console: &RealEnv) -> RealEnv {
    let reader = cluster.env("reader.pem");
    let mut secrets = Vec::new();
    for _ in 0..9 {
        secrets.push(create_sign_in(&mut route(cluster, &reader)).await.expect("a token"));
    }
    let leader = &mut route(cluster, console);
    let is_refused = |result: Result<Credential, _>| matches!(result, Err(LeaderError::Refused(_)));
    assert!(is_refused(redeem_sign_in(leader, secrets[0]).await), "a user has at most eight tokens");
    let credential = redeem_sign_in(leader, secrets[8]).await.expect("a credential");
    assert!(is_refused(redeem_sign_in(leader, secrets[8]).await), "a token works once");
    let authority = reader.authority().fingerprint(&credential.authorities[0]);
    let token = Token { authority, secret: secrets[7], servers: cluster.servers() };
    let joined = hosts::redeem(&reader, &token, [1; 16], None, WAIT_MAX).await;
    assert!(is_refused(joined.map(|joined| joined.credential)), "a sign-in is no join token");
    let user = console.acting_as(&credential).expect("adopt");
    let claims = user.net().identity().expect("claims");
    assert_eq!(claims.principal, reader.net().identity().expect("claims").principal);
    assert_eq!(claims.validity.lifetime(), Duration::from_secs(9 * 3_600), "it begins an hour in the past");
    let leader = &mut route(cluster, &user);
    leader.call(list_consoles).await.expect("the servers accept it");
    assert!(is_refused(hosts::renew(leader, &claims.principal, &credential.authorities).await));
    assert!(matches!(create_sign_in(leader).await, Err(LeaderError::Refused(_))));
    user
}

async fn revoke(cluster: &Cluster, user: &RealEnv) {
    let subject = user.net().identity().map(|own| Subject::Principal(own.principal.to_string()));
    let request = &RevokeIdentityRequest { subject, force: true };
    let call = |channel, end| async move { HostsClient::new(channel).revoke_identity(request, end).await };
    route(cluster, &cluster.env("operator.pem")).call(call).await.expect("revoke");
}
