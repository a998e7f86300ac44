//! An in-process network. Frames arrive immediately; the test injects faults.

use super::null_disk::TestExtent;
use bytes::Bytes;
use futures::StreamExt;
use futures::channel::mpsc;
use mooseng_core::env::{
    Accepted, Address, Arrival, Authority, Body, Conn, Frame, FrameReceiver, FrameSender, Listener, Net,
    NetError, Received, async_trait,
};
use mooseng_core::identity::records::Records;
use mooseng_core::identity::{Claims, Credential, Fingerprint, IdentityError, Validity};
use mooseng_core::sync::Mutex;
use mooseng_core::time::WallTime;
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::OnceLock;
use std::task::{Poll, Waker};
use std::time::Duration;

#[derive(Default)]
pub(crate) struct TestNet {
    state: Mutex<NetState>,
}

#[derive(Default)]
struct NetState {
    listeners: BTreeMap<Address, mpsc::UnboundedSender<Accepted>>,
    pipes: Vec<Arc<TestPipe>>,
    connected: usize,
    /// The certificates of later connections, if they are not `operator/test` and `meta/1`.
    caller: Option<Claims>,
    server: Option<Claims>,
}

fn claims(principal: &str) -> Claims {
    let validity = Validity::starting(WallTime(0), Duration::MAX);
    Claims { principal: principal.parse().unwrap(), validity, serial: 1 }
}

/// One direction of a connection.
#[derive(Default)]
struct TestPipe {
    state: Mutex<PipeState>,
}

#[derive(Default)]
struct PipeState {
    frames: VecDeque<Received>,
    wakers: Vec<Waker>,
    /// The sender was dropped: the stream ends after the queued frames.
    ended: bool,
    broken: Option<NetError>,
    /// Sends block.
    stalled: bool,
    /// Sends succeed and nothing arrives.
    silent: bool,
}

impl TestPipe {
    fn change(&self, change: impl FnOnce(&mut PipeState)) {
        let wakers = {
            let mut state = self.state.lock();
            change(&mut state);
            std::mem::take(&mut state.wakers)
        };
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl TestNet {
    /// How many connections were ever made.
    pub(crate) fn connected(&self) -> usize {
        self.state.lock().connected
    }

    /// Sets the principals at both ends of later connections.
    pub(crate) fn connect_as(&self, caller: &str, server: &str) {
        let mut state = self.state.lock();
        (state.caller, state.server) = (Some(claims(caller)), Some(claims(server)));
    }

    /// Resets every connection.
    pub(crate) fn reset(&self) {
        self.each_pipe(|pipe| pipe.broken = Some(NetError::Closed { what: "reset".into() }));
    }

    /// Blocks or unblocks all sends.
    pub(crate) fn stall(&self, stalled: bool) {
        self.each_pipe(|pipe| pipe.stalled = stalled);
    }

    /// Starts or stops silently dropping all frames.
    pub(crate) fn silence(&self, silent: bool) {
        self.each_pipe(|pipe| pipe.silent = silent);
    }

    /// Makes every receiver fail with a malformed frame.
    pub(crate) fn corrupt(&self) {
        self.each_pipe(|pipe| pipe.broken = Some(NetError::Malformed { what: "a bit flipped".into() }));
    }

    fn dial(&self, address: &Address, caller: Option<Claims>) -> Result<TestConn, NetError> {
        let mut state = self.state.lock();
        let unreachable = || NetError::Unreachable { address: address.clone(), what: "refused".into() };
        let listener = state.listeners.get(address).ok_or_else(unreachable)?;
        let (there, back) = (Arc::new(TestPipe::default()), Arc::new(TestPipe::default()));
        let conn = TestConn { sends: back.clone(), receives: there.clone(), who: caller };
        let peer = Address::new("caller");
        listener.unbounded_send(Accepted { conn: Box::new(conn), peer }).map_err(|_| unreachable())?;
        state.pipes.extend([there.clone(), back.clone()]);
        state.connected += 1;
        Ok(TestConn {
            sends: there,
            receives: back,
            who: state.server.clone().or_else(|| Some(claims("meta/1"))),
        })
    }

    fn each_pipe(&self, change: impl Fn(&mut PipeState)) {
        let pipes = self.state.lock().pipes.clone();
        pipes.iter().for_each(|pipe| pipe.change(&change));
    }
}

#[async_trait]
impl Net for TestNet {
    fn adopt(&self, credential: &Credential) -> Result<(), IdentityError> {
        self.state.lock().caller = Some(Records::new().read(&credential.certificate)?);
        Ok(())
    }

    fn identity(&self) -> Option<Claims> {
        self.state.lock().caller.clone().or_else(|| Some(claims("operator/test")))
    }

    async fn connect_timed(
        &self,
        address: &Address,
        anonymous: Option<Fingerprint>,
        _: &OnceLock<Duration>,
    ) -> Result<Box<dyn Conn>, NetError> {
        Ok(Box::new(self.dial(address, if anonymous.is_some() { None } else { self.identity() })?))
    }

    async fn listen(&self, address: &Address) -> Result<Box<dyn Listener>, NetError> {
        let (sender, incoming) = mpsc::unbounded();
        self.state.lock().listeners.insert(address.clone(), sender);
        Ok(Box::new(TestListener { address: address.clone(), incoming }))
    }
}

pub(crate) struct TestListener {
    address: Address,
    incoming: mpsc::UnboundedReceiver<Accepted>,
}

#[async_trait]
impl Listener for TestListener {
    async fn accept(&mut self) -> Result<Accepted, NetError> {
        let closed = || NetError::Closed { what: "the network was dropped".into() };
        self.incoming.next().await.ok_or_else(closed)
    }

    fn address(&self) -> Address {
        self.address.clone()
    }
}

pub(crate) struct TestConn {
    sends: Arc<TestPipe>,
    receives: Arc<TestPipe>,
    who: Option<Claims>,
}

impl Conn for TestConn {
    fn who(&self) -> Option<&Claims> {
        self.who.as_ref()
    }

    fn split(self: Box<Self>) -> (Box<dyn FrameSender>, Box<dyn FrameReceiver>) {
        (Box::new(TestSender(self.sends)), Box::new(TestReceiver(self.receives)))
    }
}

pub(crate) struct TestSender(Arc<TestPipe>);

impl Drop for TestSender {
    fn drop(&mut self) {
        self.0.change(|pipe| pipe.ended = true);
    }
}

#[async_trait]
impl FrameSender for TestSender {
    async fn send(&mut self, frame: Frame) -> Result<(), NetError> {
        poll_fn(|context| {
            let mut pipe = self.0.state.lock();
            match &pipe.broken {
                Some(error) => Poll::Ready(Err(error.clone())),
                None if pipe.stalled => {
                    pipe.wakers.push(context.waker().clone());
                    Poll::Pending
                }
                None => Poll::Ready(Ok(())),
            }
        })
        .await?;
        let body = match frame.body {
            Body::Empty => Bytes::new(),
            Body::Bytes(bytes) | Body::Checksummed(bytes) => bytes,
            Body::Extent(extent) => extent.downcast::<TestExtent>().0.clone(),
        };
        self.0.change(|pipe| {
            if !pipe.silent {
                pipe.frames.push_back(Received { head: frame.head, body });
            }
        });
        Ok(())
    }
}

pub(crate) struct TestReceiver(Arc<TestPipe>);

impl Drop for TestReceiver {
    fn drop(&mut self) {
        let gone = || NetError::Closed { what: "the receiver was dropped".into() };
        self.0.change(|pipe| {
            pipe.broken.get_or_insert_with(gone);
        });
    }
}

#[async_trait]
impl FrameReceiver for TestReceiver {
    async fn next(&mut self) -> Result<Arrival, NetError> {
        poll_fn(|context| {
            let mut pipe = self.0.state.lock();
            if let Some(error) = &pipe.broken {
                return Poll::Ready(Err(error.clone()));
            }
            match pipe.frames.pop_front() {
                Some(frame) => Poll::Ready(Ok(Arrival::Frame(frame))),
                None if pipe.ended => Poll::Ready(Ok(Arrival::End)),
                None => {
                    pipe.wakers.push(context.waker().clone());
                    Poll::Pending
                }
            }
        })
        .await
    }
}
