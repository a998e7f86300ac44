//! Serves CSI and kubelet's plugin registration on one Unix socket.

use crate::controller::Controller;
use crate::monitor::Monitor;
use crate::node::{Node, ignoring};
use crate::proto::capabilities::{Capability, Kind, capability::Type};
use crate::proto::{
    Capabilities, Empty, GetPluginInfoResponse, NodeGetInfoResponse, PluginInfo, RegistrationStatus,
};
use futures::future::{Either, select};
use futures::{FutureExt, stream};
use prost::Message;
use std::convert::Infallible;
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::UnixListener;
use tokio::sync::mpsc;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::Grpc;
use tonic::transport::Server;
use tonic::{Code, Status};
use tonic_prost::ProstCodec;

const CALLS_MAX: u32 = 256;
const REQUEST_BYTES_MAX: usize = 64 << 10;
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

// The numbers of capabilities in CSI.
const CONTROLLER_SERVICE: Type = Type::Service(Kind { r#type: 1 });
const ONLINE_EXPANSION: Type = Type::VolumeExpansion(Kind { r#type: 1 });
const CREATE_DELETE_VOLUME: Type = Type::Service(Kind { r#type: 1 });
const CLONE_VOLUME: Type = Type::Service(Kind { r#type: 7 });
const EXPAND_VOLUME: Type = Type::Service(Kind { r#type: 9 });
const GET_VOLUME_STATS: Type = Type::Service(Kind { r#type: 2 });

type Request = http::Request<tonic::body::Body>;
type Response = http::Response<tonic::body::Body>;
type Reply = BoxFuture<Response, Infallible>;

/// What a socket serves beside the Identity service.
#[derive(Clone)]
pub enum Part {
    Controller(Arc<Controller>),
    Node(Arc<Node>),
}

#[derive(Clone)]
struct Router {
    name: String,
    part: Part,
    monitor: Arc<Monitor>,
    refusals: mpsc::Sender<String>,
}

/// Serves as the driver `name`, and returns only a failure. kubelet registers the driver again for each new socket.
pub async fn serve(socket: &Path, name: String, part: Part, monitor: Arc<Monitor>) -> String {
    monitor.follow(part.clone());
    let listener = match listen(socket) {
        Ok(listener) => listener,
        Err(error) => return format!("socket: {}: {error}; choose another path", socket.display()),
    };
    let connections = stream::unfold(listener, async |listener| {
        loop {
            match listener.accept().await {
                Ok((connection, _)) => return Some((io::Result::Ok(connection), listener)),
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            }
        }
    });
    let (refusals, mut refused) = mpsc::channel(1);
    let router = Router { name, part, monitor, refusals };
    let server = Server::builder().max_concurrent_streams(CALLS_MAX).serve_with_incoming(router, connections);
    match select(pin!(server), pin!(refused.recv())).await {
        Either::Left((ended, _)) => format!("the gRPC server has ended: {ended:?}"),
        Either::Right((why, _)) => format!("kubelet refuses the driver: {}", why.unwrap_or_default()),
    }
}

fn listen(socket: &Path) -> io::Result<UnixListener> {
    if fs::symlink_metadata(socket).is_ok_and(|found| found.file_type().is_socket()) {
        ignoring(ErrorKind::NotFound, fs::remove_file(socket))?;
    }
    let listener = UnixListener::bind(socket)?;
    fs::set_permissions(socket, Permissions::from_mode(0o600))?;
    Ok(listener)
}

impl Service<Request> for Router {
    type Response = Response;
    type Error = Infallible;
    type Future = Reply;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request) -> Reply {
        let method = request.uri().path().rsplit('/').next().unwrap_or_default().to_owned();
        let monitor = self.monitor.clone();
        let counted = self.route(request).map(move |Ok(response)| {
            // Only a failure has its status in the headers.
            let code = Status::from_header_map(response.headers()).map_or(Code::Ok, |status| status.code());
            monitor.record(if code == Code::Unimplemented { "Unknown" } else { &method }, code);
            Ok(response)
        });
        counted.boxed()
    }
}

impl Router {
    fn route(&self, request: Request) -> Reply {
        let name = self.name.clone();
        match request.uri().path() {
            "/csi.v1.Identity/GetPluginInfo" => constant(
                request,
                GetPluginInfoResponse { name, vendor_version: env!("CARGO_PKG_VERSION").into() },
            ),
            "/csi.v1.Identity/GetPluginCapabilities" => {
                constant(request, capabilities([CONTROLLER_SERVICE, ONLINE_EXPANSION]))
            }
            // A reply without the field `ready` means that the driver is.
            "/csi.v1.Identity/Probe" => constant(request, Empty {}),
            _ => match self.part.clone() {
                Part::Controller(controller) => call_controller(request, controller),
                Part::Node(node) => call_node(request, node, name, self.refusals.clone()),
            },
        }
    }
}

fn call_controller(request: Request, controller: Arc<Controller>) -> Reply {
    match request.uri().path().strip_prefix("/csi.v1.Controller/").unwrap_or_default() {
        "ControllerGetCapabilities" => {
            constant(request, capabilities([CREATE_DELETE_VOLUME, CLONE_VOLUME, EXPAND_VOLUME]))
        }
        "CreateVolume" => unary(request, |message| async move { controller.create(message).await }),
        "DeleteVolume" => unary(request, |message| async move { controller.delete(message).await }),
        "ControllerExpandVolume" => unary(request, |message| async move { controller.expand(message).await }),
        "ValidateVolumeCapabilities" => {
            unary(request, |message| async move { controller.validate(message).await })
        }
        _ => unknown(&request),
    }
}

fn call_node(request: Request, node: Arc<Node>, name: String, refusals: mpsc::Sender<String>) -> Reply {
    match request.uri().path() {
        "/pluginregistration.Registration/GetInfo" => constant(
            request,
            PluginInfo { r#type: "CSIPlugin".into(), name, supported_versions: vec!["1.0.0".into()] },
        ),
        "/pluginregistration.Registration/NotifyRegistrationStatus" => {
            unary(request, |status: RegistrationStatus| async move {
                if !status.plugin_registered {
                    // One refusal is enough to end the server.
                    let _ = refusals.try_send(status.error);
                }
                Ok(Empty {})
            })
        }
        "/csi.v1.Node/NodeGetInfo" => constant(request, NodeGetInfoResponse { node_id: node.id.clone() }),
        "/csi.v1.Node/NodeGetCapabilities" => constant(request, capabilities([GET_VOLUME_STATS])),
        "/csi.v1.Node/NodePublishVolume" => blocking(request, move |message| node.publish(&message)),
        "/csi.v1.Node/NodeUnpublishVolume" => blocking(request, move |message| node.unpublish(&message)),
        "/csi.v1.Node/NodeGetVolumeStats" => blocking(request, move |message| node.statistics(&message)),
        _ => unknown(&request),
    }
}

fn capabilities<const N: usize>(types: [Type; N]) -> Capabilities {
    Capabilities { capabilities: types.map(|one| Capability { r#type: Some(one) }).into() }
}

fn unknown(request: &Request) -> Reply {
    let status = Status::unimplemented(format!("{}: this socket does not serve it", request.uri().path()));
    futures::future::ok(status.into_http()).boxed()
}

fn constant(request: Request, reply: impl Message + 'static) -> Reply {
    unary(request, |_: Empty| async { Ok(reply) })
}

fn blocking<Q, R>(request: Request, work: impl FnOnce(Q) -> Result<R, Status> + Send + 'static) -> Reply
where
    Q: Message + Default + 'static,
    R: Message + 'static,
{
    unary(request, |message| async move {
        tokio::task::spawn_blocking(move || work(message)).await.map_err(panicked)?
    })
}

fn unary<Q, R, F>(request: Request, work: impl FnOnce(Q) -> F + Send + 'static) -> Reply
where
    Q: Message + Default + 'static,
    R: Message + 'static,
    F: Future<Output = Result<R, Status>> + Send + 'static,
{
    let mut grpc = Grpc::new(ProstCodec::<R, Q>::default()).max_decoding_message_size(REQUEST_BYTES_MAX);
    let method = Method(Some(Box::new(|message| work(message).boxed())));
    async move { Ok(grpc.unary(method, request).await) }.boxed()
}

type Work<Q, R> = Box<dyn FnOnce(Q) -> BoxFuture<R, Status> + Send>;

/// One call. It runs to its end even if the caller gives up, so that a repetition finds a long clone done.
struct Method<Q, R>(Option<Work<Q, R>>);

impl<Q, R: Send + 'static> Service<tonic::Request<Q>> for Method<Q, R> {
    type Response = tonic::Response<R>;
    type Error = Status;
    type Future = BoxFuture<Self::Response, Status>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: tonic::Request<Q>) -> Self::Future {
        let work = self.0.take().expect("tonic calls a unary method once");
        let task = tokio::spawn(work(request.into_inner()));
        async { task.await.map_err(panicked)?.map(tonic::Response::new) }.boxed()
    }
}

fn panicked(error: tokio::task::JoinError) -> Status {
    Status::internal(error.to_string())
}
