//! Contract for certificates, and for the identities at the ends of a connection. The harness gives both nodes a
//! credential of one CA.

use super::{Env, accept_from, dial_one, listen_at, receive, send_head};
use crate::env::{Address, Conn, NetError};
use crate::id::ClusterId;
use crate::identity::{
    Certificate, CertificateAuthority, Claims, Credential, Fingerprint, ForeignRegion, MasterKey, PrivateKey,
    SigningRequest, Validity,
};
use crate::key::ClassKey;
use crate::time::WallTime;
use bytes::Bytes;
use std::time::Duration;

/// Claims that are valid for 90 days, from `days` after now.
fn claims(env: &Env, principal: &str, days: i64) -> Claims {
    let start = WallTime(env.clock().wall().0 + days * 86_400_000_000_000);
    let validity = Validity::starting(start, Duration::from_secs(90 * 86_400));
    Claims { principal: principal.parse().expect("a principal"), validity, serial: u64::MAX - 7 }
}

fn new_authority(env: &Env) -> CertificateAuthority {
    env.authority().create_authority(ClusterId(7), claims(env, "meta/1", -1).validity).expect("a CA")
}

fn adopt(env: &Env, authority: &CertificateAuthority, claims: &Claims) {
    let credential = env.authority().issue(authority, claims).expect("a credential");
    assert_eq!(env.net().adopt(&credential), Ok(()));
    assert_eq!(env.net().identity().as_ref(), Some(claims));
    assert_eq!(env.net().authorities(), credential.authorities);
}

/// Every prefix of `bytes`, and `bytes` with its last bit flipped.
fn damaged(bytes: &Bytes) -> impl Iterator<Item = Bytes> {
    let mut flipped = bytes.to_vec();
    *flipped.last_mut().expect("not empty") ^= 1;
    (0..bytes.len()).map(|length| bytes.slice(..length)).chain([flipped.into()])
}

pub async fn a_certificate_holds_its_claims(env: Env) {
    let (tool, authority, claims) = (env.authority(), new_authority(&env), claims(&env, "mount/a.1", 0));
    let (_, request) = tool.create_key().expect("a key");
    let certificate = tool.sign(&authority, &request, &claims).expect("a certificate");
    assert_eq!(tool.read(&certificate), Ok(claims.clone()));
    assert!(tool.read(&authority.certificate).is_err(), "a CA is no principal");
    for length in 0..certificate.0.len() {
        assert!(tool.read(&Certificate(certificate.0.slice(..length))).is_err());
    }
    assert!(
        damaged(&request.0).all(|request| tool.sign(&authority, &SigningRequest(request), &claims).is_err())
    );
    let other = new_authority(&env);
    assert_ne!(tool.fingerprint(&authority.certificate), tool.fingerprint(&other.certificate));
    assert!(tool.sign(&CertificateAuthority { key: other.key, ..authority }, &request, &claims).is_err());
}

pub async fn only_the_master_key_opens_a_secret(env: Env) {
    let (tool, master, secret) = (env.authority(), MasterKey([1; 32]), b"the key of the CA");
    let sealed = tool.seal(&master, secret).expect("seal");
    assert!(!sealed.windows(secret.len()).any(|window| window == secret));
    assert_eq!(tool.open(&master, &sealed).as_deref(), Ok(&secret[..]));
    assert!(tool.open(&MasterKey([2; 32]), &sealed).is_err());
    assert!(damaged(&sealed).all(|sealed| tool.open(&master, &sealed).is_err()));
}

pub async fn a_block_opens_only_unchanged_and_in_its_place(env: Env) {
    let tool = env.authority();
    let cipher = tool.slice_cipher(&tool.create_slice_key());
    let plain = *b"the bytes of a file";
    let mut bytes = plain;
    let tag = cipher.seal(7, &mut bytes);
    assert_ne!(bytes, plain);
    let sealed = Bytes::from([&bytes[..], &tag].concat());
    assert!(cipher.open(7, &sealed, &mut bytes));
    assert_eq!(bytes, plain);
    assert!(!cipher.open(8, &sealed, &mut bytes));
    assert!(!cipher.open(7, &sealed, &mut bytes[1..]));
    assert!(!tool.slice_cipher(&tool.create_slice_key()).open(7, &sealed, &mut bytes));
    assert!(damaged(&sealed).all(|sealed| !cipher.open(7, &sealed, &mut bytes)));
}

pub async fn only_its_class_key_opens_a_slice(env: Env) {
    let tool = env.authority();
    let class = ClassKey([1; 32]);
    let key = tool.create_slice_key();
    let mut wrapped = tool.wrap_key(&class, &key);
    assert_eq!(tool.unwrap_key(&class, &wrapped), Some(key));
    assert_eq!(tool.unwrap_key(&ClassKey::PUBLIC, &wrapped), None);
    wrapped.0[3] ^= 1;
    assert_eq!(tool.unwrap_key(&class, &wrapped), None);

    let plain = &b"inline bytes"[..];
    let (sealed, wrapped) = class.seal_inline(tool, plain);
    assert_eq!(sealed.len(), plain.len());
    assert_ne!(sealed, class.seal_inline(tool, plain).0);
    assert_eq!(class.open_inline(tool, &sealed, &wrapped).as_deref(), Some(plain));
    assert_eq!(ClassKey::PUBLIC.open_inline(tool, &sealed, &wrapped), None);
}

pub async fn an_inconsistent_credential_is_not_adopted(env: Env) {
    let issue =
        || env.authority().issue(&new_authority(&env), &claims(&env, "mount/a", 0)).expect("a credential");
    let (one, other, before) = (issue(), issue(), env.net().identity());
    for mixed in [
        Credential { key: other.key, ..one.clone() },
        Credential { authorities: other.authorities, ..one.clone() },
        Credential { authorities: Vec::new(), ..one },
    ] {
        assert!(env.net().adopt(&mixed).is_err());
    }
    assert_eq!(env.net().identity(), before);
}

pub mod each_side_knows_its_peer {
    use super::*;

    /// Moves to a new CA while it listens, sends that CA to the caller, and then reports each accepted caller.
    pub async fn listen(env: Env, address: Address) {
        let mut listener = listen_at(&env, &address).await;
        let (mut sender, mut receiver) = accept_from(&mut listener).await;
        let authority = new_authority(&env);
        adopt(&env, &authority, &claims(&env, "meta/7", -1));
        send_head(&mut sender, authority.certificate.0).await;
        send_head(&mut sender, authority.key.0).await;
        let mut conns = Vec::new();
        for _ in 0..3 {
            let conn = listener.accept().await.expect("accept").conn;
            send_head(&mut sender, format!("{:?}", conn.who())).await;
            conns.push(conn);
        }
        receive(&mut receiver).await;
    }

    pub async fn dial(env: Env, address: Address) {
        let (net, (mut sender, mut reports)) = (env.net(), dial_one(&env, &address).await);
        let certificate = Certificate(receive(&mut reports).await.head);
        let authority =
            CertificateAuthority { certificate, key: PrivateKey(receive(&mut reports).await.head) };
        let is_untrusted = |conn: Result<_, _>| matches!(conn, Err(NetError::Untrusted { .. }));
        let mut assert_accepted = async |conn: Result<Box<dyn Conn>, NetError>, caller: Option<&Claims>| {
            let conn = conn.expect("a connection");
            assert_eq!(conn.who().map(|server| server.principal.to_string()).as_deref(), Some("meta/7"));
            assert_eq!(receive(&mut reports).await.head, format!("{caller:?}"));
        };
        adopt(&env, &new_authority(&env), &claims(&env, "operator/foreign", -1));
        assert!(is_untrusted(net.connect(&address).await), "the caller does not trust the server");
        let mut forged =
            env.authority().issue(&new_authority(&env), &claims(&env, "meta/1", -1)).expect("issue");
        forged.authorities.push(authority.certificate.clone());
        assert_eq!(net.adopt(&forged), Ok(()));
        assert!(is_untrusted(net.connect(&address).await), "the server does not trust the caller");
        adopt(&env, &authority, &claims(&env, "mount/expired", -100));
        assert!(is_untrusted(net.connect(&address).await));
        assert!(is_untrusted(net.connect_anonymously(&address, Fingerprint([7; 32])).await));
        // A clock that is ahead has issued the second.
        for caller in [claims(&env, "mount/laptop", -1), claims(&env, "chunk/104", 30)] {
            adopt(&env, &authority, &caller);
            assert_accepted(net.connect(&address).await, Some(&caller)).await;
        }
        let trusted = env.authority().fingerprint(&authority.certificate);
        assert_accepted(net.connect_anonymously(&address, trusted).await, None).await;
        send_head(&mut sender, "done").await;
    }
}

pub mod only_gateways_cross_regions {
    use super::*;

    fn trust(env: &Env, name: &str, authority: Bytes) {
        env.net().trust_regions(vec![ForeignRegion {
            name: name.to_owned(),
            authorities: vec![Certificate(authority)],
            revoked_gateways: ["revoked".to_owned()].into(),
        }]);
    }

    fn peer_of(conn: &dyn Conn) -> String {
        conn.who().expect("a certificate").principal.to_string()
    }

    pub async fn listen(env: Env, address: Address) {
        let mut listener = listen_at(&env, &address).await;
        let (mut sender, mut receiver) = accept_from(&mut listener).await;
        let foreign = receive(&mut receiver).await.head;
        trust(&env, "west", foreign);
        let authority = new_authority(&env);
        adopt(&env, &authority, &claims(&env, "gateway/a", -1));
        send_head(&mut sender, authority.certificate.0).await;
        let conn = listener.accept().await.expect("accept").conn;
        assert_eq!(peer_of(&*conn), "region/west");
        send_head(&mut sender, "accepted").await;
        receive(&mut receiver).await;
    }

    pub async fn dial(env: Env, address: Address) {
        let (mut sender, mut receiver) = dial_one(&env, &address).await;
        let authority = new_authority(&env);
        send_head(&mut sender, authority.certificate.0.clone()).await;
        let foreign = receive(&mut receiver).await.head;
        trust(&env, "east", foreign);
        for principal in ["operator/a", "mount/a", "meta/1", "gateway/revoked"] {
            adopt(&env, &authority, &claims(&env, principal, -1));
            let refusal = env.net().connect(&address).await.err();
            assert!(matches!(refusal, Some(NetError::Untrusted { .. })), "{principal}");
        }
        adopt(&env, &authority, &claims(&env, "gateway/a", -1));
        let conn = env.net().connect(&address).await.expect("a connection");
        assert_eq!(peer_of(&*conn), "region/east");
        receive(&mut receiver).await;
        send_head(&mut sender, "done").await;
    }
}
