//! OpenID Connect, by the code flow with PKCE. `openidconnect` checks the tokens.
//!
//! Each step reads the provider's description and keys anew, so a change of keys needs no restart.

use crate::client::HttpClient;
use crate::settings::Oidc;
use crate::user::{Failure, User};
use openidconnect::core::{
    CoreAuthenticationFlow, CoreClient, CoreGenderClaim, CoreJweContentEncryptionAlgorithm,
    CoreJwsSigningAlgorithm as Algorithm, CoreProviderMetadata,
};
use openidconnect::url::Url;
use openidconnect::{
    AdditionalClaims, AuthorizationCode, ClientId, ClientSecret, CsrfToken, EndpointMaybeSet, EndpointNotSet,
    EndpointSet, Nonce, OAuth2TokenResponse, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl,
    RequestTokenError, Scope, TokenResponse, UserInfoClaims,
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// Only these prove that the provider has signed. An HMAC can be made by each holder of the client's secret.
const ALGORITHMS: [Algorithm; 9] = [
    Algorithm::RsaSsaPkcs1V15Sha256,
    Algorithm::RsaSsaPkcs1V15Sha384,
    Algorithm::RsaSsaPkcs1V15Sha512,
    Algorithm::RsaSsaPssSha256,
    Algorithm::RsaSsaPssSha384,
    Algorithm::RsaSsaPssSha512,
    Algorithm::EcdsaP256Sha256,
    Algorithm::EcdsaP384Sha384,
    Algorithm::EdDsa,
];

type Client = CoreClient<
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointMaybeSet,
    EndpointMaybeSet,
>;
type IdToken =
    openidconnect::IdToken<OtherClaims, CoreGenderClaim, CoreJweContentEncryptionAlgorithm, Algorithm>;
type Claims = Map<String, Value>;

/// The claims that the standard does not define, such as groups.
#[derive(Debug, Deserialize, Serialize)]
struct OtherClaims {
    #[serde(flatten)]
    all: Claims,
}

impl AdditionalClaims for OtherClaims {}

pub(crate) struct Provider<'a> {
    pub(crate) settings: &'a Oidc,
    pub(crate) http: &'a HttpClient,
    pub(crate) callback: Url,
}

impl Provider<'_> {
    async fn client(&self) -> Result<Client, Failure> {
        let Oidc { issuer, client_id, client_secret, .. } = self.settings;
        let discovery = CoreProviderMetadata::discover_async(issuer.clone(), self.http);
        let metadata = discovery.await.map_err(Failure::unavailable)?;
        let secret = client_secret.clone().map(ClientSecret::new);
        let client = CoreClient::from_provider_metadata(metadata, ClientId::new(client_id.clone()), secret);
        Ok(client.set_redirect_uri(RedirectUrl::from_url(self.callback.clone())))
    }

    /// Returns where the browser goes, and the secrets that it keeps in a cookie until it returns.
    pub(crate) async fn begin(&self) -> Result<(Url, String), Failure> {
        let client = self.client().await?;
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let flow = CoreAuthenticationFlow::AuthorizationCode;
        let request = client.authorize_url(flow, CsrfToken::new_random, Nonce::new_random);
        let scopes = self.settings.scopes.iter().cloned().map(Scope::new);
        let (url, state, nonce) = request.add_scopes(scopes).set_pkce_challenge(challenge).url();
        Ok((url, format!("{}.{}.{}", state.secret(), nonce.secret(), verifier.secret())))
    }

    pub(crate) async fn finish(&self, cookie: &str, state: &str, code: &str) -> Result<User, Failure> {
        let secrets = Vec::from_iter(cookie.split('.'));
        let (nonce, verifier) = match secrets[..] {
            [own_state, nonce, verifier] if own_state == state => (nonce, verifier),
            _ => return Err(Failure::refused("this browser has not begun that sign-in")),
        };
        let client = self.client().await?;
        let exchange =
            client.exchange_code(AuthorizationCode::new(code.to_owned())).map_err(Failure::unavailable)?;
        let exchange = exchange.set_pkce_verifier(PkceCodeVerifier::new(verifier.to_owned()));
        let tokens = exchange.request_async(self.http).await.map_err(|error| match error {
            RequestTokenError::ServerResponse(why) => Failure::refused(why),
            other => Failure::unavailable(other),
        })?;
        let token = tokens.id_token().ok_or_else(|| Failure::refused("the provider sent no ID token"))?;
        let token: IdToken = token.to_string().parse().map_err(Failure::refused)?;
        let checks = client.id_token_verifier().set_allowed_algs(ALGORITHMS);
        let verified = token.into_claims(&checks, &Nonce::new(nonce.to_owned()));
        let verified = verified.map_err(|why| Failure::Refused(format!("{why:?}")))?;
        let mut claims = to_map(&verified);
        let is_complete = [&self.settings.name_claim, &self.settings.groups_claim]
            .into_iter()
            .all(|claim| claims.contains_key(claim));
        if !is_complete
            && let Ok(request) =
                client.user_info(tokens.access_token().clone(), Some(verified.subject().clone()))
        {
            let more: UserInfoClaims<OtherClaims, CoreGenderClaim> =
                request.request_async(self.http).await.map_err(Failure::unavailable)?;
            claims.extend(to_map(&more));
        }
        user_of(self.settings, &claims)
    }
}

fn to_map(claims: &impl Serialize) -> Claims {
    match serde_json::to_value(claims) {
        Ok(Value::Object(map)) => map,
        _ => Claims::new(),
    }
}

fn user_of(settings: &Oidc, claims: &Claims) -> Result<User, Failure> {
    let Oidc { name_claim, name_suffix, groups_claim, .. } = settings;
    let Some(name) = claims.get(name_claim).and_then(Value::as_str) else {
        return Err(Failure::NoAccess(format!("the claim {name_claim} is missing; check oidc.scopes")));
    };
    if name_claim == "email" && claims.get("email_verified") != Some(&Value::Bool(true)) {
        return Err(Failure::NoAccess(format!("the provider has not verified {name}")));
    }
    let Some(name) = name.strip_suffix(name_suffix.as_str()) else {
        return Err(Failure::NoAccess(format!("{name} does not end with {name_suffix}")));
    };
    let groups = match claims.get(groups_claim) {
        Some(Value::Array(groups)) => groups.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
        Some(Value::String(group)) => vec![group.clone()],
        _ => Vec::new(),
    };
    Ok(User { name: name.to_owned(), groups })
}
