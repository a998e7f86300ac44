//! The rules that the scenario `hosts` does not reach: numbers, limits, and tokens of the wrong kind.

use super::*;
use crate::command::{Command, CommandKind};
use crate::{StateConfig, image};
use mooseng_core::time::{Stamp, WallTime};
use std::time::Duration;

struct Cluster {
    state: State,
    serial: u16,
}

impl Cluster {
    fn new() -> Self {
        Self { state: State::new(StateConfig::default()), serial: 0 }
    }

    /// Applies a command as decoded from the log, and continues from an image.
    fn apply(&mut self, command: HostCommand) -> Result<u64, HostRefusal> {
        let (time, kind) = (WallTime(0), CommandKind::Hosts(command.clone()));
        let logged =
            Command { time, elapsed: Default::default(), stamp: Stamp(0), region: 0, deleted_max: 1, kind };
        assert_eq!(Command::decode(logged.encode()), Ok(logged));
        let before = self.state.hash();
        let result = execute(&mut self.state, time, &command);
        assert!(
            result.is_ok() || self.state.hash() == before,
            "{command:?} was refused, but changed the state"
        );
        self.state = image::restore(image::image(&self.state)).unwrap();
        result.map(|number| number.0)
    }

    /// Uses a new token. A client has no name.
    fn join(
        &mut self,
        grant: Grant,
        name: &str,
        rack: &str,
        number: Option<u64>,
    ) -> Result<u64, HostRefusal> {
        self.serial += 1;
        let hash = *blake3::hash(&self.serial.to_le_bytes()).as_bytes();
        self.apply(HostCommand::CreateToken { hash, grant, uses: 1, lifetime: Duration::from_secs(1) })?;
        let host = NewHost {
            name: name.into(),
            rack: rack.into(),
            address: "a".into(),
            number: number.map(ServerId),
        };
        let (joiner, host) = (u128::from(self.serial).to_le_bytes(), (!name.is_empty()).then_some(host));
        self.apply(HostCommand::UseToken { hash, joiner, host })
    }

    fn add(&mut self, name: &str, rack: &str) -> Result<u64, HostRefusal> {
        let metadata = self.state.hosts.members().filter(|(_, host)| host.metadata).count() < 7;
        self.join(Grant::Hosts { metadata }, name, rack, None)
    }

    fn disk(&mut self, host: u64, name: &str) -> Result<u64, HostRefusal> {
        self.apply(HostCommand::AddDisk { host: ServerId(host), name: name.into() })
    }
}

#[test]
fn hosts_and_disks_never_share_a_number() {
    let mut cluster = Cluster::new();
    let hosts: Vec<u64> = (1..=102).map(|number| cluster.add(&format!("n{number}"), "a").unwrap()).collect();
    assert_eq!(hosts, (1..=100).chain(201..=202).collect::<Vec<_>>());
    let disks =
        [(2, "a"), (2, "b"), (201, "a"), (2, "a"), (201, "b")].map(|(host, name)| cluster.disk(host, name));
    assert_eq!(disks, [102, 1_001, 301, 102, 1_002].map(Ok));
    after_new_group(&mut cluster.state, 2_001);
    assert_eq!(cluster.state.hosts.tokens.len(), 0);
    assert_eq!([cluster.add("new", "a"), cluster.disk(2, "c")], [Ok(2_001), Ok(2_102)]);
}

#[test]
fn a_chunk_server_serves_only_the_disks_of_its_host() {
    let mut cluster = Cluster::new();
    for name in ["n1", "n2"] {
        let host = cluster.add(name, "a").unwrap();
        cluster.disk(host, "a").unwrap();
        cluster.disk(host, "b").unwrap();
    }
    let served = (1..2_000).filter(|disk| cluster.state.may_serve(ServerId(102), ServerId(*disk)));
    assert_eq!(served.collect::<Vec<_>>(), [102, 1_002]);
}

#[test]
fn only_the_token_decides_the_role_of_a_host() {
    let mut cluster = Cluster::new();
    for (number, rack) in (1..).zip("aaaaaaabaaac".chars()) {
        let grant = Grant::Hosts { metadata: ![2, 8, 12].contains(&number) };
        cluster.join(grant, &format!("n{}", number - 1), &rack.to_string(), None).unwrap();
    }
    let chunks_only =
        cluster.state.hosts.all().filter(|(_, host)| !host.metadata).map(|(number, _)| number.0);
    assert_eq!(chunks_only.collect::<Vec<_>>(), [2, 8, 12]);
    assert_eq!(cluster.join(Grant::Replacement(ServerId(8)), "n7", "e", None), Ok(13));
    assert!(!cluster.state.hosts.get(ServerId(13)).unwrap().metadata);
}

#[test]
fn a_metadata_token_admits_up_to_32_metadata_servers() {
    let mut cluster = Cluster::new();
    for hash in [[1; 32], [2; 32]] {
        let grant = Grant::Hosts { metadata: true };
        cluster
            .apply(HostCommand::CreateToken { hash, grant, uses: 40, lifetime: Duration::from_secs(1) })
            .unwrap();
    }
    let join = |token: u8, number: u8| {
        let host = NewHost {
            name: format!("n{number}").into(),
            rack: "a".into(),
            address: "a".into(),
            number: None,
        };
        HostCommand::UseToken { hash: [token; 32], joiner: [number; 16], host: Some(host) }
    };
    for number in 1..=32 {
        assert_eq!(cluster.apply(join(1, number)), Ok(number.into()));
    }
    assert_eq!(cluster.state.roster().unwrap().servers.len(), 32);
    assert_eq!(cluster.apply(join(1, 33)), Err(HostRefusal::TooManyMetadataHosts));
    assert_eq!(cluster.state.valid_tokens(WallTime(0)).len(), 2, "the operator can still revoke them");
    assert_eq!(
        [1, 2].map(|token| cluster.apply(join(token, 32))),
        [Ok(32); 2],
        "an interrupted join goes on"
    );

    assert_eq!(cluster.join(Grant::Replacement(ServerId(1)), "n1", "a", None), Ok(33));
    assert_eq!(cluster.add("chunks", "b"), Ok(34));
    cluster.apply(HostCommand::Leave { host: ServerId(2) }).unwrap();
    assert_eq!(cluster.apply(join(1, 35)), Ok(35));
    assert_eq!(
        [33, 34, 35].map(|host| cluster.state.hosts.get(ServerId(host)).unwrap().metadata),
        [true, false, true]
    );
}

#[test]
fn a_token_admits_only_what_it_names() {
    let mut cluster = Cluster::new();
    let client = |name: &str| Grant::Client(name.parse().unwrap());
    let (hosts, first) = (Grant::Hosts { metadata: true }, Grant::Readmission(ServerId(1)));
    assert_eq!([cluster.add("one", "a"), cluster.add("two", "a")], [Ok(1), Ok(2)]);
    cluster.apply(HostCommand::Revoke { principal: "operator/eve".parse().unwrap() }).unwrap();
    for (grant, name, number, expected) in [
        (hosts.clone(), "one", None, Err(HostRefusal::NameTaken)),
        (hosts.clone(), "one", Some(1), Err(HostRefusal::TokenForOtherHost)),
        (hosts, "", None, Err(HostRefusal::TokenForHost)),
        (first.clone(), "two", Some(2), Err(HostRefusal::TokenForOtherHost)),
        (first.clone(), "two", None, Err(HostRefusal::TokenForOtherHost)),
        (first, "one", Some(1), Ok(1)),
        (client("mount/laptop.3"), "three", None, Err(HostRefusal::TokenForMount)),
        (client("mount/laptop.3"), "", None, Ok(0)),
        (client("meta/1"), "", None, Err(HostRefusal::NameReserved)),
        (client("reader/host-9"), "", None, Err(HostRefusal::NameReserved)),
        (client("operator/eve"), "", None, Err(HostRefusal::NameRevoked)),
    ] {
        assert_eq!(cluster.join(grant.clone(), name, "a", number), expected, "{grant:?} for {name:?}");
    }
}

#[test]
fn a_failed_replacement_can_itself_be_replaced() {
    let mut cluster = Cluster::new();
    let replace =
        |cluster: &mut Cluster, host| cluster.join(Grant::Replacement(ServerId(host)), "one", "a", None);
    cluster.add("one", "a").unwrap();
    assert_eq!(cluster.apply(HostCommand::Leave { host: ServerId(1) }), Err(HostRefusal::LastMetadataHost));
    assert_eq!(
        [1, 1, 2].map(|host| replace(&mut cluster, host)),
        [Ok(2), Err(HostRefusal::AlreadyReplaced), Ok(3)]
    );
    let successors = cluster.state.hosts.all().map(|(_, host)| host.successor.map(|next| next.0));
    assert_eq!(successors.collect::<Vec<_>>(), [Some(3), Some(3), None]);
    assert_eq!(cluster.disk(1, "late"), Err(HostRefusal::HostGone));
}

#[test]
fn a_retry_gets_the_host_that_its_own_token_has_created() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.add("one", "a"), Ok(1));
    let (hash, grant) = ([7; 32], Grant::Hosts { metadata: false });
    cluster
        .apply(HostCommand::CreateToken { hash, grant, uses: 1, lifetime: Duration::from_secs(1) })
        .unwrap();
    let host = Some(NewHost { name: "two".into(), rack: "a".into(), address: "a".into(), number: None });
    let joiner = cluster.state.hosts.get(ServerId(1)).unwrap().joiner;
    let command = HostCommand::UseToken { hash, joiner, host };
    assert_eq!([cluster.apply(command.clone()), cluster.apply(command.clone())], [Ok(2), Ok(2)]);

    // The same nonce then replaces the metadata host. The token for chunks must not lead there.
    let (hash, grant) = ([8; 32], Grant::Replacement(ServerId(1)));
    cluster
        .apply(HostCommand::CreateToken { hash, grant, uses: 1, lifetime: Duration::from_secs(1) })
        .unwrap();
    let host = Some(NewHost { name: "one".into(), rack: "a".into(), address: "a".into(), number: None });
    assert_eq!(cluster.apply(HostCommand::UseToken { hash, joiner, host }), Ok(3));
    assert_eq!(cluster.apply(command), Ok(2));
}

#[test]
fn a_host_of_the_lost_history_can_be_revoked_by_name() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.add("one", "a"), Ok(1));
    after_new_group(&mut cluster.state, 2_001);
    let mut revoke = |name: &str| cluster.apply(HostCommand::Revoke { principal: name.parse().unwrap() });
    for name in ["operator/host-2", "meta/2", "chunk/102", "chunk/1001"] {
        assert_eq!(revoke(name), Ok(0), "{name}");
    }
    for name in ["operator/host-1", "meta/1", "meta/2001", "chunk/2101"] {
        assert_eq!(revoke(name), Err(HostRefusal::NameReserved), "{name}");
    }
}

#[test]
fn a_rotation_waits_for_a_leaving_host_and_ignores_late_commands() {
    let record = |name: &'static str| AuthorityRecord {
        certificate: mooseng_core::identity::Certificate(name.into()),
        sealed_key: name.into(),
    };
    let begin = |steps, name| HostCommand::BeginRotation {
        steps,
        next: record(name),
        sealed_master_key: "key".into(),
    };
    let mut cluster = Cluster::new();
    cluster.state.hosts.authority.insert((), record("old"));
    assert_eq!([cluster.add("one", "a"), cluster.add("two", "a")], [Ok(1), Ok(2)]);
    cluster.apply(HostCommand::Leave { host: ServerId(2) }).unwrap();
    assert_eq!(cluster.apply(begin(0, "new")), Err(HostRefusal::StillLeaving));
    cluster.apply(HostCommand::Remove { host: ServerId(2) }).unwrap();
    cluster.apply(begin(0, "new")).unwrap();
    for steps in 1..4 {
        let advance = HostCommand::AdvanceRotation { steps };
        for command in [begin(steps, "late"), advance.clone(), advance, begin(0, "late")] {
            cluster.apply(command).unwrap();
        }
        assert_eq!(
            (cluster.state.hosts.rotation().steps, cluster.state.hosts.authority()),
            (steps + 1, Some(&record("new")))
        );
    }
    cluster.apply(begin(4, "next")).unwrap();
    cluster.apply(HostCommand::ForceRotation { steps: 3 }).unwrap();
    assert!(!cluster.state.hosts.rotation().is_forced);
    assert_eq!(cluster.state.authorities().unwrap().dropped, "old");
}

#[test]
fn a_forced_rotation_still_needs_a_majority_of_the_voters() {
    use mooseng_core::{env::Address, id::ReplicaId, identity::Certificate, time::Instant};
    let (mut cluster, window) = (Cluster::new(), Duration::from_secs(30));
    let next = AuthorityRecord { certificate: Certificate("ca".into()), sealed_key: "key".into() };
    cluster.state.hosts.authority.insert((), next.clone());
    let voters = ["one", "two", "three"].map(|name| cluster.add(name, "a").unwrap());
    let members = mooseng_meta_raft::Members::genesis(
        &voters.map(|one| (ReplicaId(one), ServerId(one), Address::new("a"))),
    );
    cluster.apply(HostCommand::BeginRotation { steps: 0, next, sealed_master_key: "key".into() }).unwrap();
    cluster.apply(HostCommand::ForceRotation { steps: 0 }).unwrap();
    let (mut progress, now) = (RotationProgress::new(window), Instant::ZERO + window);
    progress.observe(1, 1, Instant::ZERO);
    for (server, may_advance) in [(1, false), (2, true)] {
        progress.report(Principal::meta(ServerId(server)), server, 1, now);
        assert_eq!(progress.may_advance(&cluster.state, &members, now), may_advance);
    }
    let (version, late) = (cluster.state.authorities().unwrap().version, now + 2 * window);
    progress.observe(2, version, now);
    progress.observe(2, version, late);
    let stuck = [(2, now + window), (2, late), (3, late)]
        .map(|(term, at)| progress.is_stuck(&cluster.state, term, at));
    assert_eq!(stuck, [false, true, false], "only a long wait of this leader counts");
    cluster.apply(HostCommand::AdvanceRotation { steps: 1 }).unwrap();
    assert!(!progress.is_stuck(&cluster.state, 2, late), "the next step has just begun");
}

#[test]
fn tokens_and_credentials_are_listed_while_they_are_valid() {
    let mut cluster = Cluster::new();
    let grant = Grant::Hosts { metadata: false };
    cluster
        .apply(HostCommand::CreateToken { hash: [1; 32], grant, uses: 1, lifetime: Duration::from_secs(1) })
        .unwrap();
    assert_eq!(
        [999_999_999, 1_000_000_000].map(|now| cluster.state.valid_tokens(WallTime(now)).len()),
        [1, 0]
    );

    let certificate = mooseng_core::identity::Certificate("CA".into());
    let next = AuthorityRecord { certificate, sealed_key: "key".into() };
    cluster.state.hosts.found_authority(next.clone());
    cluster.apply(HostCommand::BeginRotation { steps: 0, next, sealed_master_key: "key".into() }).unwrap();
    let listed = |cluster: &Cluster, now| {
        Vec::from_iter(cluster.state.valid_credentials(WallTime(now)).into_iter().map(|one| one.principal))
    };
    for (steps, name) in [(1, "reader/old"), (2, "reader/renewed")] {
        cluster
            .apply(HostCommand::Certify { principal: name.parse().unwrap(), expires: WallTime(9), steps })
            .unwrap();
        cluster.apply(HostCommand::AdvanceRotation { steps }).unwrap();
    }
    assert_eq!(listed(&cluster, 9), ["reader/old", "reader/renewed"]);
    cluster.apply(HostCommand::AdvanceRotation { steps: 3 }).unwrap();
    assert_eq!(listed(&cluster, 9), ["reader/renewed"]);
    assert!(listed(&cluster, 10).is_empty());
}

#[test]
fn a_broker_admits_only_its_own_users_and_displaces_only_its_own_tokens() {
    use mooseng_core::identity::Roles;
    let mut cluster = Cluster::new();
    let broker: Principal = "broker/sso".parse().unwrap();
    let brokered = |user: &str| Grant::Brokered { broker: broker.clone(), user: user.parse().unwrap() };
    cluster
        .apply(HostCommand::SetBroker { broker: broker.clone(), may: Roles::of(&[Role::Reader]) })
        .unwrap();
    cluster.apply(HostCommand::Revoke { principal: "reader/eve.sso".parse().unwrap() }).unwrap();
    for (user, expected) in [
        ("reader/anna.sso", Ok(0)),
        ("reader/anna", Err(HostRefusal::NotBrokered)),
        ("reader/anna.other", Err(HostRefusal::NotBrokered)),
        ("operator/anna.sso", Err(HostRefusal::NotBrokered)),
        ("broker/anna.sso", Err(HostRefusal::NotBrokered)),
        ("mount/anna.sso", Err(HostRefusal::NotBrokered)),
        ("reader/eve.sso", Err(HostRefusal::NameRevoked)),
    ] {
        assert_eq!(cluster.join(brokered(user), "", "a", None), expected, "{user}");
    }
    let mut create = |number: u16, grant| {
        let hash = *blake3::hash(&number.to_le_bytes()).as_bytes();
        let command = HostCommand::CreateToken { hash, grant, uses: 1, lifetime: Duration::from_secs(60) };
        execute(&mut cluster.state, WallTime(0), &command).unwrap();
    };
    create(0, Grant::Hosts { metadata: true });
    (1..1_100).for_each(|number| create(number, brokered(&format!("reader/u{number}.sso"))));
    create(1_100, Grant::Hosts { metadata: true });
    assert_eq!(cluster.state.hosts.tokens.len(), 2 + 256);
    cluster.apply(HostCommand::Revoke { principal: broker.clone() }).unwrap();
    assert_eq!(cluster.state.valid_tokens(WallTime(0)).len(), 2);
}
