//! The way of a request: screening, the signature, admission, the operation, and the reply.

use crate::exchange::{Exchange, ReplyBody, RequestBody};
use crate::keys::{Keys, MIB, REQUEST_MIB};
use crate::lingering::Lingering;
use crate::listener::Peer;
use crate::monitor::Monitor;
use crate::operations::Operations;
use crate::{cors, early_reply, headers, links, screening};
use hyper::body::{Body, Incoming};
use hyper::header::{CONNECTION, CONTENT_RANGE, EXPECT, HeaderValue};
use hyper::{Request, Response, StatusCode};
use mooseng_core::random::Rng;
use mooseng_machine::RealEnv;
use mooseng_net::proto::metadata::TenantLimit;
use s3s::access::{S3Access, S3AccessContext};
use s3s::auth::{S3Auth, SecretKey};
use s3s::config::{S3Config, StaticConfigProvider};
use s3s::crypto::{Checksum, Md5};
use s3s::host::SingleDomain;
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::{HttpResponse, S3Error, S3Result, s3_error};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{Instant, timeout};

pub(crate) struct Front {
    service: S3Service,
    monitor: Arc<Monitor>,
    pub(crate) timeout: Duration,
    /// It counts from a random start.
    request_number: AtomicU64,
}

impl Front {
    pub(crate) fn new(
        env: &RealEnv,
        keys: Arc<Keys>,
        monitor: Arc<Monitor>,
        domain: Option<&str>,
        timeout: Duration,
    ) -> Result<Self, String> {
        let mut config = S3Config::default();
        config.xml_max_body_size = REQUEST_MIB * MIB;
        config.put_object_max_size = None;
        // For links; `screening` refuses that version in a header.
        config.enable_sig_v2 = true;
        // `screening` judges a query by the operation that its other parameters select.
        config.operation_id_routing = false;
        let admission = Admission { keys, timeout };
        let mut builder = S3ServiceBuilder::new(Operations);
        builder.set_config(Arc::new(StaticConfigProvider::new(Arc::new(config))));
        builder.set_auth(admission.clone());
        builder.set_access(admission);
        if let Some(domain) = domain {
            let invalid =
                |_| format!("domain: {domain} is no host name; use one such as s3.example.com:9000");
            builder.set_host(SingleDomain::new(domain).map_err(invalid)?);
        }
        let request_number = AtomicU64::new(env.rng("request IDs", 0).word());
        Ok(Self { service: builder.build(), monitor, timeout, request_number })
    }

    /// A hash, because the number would show how many requests other keys send.
    fn new_request_id(&self) -> String {
        let mut hash = Md5::new();
        hash.update(&self.request_number.fetch_add(1, Ordering::Relaxed).to_be_bytes());
        format!("{:016X}", u128::from_be_bytes(hash.finalize()) as u64)
    }

    pub(crate) async fn answer(
        self: Arc<Self>,
        request: Request<Incoming>,
        peer: Arc<Peer>,
    ) -> Response<ReplyBody> {
        let exchange = Exchange::new(peer);
        let pause = self.timeout / 3;
        let id = self.new_request_id();
        let result = self.result(request, exchange.clone(), id.clone());
        let mut result = Lingering::new(Box::pin(result), exchange.clone());
        let mut reply = loop {
            if let Ok(reply) = timeout(pause, &mut result).await {
                break reply;
            }
            if exchange.may_reply_early() {
                break early_reply::new(result, pause);
            }
        };
        headers::add(reply.headers_mut(), "x-amz-request-id", &id);
        cors::allow(reply.headers_mut());
        reply.map(|body| ReplyBody { body, exchange })
    }

    async fn result(
        self: Arc<Self>,
        request: Request<Incoming>,
        exchange: Arc<Exchange>,
        id: String,
    ) -> HttpResponse {
        let start = Instant::now();
        let (mut head, body) = request.into_parts();
        if let Some(reply) = cors::answer_preflight(&head) {
            return reply;
        }
        // hyper sends no `100 Continue` for an empty body. boto3 would then misread the next reply on the connection.
        let skips_continue = head.headers.contains_key(EXPECT) && body.is_end_stream();
        let body = s3s::Body::http_body(RequestBody::new(body, exchange.clone(), self.timeout));
        head.extensions.insert(exchange.clone());
        let mut reply = match screening::check(&mut head) {
            Ok(()) => {
                let called = self.service.call(Request::from_parts(head, body)).await;
                called.unwrap_or_else(|_| error_reply(s3_error!(InternalError)))
            }
            Err(refusal) => error_reply(refusal),
        };

        let mut state = exchange.state();
        if let Some(failure) = state.failure.take() {
            reply = error_reply(failure);
        } else if reply.status() == StatusCode::INTERNAL_SERVER_ERROR
            && state.lease.is_some()
            && !state.is_parsed
        {
            // s3s takes the blame for each XML body that it cannot read.
            reply = error_reply(s3_error!(
                InvalidRequest,
                "the body is over 2 MiB, or differs from its signature"
            ));
        }
        // s3s does so only for GET.
        if reply.headers().contains_key(CONTENT_RANGE) {
            *reply.status_mut() = StatusCode::PARTIAL_CONTENT;
        }
        if reply.status().is_client_error() || reply.status().is_server_error() {
            add_request_id(reply.body_mut(), &id);
        }
        // A refused connection must not stay, and displace those that have not signed yet.
        let is_refused = state.operation.is_some() && state.reservation.is_none();
        if skips_continue || !state.is_body_read || is_refused {
            reply.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        self.monitor.record(&state, &reply, start.elapsed());
        reply
    }
}

fn error_reply(error: S3Error) -> HttpResponse {
    error.to_http_response().expect("an error has an XML form")
}

/// s3s writes most errors itself.
fn add_request_id(error: &mut s3s::Body, id: &str) {
    if let Some(start) = error.bytes().as_deref().and_then(|xml| xml.strip_suffix(b"</Error>")) {
        *error = [start, format!("<RequestId>{id}</RequestId></Error>").as_bytes()].concat().into();
    }
}

#[derive(Clone)]
struct Admission {
    keys: Arc<Keys>,
    timeout: Duration,
}

#[async_trait::async_trait]
impl S3Auth for Admission {
    async fn get_secret_key(&self, access_key: &str) -> S3Result<SecretKey> {
        Ok(self.keys.find(access_key).await?.export.secret_key().into())
    }
}

#[async_trait::async_trait]
impl S3Access for Admission {
    /// s3s calls it after it has verified the signature, and before it reads the body.
    async fn check(&self, context: &mut S3AccessContext<'_>) -> S3Result<()> {
        let signer =
            context.credentials().ok_or_else(|| s3_error!(AccessDenied, "the request is not signed"))?;
        let key = self.keys.find(&signer.access_key).await?;
        let exchange = Exchange::of(context.extensions_mut());
        exchange.state().operation = Some(context.s3_op().name().to_owned());
        screening::check_parameters(context.s3_op().name(), context.uri())?;
        links::check_operation(context.s3_op().name(), context.uri())?;
        if !exchange.peer.admit(&key.connections) {
            return Err(self.keys.slow_down(&key, TenantLimit::S3Connections));
        }
        let reservation = timeout(self.timeout, key.memory.reserve(REQUEST_MIB)).await;
        let reservation = reservation.map_err(|_| self.keys.slow_down(&key, TenantLimit::S3Memory))?;
        let lease = self.keys.lease(&key).await?;
        let mut state = exchange.state();
        state.reservation = Some(reservation);
        state.lease = Some(lease);
        Ok(())
    }
}
