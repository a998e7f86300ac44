//! Test fixture: a server with a few simple methods, and helpers to call it.

use crate::rpc::{
    Admission, Call, CallError, CallReply, Capacity, Channel, ChannelConfig, Handler, Incoming, Method,
    ServerConfig, Status, serve,
};
use crate::testing::TestEnv;
use bytes::Bytes;
use mooseng_core::env::{Address, Body, Machine, Received, sleep};
use mooseng_core::identity::Roles;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use std::sync::Arc;
use std::time::Duration;

/// Returns the message and the body.
pub(super) static ECHO: Method = Method::open(1, "Lab.Echo", false);
/// Sleeps for the number of milliseconds in the message.
pub(super) static WAIT: Method = Method::open(2, "Lab.Wait", false);
/// Logs the message.
pub(super) static NEWS: Method = Method::open(3, "Lab.News", true);
/// Fails with `NotLeader` and a leader hint.
pub(super) static LEAD: Method = Method::open(4, "Lab.Lead", false);

/// The default server config with a modified client capacity.
pub(super) fn with_client_capacity(change: impl FnOnce(&mut Capacity)) -> ServerConfig {
    let mut config = ServerConfig::default();
    change(&mut config.clients);
    config
}

/// Runs a test on a new fixture, whose server has not started.
pub(super) fn with_fixture<T>(test: impl AsyncFnOnce(Fixture) -> T) -> T {
    let fixture = Fixture::new();
    fixture.env.run(test(fixture.clone()))
}

/// Runs a test with a started server and a default channel to it.
pub(super) fn with_server(config: ServerConfig, test: impl AsyncFnOnce(Fixture, Channel)) {
    with_fixture(async |fixture| {
        fixture.open(config).await;
        test(fixture.clone(), fixture.channel(ChannelConfig::default())).await;
    });
}

#[derive(Clone)]
pub(super) struct Fixture {
    pub(super) env: TestEnv,
    log: Arc<Mutex<Vec<String>>>,
}

/// Logs when a handler is dropped before it finishes.
struct DropLogger(Fixture, String);

impl Drop for DropLogger {
    fn drop(&mut self) {
        if !self.1.is_empty() {
            self.0.write(format!("dropped {}", self.1));
        }
    }
}

impl Fixture {
    fn new() -> Self {
        Self { env: TestEnv::new(), log: Arc::default() }
    }

    fn write(&self, line: String) {
        self.log.lock().push(line);
    }

    pub(super) fn log(&self) -> Vec<String> {
        self.log.lock().clone()
    }

    pub(super) fn address() -> Address {
        Address::new("server")
    }

    /// Starts the server.
    pub(super) async fn open(&self, config: ServerConfig) {
        self.serve(self.clone(), config).await;
    }

    /// Starts the server with another handler.
    pub(super) async fn serve(&self, handler: impl Handler, config: ServerConfig) {
        let listener = self.env.net().listen(&Self::address()).await.unwrap();
        self.env
            .env()
            .spawn("server", serve(self.env.env(), listener, handler, config, Admission::new(&config)));
    }

    pub(super) fn channel(&self, config: ChannelConfig) -> Channel {
        Channel::new(&self.env.env(), Self::address(), config)
    }

    pub(super) fn now_millis(&self) -> u64 {
        self.env.clock().now().as_nanos() / 1_000_000
    }

    pub(super) fn within(&self, millis: u64) -> Instant {
        self.env.clock().now() + Duration::from_millis(millis)
    }

    pub(super) async fn pause(&self, millis: u64) {
        sleep(&self.env.env(), Duration::from_millis(millis)).await;
    }

    /// Calls WAIT.
    pub(super) async fn wait(
        &self,
        channel: &Channel,
        millis: u64,
        timeout_ms: u64,
    ) -> Result<Received, CallError> {
        let message = Bytes::from(millis.to_string());
        channel.call(&WAIT, message, Body::Empty, self.within(timeout_ms)).await
    }
}

impl Handler for Fixture {
    fn serves(&self, method: u32) -> bool {
        (1..=4).contains(&method)
    }

    fn is_high_priority(&self, _: u32) -> bool {
        false
    }

    fn callers(&self, _: u32) -> Roles {
        Roles::AUTHENTICATED
    }

    async fn handle(&self, method: u32, incoming: Incoming) -> Result<CallReply, Status> {
        let Incoming { call: Call { deadline, .. }, message, body } = incoming;
        let text = String::from_utf8_lossy(&message).into_owned();
        match method {
            1 => Ok(CallReply::from_bytes(&message, Body::Bytes(body))),
            2 => {
                let mut dropped = DropLogger(self.clone(), text.clone());
                let left = deadline.since(self.env.clock().now()).as_millis();
                self.write(format!("waits {text} of {left}"));
                self.pause(text.parse().unwrap()).await;
                dropped.1.clear();
                Ok(CallReply::from_bytes(&message, Body::Empty))
            }
            3 => {
                self.write(format!("news {text}"));
                Ok(CallReply::nothing())
            }
            4 => Err(Status::not_leader(Some(Address::new("elsewhere")))),
            other => Err(Status::unimplemented(other)),
        }
    }
}
