//! `Net` for madsim: name resolution, connecting and listening. Connections are madsim's reliable channels;
//! [`conn`] defines their messages.
//!
//! A port stays bound until its process dies, because accepted connections hold it in madsim. While it has no
//! listener, connections are refused before the handshake.

mod conn;
mod link;
mod receiver;

use crate::env::MadEnv;
use conn::{Greeting, MadConn, PendingConn};
use futures::StreamExt;
use futures::channel::mpsc;
use madsim::net::{Endpoint, lookup_host};
use mooseng_core::env::{Accepted, Address, Clock, Conn, Listener, Machine, Net, NetError, async_trait};
use mooseng_core::identity::records::Dialler;
use mooseng_core::identity::{Certificate, Claims, Credential, Fingerprint, ForeignRegion, IdentityError};
use mooseng_core::sync::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::OnceLock;
use std::time::Duration;

/// Max connections per port that wait to be accepted.
const BACKLOG: usize = 128;

/// The bound ports of a process. A port without a listener refuses connections.
#[derive(Default)]
pub(crate) struct Ports(Mutex<BTreeMap<SocketAddr, Arc<Port>>>);

type Incoming = Accepted;

struct Port(Mutex<mpsc::Sender<Incoming>>);

impl Ports {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, Arc<Port>>> {
        self.0.lock()
    }
}

impl Port {
    fn inbox(&self) -> MutexGuard<'_, mpsc::Sender<Incoming>> {
        self.0.lock()
    }
}

async fn resolve(address: &Address) -> io::Result<SocketAddr> {
    let mut found = lookup_host(address.as_str()).await?;
    found.next().ok_or_else(|| io::Error::other("the name has no address"))
}

impl MadEnv {
    async fn dial(&self, address: &Address, dialler: Dialler) -> Result<MadConn, NetError> {
        self.hang_if_dead().await;
        self.assert_on_own_host();
        match self.greet(address, Greeting { dialler, wall: self.wall() }).await {
            Ok(Ok(conn)) => Ok(conn),
            Ok(Err(why)) => Err(NetError::Untrusted { address: address.clone(), what: why.to_owned() }),
            Err(error) => Err(NetError::Unreachable { address: address.clone(), what: error.to_string() }),
        }
    }

    async fn greet(
        &self,
        address: &Address,
        greeting: Greeting,
    ) -> io::Result<Result<MadConn, &'static str>> {
        let target = resolve(address).await?;
        let endpoint = Endpoint::bind("0.0.0.0:0").await?;
        let (sender, receiver) = endpoint.connect1(target).await?;
        let pending = PendingConn { sender, receiver };
        pending.greet(greeting).await
    }

    /// Listens on a port of this host, reusing the binding of an earlier listener.
    async fn bind_port(&self, at: SocketAddr) -> io::Result<(SocketAddr, mpsc::Receiver<Incoming>)> {
        if at.ip() != self.host().ip() {
            return Err(io::Error::other("not an address of this host"));
        }
        let (sender, incoming) = mpsc::channel(BACKLOG);
        if let Some(port) = self.process().ports().lock().get(&at) {
            let mut inbox = port.inbox();
            if !inbox.is_closed() {
                return Err(io::Error::other("the port is in use"));
            }
            *inbox = sender;
            return Ok((at, incoming));
        }
        let endpoint = Endpoint::bind(at).await?;
        let at = endpoint.local_addr()?;
        let port = Arc::new(Port(Mutex::new(sender)));
        self.process().ports().lock().insert(at, port.clone());
        self.spawn("accept", Box::pin(accept_loop(self.clone(), endpoint, port)));
        Ok((at, incoming))
    }
}

/// Accepts connections until the process dies.
async fn accept_loop(env: MadEnv, endpoint: Endpoint, port: Arc<Port>) {
    while let Ok((sender, receiver, peer)) = endpoint.accept1().await {
        let handshake = answer(env.clone(), PendingConn { sender, receiver }, peer, port.clone());
        env.spawn("handshake", Box::pin(handshake));
    }
}

async fn answer(env: MadEnv, mut pending: PendingConn, peer: SocketAddr, port: Arc<Port>) {
    let Some(Greeting { dialler, wall }) = pending.wait_for_greeting().await else { return };
    let mut inbox = port.inbox();
    if inbox.is_closed() {
        return;
    }
    if let Some(conn) = pending.answer(env.process().keyring().handshake(&dialler, [wall, env.wall()])) {
        // A full backlog drops the connection, so the peer sees it closed.
        let _ = inbox.try_send(Accepted { conn: Box::new(conn), peer: Address::new(peer.to_string()) });
    }
}

#[async_trait]
impl Net for MadEnv {
    fn adopt(&self, credential: &Credential) -> Result<(), IdentityError> {
        self.process().keyring().adopt(credential)
    }

    fn trust_regions(&self, regions: Vec<ForeignRegion>) {
        self.process().keyring().trust_regions(regions);
    }

    fn authorities(&self) -> Vec<Certificate> {
        self.process().keyring().authorities()
    }

    fn identity(&self) -> Option<Claims> {
        self.process().keyring().claims()
    }

    async fn connect_timed(
        &self,
        address: &Address,
        anonymous: Option<Fingerprint>,
        _: &OnceLock<Duration>,
    ) -> Result<Box<dyn Conn>, NetError> {
        let dialler = match anonymous {
            Some(authority) => Dialler::Anonymous(authority),
            None => self.process().keyring().dialler().expect("every process starts with a credential"),
        };
        Ok(Box::new(self.dial(address, dialler).await?))
    }

    async fn listen(&self, address: &Address) -> Result<Box<dyn Listener>, NetError> {
        self.hang_if_dead().await;
        self.assert_on_own_host();
        let refused =
            |error: io::Error| NetError::Listen { address: address.clone(), what: error.to_string() };
        let at = resolve(address).await.map_err(refused)?;
        let (at, incoming) = self.bind_port(at).await.map_err(refused)?;
        let host = address.as_str().rsplit_once(':').map_or(address.as_str(), |(host, _)| host);
        Ok(Box::new(MadListener { incoming, address: Address::new(format!("{host}:{}", at.port())) }))
    }
}

impl MadEnv {
    /// madsim attributes network calls to the node of the calling task.
    fn assert_on_own_host(&self) {
        assert_eq!(madsim::plugin::node(), self.host().node(), "a handle is used on another host");
    }
}

pub(crate) struct MadListener {
    incoming: mpsc::Receiver<Incoming>,
    address: Address,
}

#[async_trait]
impl Listener for MadListener {
    async fn accept(&mut self) -> Result<Incoming, NetError> {
        let gone =
            || NetError::Listen { address: self.address.clone(), what: "the port is closed".to_owned() };
        self.incoming.next().await.ok_or_else(gone)
    }

    fn address(&self) -> Address {
        self.address.clone()
    }
}
