//! The handshake: negotiates the protocol version and checks the cluster id. Every build can decode every
//! other build's hello, and both sides apply the same rule.

use super::header::{HEADER_BYTES, Header, Kind};
use super::payload::Payload;
use crate::proto::rpc::{ForwardedCaller, Hello};
use bytes::Bytes;
use mooseng_core::env::Address;
use mooseng_core::id::ClusterId;
use mooseng_core::identity::{Claims, Role, Validity};
use mooseng_core::time::WallTime;
use prost::Message;

/// The newest protocol version that this build supports.
pub const VERSION_NEWEST: u32 = 18;
/// The oldest protocol version that this build supports.
pub const VERSION_OLDEST: u32 = 18;

/// An inclusive range of supported protocol versions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Versions {
    pub oldest: u32,
    pub newest: u32,
}

impl Default for Versions {
    fn default() -> Self {
        Self { oldest: VERSION_OLDEST, newest: VERSION_NEWEST }
    }
}

/// The contents of the hello that this side sends.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LocalHello {
    pub versions: Versions,
    /// The sender's cluster, if specified.
    pub cluster: Option<ClusterId>,
    /// This build, for the peer's log.
    pub build: &'static str,
    /// Why a server rejects its caller; empty if it accepts.
    pub refusal: &'static str,
    /// The client whose calls this connection forwards.
    pub forwarded: Option<Claims>,
    /// The server to which the peer is to relay this connection.
    pub relay_target: Option<Address>,
}

impl LocalHello {
    pub fn new(versions: Versions, cluster: Option<ClusterId>, build: &'static str) -> Self {
        Self { versions, cluster, build, refusal: "", forwarded: None, relay_target: None }
    }

    /// Encodes the hello, including its RPC header.
    pub(super) fn head(&self) -> Bytes {
        let Self { versions, cluster, build, refusal, forwarded, relay_target } = self;
        assert!(versions.oldest <= versions.newest, "empty version range {versions:?}");
        let hello = Hello {
            version_oldest: versions.oldest,
            version_newest: versions.newest,
            build: (*build).to_owned(),
            relay_target: relay_target.as_ref().map(Address::to_string).unwrap_or_default(),
            refusal: (*refusal).to_owned(),
            cluster: cluster.map_or(0, |cluster| cluster.0),
            forwarded: forwarded.as_ref().map(|Claims { principal, validity, serial }| ForwardedCaller {
                principal: principal.to_string(),
                serial: *serial,
                not_before: validity.not_before.0,
                not_after: validity.not_after.0,
            }),
        };
        Payload::of(&hello).into_head(&Header::of(Kind::Hello))
    }
}

/// The result of a handshake with a compatible peer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Negotiated {
    /// The newest version that both sides support.
    pub(super) version: u32,
    pub(super) refusal: String,
    forwarded: Option<ForwardedCaller>,
    pub(super) relay_target: Option<Address>,
}

impl Negotiated {
    /// Whose rights the connection of `peer` gets. A metadata server may forward for a client: it holds the key of
    /// the CA, so it gains nothing by that.
    pub(super) fn caller(&self, peer: Option<&Claims>) -> Result<Option<Claims>, &'static str> {
        let Some(ForwardedCaller { principal, serial, not_before, not_after }) = &self.forwarded else {
            return Ok(peer.cloned());
        };
        let is_metadata_server = peer.is_some_and(|peer| peer.principal.role() == Role::Meta);
        if !is_metadata_server {
            return Err("only a metadata server may forward calls");
        }
        let validity = Validity { not_before: WallTime(*not_before), not_after: WallTime(*not_after) };
        match principal.parse().map(|principal| Claims { principal, validity, serial: *serial }) {
            Ok(client) if !client.principal.role().is_server() => Ok(Some(client)),
            _ => Err("only the calls of a mount, an operator or a reader are forwarded"),
        }
    }
}

/// Checks a peer's first frame against our hello. An error is a one-line log message.
pub(super) fn negotiate(ours: &LocalHello, first: &Bytes) -> Result<Negotiated, String> {
    let head = Header::decode(first).map_err(|error| format!("not the MooseNG protocol: {error}"))?;
    let message = first.slice(HEADER_BYTES..);
    if head.kind != Kind::Hello {
        return Err(format!("the first frame is {:?}, expected Hello", head.kind));
    }
    let hello = Hello::decode(message).map_err(|error| format!("malformed hello: {error}"))?;
    let LocalHello { versions, cluster, build, .. } = ours;
    let version = versions.newest.min(hello.version_newest);
    if version < versions.oldest.max(hello.version_oldest) || hello.version_newest < hello.version_oldest {
        return Err(format!(
            "peer (build {}) speaks protocol versions {} to {}, this build ({build}) {} to {}: \
             upgrade the older of the two",
            sanitize(&hello.build),
            hello.version_oldest,
            hello.version_newest,
            versions.oldest,
            versions.newest
        ));
    }
    if let (Some(ours), theirs @ 1..) = (cluster, hello.cluster)
        && ours.0 != theirs
    {
        let theirs = ClusterId(theirs);
        return Err(format!("the peer belongs to {theirs}, not {ours}: another cluster uses this address"));
    }
    let relay_target = (!hello.relay_target.is_empty()).then(|| Address::new(hello.relay_target));
    Ok(Negotiated { version, refusal: sanitize(&hello.refusal), forwarded: hello.forwarded, relay_target })
}

/// Removes control characters from untrusted text and truncates it to one line.
fn sanitize(text: &str) -> String {
    text.chars().filter(|letter| !letter.is_control()).take(80).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn versions(oldest: u32, newest: u32) -> Versions {
        Versions { oldest, newest }
    }

    #[test]
    fn the_newest_common_version_is_chosen() {
        for (ours, theirs, common) in [
            (versions(1, 1), versions(1, 2), Ok(1)),
            (versions(1, 2), versions(2, 3), Ok(2)),
            (versions(3, 5), versions(1, 4), Ok(4)),
            (versions(1, 1), versions(2, 3), Err(())),
            (versions(4, 5), versions(2, 3), Err(())),
        ] {
            let (ours, theirs) =
                (LocalHello::new(ours, None, "here"), LocalHello::new(theirs, None, "there"));
            for (one, other) in [(&ours, &theirs), (&theirs, &ours)] {
                let negotiated = negotiate(one, &other.head()).map(|negotiated| negotiated.version);
                assert_eq!(negotiated.map_err(|_| ()), common, "{one:?} with {other:?}");
            }
        }
    }

    #[test]
    fn a_peer_of_another_cluster_is_rejected() {
        let of = |cluster: Option<u64>| LocalHello::new(versions(1, 1), cluster.map(ClusterId), "1.4");
        for (ours, theirs, fits) in [
            (Some(7), Some(7), true),
            (Some(7), None, true),
            (None, Some(7), true),
            (None, None, true),
            (Some(7), Some(8), false),
        ] {
            assert_eq!(negotiate(&of(ours), &of(theirs).head()).is_ok(), fits, "{ours:?} with {theirs:?}");
        }
        let line = negotiate(&of(Some(7)), &of(Some(8)).head()).unwrap_err();
        assert_eq!(line, "the peer belongs to cluster-8, not cluster-7: another cluster uses this address");
    }

    #[test]
    fn a_sanitized_refusal_reaches_the_peer() {
        let ours = LocalHello::new(versions(1, 1), None, "1.4");
        let theirs = LocalHello { refusal: "no\nroom", ..ours.clone() };
        let negotiated =
            Negotiated { version: 1, refusal: "noroom".to_owned(), forwarded: None, relay_target: None };
        assert_eq!(negotiate(&ours, &theirs.head()), Ok(negotiated));
    }

    #[test]
    fn a_peer_of_the_first_version_is_rejected() {
        let ours = LocalHello::new(Versions::default(), None, "new");
        let line = negotiate(&ours, &LocalHello::new(versions(1, 1), None, "old").head()).unwrap_err();
        assert!(line.starts_with("peer (build old) speaks protocol versions 1 to 1"), "{line}");
    }

    #[test]
    fn incompatible_peers_produce_a_one_line_error() {
        let theirs = LocalHello::new(versions(5, 6), None, "9\n.0");
        let line = negotiate(&LocalHello::new(versions(1, 2), None, "1.4"), &theirs.head()).unwrap_err();
        assert_eq!(
            line,
            "peer (build 9.0) speaks protocol versions 5 to 6, this build (1.4) 1 to 2: \
             upgrade the older of the two"
        );
        let inverted = Hello { version_oldest: 9, version_newest: 1, ..Hello::default() };
        let inverted = Payload::of(&inverted).into_head(&Header::of(Kind::Hello));
        for first in
            [Bytes::from_static(b"GET / HTTP/1.1"), inverted, Header::of(Kind::Ping).encode().to_vec().into()]
        {
            assert!(negotiate(&LocalHello::new(versions(1, 9), None, "1.4"), &first).is_err());
        }
    }
}
