//! Tests RPC over the production framing code: on real TCP, where the kernel sends bodies straight from disk,
//! and on turmoil's TCP, which can be partitioned.

#[path = "support/real.rs"]
mod real;
#[path = "support/simulated.rs"]
mod simulated;
mod support;

use bytes::Bytes;
use futures::channel::oneshot;
use futures::future::{join_all, select};
use mooseng_core::env::{Address, Body, Env, File, OpenMode, sleep};
use mooseng_core::identity::Roles;
use mooseng_core::sync::Mutex;
use mooseng_net::rpc::{
    Admission, CallError, CallReply, Channel, ChannelConfig, Code, Handler, Incoming, Method, ServerConfig,
    Status, serve,
};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

static ECHO: Method = Method::open(1, "Test.Echo", false);
/// Replies with a range of a file as the body.
static PIECE: Method = Method::open(2, "Test.Piece", false);
/// Never replies.
static HANG: Method = Method::open(3, "Test.Hang", false);
static STOP: Method = Method::open(4, "Test.Stop", false);

const FILE_BYTES: usize = 3 << 20;

fn pattern(len: usize) -> Bytes {
    Bytes::from_iter((0..len as u64).map(|index| mooseng_core::random::mix(index) as u8))
}

struct TestService {
    file: Arc<dyn File>,
    stop: Arc<Mutex<Option<oneshot::Sender<()>>>>,
}

impl Clone for TestService {
    fn clone(&self) -> Self {
        Self { file: self.file.clone(), stop: self.stop.clone() }
    }
}

impl Handler for TestService {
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
        let Incoming { message, body, .. } = incoming;
        match method {
            1 => Ok(CallReply::from_bytes(&message, Body::Bytes(body))),
            2 => {
                let range = message.first_chunk::<8>().ok_or(Status::new(Code::Invalid, "no range"))?;
                let [offset, len] = [&range[..4], &range[4..]]
                    .map(|half| u64::from(u32::from_le_bytes(half.try_into().expect("four bytes"))));
                match self.file.extent(offset, len).await {
                    Ok(extent) => Ok(CallReply::from_bytes(&message, Body::Extent(extent))),
                    Err(error) => Err(Status::new(Code::Invalid, error.to_string())),
                }
            }
            3 => std::future::pending().await,
            _ => {
                // If the server stops before the reply is sent, the caller sees a lost connection.
                if let Some(stop) = self.stop.lock().take() {
                    let _ = stop.send(());
                }
                Ok(CallReply::nothing())
            }
        }
    }
}

async fn listen(env: Env, address: Address) {
    let file = env.disk().open("file", OpenMode::New).await.expect("a new file");
    file.write_at(0, pattern(FILE_BYTES)).await.expect("write");
    let (stop, stopped) = oneshot::channel();
    let service = TestService { file, stop: Arc::new(Mutex::new(Some(stop))) };
    let listener = env.net().listen(&address).await.expect("the address is free");
    let config = ServerConfig::default();
    let serving = pin!(serve(env.clone(), listener, service, config, Admission::new(&config)));
    select(serving, stopped).await;
}

/// Retries until there is a reply, as the caller of an idempotent method would.
async fn call_with_retry(
    env: &Env,
    channel: &Channel,
    method: &'static Method,
    message: Bytes,
    body: Bytes,
) -> Result<(Bytes, Bytes), Status> {
    loop {
        let deadline = env.clock().now() + Duration::from_secs(5);
        match channel.call(method, message.clone(), Body::Bytes(body.clone()), deadline).await {
            Ok(reply) => return Ok((reply.head, reply.body)),
            Err(CallError::Status(status)) => return Err(status),
            Err(_) => sleep(env, Duration::from_millis(20)).await,
        }
    }
}

async fn many_calls(env: &Env, channel: &Channel) {
    let echoes = (0..300_usize).map(|index| async move {
        let (message, body) = (pattern(index * 31), pattern(index * 997 % 70_000));
        let reply = call_with_retry(env, channel, &ECHO, message.clone(), body.clone()).await;
        assert!(reply == Ok((message, body)), "call {index} got the wrong reply");
    });
    let pieces = (0..20_u32).map(|index| async move {
        let (offset, len) = (index * 50_021, 1_000_000 + index);
        let range = Bytes::from([offset.to_le_bytes(), len.to_le_bytes()].concat());
        let (_, body) =
            call_with_retry(env, channel, &PIECE, range, Bytes::new()).await.expect("a piece of the file");
        let expected = pattern(FILE_BYTES).slice(offset as usize..(offset + len) as usize);
        assert!(body == expected, "piece {index} differs from the file");
    });
    futures::join!(join_all(echoes), join_all(pieces));
}

async fn dial(env: Env, address: Address) {
    let channel = Channel::new(&env, address, ChannelConfig::default());
    many_calls(&env, &channel).await;
    let past_end = Bytes::from([u32::MAX.to_le_bytes(), [1, 0, 0, 0]].concat());
    let refused = call_with_retry(&env, &channel, &PIECE, past_end, Bytes::new()).await;
    assert!(refused.is_err_and(|status| status.code == Code::Invalid), "a range beyond the file");
    let deadline = env.clock().now() + Duration::from_millis(50);
    let result = channel.call(&HANG, Bytes::new(), Body::Empty, deadline).await;
    assert_eq!(result, Err(CallError::Deadline));
    stop(&env, &channel).await;
}

async fn stop(env: &Env, channel: &Channel) {
    let deadline = env.clock().now() + Duration::from_secs(5);
    // The server stops whether or not the reply arrives.
    let _ = channel.call(&STOP, Bytes::new(), Body::Empty, deadline).await;
}

#[test]
fn calls_over_real_tcp() {
    real::run_pair(|env, address| listen(env.handle(), address), |env, address| dial(env.handle(), address));
}

#[test]
fn calls_between_simulated_hosts() {
    simulated::run_pair(listen, dial);
}

/// Waits for `ms` milliseconds, then partitions the two hosts for 1.5 s.
async fn partition_after(env: &Env, ms: u64) {
    sleep(env, Duration::from_millis(ms)).await;
    turmoil::partition(simulated::LISTENER, simulated::DIALLER);
    sleep(env, Duration::from_millis(1_500)).await;
    turmoil::repair(simulated::LISTENER, simulated::DIALLER);
}

/// A send may be blocked when the peer dies, and data may have arrived after its frame was dequeued. The
/// channel must still time out.
#[test]
fn a_channel_with_a_blocked_send_times_out() {
    simulated::run_pair(listen, |env, address| async move {
        let channel = Channel::new(&env, address, ChannelConfig::default());
        call_with_retry(&env, &channel, &ECHO, Bytes::new(), Bytes::new()).await.expect("a reply");
        let partition = partition_after(&env, 7);
        let callers = (0..300_usize).map(|caller| {
            let (env, channel) = (&env, &channel);
            async move {
                let body = pattern(caller * 233);
                let reply = call_with_retry(env, channel, &ECHO, body.clone(), Bytes::new()).await;
                assert_eq!(reply, Ok((body, Bytes::new())));
            }
        });
        futures::join!(partition, join_all(callers));
        stop(&env, &channel).await;
    });
}

/// Turmoil drops packets during a partition and never retransmits, so the connection dies without either side
/// being notified.
#[test]
fn calls_survive_a_partition() {
    simulated::run_pair(listen, |env, address| async move {
        let channel = Channel::new(&env, address, ChannelConfig::default());
        call_with_retry(&env, &channel, &ECHO, Bytes::new(), Bytes::new()).await.expect("a reply");
        let partition = async {
            for _ in 0..3 {
                partition_after(&env, 207).await;
            }
        };
        let callers = (0..10_usize).map(|caller| {
            let (env, channel) = (&env, &channel);
            async move {
                for index in 0..100 {
                    let message = pattern(caller * 1_000 + index);
                    let reply = call_with_retry(env, channel, &ECHO, message.clone(), Bytes::new()).await;
                    assert_eq!(reply, Ok((message, Bytes::new())));
                }
            }
        });
        futures::join!(partition, join_all(callers));
        stop(&env, &channel).await;
    });
}
