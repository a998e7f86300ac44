//! Peers that are unreachable, disconnect, stop responding, or come back.

use super::fixture::{ECHO, Fixture, NEWS, with_fixture, with_server};
use crate::rpc::backoff::BackoffConfig;
use crate::rpc::breaker::BreakerConfig;
use crate::rpc::hello::{LocalHello, Versions};
use crate::rpc::liveness::LivenessConfig;
use crate::rpc::{Admission, CallError, Channel, ChannelConfig, Code, ServerConfig, serve};
use bytes::Bytes;
use futures::future::{join, join3, try_join};
use mooseng_core::env::{Body, Frame, Machine};
use std::time::Duration;

async fn echo(fixture: &Fixture, channel: &Channel) -> Result<(), CallError> {
    channel.call(&ECHO, Bytes::from_static(b"x"), Body::Empty, fixture.within(1_000)).await.map(|_| ())
}

#[test]
fn a_lost_connection_reports_which_calls_may_have_executed() {
    with_server(ServerConfig::default(), async |fixture, channel| {
        assert_eq!(echo(&fixture, &channel).await, Ok(()));
        let (sent, unsent, ()) = join3(
            fixture.wait(&channel, 500, 1_000),
            async {
                fixture.pause(1).await;
                // The link blocks while sending the first of these; the second stays queued.
                join(fixture.wait(&channel, 600, 1_000), fixture.wait(&channel, 700, 1_000)).await
            },
            async {
                fixture.pause(1).await;
                fixture.env.network().stall(true);
                fixture.pause(1).await;
                fixture.env.network().reset();
            },
        )
        .await;
        let (stuck, unsent) = unsent;
        for lost in [sent.unwrap_err(), stuck.unwrap_err()] {
            assert!(matches!(lost, CallError::Lost(_)) && lost.maybe_executed(), "{lost}");
        }
        let unsent = unsent.unwrap_err();
        assert!(matches!(&unsent, CallError::Unreachable(_)) && !unsent.maybe_executed(), "{unsent}");
        assert_eq!(unsent.to_string(), "cannot be reached: server: the connection was closed: reset");
        // The server aborts the first call's handler when the connection closes.
        fixture.pause(1).await;
        assert_eq!(fixture.log(), ["waits 500 of 1000", "dropped 500"]);
        // The next call reconnects.
        assert_eq!(echo(&fixture, &channel).await, Ok(()));
        assert_eq!(fixture.env.network().connected(), 2);
    });
}

#[test]
fn an_unreachable_peer_is_retried_with_backoff_until_it_starts() {
    with_fixture(async |fixture| {
        let channel = fixture.channel(ChannelConfig {
            backoff: BackoffConfig { first: Duration::from_millis(10), max: Duration::from_millis(80) },
            breaker: BreakerConfig { failures_max: 1_000, ..BreakerConfig::default() },
            ..ChannelConfig::default()
        });
        let mut waits = Vec::new();
        for _ in 0..6 {
            let before = fixture.now_millis();
            assert!(matches!(echo(&fixture, &channel).await, Err(CallError::Unreachable(_))));
            waits.push(fixture.now_millis() - before);
        }
        // Each delay is 50-100% of its max, rounded down to milliseconds.
        let whole = [0, 10, 20, 40, 80, 80];
        assert!(
            waits.iter().zip(whole).all(|(wait, whole)| (whole / 2 - whole.min(1)..=whole).contains(wait)),
            "{waits:?}"
        );
        fixture.open(ServerConfig::default()).await;
        assert_eq!(echo(&fixture, &channel).await, Ok(()));
    });
}

#[test]
fn the_breaker_opens_and_one_probe_finds_the_peer_again() {
    with_fixture(async |fixture| {
        let channel = fixture.channel(ChannelConfig {
            backoff: BackoffConfig { first: Duration::from_millis(1), max: Duration::from_millis(1) },
            breaker: BreakerConfig {
                failures_max: 3,
                cooldown_first: Duration::from_millis(100),
                cooldown_max: Duration::from_millis(100),
            },
            ..ChannelConfig::default()
        });
        for _ in 0..3 {
            assert!(matches!(echo(&fixture, &channel).await, Err(CallError::Unreachable(_))));
        }
        let before = fixture.now_millis();
        let refused = echo(&fixture, &channel).await.unwrap_err();
        assert!(refused.to_string().contains("repeated failures"), "{refused}");
        assert!(matches!(channel.notify(&NEWS, Bytes::new()), Err(CallError::Unreachable(_))));
        assert_eq!(fixture.now_millis(), before, "refused at once");
        fixture.open(ServerConfig::default()).await;
        assert!(echo(&fixture, &channel).await.is_err(), "still in cooldown");
        fixture.pause(100).await;
        let (probe, other) = join(echo(&fixture, &channel), echo(&fixture, &channel)).await;
        assert_eq!(probe, Ok(()));
        assert!(matches!(other, Err(CallError::Unreachable(_))), "one probe at a time");
        assert_eq!(echo(&fixture, &channel).await, Ok(()));
    });
}

/// After a cooldown, makes two calls that are both cancelled when one is refused, like the parts of an
/// upload. Returns whether the breaker closes again.
fn recovers_after_cancelled_probe() -> bool {
    with_fixture(async |fixture| {
        let cooldown = Duration::from_millis(100);
        let channel = fixture.channel(ChannelConfig {
            backoff: BackoffConfig { first: Duration::from_millis(1), max: Duration::from_millis(1) },
            breaker: BreakerConfig { failures_max: 3, cooldown_first: cooldown, cooldown_max: cooldown },
            ..ChannelConfig::default()
        });
        for _ in 0..3 {
            assert!(matches!(echo(&fixture, &channel).await, Err(CallError::Unreachable(_))));
        }
        fixture.open(ServerConfig::default()).await;
        fixture.pause(100).await;
        assert!(
            try_join(echo(&fixture, &channel), echo(&fixture, &channel)).await.is_err(),
            "one probe at a time"
        );
        fixture.pause(10).await;
        try_join(echo(&fixture, &channel), echo(&fixture, &channel)).await.is_ok()
    })
}

#[test]
fn a_cancelled_probe_is_replaced_by_a_ping() {
    assert!(recovers_after_cancelled_probe());
}

#[test]
fn repeated_timeouts_open_the_breaker() {
    with_fixture(async |fixture| {
        fixture.open(ServerConfig::default()).await;
        let breaker = BreakerConfig { failures_max: 3, ..BreakerConfig::default() };
        let liveness =
            LivenessConfig { ping_after: Duration::from_secs(5), silence_max: Duration::from_secs(9) };
        let channel = fixture.channel(ChannelConfig { breaker, liveness, ..ChannelConfig::default() });
        assert_eq!(echo(&fixture, &channel).await, Ok(()));
        fixture.env.network().silence(true);
        for _ in 0..3 {
            assert_eq!(fixture.wait(&channel, 500, 10).await, Err(CallError::Deadline));
        }
        assert!(matches!(echo(&fixture, &channel).await, Err(CallError::Unreachable(_))));
        fixture.env.network().silence(false);
        assert_eq!(channel.notify(&NEWS, Bytes::new()), Ok(()), "the connection is still open");
        fixture.pause(50).await;
        assert_eq!(fixture.log(), ["news "]);
        assert_eq!(echo(&fixture, &channel).await, Ok(()));
        assert_eq!(echo(&fixture, &channel).await, Ok(()));
    });
}

/// A handshake does not count as a reply.
#[test]
fn a_server_that_crashes_on_every_call_opens_the_breaker() {
    with_fixture(async |fixture| {
        let mut listener = fixture.env.net().listen(&Fixture::address()).await.unwrap();
        fixture.env.env().spawn("falls over", async move {
            while let Ok(accepted) = listener.accept().await {
                let (mut sender, mut receiver) = accepted.conn.split();
                let head = LocalHello::new(Versions::default(), None, "falls over").head();
                sender.send(Frame { head, body: Body::Empty }).await.unwrap();
                receiver.recv().await.unwrap();
                receiver.recv().await.unwrap();
            }
        });
        let breaker = BreakerConfig { failures_max: 3, ..BreakerConfig::default() };
        let channel = fixture.channel(ChannelConfig { breaker, ..ChannelConfig::default() });
        for _ in 0..3 {
            assert!(matches!(echo(&fixture, &channel).await, Err(CallError::Lost(_))));
        }
        assert!(matches!(echo(&fixture, &channel).await, Err(CallError::Unreachable(_))));
    });
}

#[test]
fn an_unresponsive_peer_is_disconnected() {
    with_server(ServerConfig::default(), async |fixture, channel| {
        assert_eq!(echo(&fixture, &channel).await, Ok(()));
        fixture.env.network().silence(true);
        let before = fixture.now_millis();
        let lost = fixture.wait(&channel, 1, 10_000).await.unwrap_err();
        assert!(matches!(&lost, CallError::Lost(why) if why.contains("no response")), "{lost}");
        assert_eq!(fixture.now_millis() - before, 600);
        assert_eq!(echo(&fixture, &channel).await, Ok(()), "over a new connection");
    });
}

#[test]
fn a_slow_peer_stays_connected() {
    with_server(ServerConfig::default(), async |fixture, channel| {
        assert!(fixture.wait(&channel, 9_000, 10_000).await.is_ok());
        // One-way messages get no reply, but pings do.
        for _ in 0..100 {
            assert_eq!(channel.notify(&NEWS, Bytes::new()), Ok(()));
            fixture.pause(50).await;
        }
        assert_eq!(fixture.env.network().connected(), 1);
    });
}

#[test]
fn an_idle_connection_is_closed_and_reopened() {
    with_server(
        ServerConfig { idle_max: Duration::from_secs(5), ..ServerConfig::default() },
        async |fixture, channel| {
            assert_eq!(echo(&fixture, &channel).await, Ok(()));
            fixture.pause(4_999).await;
            assert_eq!(echo(&fixture, &channel).await, Ok(()));
            fixture.pause(5_001).await;
            assert_eq!(fixture.env.tasks(), 1, "only the server is left");
            assert_eq!(echo(&fixture, &channel).await, Ok(()));
            assert_eq!(fixture.env.network().connected(), 2);
        },
    );
}

#[test]
fn a_stopping_server_finishes_calls_in_flight() {
    with_fixture(async |fixture| {
        let listener = fixture.env.net().listen(&Fixture::address()).await.unwrap();
        let server = serve(
            fixture.env.env(),
            listener,
            fixture.clone(),
            ServerConfig::default(),
            Admission::new(&ServerConfig::default()),
        );
        let channel = fixture.channel(ChannelConfig::default());
        let serving = async {
            let stop = std::pin::pin!(fixture.pause(10));
            futures::future::select(std::pin::pin!(server), stop).await;
        };
        let late = async {
            fixture.pause(20).await;
            fixture.wait(&channel, 1, 1_000).await
        };
        let (in_flight, late, ()) = join3(fixture.wait(&channel, 50, 1_000), late, serving).await;
        assert!(in_flight.is_ok(), "{in_flight:?}");
        assert!(matches!(late, Err(CallError::Status(status)) if status.code == Code::Unavailable));
        assert_eq!(fixture.now_millis(), 50);
        fixture.pause(1).await;
        assert_eq!(fixture.env.tasks(), 0, "neither end holds on to the connection");
    });
}

#[test]
fn a_connection_may_break_after_any_frame() {
    with_fixture(async |fixture| {
        fixture.env.buggify_at("rpc-connection-lost-after-a-send");
        fixture.open(ServerConfig::default()).await;
        let channel = fixture.channel(ChannelConfig::default());
        assert!(matches!(echo(&fixture, &channel).await, Err(CallError::Lost(_))));
    });
}
