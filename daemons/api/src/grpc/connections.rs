//! Accepts a limited number of connections, each with mutual TLS. Disconnects anonymous and revoked callers.

use super::calls::Proxy;
use futures::future::{Either, select};
use futures::stream::{Stream, unfold};
use mooseng_core::env::Address;
use mooseng_core::identity::Trust;
use mooseng_machine::{Handshakes, RealEnv};
use mooseng_net::rpc::{REMOVED, Revoked};
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_rustls::TlsStream;
use tonic::transport::server::Connected;

const CONNECTIONS_MAX: usize = 64;

/// `local` is the server's RPC address.
pub(super) fn connections(
    listener: TcpListener,
    env: RealEnv,
    local: Address,
    revoked: Revoked,
) -> impl Stream<Item = io::Result<GrpcConnection>> {
    let acceptor = Acceptor { listener, env, local, revoked, handshakes: Handshakes::default() };
    unfold((acceptor, Arc::new(Semaphore::new(CONNECTIONS_MAX))), |(mut acceptor, permits)| async move {
        let _permit = permits.clone().acquire_owned().await.expect("the semaphore is never closed");
        let (stream, proxy, trust) = acceptor.next().await;
        let revoked = acceptor.revoked.clone();
        Some((Ok(GrpcConnection { stream, proxy, trust, revoked, _permit }), (acceptor, permits)))
    })
}

struct Acceptor {
    listener: TcpListener,
    env: RealEnv,
    local: Address,
    revoked: Revoked,
    handshakes: Handshakes<(TlsStream<TcpStream>, Proxy, Trust)>,
}

impl Acceptor {
    async fn next(&mut self) -> (TlsStream<TcpStream>, Proxy, Trust) {
        loop {
            let (stream, peer) =
                match select(pin!(self.handshakes.next()), pin!(crate::http::accept(&self.listener))).await {
                    Either::Left((done, _)) => return done,
                    Either::Right((accepted, _)) => accepted,
                };
            let (env, local, revoked) = (self.env.clone(), self.local.clone(), self.revoked.clone());
            self.handshakes.start(peer.ip(), async move {
                let keyring = env.net().keyring().clone();
                let trust = keyring.trust();
                let accepted = keyring.accept(stream, &["h2"]).await;
                let (stream, caller) = accepted.inspect_err(|error| keyring.log_refusal(peer, error)).ok()?;
                let caller = caller.filter(|caller| !revoked.contains(caller))?;
                Some((stream, Proxy::new(env, local, caller), trust))
            });
        }
    }
}

/// A stream that counts against the connection limit until dropped.
pub(super) struct GrpcConnection {
    stream: TlsStream<TcpStream>,
    proxy: Proxy,
    trust: Trust,
    revoked: Revoked,
    _permit: OwnedSemaphorePermit,
}

impl Connected for GrpcConnection {
    type ConnectInfo = Proxy;

    fn connect_info(&self) -> Proxy {
        self.proxy.clone()
    }
}

impl AsyncRead for GrpcConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.revoked.contains(&self.proxy.client) {
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::PermissionDenied, REMOVED)));
        }
        if self.trust.is_withdrawn() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for GrpcConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
