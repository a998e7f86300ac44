//! A hostile broker asks for more than the operator has allowed it, and its users try to stay beyond their time.

use super::{Checked, HostsRun};
use bytes::Bytes;
use mooseng_core::env::{Env, sleep};
use mooseng_core::export::ExportRule;
use mooseng_core::identity::{Claims, Credential, Principal, Validity};
use mooseng_net::hosts::{self, LeaderError, Token, random_bytes};
use mooseng_net::proto::cluster::{ClusterClient, StatusRequest};
use mooseng_net::proto::exports::{ExportsClient, GrantExportRequest, ListExportsRequest};
use mooseng_net::proto::hosts::revoke_identity_request::Subject;
use mooseng_net::proto::hosts::token_grant::{Brokered, Kind};
use mooseng_net::proto::hosts::{CreateTokenRequest, HostsClient, RevokeIdentityRequest, TokenGrant};
use mooseng_net::rpc::{Channel, ChannelConfig};
use mooseng_sim_machine::Simulated;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(20);
const SECOND: Duration = Duration::from_secs(1);
/// Eight hours, and the allowance for clocks.
const LIFETIME_MAX: Duration = Duration::from_secs(9 * 3_600);
const HOSTILE: &str = "broker/evil";
const HONEST: &str = "broker/good";

/// Calls the leader, and returns `Checked<Result<Reply, LeaderError>>`.
macro_rules! call {
    ($run:expr, $env:expr, $client:ident :: $method:ident, $request:expr) => {{
        let mut leader = $run.route($env, TIMEOUT);
        let request = $request;
        $run.finish(async move {
            let request = &request;
            leader.call(|channel, end| async move { $client::new(channel).$method(request, end).await }).await
        })
    }};
}

fn principal(text: &str) -> Principal {
    text.parse().expect("a valid name")
}

fn request_for(kind: Kind) -> CreateTokenRequest {
    let grant = Some(TokenGrant { kind: Some(kind) });
    CreateTokenRequest { grant, uses: 1, lifetime_ms: 60_000, may: Vec::new() }
}

fn request_of(client: &str) -> CreateTokenRequest {
    request_for(Kind::Client(client.to_owned()))
}

impl HostsRun<'_, '_> {
    pub(super) fn attack_as_broker(&mut self) -> Checked {
        if self.cluster.plan.seed % 4 != 1 {
            return Ok(());
        }
        let operator = self.operator();
        for (broker, role) in [(HOSTILE, "reader"), (HONEST, "operator")] {
            self.brokered_token(
                &operator,
                CreateTokenRequest { may: vec![role.into()], ..request_of(broker) },
            )?;
        }
        let own = self.grant_root("own", HOSTILE)?;
        let foreign = [self.grant_root("other", HONEST)?, self.grant_root("plain", "")?];
        let broker = self.acting_as(principal(HOSTILE));
        let listed = call!(self, &broker, ExportsClient::list_secrets, ListExportsRequest::default())?;
        let listed = self.succeeded(listed)?.exports.into_iter().filter_map(|one| one.export);
        let listed = Vec::from_iter(listed.map(|export| export.principal));
        self.ensure(listed == [own.as_str()], "brokers", || {
            format!("{HOSTILE} gets the secrets of {listed:?}")
        })?;
        self.ask_for_too_much(&broker, &own, &foreign)?;
        for user in [own.as_str(), "reader/anna.evil"] {
            self.check_certificate_of(&broker, user)?;
        }
        let token = self.brokered_token(&broker, request_of(&own))?;
        let revocation =
            RevokeIdentityRequest { subject: Some(Subject::Principal(HOSTILE.into())), force: false };
        let revoked = call!(self, &operator, HostsClient::revoke_identity, revocation)?;
        self.succeeded(revoked)?;
        let late = self.redeem_as(&token, &own)?;
        self.ensure(late.is_err(), "brokers", || "a token outlives its broker".into())?;
        self.stay_connected()
    }

    fn succeeded<T>(&self, result: Result<T, LeaderError>) -> Checked<T> {
        if let Err(error) = &result {
            self.ensure(false, "progress", || format!("a rightful call for a broker fails: {error}"))?;
        }
        result.map_err(|_| super::Stopped)
    }

    fn brokered_token(&mut self, env: &Env, request: CreateTokenRequest) -> Checked<Token> {
        let reply = call!(self, env, HostsClient::create_token, request)?;
        self.succeeded(reply.and_then(|reply| Ok(reply.token.parse()?)))
    }

    /// Returns the export's principal.
    fn grant_root(&mut self, name: &str, broker: &str) -> Checked<String> {
        let request = GrantExportRequest {
            name: name.to_owned(),
            path: Bytes::from_static(b"/"),
            rule: Some((&ExportRule::default()).into()),
            broker: broker.to_owned(),
            classes: Vec::new(),
        };
        let reply = call!(self, &self.operator(), ExportsClient::grant_export, request)?;
        Ok(self.succeeded(reply)?.export.expect("a reply has its export").principal)
    }

    fn ask_for_too_much(&mut self, broker: &Env, own: &str, foreign: &[String]) -> Checked {
        let others =
            ["operator/anna.evil", "operator/anna.good", "reader/anna", "reader/host-1", "meta/1", HOSTILE];
        let clients = others.into_iter().chain(foreign.iter().map(String::as_str));
        let mut requests = Vec::from_iter(clients.map(request_of));
        requests.extend([
            request_for(Kind::Hosts(true)),
            request_for(Kind::Readmission(1)),
            request_for(Kind::SignIn("operator/root".into())),
            request_for(Kind::Brokered(Brokered {
                broker: HONEST.into(),
                user: "operator/anna.good".into(),
            })),
            CreateTokenRequest { may: vec!["operator".into()], ..request_of(HOSTILE) },
            CreateTokenRequest { uses: 2, ..request_of(own) },
            CreateTokenRequest { lifetime_ms: 86_400_000, ..request_of(own) },
        ]);
        for request in requests {
            let reply = call!(self, broker, HostsClient::create_token, request.clone())?;
            self.ensure(reply.is_err(), "brokers", || format!("{HOSTILE} gets a token for {request:?}"))?;
        }
        Ok(())
    }

    fn redeem_as(&mut self, token: &Token, user: &str) -> Checked<Result<Credential, LeaderError>> {
        let token = Token { servers: self.addresses(), ..token.clone() };
        let env = self.cluster.sim.env(self.own.client).without_credential();
        let nonce = random_bytes(&mut self.own.rng);
        let role = Some(principal(user).role());
        let enrolment =
            self.finish(async move { hosts::redeem(&env, &token, nonce, role, TIMEOUT).await })?;
        Ok(enrolment.map(|enrolment| enrolment.credential))
    }

    /// It must be short, and lead to no other.
    fn check_certificate_of(&mut self, broker: &Env, user: &str) -> Checked {
        let token = self.brokered_token(broker, request_of(user))?;
        let redeemed = self.redeem_as(&token, user)?;
        let credential = self.succeeded(redeemed)?;
        let env = broker.without_credential();
        env.net().adopt(&credential).expect("the credential is valid");
        let claims = env.net().identity().expect("it was adopted");
        let is_as_asked = claims.principal == principal(user) && claims.validity.lifetime() <= LIFETIME_MAX;
        self.ensure(is_as_asked, "brokers", || format!("{HOSTILE} gets {claims:?} for {user}"))?;
        let mut leader = self.route(&env, TIMEOUT);
        let renewed = self.finish(async move {
            hosts::renew(&mut leader, &claims.principal, &credential.authorities).await
        })?;
        self.ensure(renewed.is_err(), "brokers", || format!("{user} renews a broker's certificate"))
    }

    /// Keeps a connection in use while its sign-in ends.
    fn stay_connected(&mut self) -> Checked {
        let env = self.cluster.sim.env(self.own.client).without_credential();
        let validity = Validity::starting(env.clock().wall(), 3 * SECOND);
        let claims =
            Claims { principal: principal("reader/anna.good"), validity, serial: Claims::SIGN_IN_BITS };
        let credential = env.authority().issue(&self.cluster.sim.certificate_authority(), &claims);
        env.net().adopt(&credential.expect("the CA is valid")).expect("the credential is valid");
        let client =
            ClusterClient::new(Channel::new(&env, self.addresses()[0].clone(), ChannelConfig::default()));
        let is_served = self.finish(async move {
            let end = env.clock().now() + 4 * SECOND + super::model::CLOCK_ERROR_MAX;
            loop {
                let is_late = env.clock().now() >= end;
                let reply = client.status(&StatusRequest {}, env.clock().now() + SECOND).await;
                if is_late {
                    return reply.is_ok();
                }
                sleep(&env, SECOND / 4).await;
            }
        })?;
        self.ensure(!is_served, "brokers", || "a connection outlives its sign-in".into())
    }
}
