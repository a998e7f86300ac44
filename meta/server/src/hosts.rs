//! The `Hosts` service: tokens, joining, certificates and the removal of hosts. [`mooseng_meta_state::hosts`] has the rules.

mod addresses;
pub(crate) mod consoles;
mod departures;
pub(crate) mod founding;
pub(crate) mod reachability;
mod rotation;
mod signer;
mod tokens;

pub(super) use addresses::announce;
pub(super) use departures::finish_departures;
pub use rotation::MasterKeyFile;
pub(super) use rotation::{AuthorityState, finish_rotations};
pub use signer::CertificateConfig;

use super::chunk_servers::addresses as member_addresses;
use crate::Result;
use crate::groups::Leaders;
use crate::keys::DataKeys;
use bytes::Bytes;
use mooseng_core::capability::PrincipalId;
use mooseng_core::env::Secrets;
use mooseng_core::id::ServerId;
use mooseng_core::identity::{Certificate, Claims, IdentityError, Principal, Role};
use mooseng_core::sync::Mutex;
use mooseng_core::{plant, probe};
use mooseng_meta_state::State;
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_meta_state::hosts::{self, Grant, HostCommand, HostRecord, HostRefusal, NewHost, Stage};
use mooseng_net::convert;
use mooseng_net::hosts::TokenSecret;
use mooseng_net::proto::hosts::{
    AddDiskReply, AddDiskRequest, AddressAnnouncement, CheckAuthoritiesReply, CheckAuthoritiesRequest,
    CreateTokenReply, CreateTokenRequest, HostDisk, HostStage, HostStatus, Hosts, JoinReply, JoinRequest,
    ListHostsReply, ListHostsRequest, ListIdentitiesReply, ListIdentitiesRequest, RemoveHostReply,
    RemoveHostRequest, RenewReply, RenewRequest, RevokeIdentityReply, RevokeIdentityRequest,
    RotateAuthorityReply, RotateAuthorityRequest, RotationStatusReply, RotationStatusRequest,
    SaveMasterKeyReply, SaveMasterKeyRequest, WallClockReply, WallClockRequest, revoke_identity_request,
};
use mooseng_net::rpc::{Call, Code, Status};
use std::sync::Arc;

/// Max hosts in one reply.
const PAGE_HOSTS_MAX: usize = 64;
/// Max credentials in one reply. Each may have a path of 4 KiB.
const PAGE_CREDENTIALS_MAX: usize = 64;

#[derive(Clone)]
pub(crate) struct HostsService {
    pub(crate) leaders: Arc<Leaders>,
    pub(crate) keys: DataKeys,
    pub(crate) authority: Arc<AuthorityState>,
    /// Draws secrets and serial numbers.
    pub(crate) rng: Arc<Mutex<Secrets>>,
}

fn invalid(error: IdentityError) -> Status {
    Status::invalid(error.0)
}

impl HostsService {
    pub(crate) async fn commit_hosts(&self, command: HostCommand) -> Result<ServerId> {
        command.check()?;
        match self.group()?.propose(CommandKind::Hosts(command)).await? {
            (Reply::Hosts(result), _) => Ok(result?),
            (other, _) => Err(Status::new(Code::Internal, format!("unexpected reply {other:?}"))),
        }
    }

    /// Logs a client's certificate before the client gets it, so that operators can list it. `state` has its CA.
    async fn record_certificate(&self, state: &State, certificate: &Bytes) -> Result<()> {
        let claims = self.env.authority().read(&Certificate(certificate.clone())).map_err(invalid)?;
        let principal = claims.principal;
        if principal.role().is_server() || state.hosts.host_of(&principal).is_some() {
            return Ok(());
        }
        let expires = claims.validity.not_after;
        self.commit_hosts(HostCommand::Certify { principal, expires, steps: state.hosts.rotation().steps })
            .await
            .map(drop)
    }

    pub(crate) fn with_rng<T>(&self, access: impl FnOnce(&mut Secrets) -> T) -> T {
        access(&mut self.rng.lock())
    }
}

/// The client that a token admits, if it has the role that the caller needs.
fn client_of(grant: &Grant, role: &str) -> Result<Principal, HostRefusal> {
    let client = match grant {
        Grant::Client(client) | Grant::Brokered { user: client, .. } => client,
        Grant::SignIn(_) => return Err(HostRefusal::UnknownToken),
        _ => return Err(HostRefusal::TokenForHost),
    };
    if client.role().as_str() == role || (role.is_empty() && client.role() != Role::Mount) {
        return Ok(client.clone());
    }
    Err(HostRefusal::for_client(client))
}

/// A sign-in must end after its hours, so it gets no further certificate.
fn refuse_sign_in(caller: &Claims) -> Result<()> {
    if caller.is_sign_in() {
        return Err(Status::new(Code::Denied, "a sign-in cannot be extended; sign in again"));
    }
    Ok(())
}

/// A principal renews itself. A server also renews its host's credential, which no process of its own uses. That of
/// a metadata host is an operator's, so a chunk server must not get it.
fn may_renew(state: &State, caller: &Principal, subject: &Principal) -> bool {
    let is_own_host =
        || state.hosts.host_of(caller).is_some_and(|(number, host)| host.principal(number) == *subject);
    let renewer = if subject.role() == Role::Operator { Role::Meta } else { Role::Chunk };
    let lacks_export = caller.role() == Role::Mount && state.exports.get(PrincipalId::of(caller)).is_none();
    !state.hosts.is_revoked(caller)
        && !state.hosts.is_unlisted(caller)
        && !lacks_export
        && (caller == subject || (caller.role() == renewer && is_own_host()))
}

fn host_status(state: &State, number: ServerId, host: &HostRecord) -> HostStatus {
    let disks = host.disks.iter().map(|(name, server)| HostDisk {
        name: name.to_string(),
        server: server.0,
        unregistered: state.disks.get(*server).is_none() && !state.disks.mode(*server).is_retired,
    });
    HostStatus {
        number: number.0,
        name: host.name.to_string(),
        rack: host.rack.to_string(),
        address: host.address.to_string(),
        metadata: host.metadata,
        metadata_path: state.hosts.data_path(&Principal::meta(number)).to_owned(),
        disks: disks.collect(),
        stage: match host.stage {
            Stage::Member => HostStage::Member,
            Stage::Leaving => HostStage::Leaving,
            Stage::Removed => HostStage::Removed,
        } as i32,
        successor: host.successor.map_or(0, |successor| successor.0),
    }
}

impl Hosts for HostsService {
    async fn join(&self, _: Call, request: JoinRequest) -> Result<JoinReply> {
        let hash = TokenSecret(convert::nonce("secret", &request.secret)?).hash();
        let nonce = blake3::hash(&convert::nonce("nonce", &request.nonce)?);
        let joiner = std::array::from_fn(|at| nonce.as_bytes()[at]);
        let host = request.host.map(NewHost::try_from).transpose()?;
        let (view, state) = self.confirmed_state().await?;
        // A stranger gets no further than this, and so causes no log entry.
        let grant = &state.hosts.tokens().get(&hash).ok_or(HostRefusal::UnknownToken)?.grant;
        let client = host.is_none().then(|| client_of(grant, &request.role)).transpose()?;
        let signer = self.signer(&view, &state).await?;
        let command = HostCommand::UseToken { hash, joiner, host };
        hosts::execute(&mut state.clone(), self.wall(), &command)?;
        let number = self.commit_hosts(command).await?;
        if self.env.buggify("reply to a join is lost") {
            return Err(Status::new(Code::Uncertain, "the reply was dropped"));
        }
        let mut reply = JoinReply {
            cluster: self.identity.cluster.0,
            authority: signer.authority.certificate.0.clone(),
            other_authority: state.authorities().unwrap_or_default().other,
            members: member_addresses(&view),
            host: number.0,
            ..JoinReply::default()
        };
        if let Some(client) = client {
            reply.certificate = if plant!("brokered-certificate-lasts", grant.broker().is_some(), false) {
                signer.sign_user(client, request.request)?
            } else {
                signer.sign(client, request.request)?
            };
            self.record_certificate(&state, &reply.certificate).await?;
            return Ok(reply);
        }
        let (_, state) = self.group()?.copy().await?;
        let host =
            state.hosts.get(number).ok_or(Status::new(Code::Uncertain, "this replica was replaced"))?;
        reply.certificate = signer.sign(host.principal(number), request.request)?;
        if host.metadata {
            reply.meta_certificate = signer.sign(Principal::meta(number), request.meta_request)?;
            reply.master_key = Bytes::copy_from_slice(&signer.master_key.0);
            reply.stored_master_keys = self.master_keys().iter().flat_map(|key| key.0).collect();
        }
        Ok(reply)
    }

    async fn add_disk(&self, call: Call, request: AddDiskRequest) -> Result<AddDiskReply> {
        refuse_sign_in(call.claims()?)?;
        let (view, state) = self.confirmed_state().await?;
        let caller = &call.claims()?.principal;
        let Some((host, _)) = state.hosts.host_of(caller) else {
            return Err(Status::new(
                Code::Denied,
                format!("{caller} is no host; use the host's own credential"),
            ));
        };
        let command = HostCommand::AddDisk { host, name: request.name.into() };
        let signer = self.signer(&view, &state).await?;
        let server = self.commit_hosts(command).await?;
        let certificate = signer.sign(Principal::chunk(hosts::chunk_process(host)), request.request)?;
        Ok(AddDiskReply {
            server: server.0,
            authority: signer.authority.certificate.0.clone(),
            certificate,
            other_authority: state.authorities().unwrap_or_default().other,
        })
    }

    async fn renew(&self, call: Call, request: RenewRequest) -> Result<RenewReply> {
        refuse_sign_in(call.claims()?)?;
        let (caller, subject) = (&call.claims()?.principal, request.principal.parse().map_err(invalid)?);
        let (view, state) = self.confirmed_state().await?;
        if !may_renew(&state, caller, &subject) {
            return Err(Status::new(Code::Denied, format!("{caller} may not renew {subject}")));
        }
        let signer = self.signer(&view, &state).await?;
        probe!("a certificate is renewed");
        let certificate = signer.sign(subject, request.request)?;
        self.record_certificate(&state, &certificate).await?;
        Ok(RenewReply { certificate, authorities: state.authorities() })
    }

    async fn check_authorities(
        &self,
        call: Call,
        request: CheckAuthoritiesRequest,
    ) -> Result<CheckAuthoritiesReply> {
        // It could not follow a rotation, and so would hold that up.
        refuse_sign_in(call.claims()?)?;
        let authorities = self.check_authorities(&call.claims()?.principal, request).await?;
        Ok(CheckAuthoritiesReply { authorities })
    }

    async fn rotate_authority(
        &self,
        _: Call,
        request: RotateAuthorityRequest,
    ) -> Result<RotateAuthorityReply> {
        self.begin_rotation(request).await.map(|()| RotateAuthorityReply {})
    }

    async fn rotation_status(&self, _: Call, _: RotationStatusRequest) -> Result<RotationStatusReply> {
        let (view, state) = self.confirmed_state().await?;
        self.rotation_report(&view, &state)
    }

    async fn save_master_key(&self, _: Call, request: SaveMasterKeyRequest) -> Result<SaveMasterKeyReply> {
        self.save_master_key(request.steps, request.forget).await.map(|()| SaveMasterKeyReply {})
    }

    async fn create_token(&self, call: Call, request: CreateTokenRequest) -> Result<CreateTokenReply> {
        let caller = &call.claims()?.principal;
        let token = match caller.role() {
            Role::Broker => self.create_brokered_token(caller, request).await?,
            _ => self.create_token(request).await?,
        };
        Ok(CreateTokenReply { token: token.to_string() })
    }

    async fn revoke_identity(&self, _: Call, request: RevokeIdentityRequest) -> Result<RevokeIdentityReply> {
        let command = match convert::required("subject", request.subject)? {
            revoke_identity_request::Subject::TokenHash(hash) => {
                let hash =
                    hash[..].try_into().map_err(|_| convert::Malformed::new("hash", "must have 32 bytes"))?;
                HostCommand::DeleteToken { hash }
            }
            revoke_identity_request::Subject::Principal(principal) => {
                HostCommand::Revoke { principal: mooseng_meta_state::hosts::parse_principal(&principal)? }
            }
        };
        if let HostCommand::Revoke { principal } = &command
            && !request.force
            && self.confirmed_state().await?.1.hosts.is_stranger(principal)
        {
            let why = format!(
                "principal: no token for {principal} is recorded; check the spelling, or pass --force"
            );
            return Err(Status::invalid(why));
        }
        self.commit_hosts(command).await?;
        Ok(RevokeIdentityReply {})
    }

    async fn list_identities(&self, _: Call, request: ListIdentitiesRequest) -> Result<ListIdentitiesReply> {
        let (_, state) = self.confirmed_state().await?;
        let now = self.wall();
        let tokens = if request.after.is_empty() { state.valid_tokens(now) } else { Vec::new() };
        let rest = state.valid_credentials(now).into_iter().filter(|listed| listed.principal > request.after);
        Ok(ListIdentitiesReply { tokens, credentials: rest.take(PAGE_CREDENTIALS_MAX).collect() })
    }

    async fn list_hosts(&self, _: Call, request: ListHostsRequest) -> Result<ListHostsReply> {
        let (_, state) = self.confirmed_state().await?;
        let page = state.hosts.all().filter(|(number, _)| number.0 > request.after).take(PAGE_HOSTS_MAX);
        Ok(ListHostsReply { hosts: page.map(|(number, host)| host_status(&state, number, host)).collect() })
    }

    async fn remove_host(&self, _: Call, request: RemoveHostRequest) -> Result<RemoveHostReply> {
        let (host, (_, state)) = (ServerId(request.host), self.confirmed_state().await?);
        let metadata: Vec<_> =
            state.hosts.members().filter(|(_, host)| host.metadata).map(|(number, _)| number).collect();
        if metadata.len() == 3 && metadata.contains(&host) && !request.force {
            let why = "host: without it, only one metadata server would vote; use `mooseng host replace`, or --force";
            return Err(Status::invalid(why));
        }
        self.commit_hosts(HostCommand::Leave { host }).await?;
        Ok(RemoveHostReply {})
    }

    async fn wall_clock(&self, _: Call, _: WallClockRequest) -> Result<WallClockReply> {
        Ok(WallClockReply { time: self.wall().0 })
    }

    async fn announce_address(&self, call: Call, request: AddressAnnouncement) {
        self.on_announcement(&call, request).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_meta_state::StateConfig;

    #[test]
    fn a_chunk_server_cannot_become_an_operator() {
        let mut state = State::new(StateConfig::default());
        for (name, metadata) in [("one", true), ("two", false)] {
            let host = NewHost { name: name.into(), rack: "a".into(), address: "a".into(), number: None };
            let number = hosts::add_host(&mut state, &host, metadata, [u8::from(metadata); 16]).unwrap();
            hosts::add_disk(&mut state, number, "data").unwrap();
        }
        for (caller, subject, expected) in [
            ("meta/1", "operator/host-1", true),
            ("chunk/101", "operator/host-1", false),
            ("chunk/101", "reader/host-2", false),
            ("chunk/102", "reader/host-2", true),
            ("operator/anna", "operator/anna", true),
            // These have no record.
            ("operator/host-3", "operator/host-3", false),
            ("meta/3", "meta/3", false),
            ("chunk/103", "chunk/103", false),
        ] {
            let allowed = may_renew(&state, &caller.parse().unwrap(), &subject.parse().unwrap());
            assert_eq!(allowed, expected, "{caller} renews {subject}");
        }
    }
}
