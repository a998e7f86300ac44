//! Applies the commands for hosts and tokens. A refused command changes nothing.

use super::records::{DISKS_PER_HOST_MAX, Joiner};
use super::{
    BrokerRecord, DataPath, Grant, HostCommand, HostRecord, HostRefusal, InvitedPrincipal, NewHost,
    NextNumber, RevokedPrincipal, Stage, TokenRecord, brokers, identities, reserved_number, rotation,
};
use crate::State;
use mooseng_core::id::ServerId;
use mooseng_core::identity::{Principal, Role};
use mooseng_core::time::WallTime;
use mooseng_core::{limit, plant, probe};
use mooseng_meta_raft::members::MEMBERS_MAX;
use std::time::Duration;

const TOKENS_MAX: usize = 1_000;
/// A user's further sign-in token replaces the oldest, so that a reader cannot use up the limit above.
const SIGN_INS_MAX: usize = 8;
/// The same for all users of a broker. Its tokens do not count for `TOKENS_MAX`, and that does not stop it.
const BROKER_TOKENS_MAX: usize = 256;
/// Further operators and readers are admitted, but not recorded.
const INVITED_MAX: usize = 4_096;
/// These three count removed ones, too. They keep the list of revoked principals within one message.
const HOSTS_MAX: usize = 4_096;
const DISKS_MAX: usize = 20_000;
const REVOKED_CLIENTS_MAX: usize = 2_048;
/// Each has a replica of the root group.
pub const METADATA_HOSTS_MAX: usize = 32;
const _: () = assert!(METADATA_HOSTS_MAX < MEMBERS_MAX, "a voter's successor joins before the voter leaves");
/// A host's first disk has the host's number plus this.
const FIRST_DISK_OFFSET: u64 = 100;
const FIRST_NUMBERS: NextNumber = NextNumber { host: 1, disk: 1_001 };

/// The number of a host's chunk server. It is that of the first disk, and stays when that is retired.
pub fn chunk_process(host: ServerId) -> ServerId {
    ServerId(host.0.saturating_add(FIRST_DISK_OFFSET))
}

/// Returns the number of the host or chunk server that the command admits, or 0.
pub fn execute(state: &mut State, time: WallTime, command: &HostCommand) -> Result<ServerId, HostRefusal> {
    match command {
        HostCommand::UseToken { hash, joiner, host } => {
            return use_token(state, time, hash, *joiner, host.as_ref());
        }
        HostCommand::AddDisk { host, name } => return add_disk(state, *host, name),
        HostCommand::CreateToken { hash, grant, uses, lifetime } => {
            create_token(state, time, hash, (grant, *uses, *lifetime))?;
        }
        HostCommand::DeleteToken { hash } => drop(state.hosts.tokens.remove(hash)),
        HostCommand::SetDataPath { server, path } => {
            state.hosts.data_paths.insert(server.clone(), DataPath(path.clone()));
        }
        HostCommand::SetBroker { broker, may } => {
            check_grant(state, &Grant::Client(broker.clone()))?;
            state.hosts.brokers.insert(broker.clone(), BrokerRecord(*may));
        }
        HostCommand::Leave { host } => leave(state, *host)?,
        HostCommand::Remove { host } => remove(state, *host)?,
        HostCommand::Revoke { principal } => revoke(state, principal)?,
        HostCommand::RevokeAgain { principal } => revoke_again(state, principal)?,
        HostCommand::Certify { principal, expires, steps } => {
            identities::certify(state, time, principal, *expires, *steps)
        }
        HostCommand::BeginRotation { steps, next, sealed_master_key } => {
            rotation::begin(&mut state.hosts, *steps, next, sealed_master_key)?;
        }
        HostCommand::AdvanceRotation { steps } => rotation::advance(state, *steps),
        HostCommand::ForceRotation { steps } => rotation::force(&mut state.hosts, *steps),
    }
    Ok(ServerId(0))
}

/// Prepares an older state for a new group. The lost history may have used its tokens, and certified further numbers.
/// `unused` must exceed those numbers.
pub fn after_new_group(state: &mut State, unused: u64) {
    delete_tokens(state, |_| true);
    if let Some(NextNumber { host, disk }) = state.hosts.next_number.get(&()).copied() {
        let next = NextNumber { host: host.max(unused), disk: disk.max(unused + FIRST_DISK_OFFSET) };
        state.hosts.next_number.insert((), next);
    }
}

/// Repeats a revocation of the lost history. That had removed the principal's host, if there is one.
fn revoke_again(state: &mut State, principal: &Principal) -> Result<(), HostRefusal> {
    if let Some((host, _)) = state.hosts.host_of(principal) {
        leave(state, host)?;
    }
    state.hosts.revoked.insert(principal.clone(), RevokedPrincipal);
    Ok(())
}

pub(super) fn delete_tokens(state: &mut State, is_stale: impl Fn(&TokenRecord) -> bool) {
    let stale: Vec<[u8; 32]> =
        state.hosts.tokens.iter().filter(|(_, token)| is_stale(token)).map(|(hash, _)| *hash).collect();
    stale.iter().for_each(|hash| drop(state.hosts.tokens.remove(hash)));
}

fn member(state: &State, host: ServerId) -> Result<&HostRecord, HostRefusal> {
    let record = state.hosts.get(host).ok_or(HostRefusal::UnknownHost)?;
    if record.stage == Stage::Member { Ok(record) } else { Err(HostRefusal::HostGone) }
}

/// A leaving host may need new certificates to hand its data over.
fn admitted(state: &State, host: ServerId) -> Result<&HostRecord, HostRefusal> {
    let record = state.hosts.get(host).ok_or(HostRefusal::UnknownHost)?;
    if record.stage == Stage::Removed {
        return Err(HostRefusal::HostGone);
    }
    Ok(record)
}

fn check_client(principal: &Principal) -> Result<(), HostRefusal> {
    if reserved_number(principal).is_some() { Err(HostRefusal::NameReserved) } else { Ok(()) }
}

/// Checks that a grant can still be used.
pub(super) fn check_grant(state: &State, grant: &Grant) -> Result<(), HostRefusal> {
    match grant {
        Grant::Hosts { metadata: true } if metadata_hosts(state) >= METADATA_HOSTS_MAX => {
            Err(HostRefusal::TooManyMetadataHosts)
        }
        Grant::Hosts { .. } => Ok(()),
        Grant::Replacement(host) => match state.hosts.get(*host).ok_or(HostRefusal::UnknownHost)?.successor {
            Some(successor) if member(state, successor).is_ok() => Err(HostRefusal::AlreadyReplaced),
            _ => Ok(()),
        },
        Grant::Readmission(host) => admitted(state, *host).map(drop),
        Grant::Client(principal) | Grant::SignIn(principal) if state.hosts.is_revoked(principal) => {
            Err(HostRefusal::NameRevoked)
        }
        Grant::Client(principal) => check_client(principal),
        Grant::SignIn(_) => Ok(()),
        Grant::Brokered { broker, user } => brokers::check(state, broker, user),
    }
}

fn create_token(
    state: &mut State,
    time: WallTime,
    hash: &[u8; 32],
    (grant, uses, lifetime): (&Grant, u32, Duration),
) -> Result<(), HostRefusal> {
    check_grant(state, grant)?;
    brokers::check_capacity(state, time, grant)?;
    let counted =
        state.hosts.tokens.iter().filter(|(_, token)| token.expires > time && token.grant.broker().is_none());
    if grant.broker().is_none() && counted.count() >= TOKENS_MAX {
        return Err(HostRefusal::TooMany("1,000 unexpired tokens"));
    }
    delete_tokens(state, |token| token.expires <= time);
    match grant {
        Grant::SignIn(_) => evict_tokens(state, SIGN_INS_MAX, |other| other == grant),
        Grant::Brokered { broker, .. } => {
            // One user cannot displace the tokens of all others.
            evict_tokens(state, BROKER_TOKENS_MAX / 4, |other| other == grant);
            evict_tokens(state, BROKER_TOKENS_MAX, |other| other.broker() == Some(broker));
        }
        _ => {}
    }
    if let Grant::Client(principal) = grant
        && principal.role() != Role::Mount
        && state.hosts.invited.len() < INVITED_MAX
    {
        state.hosts.invited.insert(principal.clone(), InvitedPrincipal);
    }
    if state.hosts.tokens.get(hash).is_none() {
        let expires = WallTime(time.0.saturating_add(lifetime.as_nanos() as i64));
        let token = TokenRecord { grant: grant.clone(), uses, expires, joiners: Vec::new() };
        state.hosts.tokens.insert(*hash, token);
    }
    Ok(())
}

/// Leaves fewer than `count_max` tokens of a kind. It deletes the used ones first, and then the oldest.
fn evict_tokens(state: &mut State, count_max: usize, is_of_kind: impl Fn(&Grant) -> bool) {
    let own = state.hosts.tokens.iter().filter(|(_, token)| is_of_kind(&token.grant));
    let mut own: Vec<_> = own.map(|(hash, token)| (token.joiners.is_empty(), token.expires, *hash)).collect();
    own.sort_unstable();
    own.iter().rev().skip(count_max - 1).for_each(|(.., hash)| drop(state.hosts.tokens.remove(hash)));
}

fn use_token(
    state: &mut State,
    time: WallTime,
    hash: &[u8; 32],
    joiner: Joiner,
    host: Option<&NewHost>,
) -> Result<ServerId, HostRefusal> {
    let token = state
        .hosts
        .tokens
        .get(hash)
        .filter(|token| plant!("expired-token-accepted", time < token.expires, true));
    let token = token.ok_or(HostRefusal::UnknownToken)?;
    let is_retry = token.joiners.contains(&joiner);
    if is_retry {
        probe!("a join is repeated");
    } else if token.joiners.len() >= token.uses as usize {
        return Err(HostRefusal::TokenUsedUp);
    }
    let grant = token.grant.clone();
    let number = admit(state, &grant, (joiner, is_retry), host)?;
    if !is_retry {
        state.hosts.tokens.change(hash, |token| token.joiners.push(joiner));
    }
    Ok(number)
}

fn admit(
    state: &mut State,
    grant: &Grant,
    (joiner, is_retry): (Joiner, bool),
    host: Option<&NewHost>,
) -> Result<ServerId, HostRefusal> {
    // A nonce may have joined under several tokens. A retry gets its newest host, and never one of another role.
    let has_role = |host: &HostRecord| match grant {
        Grant::Hosts { metadata } => host.metadata == *metadata,
        Grant::Replacement(old) => state.hosts.get(*old).is_some_and(|old| old.metadata == host.metadata),
        _ => false,
    };
    let earlier = state.hosts.all().filter(|(_, host)| host.joiner == joiner && has_role(host));
    let earlier = earlier.map(|(number, _)| number).max();
    match (grant, host, earlier) {
        (Grant::Client(_) | Grant::SignIn(_) | Grant::Brokered { .. }, None, _) => {
            check_grant(state, grant).map(|()| ServerId(0))
        }
        (Grant::SignIn(_), Some(_), _) => Err(HostRefusal::UnknownToken),
        (Grant::Client(user) | Grant::Brokered { user, .. }, Some(_), _) => {
            Err(HostRefusal::for_client(user))
        }
        (_, None, _) => Err(HostRefusal::TokenForHost),
        (Grant::Readmission(number), Some(host), _) => {
            let is_meant =
                admitted(state, *number)?.name == host.name && host.number.is_none_or(|own| own == *number);
            if is_meant { Ok(*number) } else { Err(HostRefusal::TokenForOtherHost) }
        }
        (_, Some(NewHost { number: Some(_), .. }), _) => Err(HostRefusal::TokenForOtherHost),
        // An interrupted join may go on with a new token.
        (_, _, Some(number)) if is_retry || matches!(grant, Grant::Hosts { .. }) => {
            admitted(state, number).map(|_| number)
        }
        (Grant::Hosts { metadata }, Some(host), _) => {
            check_grant(state, grant)?;
            check_unique(state, host, None)?;
            let metadata = *metadata
                && plant!("metadata-token-is-ordinary", true, metadata_hosts(state) < usual_metadata_hosts());
            add_host(state, host, metadata, joiner)
        }
        (Grant::Replacement(old), Some(host), _) => replace(state, *old, host, joiner),
    }
}

impl HostRefusal {
    /// The refusal of a client's token to a caller of another kind.
    pub fn for_client(principal: &Principal) -> Self {
        if principal.role() == Role::Mount { Self::TokenForMount } else { Self::TokenForPerson }
    }
}

fn check_unique(state: &State, host: &NewHost, replaced: Option<ServerId>) -> Result<(), HostRefusal> {
    let is_taken =
        state.hosts.members().any(|(number, other)| other.name == host.name && Some(number) != replaced);
    if is_taken { Err(HostRefusal::NameTaken) } else { Ok(()) }
}

fn metadata_hosts(state: &State) -> usize {
    state.hosts.members().filter(|(_, host)| host.metadata).count()
}

/// How many hosts run a metadata server unless an operator chooses otherwise: five voters and two standbys.
pub fn usual_metadata_hosts() -> usize {
    limit!(7, 3)
}

fn replace(
    state: &mut State,
    old: ServerId,
    host: &NewHost,
    joiner: Joiner,
) -> Result<ServerId, HostRefusal> {
    check_grant(state, &Grant::Replacement(old))?;
    check_unique(state, host, Some(old))?;
    let metadata = state.hosts.get(old).is_some_and(|old| old.metadata);
    let number = add_host(state, host, metadata, joiner)?;
    // The old host may itself have been about to replace another.
    let waiting =
        state.hosts.all().filter(|(_, other)| other.stage == Stage::Leaving && other.successor == Some(old));
    for replaced in waiting.map(|(number, _)| number).chain([old]).collect::<Vec<_>>() {
        state.hosts.records.change(&replaced, |record| {
            record.successor = Some(number);
            if record.stage == Stage::Member {
                record.stage = Stage::Leaving;
            }
        });
    }
    Ok(number)
}

/// Whether a server has or had this number, or a host's first disk will get it.
fn is_used(state: &State, number: u64) -> bool {
    let server = ServerId(number);
    let is_host =
        |number: Option<u64>| number.is_some_and(|number| state.hosts.get(ServerId(number)).is_some());
    is_host(Some(number))
        || is_host(number.checked_sub(FIRST_DISK_OFFSET))
        || state.disks.get(server).is_some()
        || state.disks.mode(server).is_retired
        || state.layout.allocated_replica(server).is_some()
        || state.hosts.all().any(|(_, host)| host.chunk_servers().any(|other| other == server))
}

fn next_numbers(state: &State) -> NextNumber {
    state.hosts.next_number.get(&()).copied().unwrap_or(FIRST_NUMBERS)
}

pub fn add_host(
    state: &mut State,
    host: &NewHost,
    metadata: bool,
    joiner: Joiner,
) -> Result<ServerId, HostRefusal> {
    if state.hosts.records.len() >= HOSTS_MAX {
        return Err(HostRefusal::TooMany("4,096 hosts"));
    }
    let next = next_numbers(state);
    let mut number = next.host;
    while is_used(state, number) || is_used(state, number + FIRST_DISK_OFFSET) {
        number += 1;
    }
    let number = plant!(
        "host-number-reused",
        number,
        state
            .hosts
            .all()
            .find(|(_, host)| host.stage == Stage::Removed)
            .map_or(number, |(removed, _)| removed.0)
    );
    state.hosts.next_number.insert((), NextNumber { host: number + 1, ..next });
    let NewHost { name, rack, address, .. } = host.clone();
    let (disks, stage, successor) = (Vec::new(), Stage::Member, None);
    state.hosts.records.insert(
        ServerId(number),
        HostRecord { name, rack, address, metadata, disks, stage, successor, joiner, is_marked: false },
    );
    Ok(ServerId(number))
}

pub fn add_disk(state: &mut State, host: ServerId, name: &str) -> Result<ServerId, HostRefusal> {
    if let Some((_, server)) = admitted(state, host)?.disks.iter().find(|(other, _)| **other == *name) {
        let is_retired = state.disks.mode(*server).is_retired;
        return if is_retired { Err(HostRefusal::DiskRetired) } else { Ok(*server) };
    }
    let count = member(state, host)?.disks.len();
    if count >= DISKS_PER_HOST_MAX
        || state.hosts.all().map(|(_, host)| host.disks.len()).sum::<usize>() >= DISKS_MAX
    {
        return Err(HostRefusal::TooMany("128 disks on a host, or 20,000 in all"));
    }
    let mut number = chunk_process(host).0;
    if count > 0 {
        let next = next_numbers(state);
        number = next.disk;
        while is_used(state, number) {
            number += 1;
        }
        state.hosts.next_number.insert((), NextNumber { disk: number + 1, ..next });
    }
    state.hosts.records.change(&host, |record| record.disks.push((name.into(), ServerId(number))));
    Ok(ServerId(number))
}

fn leave(state: &mut State, host: ServerId) -> Result<(), HostRefusal> {
    let record = state.hosts.get(host).ok_or(HostRefusal::UnknownHost)?;
    if record.stage != Stage::Member {
        return Ok(());
    }
    if record.metadata && !state.hosts.members().any(|(number, other)| other.metadata && number != host) {
        return Err(HostRefusal::LastMetadataHost);
    }
    state.hosts.records.change(&host, |record| record.stage = Stage::Leaving);
    Ok(())
}

fn remove(state: &mut State, host: ServerId) -> Result<(), HostRefusal> {
    let record = state.hosts.get(host).filter(|record| record.stage != Stage::Member);
    let record = record.ok_or(HostRefusal::UnknownHost)?;
    // One may have registered since the leader looked.
    if record.chunk_servers().any(|server| state.disks.get(server).is_some()) {
        return Err(HostRefusal::HasChunkServers);
    }
    let principals: Vec<Principal> = record.principals(host).collect();
    principals.into_iter().for_each(|principal| _ = state.hosts.revoked.insert(principal, RevokedPrincipal));
    state.hosts.records.change(&host, |record| record.stage = Stage::Removed);
    Ok(())
}

fn revoke(state: &mut State, principal: &Principal) -> Result<(), HostRefusal> {
    // A future host must not get a revoked number. `after_new_group` skips all numbers of the lost history.
    let is_past = reserved_number(principal).is_some_and(|number| number < next_numbers(state).host);
    if !(is_past && state.hosts.is_unlisted(principal)) {
        check_client(principal)?;
    }
    let removed = state.hosts.all().filter(|(_, host)| host.stage == Stage::Removed);
    let of_removed: usize = removed.map(|(number, host)| host.principals(number).count()).sum();
    if state.hosts.revoked().filter(|other| *other != principal).count() >= of_removed + REVOKED_CLIENTS_MAX {
        return Err(HostRefusal::TooMany("2,048 revoked names"));
    }
    state.hosts.revoked.insert(principal.clone(), RevokedPrincipal);
    Ok(())
}
