//! Every method, called with every kind of credential.

use super::env_with;
use crate::support::WAIT_MAX;
use crate::{Cluster, grpc, grpc_port};
use bytes::Bytes;
use mooseng_core::env::{Address, Authority, Body, Net, NetError};
use mooseng_core::id::ServerId;
use mooseng_core::identity::Role;
use mooseng_machine::{RealEnv, X509};
use mooseng_net::proto::METHODS;
use mooseng_net::proto::chunk::chunk_methods;
use mooseng_net::proto::cluster::{
    ChunkHeartbeatRequest, JoinReplicaRequest, RegisterChunkServerRequest, StatusRequest, cluster_methods,
};
use mooseng_net::proto::raft::{InquireRequest, raft_methods};
use mooseng_net::rpc::{CallError, Channel, ChannelConfig, Code, Method};
use prost::Message;

/// What each role may call, independently of the .proto files. `Service.` stands for all its methods.
const RIGHTS: [(Role, &str); 10] = [
    (
        Role::Broker,
        "Cluster.Status Hosts.Join Hosts.Renew Hosts.CheckAuthorities Hosts.CreateToken Exports.ListSecrets \
         Exports.CheckRoot Consoles.ListConsoles",
    ),
    (
        Role::Metalogger,
        "AuditChains. \
         Metaloggers. Backup.OpenImage Backup.ReadImage Backup.LocateSlices Backup.RunBarrier Cluster.Status \
         Backup.MarkPoint Backup.ChangePoint \
         Hosts.Join Hosts.Renew Hosts.CheckAuthorities Consoles.ListConsoles",
    ),
    (
        Role::Auditor,
        "Audit. AuditChains.ListChain \
         Feed. Metaloggers.ListMetaloggers Cluster.Status Hosts.Join Hosts.Renew Hosts.CheckAuthorities \
         Consoles.ListConsoles Consoles.CreateSignIn",
    ),
    (
        Role::Gateway,
        "Cluster.Status Cluster.ChunkServers Chunk.Put Chunk.Read Chunk.ReadMany Chunk.ReportBad \
         Metadata.OpenSession Metadata.KeepAlive Metadata.CloseSession Metadata.Mutate Metadata.Query Metadata.Hold \
         Metadata.FindAnswer Hosts.Join Hosts.Renew Hosts.CheckAuthorities Exports.GetCapability \
         Consoles.ListConsoles Volumes.CallVolume Volumes.Federate",
    ),
    (
        Role::Meta,
        "Raft. Chunk. Cluster.Status Cluster.ChunkServers Cluster.JoinReplica Admin.Health Hosts.Join Hosts.Renew \
         Hosts.WallClock Hosts.AnnounceAddress Process. Upgrade.AskRestart Hosts.CheckAuthorities Hosts.SaveMasterKey \
         Groups. SlotMoves.Transfer Metaloggers.ListMetaloggers Consoles.ListConsoles Volumes.DescribeRegion",
    ),
    (
        Role::Chunk,
        "Cluster.Status Cluster.ChunkServers Cluster.RegisterChunkServer Cluster.ChunkHeartbeat Cluster.NextJob \
         Chunk.Put Chunk.Read Chunk.ReadMany Chunk.ReportBad Chunk.Status Metadata.OpenSession Metadata.KeepAlive \
         Metadata.CloseSession Metadata.Mutate Metadata.Query Metadata.Hold Metadata.FindAnswer Hosts.Join Hosts.Renew \
         Exports.GetCapability Upgrade.AskRestart Hosts.CheckAuthorities Consoles.ListConsoles",
    ),
    (
        Role::Mount,
        "Metadata. Views. Cluster.Status Cluster.ChunkServers Chunk.Put Chunk.Read Chunk.ReadMany Chunk.ReportBad \
         Hosts.Join Hosts.Renew Hosts.CheckAuthorities Exports.GetCapability Consoles.ListConsoles",
    ),
    (
        Role::Operator,
        "Audit. AuditChains.ListChain \
         Feed. Metadata. Views. Admin. Drain. Keys. Support. Layout. SlotMoves.MoveSlots SlotMoves.Balance \
         Cluster.Status Cluster.ChunkServers Cluster.RemoveReplica Cluster.TransferLeader Chunk.Put \
         Chunk.Read Chunk.ReadMany Chunk.ReportBad Chunk.Status Chunk.Inventory Hosts.Join Hosts.Renew Hosts.AddDisk \
         Hosts.CheckAuthorities Hosts.RotateAuthority Hosts.RotationStatus Hosts.ListIdentities \
         Hosts.ListHosts Hosts.CreateToken Hosts.RevokeIdentity Hosts.RemoveHost Exports.GrantExport \
         Exports.ListExports Exports.ListSecrets Exports.RevokeExport History. Upgrade.UpgradeStatus Upgrade.FinishUpgrade \
         Backup.OpenImage Backup.ReadImage Backup.ChangeBackup Backup.RunBarrier Backup.LocateSlices \
         Consoles.ListConsoles Consoles.CertifyConsole Consoles.CreateSignIn Volumes. Metaloggers.ListMetaloggers",
    ),
    (
        Role::Reader,
        "Cluster.Status Cluster.ChunkServers Admin.Health Admin.ListSessions Chunk.Status Hosts.Join Hosts.Renew \
         Hosts.AddDisk Hosts.ListHosts Hosts.CheckAuthorities Hosts.RotationStatus Upgrade.UpgradeStatus \
         Admin.ListSettings Admin.ListClasses Consoles.ListConsoles Consoles.CreateSignIn Volumes.DescribeRegion \
         Metaloggers.ListMetaloggers",
    ),
    (
        Role::Console,
        "Cluster.Status Cluster.ChunkServers Admin.Health Admin.ListSessions Admin.ListSettings Chunk.Status \
         Hosts.Join Hosts.ListHosts Hosts.RotationStatus Upgrade.UpgradeStatus Consoles.ListConsoles \
         Admin.ListClasses Consoles.AnnounceConsole Consoles.RedeemSignIn Volumes.DescribeRegion \
         Metaloggers.ListMetaloggers",
    ),
];

/// `None` is a caller without a certificate. For a method that [`RIGHTS`] does not have, its declaration counts.
fn may_call(role: Option<Role>, method: &Method) -> bool {
    let Some(role) = role else { return method.name == "Hosts.Join" };
    let has = |list: &str| {
        list.split(' ')
            .any(|name| name == method.name || name.ends_with('.') && method.name.starts_with(name))
    };
    if RIGHTS.iter().any(|(_, list)| has(list)) {
        return RIGHTS.iter().any(|(holder, list)| *holder == role && has(list));
    }
    method.callers.contains(role)
}

fn channel(env: &RealEnv, address: Address, config: ChannelConfig) -> Channel {
    let mut config = ChannelConfig { connect_max: WAIT_MAX, ..config };
    config.liveness.silence_max = WAIT_MAX;
    Channel::new(env, address, config)
}

async fn call(
    env: &RealEnv,
    channel: &Channel,
    method: &'static Method,
    message: Vec<u8>,
) -> Result<(), CallError> {
    channel.call(method, Bytes::from(message), Body::Empty, env.clock().now() + WAIT_MAX).await.map(drop)
}

fn code(result: Result<(), CallError>) -> Option<Code> {
    if let Err(CallError::Status(status)) = result { Some(status.code) } else { None }
}

/// The request is malformed. So an admitted call fails as invalid, and a denied one was never decoded.
pub(super) async fn each_method_admits_only_its_callers(cluster: &Cluster) {
    let servers = [(Role::Meta, cluster.servers()[0].clone()), (Role::Chunk, cluster.first_chunk_server())];
    let (fingerprint, mut calls) = (X509.fingerprint(&cluster.authority().certificate), 0);
    for role in Role::ALL.map(Some).into_iter().chain([None]) {
        let principal = format!("{}/777", role.unwrap_or(Role::Operator).as_str());
        let env = env_with(&cluster.issue(&principal, -1));
        let config =
            ChannelConfig { anonymous: role.is_none().then_some(fingerprint), ..ChannelConfig::default() };
        for (server, address) in &servers {
            let channel = channel(&env, address.clone(), config);
            for method in METHODS
                .concat()
                .into_iter()
                .filter(|method| method.served_by.contains(*server) && !method.one_way)
            {
                let expected = if may_call(role, method) { Code::Invalid } else { Code::Denied };
                let result = call(&env, &channel, method, vec![0xff; 9]).await;
                assert_eq!(
                    code(result.clone()),
                    Some(expected),
                    "{role:?} calls {}: {result:?}",
                    method.name
                );
                calls += 1;
            }
        }
        // These get no connection, and so cannot call any method.
        for credential in [cluster.issue(&principal, -100), cluster.forge(&principal)] {
            for (_, address) in &servers {
                let refused = env_with(&credential).net().connect(address).await.map(drop);
                assert!(matches!(refused, Err(NetError::Untrusted { .. })), "{principal}: {refused:?}");
            }
        }
    }
    assert!(calls >= 6 * 32, "only {calls} calls");
    for method in METHODS.concat().into_iter().filter(|method| method.one_way) {
        assert!(
            Role::ALL.into_iter().all(|role| method.callers.contains(role) == may_call(Some(role), method))
        );
    }
}

pub(super) async fn no_server_acts_for_another(cluster: &Cluster) {
    for (principal, method, request) in [
        (
            "chunk/102",
            &cluster_methods::REGISTER_CHUNK_SERVER,
            RegisterChunkServerRequest { server: 101, process: 101, ..Default::default() }.encode_to_vec(),
        ),
        (
            "chunk/102",
            &cluster_methods::CHUNK_HEARTBEAT,
            ChunkHeartbeatRequest { process: 101, ..Default::default() }.encode_to_vec(),
        ),
        (
            "meta/3",
            &cluster_methods::JOIN_REPLICA,
            JoinReplicaRequest { group: 1, server: 2, ..Default::default() }.encode_to_vec(),
        ),
        ("meta/3", &raft_methods::INQUIRE, InquireRequest { group: 1, replica: 2 }.encode_to_vec()),
    ] {
        let env = env_with(&cluster.issue(principal, -1));
        let channel = channel(&env, cluster.servers()[0].clone(), ChannelConfig::default());
        assert_eq!(code(call(&env, &channel, method, request).await), Some(Code::Denied), "{}", method.name);
    }
    let env = cluster.env("operator.pem");
    for (server, is_reached) in [(101, true), (102, false)] {
        let channel =
            channel(&env, cluster.first_chunk_server(), ChannelConfig::default().only(ServerId(server)));
        assert_eq!(call(&env, &channel, &chunk_methods::STATUS, Vec::new()).await.is_ok(), is_reached);
    }
}

/// The endpoint forwards under the certificate of a metadata server, which may call `Health` but not `ListHosts`.
pub(super) async fn grpc_calls_have_the_rights_of_their_client(cluster: &Cluster) {
    let result = async |env: RealEnv, anonymous, path| {
        let channel = grpc::connect(&env, anonymous, grpc_port(cluster.port)).await;
        grpc::call::<_, ()>(&channel, path, StatusRequest {}).await.map(drop).map_err(|status| status.code())
    };
    let reader = || cluster.env("reader.pem");
    assert_eq!(result(reader(), None, "Cluster/Status").await, Ok(()));
    assert_ne!(result(reader(), None, "Hosts/ListHosts").await, Err(tonic::Code::PermissionDenied));
    let mount = env_with(&cluster.issue("mount/a", -1));
    assert_eq!(result(mount, None, "Admin/Health").await, Err(tonic::Code::PermissionDenied));
    for path in ["Admin/FindFiles", "Drain/SetDrain", "Cluster/RemoveReplica", "Metadata/OpenSession"] {
        assert_eq!(result(reader(), None, path).await, Err(tonic::Code::PermissionDenied), "{path}");
    }
    let fingerprint = X509.fingerprint(&cluster.authority().certificate);
    assert!(result(reader(), Some(fingerprint), "Cluster/Status").await.is_err());
    for credential in
        [cluster.issue("operator/a", -100), cluster.forge("operator/a"), cluster.issue("chunk/101", -1)]
    {
        assert!(result(env_with(&credential), None, "Cluster/Status").await.is_err());
    }
}
