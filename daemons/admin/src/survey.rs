//! Collects the replies of all servers. One address is enough: a metadata server names the others, and the leader
//! names the chunk servers.

use crate::disk_replies::DiskReplies;
use crate::disks::has_disk;
use crate::part_counts::PartCounts;
use crate::regions::Regions;
use futures::future::join_all;
use mooseng_core::env::Address;
use mooseng_core::id::ServerId;
use mooseng_core::placement::host_of;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_machine::RealEnv;
use mooseng_net::proto::admin::{
    AdminClient, ChunkServerHealth, FileFilter, FindFilesRequest, HealthReply, HealthRequest, LeaderReport,
    MemberHealth,
};
use mooseng_net::proto::chunk::{ChunkClient, ChunkStatusReply, ChunkStatusRequest};
use mooseng_net::proto::cluster::{
    ChunkServerLiveness, ClusterClient, GroupStatus, StatusReply, StatusRequest,
};
use mooseng_net::proto::hosts::{HostStage, HostStatus, HostsClient, ListHostsRequest};
use mooseng_net::rpc::{CallError, Channel, ChannelConfig, Channels, Code, Status};
use mooseng_net::telemetry::list_consoles;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Asks the configured servers, the members that they name, and the members that only the leader knows.
const ROUNDS: usize = 3;
/// The search for a file begins no further call after this time.
const SEARCH_MAX: Duration = Duration::from_secs(1);
/// A silent or lost chunk server is mostly dead, and must not hold up each survey.
const LOST_TIMEOUT: Duration = Duration::from_secs(1);

/// The replies from one metadata server's address.
pub struct MetaReplies {
    pub address: Address,
    pub status: Result<StatusReply, CallError>,
    pub health: Result<HealthReply, CallError>,
}

#[derive(Default)]
pub struct Survey {
    /// The configured addresses come first.
    pub servers: Vec<MetaReplies>,
    /// The replies of the chunk servers that the leader counts as alive, and of others that answer, by server ID.
    pub chunks: BTreeMap<u64, Result<ChunkStatusReply, CallError>>,
    /// Empty without a leader. The hosts of `mooseng up` are left out, because they are all one computer.
    pub hosts: Vec<HostStatus>,
    /// Those of `mooseng up`.
    pub local_hosts: Vec<HostStatus>,
    /// The leader has not listed them.
    pub lacks_hosts: bool,
    /// Present if repair cannot complete some slices. A client may have committed them so.
    pub incomplete: Option<IncompleteFile>,
    /// Empty without a leader.
    pub regions: Regions,
    /// The cluster has hosts, and the leader knows no console.
    pub lacks_console: bool,
    /// When the survey ended, in seconds since 1970.
    pub time_seconds: u64,
}

/// The result of a short search for a file that lacks parts.
pub enum IncompleteFile {
    Path(String),
    /// The search has ended without one.
    Nameless,
    /// The tree is too large, or the credential may not see names.
    Unknown,
}

impl MetaReplies {
    pub fn server(&self) -> Option<u64> {
        Some(self.status.as_ref().ok()?.server)
    }

    pub fn group(&self) -> Option<&GroupStatus> {
        self.status.as_ref().ok()?.groups.first()
    }

    fn report(&self) -> Option<&LeaderReport> {
        self.health.as_ref().ok()?.report.as_ref()
    }

    /// Also returns when the last reply arrived.
    async fn fetch(
        surveyor: &Surveyor,
        address: Address,
        request: HealthRequest,
        deadline: Instant,
    ) -> (Self, Instant) {
        let env = &surveyor.env;
        let channel = surveyor.channels.to(&address);
        let (cluster, admin) = (ClusterClient::new(channel.clone()), AdminClient::new(channel));
        // An overloaded server runs only one call per connection.
        let status = cluster.status(&StatusRequest {}, deadline).await;
        let health = admin.health(&request, deadline).await;
        let mut replies = Self { address, status, health };
        // Each call counts one batch of slices.
        while surveyor.is_thorough
            && replies.report().is_some_and(|report| report.counting)
            && env.clock().now() < deadline
        {
            let Ok(health) = admin.health(&request, deadline).await else { break };
            replies.health = Ok(health);
        }
        (replies, env.clock().now())
    }

    /// Adds the time that the rest of the survey took to the age of the counts.
    fn age_by(&mut self, elapsed: Duration) {
        let report = self.health.as_mut().ok().and_then(|health| health.report.as_mut());
        if let Some(counts) = report.and_then(|report| report.slices.as_mut()) {
            counts.age_ms = counts.age_ms.saturating_add(elapsed.as_millis() as u64);
        }
    }
}

/// Takes surveys, and keeps its connections between them.
pub struct Surveyor {
    env: RealEnv,
    channels: Channels,
    timeout: Duration,
    /// It makes the leader finish its count of slices, and search for an incomplete file.
    is_thorough: bool,
    parts: Mutex<PartCounts>,
    disks: Mutex<DiskReplies>,
}

impl Surveyor {
    /// One that is cheap enough to repeat each second.
    pub fn light(env: &RealEnv, timeout: Duration) -> Self {
        let channels = Channels::new(env.handle(), ChannelConfig::default());
        Self {
            env: env.clone(),
            channels,
            timeout,
            is_thorough: false,
            parts: Mutex::default(),
            disks: Mutex::default(),
        }
    }

    pub fn leader_channel(&self, survey: &Survey) -> Option<Channel> {
        let leaders =
            survey.servers.iter().filter_map(|replies| Some((replies.report()?.term, &replies.address)));
        leaders.max().map(|(_, address)| self.channels.to(address))
    }

    /// `count` is the number of all disks.
    async fn ask_chunk_server(
        &self,
        chunk: &ChunkServerHealth,
        count: usize,
    ) -> Option<(u64, Result<ChunkStatusReply, CallError>)> {
        if let Some(reply) = self.disks.lock().reuse(chunk, self.env.clock().now()) {
            return Some((chunk.server, Ok(reply)));
        }
        let ask = async |timeout| {
            let channel =
                self.channels.to_server(&Address::new(chunk.address.as_str()), ServerId(chunk.process));
            ChunkClient::new(channel)
                .status(&ChunkStatusRequest { server: chunk.server }, self.env.clock().now() + timeout)
                .await
        };
        match chunk.liveness() {
            // The leader knows why it would not answer.
            _ if crate::disks::trouble(chunk).is_some() => None,
            ChunkServerLiveness::Alive => {
                let result = ask(self.timeout).await;
                if let Ok(reply) = &result {
                    self.disks.lock().keep(chunk.server, reply, count, self.env.clock().now());
                }
                Some((chunk.server, result))
            }
            ChunkServerLiveness::Silent | ChunkServerLiveness::Lost => {
                Some((chunk.server, Ok(ask(LOST_TIMEOUT).await.ok()?)))
            }
            ChunkServerLiveness::Unspecified => None,
        }
    }

    pub async fn survey(&self, servers: &[Address]) -> Survey {
        let env = &self.env;
        let deadline = || env.clock().now() + self.timeout;
        let (mut survey, mut addresses) = (Survey::default(), servers.to_vec());
        let request = HealthRequest { brief: self.parts.lock().are_valid(env.clock().now()) };
        let mut arrivals = Vec::new();
        for _ in 0..ROUNDS {
            let replies =
                addresses.into_iter().map(|address| MetaReplies::fetch(self, address, request, deadline()));
            for (replies, arrived) in join_all(replies).await {
                survey.servers.push(replies);
                arrivals.push(arrived);
            }
            survey.disregard_replaced();
            addresses = survey.unasked();
        }
        let chunks = survey.report().map_or(&[][..], |report| &report.chunk_servers[..]);
        let replies =
            join_all(Vec::from_iter(chunks.iter().map(|chunk| self.ask_chunk_server(chunk, chunks.len()))))
                .await;
        survey.chunks = replies.into_iter().flatten().collect();
        if request.brief {
            self.parts.lock().fill_in(&mut survey);
        } else {
            self.parts.lock().keep(&survey, env.clock().now());
        }
        let hosts = survey.fetch_hosts(self, deadline()).await;
        survey.lacks_hosts = hosts.is_none();
        (survey.local_hosts, survey.hosts) = hosts
            .into_iter()
            .flatten()
            .partition(|host| crate::local::is_own_host(&host.name, &host.address));
        if let Some(leader) = self.leader_channel(&survey) {
            survey.lacks_console = !survey.hosts.is_empty()
                && list_consoles(leader.clone(), deadline()).await.is_ok_and(|all| all.is_empty());
            let now = env.clock().wall();
            survey.regions = Regions::fetch(leader, now, deadline()).await.ok().flatten().unwrap_or_default();
        }
        survey.incomplete = survey.find_incomplete(self, deadline()).await;
        for (replies, arrived) in survey.servers.iter_mut().zip(arrivals) {
            replies.age_by(env.clock().now().since(arrived));
        }
        survey.forget_removed();
        survey.time_seconds = u64::try_from(env.clock().wall().0 / 1_000_000_000).unwrap_or(0);
        survey
    }
}

impl Survey {
    pub async fn take(env: &RealEnv, servers: &[Address], timeout: Duration) -> Self {
        Surveyor { is_thorough: true, ..Surveyor::light(env, timeout) }.survey(servers).await
    }

    /// The replies of the metadata servers that have answered.
    pub fn statuses(&self) -> impl Iterator<Item = &StatusReply> {
        self.servers.iter().flat_map(|replies| &replies.status)
    }

    /// The disks in the leader's report.
    pub(crate) fn disks(&self) -> impl Iterator<Item = &ChunkServerHealth> {
        self.report().into_iter().flat_map(|report| &report.chunk_servers)
    }

    /// The latest generation of any metadata server.
    pub(crate) fn generation(&self) -> u64 {
        self.statuses().map(|status| status.generation).max().unwrap_or(0)
    }

    /// Drops what servers of an earlier generation say about the cluster. Their terms may be the higher ones.
    pub fn disregard_replaced(&mut self) {
        let latest = self.generation();
        for replies in &mut self.servers {
            let has_state = replies.group().is_some_and(|group| group.applied > 0);
            if let Ok(status) = &mut replies.status
                && (status.replaced || has_state && status.generation < latest)
            {
                status.replaced = true;
                status.groups.clear();
                status.cluster_groups.clear();
                replies.health = Err(Status::new(Code::Unavailable, "its groups were replaced").into());
            }
        }
    }

    /// The settings may still name a removed host, and its server may still run.
    fn forget_removed(&mut self) {
        let removed = self.hosts.iter().filter(|host| host.stage() == HostStage::Removed);
        let numbers: BTreeSet<u64> = removed.map(|host| host.number).collect();
        self.servers.retain(|replies| replies.server().is_none_or(|server| !numbers.contains(&server)));
    }

    async fn find_incomplete(&self, surveyor: &Surveyor, deadline: Instant) -> Option<IncompleteFile> {
        let env = &surveyor.env;
        if !self.is_repair_stuck() {
            return None;
        }
        let filter =
            if self.report()?.slices?.lost > 0 { FileFilter::Unreadable } else { FileFilter::Incomplete };
        let (admin, end) = (AdminClient::new(surveyor.leader_channel(self)?), env.clock().now() + SEARCH_MAX);
        let mut request = FindFilesRequest { filter: filter as i32, ..Default::default() };
        while surveyor.is_thorough
            && env.clock().now() < end
            && let Ok(reply) = admin.find_files(&request, deadline).await
        {
            if let Some(path) = reply.paths.first() {
                return Some(IncompleteFile::Path(mooseng_core::namespace::path_text(path)));
            }
            request.from = reply.next;
            if request.from.is_none() {
                return Some(IncompleteFile::Nameless);
            }
        }
        Some(IncompleteFile::Unknown)
    }

    async fn fetch_hosts(&self, surveyor: &Surveyor, deadline: Instant) -> Option<Vec<HostStatus>> {
        let client = HostsClient::new(surveyor.leader_channel(self)?);
        let mut hosts = Vec::<HostStatus>::new();
        loop {
            let request = ListHostsRequest { after: hosts.last().map_or(0, |last| last.number) };
            let page = client.list_hosts(&request, deadline).await.ok()?;
            if page.hosts.is_empty() {
                return Some(hosts);
            }
            hosts.extend(page.hosts);
        }
    }

    /// Whether hosts run the servers, as opposed to `mooseng up`. Without a leader, only the addresses show that.
    pub fn has_hosts(&self) -> bool {
        let is_remote = |replies: &MetaReplies| {
            ![crate::local::ADDRESS, "localhost"].contains(&host_of(replies.address.as_str()))
        };
        !self.hosts.is_empty() || (self.report().is_none() && self.servers.iter().any(is_remote))
    }

    /// Why the servers refuse the caller, if none has replied. The survey then says nothing about the cluster.
    pub fn refusal(&self) -> Option<String> {
        let errors: Option<Vec<_>> =
            self.servers.iter().map(|replies| replies.health.as_ref().err()).collect();
        errors?.into_iter().find_map(|error| match error {
            CallError::Status(status) if status.code == Code::Denied => Some(status.message.to_string()),
            error => error.is_removed().then(|| error.to_string()),
        })
    }

    /// Whether repair cannot complete some slices, although all chunk servers are alive.
    pub(crate) fn is_repair_stuck(&self) -> bool {
        self.report().is_some_and(|report| {
            report.chunk_servers.iter().all(|chunk| chunk.liveness() == ChunkServerLiveness::Alive)
                && report.slices.is_some_and(|counts| counts.lost > 0 || counts.short_of_servers > 0)
        })
    }

    /// The hosts that are not removed, including those of `mooseng up`.
    pub fn all_hosts(&self) -> impl Iterator<Item = &HostStatus> {
        self.hosts.iter().chain(&self.local_hosts).filter(|host| host.stage() != HostStage::Removed)
    }

    /// The host of a metadata or chunk server.
    pub fn host_of(&self, server: u64) -> Option<&HostStatus> {
        self.hosts.iter().find(|host| host.number == server || has_disk(host, server))
    }

    /// Whether the host has servers, and neither the leader nor this survey hears any of them.
    pub(crate) fn is_silent(&self, host: &HostStatus) -> bool {
        let members = self.members().iter().filter(|member| member.server == host.number);
        let of_members = members.map(|member| {
            member.silent_ms > 0 && self.replies_of(member).is_some_and(|replies| replies.status.is_err())
        });
        let of_chunks = self.disks().filter(|chunk| has_disk(host, chunk.server)).map(|chunk| {
            chunk.silent_ms > 0
                && chunk.liveness() != ChunkServerLiveness::Alive
                && chunk.condition.is_none()
                && !self.chunks.contains_key(&chunk.server)
        });
        let mut silences = of_members.chain(of_chunks).peekable();
        silences.peek().is_some() && silences.all(|is_silent| is_silent) && !host.disks.is_empty()
    }

    /// The addresses of members that have neither replied nor been asked.
    fn unasked(&self) -> Vec<Address> {
        let members = self.members().iter().filter(|member| self.replies_of(member).is_none());
        let addresses: BTreeSet<_> = members.map(|member| Address::new(member.address.as_str())).collect();
        addresses.into_iter().collect()
    }

    /// The report of the confirmed leader with the highest term.
    pub fn report(&self) -> Option<&LeaderReport> {
        self.servers.iter().filter_map(MetaReplies::report).max_by_key(|report| report.term)
    }

    /// The members according to that leader, or else to the server that has applied the most.
    pub fn members(&self) -> &[MemberHealth] {
        let lists = self.servers.iter().filter_map(|replies| {
            let rank = (replies.report().map(|report| report.term), replies.group()?.applied);
            Some((rank, &replies.health.as_ref().ok()?.members[..]))
        });
        lists.max_by_key(|(rank, _)| *rank).map_or(&[], |(_, members)| members)
    }

    /// A member's replies, under whichever address it was reached; or else the result from its own address.
    pub fn replies_of(&self, member: &MemberHealth) -> Option<&MetaReplies> {
        let by_id = self.servers.iter().find(|replies| replies.server() == Some(member.server));
        by_id.or_else(|| self.servers.iter().find(|replies| replies.address.as_str() == member.address))
    }
}
