//! Configuration of a metadata server. Daemons and simulator share the defaults.

use super::hosts::{CertificateConfig, MasterKeyFile};
use super::maintenance::MaintenanceConfig;
use mooseng_core::env::Address;
use mooseng_core::id::{ClusterId, GroupId, ReplicaId, SLOTS, ServerId};
use mooseng_core::identity::MasterKey;
use mooseng_meta_maintenance::compaction::CompactionConfig;
use mooseng_meta_maintenance::group_balance::BalanceConfig;
use mooseng_meta_maintenance::registry::RegistryConfig;
use mooseng_meta_maintenance::repair::RepairHook;
use mooseng_meta_raft::driver::DriverConfig;
use mooseng_meta_raft::members::ADDRESS_BYTES_MAX;
use mooseng_meta_raft::retention::RetentionConfig;
use mooseng_meta_service::{ApplyHook, FileServiceConfig, FileServiceHandle};
use mooseng_meta_state::StateConfig;
use mooseng_net::process::ProcessConfig;
use mooseng_net::rpc;
use mooseng_net::rpc::route::MemberList;
use mooseng_storage::{JournalConfig, JournalHook};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Debug)]
pub struct MetaServerConfig {
    pub server: ServerId,
    /// The expected cluster. If `None`, it is taken from the data directory or from the servers in `join`.
    pub cluster: Option<ClusterId>,
    /// The address to listen on.
    pub address: Address,
    /// The address at which the other servers reach this one, if it is not `address`. If set, the server
    /// announces it, and the leader commits a change.
    pub advertise: Option<Address>,
    /// The result of [`crate::stored_groups`]. The server learns of further groups from the root group.
    pub groups: Vec<GroupId>,
    /// Servers to contact if this one has no replica, or has lost it.
    pub join: Option<Vec<Address>>,
    /// Receives the addresses of the current members.
    pub members: MemberList,
    /// If set, receives the revoked principals, for the other endpoints of this process.
    pub revoked: Option<rpc::Revoked>,
    /// Whether to rejoin automatically as a new replica after losing the old one.
    pub rejoin: bool,
    /// The pause between two checks that no other member has started a new group; `None` disables them.
    pub replaced_check_pause: Option<std::time::Duration>,
    /// The pause between two rounds that balance groups, replicas and leaders; `None` disables them.
    pub balance_pause: Option<Duration>,
    pub balance: BalanceConfig,
    /// Max bytes for the metadata of all groups on this server.
    pub memory_budget: Option<u64>,
    /// One of them opens the key of the CA. Without it, this server signs no certificates while it leads.
    /// Those before a rotation are included, because a restored state may need one.
    pub master_keys: Vec<MasterKey>,
    /// Without it, this server cannot take part in a rotation of the CA.
    pub master_key_file: Option<Arc<dyn MasterKeyFile>>,
    pub certificates: CertificateConfig,
    pub driver: DriverConfig,
    pub retention: RetentionConfig,
    pub files: FileServiceConfig,
    pub journal: JournalConfig,
    pub channel: rpc::ChannelConfig,
    pub rpc: rpc::ServerConfig,
    pub process: ProcessConfig,
    pub registry: RegistryConfig,
    pub maintenance: MaintenanceConfig,
    pub compaction: CompactionConfig,
    /// How long the leader issues capabilities under one key. `None`: it draws keys only for the first export.
    pub key_epoch: Option<Duration>,
    pub tap: Tap,
}

/// An optional hook through which oracles inspect replicas. When a group starts serving, it receives the
/// group, its handle and the server's admission control. `on_apply` receives every applied command,
/// `on_repair` every round of repair, and `on_journal` every change of the journal.
#[derive(Clone, Default)]
pub struct Tap {
    on_start: Option<Arc<TapFn>>,
    pub on_apply: Option<ApplyHook>,
    pub on_repair: Option<RepairHook>,
    pub on_journal: Option<JournalHook>,
}

type TapFn = dyn Fn(GroupId, FileServiceHandle, rpc::Admission) + Send + Sync;

impl Tap {
    pub fn new(hook: impl Fn(GroupId, FileServiceHandle, rpc::Admission) + Send + Sync + 'static) -> Self {
        Self { on_start: Some(Arc::new(hook)), ..Self::default() }
    }

    pub(super) fn notify(&self, group: GroupId, handle: &FileServiceHandle, admission: &rpc::Admission) {
        if let Some(hook) = &self.on_start {
            hook(group, handle.clone(), admission.clone());
        }
    }
}

impl fmt::Debug for Tap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.on_start.is_some() { "Tap" } else { "no tap" })
    }
}

impl MetaServerConfig {
    pub fn new(server: ServerId, address: Address) -> Self {
        Self {
            server,
            cluster: None,
            address,
            advertise: None,
            groups: vec![GroupId(1)],
            join: None,
            members: MemberList::default(),
            revoked: None,
            rejoin: true,
            replaced_check_pause: Some(std::time::Duration::from_secs(1)),
            balance_pause: Some(Duration::from_secs(5)),
            balance: BalanceConfig::default(),
            memory_budget: None,
            master_keys: Vec::new(),
            master_key_file: None,
            certificates: CertificateConfig::default(),
            driver: DriverConfig::default(),
            retention: RetentionConfig::default(),
            files: FileServiceConfig::default(),
            journal: JournalConfig::default(),
            channel: rpc::ChannelConfig::default(),
            rpc: rpc::ServerConfig::default(),
            process: ProcessConfig::default(),
            registry: RegistryConfig::default(),
            maintenance: MaintenanceConfig::default(),
            compaction: CompactionConfig::default(),
            key_epoch: Some(Duration::from_secs(600)),
            tap: Tap::default(),
        }
    }

    /// Validates the configuration. The error names the invalid field.
    pub fn check(&self) -> Result<(), String> {
        if self.groups.is_empty() {
            return Err("groups: at least one group is required".into());
        }
        if self.groups.len() > usize::from(SLOTS)
            || self.groups.iter().zip(1..).any(|(group, number)| group.0 != number)
        {
            return Err(format!("groups: must be numbered in order from 1, up to {SLOTS}"));
        }
        check_address(&self.address)?;
        self.advertise.as_ref().map_or(Ok(()), check_address)?;
        self.registry.check()?;
        self.compaction.check()?;
        self.files.check()?;
        self.driver.check()
    }
}

pub(crate) fn check_address(address: &Address) -> Result<(), String> {
    if address.as_str().is_empty() || address.as_str().len() > ADDRESS_BYTES_MAX {
        return Err(format!("address: must have 1 to {ADDRESS_BYTES_MAX} bytes"));
    }
    Ok(())
}

/// Describes the initial replicas of all groups. Identical on all servers except for `server`.
///
/// With several voters, the caller must format all of them before any starts, and never again under this
/// cluster id. A voter that is formatted twice has forgotten its votes and acknowledgements.
#[derive(Clone, Debug)]
pub struct FormatConfig {
    pub cluster: ClusterId,
    pub server: ServerId,
    pub voters: Vec<(ReplicaId, ServerId, Address)>,
    pub state: StateConfig,
    pub journal: JournalConfig,
}

impl FormatConfig {
    /// Validates the configuration and returns this server's replica id.
    pub fn check(&self) -> Result<ReplicaId, String> {
        self.state.check()?;
        if self.voters.len() > mooseng_meta_raft::members::MEMBERS_MAX {
            return Err(format!("voters: {} are too many", self.voters.len()));
        }
        for (at, (replica, server, address)) in self.voters.iter().enumerate() {
            check_address(address)?;
            if replica.0 == 0 || replica.0 >= self.state.first_replica {
                return Err(format!("voters: {replica} must be from 1 to {}", self.state.first_replica - 1));
            }
            if self.voters[..at].iter().any(|(other, host, _)| other == replica || host == server) {
                return Err(format!("voters: {replica} or {server} is named twice"));
            }
            if self.voters[..at].iter().any(|(_, _, other)| other == address) {
                return Err(format!("voters: {address} is named twice; give each server its own address"));
            }
        }
        let own = self.voters.iter().find(|(_, server, _)| *server == self.server);
        own.map(|(replica, ..)| *replica).ok_or_else(|| format!("voters: {} is not among them", self.server))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn format_config() -> FormatConfig {
        let voter = |id: u64| (ReplicaId(id), ServerId(id), Address::new(format!("s{id}:9421")));
        FormatConfig {
            cluster: ClusterId(1),
            server: ServerId(2),
            voters: vec![voter(1), voter(2), voter(3)],
            state: StateConfig::default(),
            journal: JournalConfig::default(),
        }
    }

    #[test]
    fn a_server_finds_its_own_replica_among_the_voters() {
        assert_eq!(format_config().check(), Ok(ReplicaId(2)));
        let non_voter = FormatConfig { server: ServerId(9), ..format_config() };
        assert_eq!(non_voter.check(), Err("voters: server 9 is not among them".into()));
    }

    #[test]
    fn invalid_voters_are_named_in_the_error() {
        let mut twice = format_config();
        twice.voters[2].0 = ReplicaId(1);
        assert_eq!(twice.check(), Err("voters: replica 1 or server 3 is named twice".into()));
        let mut same_address = format_config();
        same_address.voters[2].2 = Address::new("s1:9421");
        let expected = "voters: s1:9421 is named twice; give each server its own address";
        assert_eq!(same_address.check(), Err(expected.into()));
        let mut out_of_range = format_config();
        out_of_range.voters[0].0 = ReplicaId(1_000);
        assert_eq!(out_of_range.check(), Err("voters: replica 1000 must be from 1 to 999".into()));
        let mut no_address = format_config();
        no_address.voters[0].2 = Address::new("");
        assert!(no_address.check().is_err_and(|line| line.starts_with("address:")));
    }

    #[test]
    fn invalid_limits_are_named_in_the_error() {
        let mut config = MetaServerConfig::new(ServerId(1), Address::new("s1:9421"));
        assert_eq!(config.check(), Ok(()));
        config.driver.inquiry_ticks = 0;
        assert_eq!(config.check(), Err("inquiry_ticks: must be at least 1".into()));
        config.groups.push(GroupId(3));
        assert!(config.check().is_err_and(|line| line.contains("must be numbered in order")));
        config.groups.clear();
        assert!(config.check().is_err_and(|line| line.starts_with("groups:")));
    }
}
