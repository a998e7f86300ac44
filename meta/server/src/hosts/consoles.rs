//! The `Consoles` service: where the consoles are, their certificates, and the sign-in of their users.

use crate::{MetaServer, Result};
use bytes::Bytes;
use mooseng_core::identity::{Claims, Role};
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_meta_state::hosts::{self, Grant, HostCommand};
use mooseng_meta_state::{LOCATION_BYTES_MAX, State};
use mooseng_net::convert;
use mooseng_net::hosts::{TokenSecret, random_bytes};
use mooseng_net::proto::telemetry::{
    AnnounceConsoleReply, AnnounceConsoleRequest, CertifiedKey, CertifyConsoleRequest, ConsoleAddress,
    Consoles, CreateSignInReply, CreateSignInRequest, ListConsolesReply, ListConsolesRequest,
    RedeemSignInRequest,
};
use mooseng_net::rpc::{Call, Code, Status};
use std::sync::Arc;
use std::time::Duration;

/// Every process reports to each of them.
const CONSOLES_MAX: usize = 8;
const ANNOUNCEMENT_LIFETIME: Duration = Duration::from_secs(60);
const HOST_NAMES_MAX: usize = 16;
const TOKEN_LIFETIME: Duration = Duration::from_secs(3_600);

#[derive(Clone)]
pub(crate) struct ConsolesService {
    server: Arc<MetaServer>,
    /// The latest comes first.
    announcements: Arc<Mutex<Vec<Announcement>>>,
}

struct Announcement {
    console: ConsoleAddress,
    sender: Claims,
    end: Instant,
}

impl ConsolesService {
    pub(crate) fn new(server: Arc<MetaServer>) -> Self {
        Self { server, announcements: Arc::default() }
    }
}

fn check_location(field: &str, text: &str) -> Result<()> {
    if text.is_empty() || text.len() > LOCATION_BYTES_MAX || !text.bytes().all(|byte| byte.is_ascii_graphic())
    {
        let why = format!("{field}: use 1 to {LOCATION_BYTES_MAX} ASCII characters without spaces");
        return Err(Status::invalid(why));
    }
    Ok(())
}

/// A caller gets a further certificate only if it could also renew its own.
fn check_renewable(state: &State, caller: &Claims) -> Result<()> {
    super::refuse_sign_in(caller)?;
    if !super::may_renew(state, &caller.principal, &caller.principal) {
        return Err(Status::new(
            Code::Denied,
            format!("{} no longer belongs to the cluster", caller.principal),
        ));
    }
    Ok(())
}

fn certified(state: &State, certificate: Bytes) -> CertifiedKey {
    let all = state.authorities().unwrap_or_default();
    CertifiedKey {
        certificate,
        authorities: [all.signing, all.other].into_iter().filter(|one| !one.is_empty()).collect(),
    }
}

impl Consoles for ConsolesService {
    async fn announce_console(
        &self,
        call: Call,
        request: AnnounceConsoleRequest,
    ) -> Result<AnnounceConsoleReply> {
        let console = convert::required("console", request.console)?;
        check_location("address", &console.address)?;
        check_location("url", &console.url)?;
        let sender = call.claims()?.clone();
        let end = self.server.now() + ANNOUNCEMENT_LIFETIME;
        {
            let mut announcements = self.announcements.lock();
            announcements.retain(|other| other.console.address != console.address);
            announcements.insert(0, Announcement { console, sender, end });
            announcements.truncate(CONSOLES_MAX);
        }
        let members = super::member_addresses(&self.server.group()?.view_despite_load().await?);
        let revoked = self.server.admission.revoked.list_unless_known(request.revoked_count);
        Ok(AnnounceConsoleReply { members, revoked })
    }

    async fn list_consoles(&self, _: Call, _: ListConsolesRequest) -> Result<ListConsolesReply> {
        let now = self.server.now();
        let mut announcements = self.announcements.lock();
        announcements.retain(|one| now < one.end && !self.server.admission.revoked.contains(&one.sender));
        Ok(ListConsolesReply { consoles: announcements.iter().map(|one| one.console.clone()).collect() })
    }

    async fn certify_console(&self, call: Call, request: CertifyConsoleRequest) -> Result<CertifiedKey> {
        if request.hosts.len() > HOST_NAMES_MAX {
            return Err(Status::invalid(format!("hosts: name at most {HOST_NAMES_MAX}")));
        }
        request.hosts.iter().try_for_each(|host| check_location("hosts", host))?;
        let (view, state) = self.server.confirmed_state().await?;
        check_renewable(&state, call.claims()?)?;
        let console = call.claims()?.principal.console();
        let signer = self.server.hosts.signer(&view, &state).await?;
        Ok(certified(&state, signer.sign_console(console, request.request, &request.hosts)?))
    }

    async fn create_sign_in(&self, call: Call, _: CreateSignInRequest) -> Result<CreateSignInReply> {
        let (_, state) = self.server.confirmed_state().await?;
        check_renewable(&state, call.claims()?)?;
        let secret = TokenSecret(self.server.hosts.with_rng(random_bytes));
        let grant = Grant::SignIn(call.claims()?.principal.clone());
        let command =
            HostCommand::CreateToken { hash: secret.hash(), grant, uses: 1, lifetime: TOKEN_LIFETIME };
        self.server.hosts.commit_hosts(command).await?;
        Ok(CreateSignInReply { secret: Bytes::copy_from_slice(&secret.0) })
    }

    async fn redeem_sign_in(&self, _: Call, request: RedeemSignInRequest) -> Result<CertifiedKey> {
        let refused = || {
            Status::invalid(
                "token: is unknown, used or has expired; run `mooseng token create console` again",
            )
        };
        let hash = TokenSecret(convert::nonce("secret", &request.secret)?).hash();
        let (view, state) = self.server.confirmed_state().await?;
        let grant = &state.hosts.tokens().get(&hash).ok_or_else(refused)?.grant;
        let user = match grant {
            Grant::SignIn(user) => user,
            Grant::Brokered { user, .. } if user.role() != Role::Mount => user,
            _ => return Err(refused()),
        };
        let key_hash = blake3::hash(&request.request);
        let joiner = std::array::from_fn(|at| key_hash.as_bytes()[at]);
        let command = HostCommand::UseToken { hash, joiner, host: None };
        // Anyone can make a console try a token, so a useless one must cause no log entry.
        hosts::execute(&mut state.clone(), self.server.wall(), &command).map_err(|_| refused())?;
        let certificate =
            self.server.hosts.signer(&view, &state).await?.sign_user(user.clone(), request.request)?;
        self.server.hosts.commit_hosts(command).await?;
        if grant.broker().is_some() {
            self.server.hosts.record_certificate(&state, &certificate).await?;
        }
        Ok(certified(&state, certificate))
    }
}
