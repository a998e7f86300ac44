//! Frames as the models compare them, and the hellos, refusals and malformed frames that both drivers draw.

use super::network::Arrival;
use bytes::Bytes;
use mooseng_core::env::{Address, FRAME_BODY_BYTES_MAX, Frame, NetError, Received};
use mooseng_core::id::ClusterId;
use mooseng_core::identity::{Claims, Validity};
use mooseng_core::random::Rng;
use mooseng_core::time::WallTime;
use mooseng_net::proto::rpc::{ForwardedCaller, Hello, StatusCode, StatusDetail};
use mooseng_net::proto::slots::SlotOwner;
use mooseng_net::rpc::header::{HEADER_BYTES, Header, Kind};
use mooseng_net::rpc::hello::Versions;
use mooseng_net::rpc::{Code, Payload, REMOVED, Status, decode_request};
use rand_chacha::ChaCha8Rng;
use std::sync::LazyLock;

/// The versions of the component.
pub(super) const VERSIONS: Versions = Versions { oldest: 2, newest: 4 };
/// Stands for every reason to refuse a connection, except [`REMOVED`].
pub(super) const REFUSED: &str = "refused";

/// A frame without its texts for people.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Packet {
    pub(super) header: Header,
    pub(super) body_bytes: usize,
    pub(super) message: Bytes,
}

impl Packet {
    pub(super) fn new(kind: Kind, number: u64, message: &[u8]) -> Self {
        Self {
            header: Header::for_call(kind, number),
            body_bytes: 0,
            message: Bytes::copy_from_slice(message),
        }
    }

    pub(super) fn hello(hello: &Hello) -> Self {
        Self::new(Kind::Hello, 0, Payload::of(hello).message())
    }

    pub(super) fn refusal(number: u64, detail: &StatusDetail) -> Self {
        Self::new(Kind::Refusal, number, Payload::of(detail).message())
    }

    pub(super) fn decode(frame: &Frame) -> Self {
        let header = Header::decode(&frame.head).expect("the component sends valid headers");
        let message = frame.head.slice(HEADER_BYTES..);
        match header.kind {
            Kind::Hello => {
                let hello: Hello = decode_request("hello", message).expect("a valid hello");
                let refusal =
                    ["", REMOVED].into_iter().find(|text| hello.refusal == *text).unwrap_or(REFUSED);
                Self::hello(&Hello { build: String::new(), refusal: refusal.into(), ..hello })
            }
            Kind::Refusal => {
                let detail: StatusDetail = decode_request("refusal", message).expect("a valid refusal");
                Self::refusal(header.number, &StatusDetail { message: String::new(), ..detail })
            }
            _ => Self { header, body_bytes: frame.body.len() as usize, message },
        }
    }

    pub(super) fn arrival(&self) -> Arrival {
        let head = [&self.header.encode()[..], &self.message[..]].concat().into();
        Ok(Some(Received { head, body: zeros(self.body_bytes) }))
    }

    pub(super) fn bytes(&self) -> usize {
        HEADER_BYTES + self.message.len() + self.body_bytes
    }
}

pub(super) fn zeros(bytes: usize) -> Bytes {
    static ZEROS: LazyLock<Vec<u8>> = LazyLock::new(|| vec![0; FRAME_BODY_BYTES_MAX + 1]);
    Bytes::from_static(&ZEROS[..bytes])
}

pub(super) fn claims(principal: &str) -> Claims {
    let validity = Validity { not_before: WallTime(1), not_after: WallTime(2) };
    Claims { principal: principal.parse().expect("a valid principal"), validity, serial: 3 }
}

/// The same [`claims`] inside a hello.
pub(super) fn forwarded(principal: &str) -> ForwardedCaller {
    ForwardedCaller { principal: principal.into(), not_before: 1, not_after: 2, serial: 3 }
}

/// The hello of a component in this cluster.
pub(super) fn own_hello(cluster: Option<ClusterId>) -> Hello {
    let cluster = cluster.map_or(0, |cluster| cluster.0);
    Hello { version_oldest: VERSIONS.oldest, version_newest: VERSIONS.newest, cluster, ..Hello::default() }
}

/// The hello of a peer, and whether it is compatible.
pub(super) fn draw_hello(rng: &mut ChaCha8Rng, cluster: Option<ClusterId>) -> (Hello, bool) {
    let mut hello = own_hello(cluster);
    match rng.below(10) {
        0 => (hello.version_oldest, hello.version_newest) = (rng.below(6) as u32, rng.between(1, 6) as u32),
        1 => hello.cluster = rng.below(4),
        _ => {}
    }
    let shares_version = (hello.version_oldest..=hello.version_newest)
        .any(|version| (VERSIONS.oldest..=VERSIONS.newest).contains(&version));
    let is_compatible = shares_version && cluster.is_none_or(|own| [0, own.0].contains(&hello.cluster));
    (hello, is_compatible)
}

/// A refusal, and its form on the wire.
pub(super) fn draw_status(rng: &mut ChaCha8Rng) -> (Status, StatusDetail) {
    let (code, on_wire) = *rng.pick(&[
        (Code::Overloaded, StatusCode::Overloaded),
        (Code::NotLeader, StatusCode::NotLeader),
        (Code::Unavailable, StatusCode::Unavailable),
        (Code::Deadline, StatusCode::Deadline),
        (Code::Invalid, StatusCode::Invalid),
        (Code::UnknownSession, StatusCode::UnknownSession),
        (Code::Unimplemented, StatusCode::Unimplemented),
        (Code::Internal, StatusCode::Internal),
        (Code::AnswerGone, StatusCode::AnswerGone),
        (Code::WrongGroup, StatusCode::WrongGroup),
        (Code::NotHere, StatusCode::NotHere),
        (Code::Uncertain, StatusCode::Uncertain),
        (Code::NoSpace, StatusCode::NoSpace),
        (Code::StoreFirst, StatusCode::StoreFirst),
        (Code::Denied, StatusCode::Denied),
    ]);
    let leader = (code == Code::NotLeader && rng.chance(500_000)).then_some("leader:1");
    let owner = (code == Code::WrongGroup).then_some(SlotOwner { slot: 1, epoch: 2, owner: None });
    let status = Status {
        leader: leader.map(Address::new),
        owner: owner.clone().map(Box::new),
        ..Status::new(code, "")
    };
    let leader = leader.unwrap_or_default().into();
    (status, StatusDetail { code: on_wire as i32, message: String::new(), leader, owner })
}

/// An arrival that must end an established connection. The peer's side never sends the `forbidden` kinds.
pub(super) fn draw_fatal(rng: &mut ChaCha8Rng, forbidden: &[Kind]) -> Arrival {
    let kind = *rng.pick(&[Kind::Call, Kind::Reply, Kind::Refusal, Kind::Cancel]);
    let mut head = Header::for_call(kind, 1).encode().to_vec();
    match rng.below(9) {
        0 => return Ok(None),
        1 => return Err(NetError::Malformed { what: "a flipped bit".into() }),
        2 => return Packet::new(kind, *rng.pick(&[0, 1 << 63]), &[]).arrival(),
        3 => head.truncate(HEADER_BYTES - 1),
        4 => head[rng.below(4) as usize] = 99,
        _ => head[0] = *rng.pick(forbidden) as u8,
    }
    Ok(Some(Received { head: head.into(), body: Bytes::new() }))
}
