//! The gRPC endpoint of a metadata server, with health checks and reflection. It forwards calls to the
//! server's RPC port without decoding them ([`calls`]), so gRPC clients see the same behaviour as native
//! clients.

mod calls;
mod connections;
mod raw;
mod status;

use crate::http::Monitored;
use calls::{CALL_TIMEOUT, GrpcCall, Proxy};
use connections::connections;
use futures::FutureExt;
use mooseng_core::env::Address;
use mooseng_machine::RealEnv;
use mooseng_net::proto::METHODS;
use mooseng_net::rpc::{Method, Revoked};
use raw::Raw;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::TcpListener;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::Grpc;
use tonic::transport::Server;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

/// The package of all our services.
const PACKAGE: &str = "mooseng.v1";
/// The names of the served methods, one on each line. `build.rs` selects them.
static SERVED: &str = include_str!(concat!(env!("OUT_DIR"), "/served.txt"));
/// The file descriptor set of the services and their imports.
static DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/services.bin"));
/// Max in-flight calls per connection.
const CALLS_MAX: usize = 64;
/// An older connection is closed, so that its certificate is checked again.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(23 * 3_600);
/// An idle connection is pinged this often. If its client is revoked, reading the reply closes it.
const PING_INTERVAL: Duration = Duration::from_secs(60);
/// How often the health service checks readiness.
const HEALTH_INTERVAL: Duration = Duration::from_secs(1);
/// A longer request is refused.
const REQUEST_BYTES_MAX: usize = 4 << 20;

/// Serves gRPC until the future is dropped. `local` is the server's RPC address.
pub async fn serve(
    listener: TcpListener,
    local: Address,
    env: RealEnv,
    role: Arc<dyn Monitored>,
    revoked: Revoked,
) {
    let (reporter, health) = tonic_health::server::health_reporter();
    tokio::spawn(report_health(role, reporter));
    let builder = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let valid = "protox wrote a valid descriptor set";
    let reflection = builder().build_v1().expect(valid);
    let reflection_alpha = builder().build_v1alpha().expect(valid);
    let router = Router { health, reflection, reflection_alpha };
    let server = Server::builder()
        .concurrency_limit_per_connection(CALLS_MAX)
        .max_concurrent_streams(Some(CALLS_MAX as u32))
        .max_connection_age(CONNECTION_AGE_MAX)
        .max_connection_age_grace(CALL_TIMEOUT)
        .http2_keepalive_interval(Some(PING_INTERVAL))
        .timeout(CALL_TIMEOUT);
    // Never returns, because the stream of connections never ends.
    let _ = server.serve_with_incoming(router, connections(listener, env, local, revoked)).await;
}

/// Periodically publishes the server's readiness as the health of each service.
async fn report_health(role: Arc<dyn Monitored>, reporter: HealthReporter) {
    let services = SERVED.lines().filter_map(|method| method.split_once('.'));
    let services: BTreeSet<_> = services.map(|(service, _)| format!("{PACKAGE}.{service}")).collect();
    loop {
        let status = match role.ready().await {
            Ok(()) => ServingStatus::Serving,
            Err(_) => ServingStatus::NotServing,
        };
        for name in services.iter().map(String::as_str).chain([""]) {
            reporter.set_service_status(name, status).await;
        }
        tokio::time::sleep(HEALTH_INTERVAL).await;
    }
}

type Request = http::Request<tonic::body::Body>;
type Response = http::Response<tonic::body::Body>;

/// Routes each call to its service.
#[derive(Clone)]
struct Router<H, R, A> {
    health: H,
    reflection: R,
    /// The same reflection service under the name that older clients use.
    reflection_alpha: A,
}

impl<H, R, A> Service<Request> for Router<H, R, A>
where
    H: Service<Request, Response = Response, Error = Infallible>,
    H::Future: Send + 'static,
    R: Service<Request, Response = Response, Error = Infallible>,
    R::Future: Send + 'static,
    A: Service<Request, Response = Response, Error = Infallible>,
    A::Future: Send + 'static,
{
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<Response, Infallible>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // The inner services are always ready.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request) -> Self::Future {
        let path = request.uri().path();
        if path.starts_with("/grpc.health.v1.Health/") {
            return self.health.call(request).boxed();
        }
        if path.starts_with("/grpc.reflection.v1.ServerReflection/") {
            return self.reflection.call(request).boxed();
        }
        if path.starts_with("/grpc.reflection.v1alpha.ServerReflection/") {
            return self.reflection_alpha.call(request).boxed();
        }
        let proxy =
            request.extensions().get::<Proxy>().expect("tonic adds the information of the connection");
        let call = GrpcCall { proxy: proxy.clone(), method: method(path) };
        async move {
            let mut grpc = Grpc::new(Raw).max_decoding_message_size(REQUEST_BYTES_MAX);
            Ok(grpc.unary(call, request).await)
        }
        .boxed()
    }
}

/// The method that a path like `/mooseng.v1.Metadata/Query` names.
fn method(path: &str) -> Option<&'static Method> {
    let (service, name) =
        path.strip_prefix('/')?.strip_prefix(PACKAGE)?.strip_prefix('.')?.split_once('/')?;
    let named = |method: &&&Method| method.name.split_once('.') == Some((service, name));
    METHODS.iter().flat_map(|methods| methods.iter()).find(named).copied().filter(|method| is_served(method))
}

fn is_served(method: &Method) -> bool {
    SERVED.lines().any(|name| name == method.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_resolve_to_methods() {
        let name = |path| method(path).map(|method| method.name);
        assert_eq!(name("/mooseng.v1.Metadata/Query"), Some("Metadata.Query"));
        assert_eq!(name("/mooseng.v1.Cluster/ChunkServers"), Some("Cluster.ChunkServers"));
        for path in ["/mooseng.v1.Metadata/query", "/mooseng.v1.Cluster/NextJob", "/Metadata/Query", "/", ""]
        {
            assert_eq!(name(path), None, "{path}");
        }
        assert!(METHODS.concat().iter().all(|method| !(method.one_way && is_served(method))));
    }
}
