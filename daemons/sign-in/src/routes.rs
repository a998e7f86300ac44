//! The requests of browsers. Each method has its own limit, so one provider's outage does not stop the others.

use crate::client::HttpClient;
use crate::oidc::Provider;
use crate::settings::Settings;
use crate::throttle::Throttle;
use crate::user::{Failure, User};
use crate::{ldap, offers, page, plugin};
use axum::body::{Body, to_bytes};
use axum::extract::{Path, RawQuery, Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use mooseng_api::http::Peer;
use mooseng_fs::broker::Broker;
use mooseng_machine::LogLevel;
use openidconnect::url::form_urlencoded;
use rustls::ClientConfig;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Max time for a form to arrive, and for a provider or plugin to decide.
const STEP_MAX: Duration = Duration::from_secs(10);
/// Max sign-ins in progress by one method.
const ATTEMPTS_MAX: usize = 16;
const FORM_BYTES_MAX: usize = 16 << 10;
/// Max length of the reason in a line of the log.
const REASON_CHARACTERS_MAX: usize = 1_000;
const HEADERS: [(&str, &str); 4] = [
    ("cache-control", "no-store"),
    (
        "content-security-policy",
        "default-src 'none'; style-src 'self'; form-action 'self'; frame-ancestors 'none'",
    ),
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
];

type Form = BTreeMap<String, String>;
type Shared = State<Arc<Server>>;

pub(crate) struct Server {
    settings: Settings,
    broker: Broker,
    tls: Arc<ClientConfig>,
    http: HttpClient,
    /// By method.
    attempts: BTreeMap<String, Semaphore>,
    throttle: Throttle,
}

impl Server {
    pub(crate) fn new(settings: Settings, broker: Broker, tls: ClientConfig) -> Self {
        let plugins = settings.plugins.keys().map(|name| format!("plugin/{name}"));
        let methods = plugins.chain(["oidc", "ldap"].map(str::to_owned));
        let attempts = methods.map(|method| (method, Semaphore::new(ATTEMPTS_MAX))).collect();
        let throttle = Throttle::new(broker.connection().env().clone());
        Self { settings, broker, http: HttpClient::new(tls.clone()), tls: Arc::new(tls), attempts, throttle }
    }

    pub(crate) fn router(self) -> Router {
        let server = Arc::new(self);
        Router::new()
            .route("/", get(first_page))
            .route("/style.css", get(([(header::CONTENT_TYPE, "text/css")], page::STYLE)))
            .route("/oidc", get(begin_oidc))
            .route("/oidc/callback", get(finish_oidc))
            .route("/ldap", post(by_ldap))
            .route("/plugin/{name}", post(by_plugin))
            .layer(from_fn_with_state(server.clone(), guard))
            .with_state(server)
    }

    fn provider(&self) -> Option<Provider<'_>> {
        let callback = self.settings.url.join("oidc/callback").ok()?;
        Some(Provider { settings: self.settings.oidc.as_ref()?, http: &self.http, callback })
    }

    /// The name and the attributes of the cookie. With the prefix, no other host can set it.
    fn cookie(&self) -> (&'static str, &'static str) {
        match self.settings.url.scheme() {
            "https" => ("__Host-mooseng-sign-in", "Path=/; HttpOnly; SameSite=Lax; Secure"),
            _ => ("mooseng-sign-in", "Path=/; HttpOnly; SameSite=Lax"),
        }
    }

    async fn limited<T>(
        &self,
        method: &str,
        step: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let queued = async {
            let _permit = self.attempts[method].acquire().await;
            step.await
        };
        let late = |_| Failure::Unavailable(format!("no answer within {STEP_MAX:?}"));
        timeout(STEP_MAX, queued).await.map_err(late)?
    }

    async fn sign_in(
        &self,
        method: &str,
        peer: &Peer,
        proof: impl Future<Output = Result<User, Failure>>,
    ) -> Response {
        let user = match self.limited(method, proof).await {
            Ok(user) => user,
            Err(failure) => return self.failed(method, peer, &failure),
        };
        let line = format!("{:?} signs in by {method} from {}", user.name, peer.address.ip());
        self.broker.connection().env().log(LogLevel::Info, line);
        match offers::collect(&self.settings, &self.broker, &user).await {
            Ok(offers) => page::offers(&user.name, &offers).into_response(),
            Err(failure) => self.failed(method, peer, &failure),
        }
    }

    fn failed(&self, method: &str, peer: &Peer, failure: &Failure) -> Response {
        // The reason may hold what a stranger has typed.
        let printable = failure.to_string().replace(char::is_control, " ");
        let reason = String::from_iter(printable.chars().take(REASON_CHARACTERS_MAX));
        let line = format!("a sign-in by {method} from {} {reason}", peer.address.ip());
        self.broker.connection().env().log(LogLevel::Warning, line);
        let (status, advice) = match failure {
            Failure::Refused(_) => (
                StatusCode::UNAUTHORIZED,
                "That sign-in was not accepted. Try again. After many attempts, wait a minute.",
            ),
            Failure::NoAccess(_) => (StatusCode::FORBIDDEN, "Your account has no access. Ask an operator."),
            Failure::Unavailable(_) => (
                StatusCode::SERVICE_UNAVAILABLE,
                "The provider or the cluster does not answer. Try again later.",
            ),
        };
        (status, page::methods(&self.settings, Some(advice))).into_response()
    }
}

/// Keeps passwords and tokens off the network, and refuses the forms of other sites.
async fn guard(
    State(server): Shared,
    Extension(peer): Extension<Peer>,
    request: Request,
    next: Next,
) -> Response {
    let url = &server.settings.url;
    if !peer.is_encrypted && !peer.is_local() {
        return Redirect::to(url.as_str()).into_response();
    }
    let origin = request.headers().get(header::ORIGIN);
    if origin.is_some_and(|origin| origin.as_bytes() != url.origin().ascii_serialization().as_bytes()) {
        return (StatusCode::FORBIDDEN, format!("sign in at {url}\n")).into_response();
    }
    let mut response = next.run(request).await;
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

fn parse_form(bytes: &[u8]) -> Form {
    form_urlencoded::parse(bytes).into_owned().collect()
}

async fn read_form(body: Body) -> Result<Form, StatusCode> {
    let bytes =
        timeout(STEP_MAX, to_bytes(body, FORM_BYTES_MAX)).await.map_err(|_| StatusCode::REQUEST_TIMEOUT)?;
    Ok(parse_form(&bytes.map_err(|_| StatusCode::PAYLOAD_TOO_LARGE)?))
}

fn field<'a>(form: &'a Form, name: &str) -> &'a str {
    form.get(name).map_or("", String::as_str)
}

async fn first_page(State(server): Shared) -> Response {
    page::methods(&server.settings, None).into_response()
}

async fn begin_oidc(State(server): Shared, Extension(peer): Extension<Peer>) -> Result<Response, StatusCode> {
    let provider = server.provider().ok_or(StatusCode::NOT_FOUND)?;
    let (name, attributes) = server.cookie();
    Ok(match server.limited("oidc", provider.begin()).await {
        Ok((url, secrets)) => {
            let cookie = format!("{name}={secrets}; Max-Age=600; {attributes}");
            ([(header::SET_COOKIE, cookie)], Redirect::to(url.as_str())).into_response()
        }
        Err(failure) => server.failed("oidc", &peer, &failure),
    })
}

async fn finish_oidc(
    State(server): Shared,
    Extension(peer): Extension<Peer>,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
) -> Result<Response, StatusCode> {
    let provider = server.provider().ok_or(StatusCode::NOT_FOUND)?;
    let query = parse_form(query.unwrap_or_default().as_bytes());
    if let Some(error) = query.get("error") {
        return Ok(server.failed("oidc", &peer, &Failure::Refused(format!("the provider says {error}"))));
    }
    let (name, attributes) = server.cookie();
    let cookies =
        headers.get(header::COOKIE).map(|all| String::from_utf8_lossy(all.as_bytes())).unwrap_or_default();
    let secrets = cookies.split(';').find_map(|cookie| cookie.trim().strip_prefix(name)?.strip_prefix('='));
    let proof = provider.finish(secrets.unwrap_or_default(), field(&query, "state"), field(&query, "code"));
    let response = server.sign_in("oidc", &peer, proof).await;
    Ok(([(header::SET_COOKIE, format!("{name}=; Max-Age=0; {attributes}"))], response).into_response())
}

async fn by_ldap(
    State(server): Shared,
    Extension(peer): Extension<Peer>,
    body: Body,
) -> Result<Response, StatusCode> {
    let settings = server.settings.ldap.as_ref().ok_or(StatusCode::NOT_FOUND)?;
    let form = read_form(body).await?;
    let [name, password] = ["name", "password"].map(|key| field(&form, key));
    let proof =
        ldap::authenticate(settings, server.tls.clone(), &server.throttle, peer.address.ip(), name, password);
    Ok(server.sign_in("ldap", &peer, proof).await)
}

async fn by_plugin(
    State(server): Shared,
    Extension(peer): Extension<Peer>,
    Path(name): Path<String>,
    body: Body,
) -> Result<Response, StatusCode> {
    let settings = server.settings.plugins.get(&name).ok_or(StatusCode::NOT_FOUND)?;
    let form = read_form(body).await?;
    let method = format!("plugin/{name}");
    // A single field is the secret. A plugin may ignore the case and the spaces of a name.
    let typed = if let [first, _, ..] = &settings.fields[..] { field(&form, first) } else { "" };
    let user = typed.to_lowercase().replace(|letter: char| !letter.is_alphanumeric(), "");
    let account = format!("{method}/{user}");
    let address = peer.address.ip();
    let proof = server.throttle.attempt(&account, address, plugin::authenticate(settings, &form, address));
    Ok(server.sign_in(&method, &peer, proof).await)
}
