//! The users who are signed in. Each has a certificate of their own, so the servers decide what they may do.

use crate::console::{Console, TIMEOUT};
use crate::error::{ConsoleError, Result};
use crate::records::ACTION;
use mooseng_admin::context::{Admin, ClientSettings, Surface};
use mooseng_core::env::Net;
use mooseng_core::identity::{Certificate, Claims, Role};
use mooseng_machine::{LogLevel, RealEnv};
use mooseng_net::hosts::{LeaderError, LeaderRoute, TokenSecret, from_hex, random_bytes, to_hex};
use mooseng_net::telemetry::redeem_sign_in;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// A further sign-in ends the principal's oldest.
const PER_PRINCIPAL_MAX: usize = 64;
const VIEWERS_PER_SIGN_IN_MAX: usize = 32;
/// Strangers can try tokens, and each attempt is a call to the leader.
static ATTEMPTS: Semaphore = Semaphore::const_new(4);

type TokenHash = [u8; 32];

#[derive(Clone)]
pub(crate) struct SignIn {
    /// Has the user's certificate.
    pub(crate) env: RealEnv,
    pub(crate) claims: Claims,
    pub(crate) viewers: Arc<Semaphore>,
    issuer: Certificate,
}

#[derive(Default)]
pub(crate) struct SignIns(BTreeMap<TokenHash, SignIn>);

impl SignIns {
    pub(crate) fn trust_only(&mut self, authorities: &[Certificate]) {
        self.0.retain(|_, sign_in| authorities.contains(&sign_in.issuer));
    }

    fn insert(&mut self, hash: TokenHash, new: SignIn) {
        self.0.retain(|_, sign_in| !sign_in.has_expired());
        let own = self.0.iter().filter(|(_, sign_in)| sign_in.claims.principal == new.claims.principal);
        let own = Vec::from_iter(own.map(|(hash, sign_in)| (sign_in.claims.validity.not_after, *hash)));
        if let Some((_, oldest)) = own.iter().min()
            && own.len() >= PER_PRINCIPAL_MAX
        {
            self.0.remove(oldest);
        }
        self.0.insert(hash, new);
    }
}

impl SignIn {
    fn has_expired(&self) -> bool {
        self.claims.validity.not_after < self.env.clock().wall()
    }
}

/// Exchanges the token of a link for a bearer token.
pub(crate) async fn redeem(console: &Console, token: &str) -> Result<String> {
    let secret = from_hex(token).ok_or(ConsoleError::SignedOut("the link is incomplete"))?;
    let _attempt = ATTEMPTS.acquire().await;
    let credential = match redeem_sign_in(&mut console.leader(&console.env), TokenSecret(secret)).await {
        Ok(credential) => credential,
        Err(LeaderError::Refused(_)) => {
            return Err(ConsoleError::SignedOut("the link was used, or has expired"));
        }
        Err(_) => {
            let line = "a sign-in needs a metadata leader, and none answers; `mooseng status` says why";
            return Err(ConsoleError::Unavailable(line.to_owned()));
        }
    };
    let env = console.env.acting_as(&credential).map_err(LeaderError::from)?;
    let (Some(claims), Some(issuer)) = (env.net().identity(), credential.authorities.first().cloned()) else {
        return Err(ConsoleError::SignedOut("the leader sent no certificate"));
    };
    console.note(&claims.principal.to_string(), "info", ACTION, "signed in");
    let bearer = TokenSecret(random_bytes(&mut console.env.secrets("bearer token")));
    let viewers = Arc::new(Semaphore::new(VIEWERS_PER_SIGN_IN_MAX));
    console.sign_ins.lock().insert(bearer.hash(), SignIn { env, claims, viewers, issuer });
    Ok(to_hex(&bearer.0))
}

/// The sender of a request.
#[derive(Clone)]
pub(crate) struct User {
    pub(crate) console: Arc<Console>,
    pub(crate) sign_in: SignIn,
    hash: TokenHash,
}

impl User {
    pub(crate) fn with_token(console: Arc<Console>, bearer: &str) -> Result<Self> {
        let hash =
            TokenSecret(from_hex(bearer).ok_or(ConsoleError::SignedOut("this needs a sign-in"))?).hash();
        Ok(Self { sign_in: Self::find(&console, &hash)?, console, hash })
    }

    fn find(console: &Console, hash: &TokenHash) -> Result<SignIn> {
        match console.sign_ins.lock().0.get(hash) {
            Some(sign_in) if console.admission.revoked.contains(&sign_in.claims) => {
                Err(ConsoleError::SignedOut("the credential of this sign-in was revoked"))
            }
            Some(sign_in) if !sign_in.has_expired() => Ok(sign_in.clone()),
            _ => Err(ConsoleError::SignedOut("the sign-in has ended")),
        }
    }

    pub(crate) fn is_signed_in(&self) -> bool {
        Self::find(&self.console, &self.hash).is_ok()
    }

    pub(crate) fn sign_out(&self) {
        self.console.sign_ins.lock().0.remove(&self.hash);
    }

    pub(crate) fn role(&self) -> Role {
        self.sign_in.claims.principal.role()
    }

    pub(crate) fn admin(&self) -> Admin {
        let settings = ClientSettings { servers: self.console.servers(), timeout: TIMEOUT, credential: None };
        Admin::new(self.sign_in.env.clone(), settings, Surface::Rest)
    }

    pub(crate) fn leader(&self) -> LeaderRoute {
        self.console.leader(&self.sign_in.env)
    }

    /// Readers see the message, so it must name no file.
    pub(crate) fn record(&self, message: &str) {
        let principal = self.sign_in.claims.principal.to_string();
        self.console.env.log(LogLevel::Info, format!("{principal} {message}"));
        self.console.note(&principal, "info", ACTION, message);
    }
}
