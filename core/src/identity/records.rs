//! Identity without cryptography, for simulated machines. A key is a number, and a certificate is a line of text
//! that names its issuer. Nothing here resists a forger who reads this file.

use super::{
    Certificate, CertificateAuthority, Claims, Credential, Fingerprint, ForeignRegion, IdentityError,
    MasterKey, Principal, PrivateKey, SigningRequest, Trust, TrustedAuthorities, Validity,
};
use crate::env::Authority;
use crate::id::ClusterId;
use crate::key::{ClassKey, KEY_BYTES, SliceCipher, SliceKey, TAG_BYTES, WRAPPED_KEY_BYTES, WrappedKey};
use crate::random::mix;
use crate::sync::Mutex;
use crate::time::WallTime;
use bytes::Bytes;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Ends each class key and slice key, so that an oracle can search the disks for them.
pub const CLEAR_KEY_END: &[u8] = b"CLEARKEY";

/// The [`Authority`] of a simulation. All its nodes must share one, because it numbers the keys.
#[derive(Default)]
pub struct Records {
    keys: AtomicU64,
}

/// Appends a checksum, which stands for a signature.
fn write(text: String) -> Bytes {
    let sum = crate::checksum::crc32c(text.as_bytes());
    format!("{text} {sum:08x}").into()
}

/// The `N` words that follow `kind` in a record.
fn words<'a, const N: usize>(kind: &str, bytes: &'a Bytes) -> Result<[&'a str; N], IdentityError> {
    let parse = || {
        let (text, _) = std::str::from_utf8(bytes).ok()?.rsplit_once(' ')?;
        let rest = text.strip_prefix(kind)?.strip_prefix(' ').filter(|_| write(text.to_owned()) == bytes)?;
        rest.split(' ').collect::<Vec<_>>().try_into().ok()
    };
    parse().ok_or_else(|| IdentityError(format!("not a valid {kind}")))
}

fn number<T: FromStr>(word: &str) -> Result<T, IdentityError> {
    word.parse().map_err(|_| IdentityError::new("a record has a malformed number"))
}

fn public_key(key: &PrivateKey) -> Result<u64, IdentityError> {
    let [secret] = words("key", &key.0)?;
    Ok(mix(number(secret)?))
}

fn authority_key(certificate: &Certificate) -> Result<u64, IdentityError> {
    let [key, _cluster] = words("authority", &certificate.0)?;
    number(key)
}

/// Returns the issuer's key, the holder's key and the claims.
fn parse(certificate: &Certificate) -> Result<(u64, u64, Claims), IdentityError> {
    let [issuer, key, principal, from, to, serial] = words("certificate", &certificate.0)?;
    let validity = Validity { not_before: WallTime(number(from)?), not_after: WallTime(number(to)?) };
    let claims = Claims { principal: principal.parse()?, validity, serial: number(serial)? };
    Ok((number(issuer)?, number(key)?, claims))
}

fn fingerprint(certificate: &Certificate) -> Fingerprint {
    Fingerprint(*blake3::hash(&certificate.0).as_bytes())
}

/// Encrypts or decrypts. The tag serves as the nonce.
fn apply_key_stream(master: &MasterKey, tag: &[u8], bytes: &[u8]) -> Vec<u8> {
    let mut stream = vec![0; bytes.len()];
    blake3::Hasher::new_keyed(&master.0).update(tag).finalize_xof().fill(&mut stream);
    stream.iter().zip(bytes).map(|(key, byte)| key ^ byte).collect()
}

/// A cheap stand-in for a cipher. It changes every byte, and notices a wrong key, block number or byte.
struct Mask(u64);

impl Mask {
    fn new(key: &[u8; KEY_BYTES]) -> Self {
        Self(key.iter().fold(1, |hash, byte| mix(hash ^ u64::from(*byte))))
    }

    /// Encrypts or decrypts.
    fn apply(&self, block: u32, bytes: &mut [u8]) {
        let word = (mix(self.0 ^ u64::from(block)) | 0x8080_8080_8080_8080).to_le_bytes();
        let mask: [u8; 256] = std::array::from_fn(|index| word[index % 8]);
        for piece in bytes.chunks_mut(mask.len()) {
            piece.iter_mut().zip(&mask).for_each(|(byte, mask)| *byte ^= mask);
        }
    }

    fn tag(&self, block: u32, sealed: &[u8]) -> [u8; TAG_BYTES] {
        let word = mix(self.0 ^ (u64::from(block) << 32) ^ u64::from(crate::checksum::crc32c(sealed)));
        ((u128::from(mix(word)) << 64) | u128::from(word)).to_le_bytes()
    }
}

impl SliceCipher for Mask {
    fn seal(&self, block: u32, bytes: &mut [u8]) -> [u8; TAG_BYTES] {
        self.apply(block, bytes);
        self.tag(block, bytes)
    }

    fn open(&self, block: u32, sealed: &[u8], plain: &mut [u8]) -> bool {
        let Some((bytes, tag)) = sealed.split_at_checked(plain.len()) else { return false };
        plain.copy_from_slice(bytes);
        self.apply(block, plain);
        self.tag(block, bytes) == tag
    }
}

impl Records {
    pub const fn new() -> Self {
        Self { keys: AtomicU64::new(0) }
    }
}

impl Authority for Records {
    fn create_authority(
        &self,
        cluster: ClusterId,
        _: Validity,
    ) -> Result<CertificateAuthority, IdentityError> {
        let (key, _) = self.create_key()?;
        let certificate = Certificate(write(format!("authority {} {}", public_key(&key)?, cluster.0)));
        Ok(CertificateAuthority { certificate, key })
    }

    fn create_key(&self) -> Result<(PrivateKey, SigningRequest), IdentityError> {
        let key = PrivateKey(write(format!("key {}", self.keys.fetch_add(1, Ordering::Relaxed))));
        let request = SigningRequest(write(format!("request {}", public_key(&key)?)));
        Ok((key, request))
    }

    fn sign_for_hosts(
        &self,
        authority: &CertificateAuthority,
        request: &SigningRequest,
        claims: &Claims,
        _hosts: &[String],
    ) -> Result<Certificate, IdentityError> {
        let issuer = authority_key(&authority.certificate)?;
        if public_key(&authority.key)? != issuer {
            return Err(IdentityError::new("the key does not belong to the CA"));
        }
        let [key] = words("request", &request.0)?;
        let Claims { principal, validity, serial } = claims;
        let (from, to) = (validity.not_before.0, validity.not_after.0);
        Ok(Certificate(write(format!("certificate {issuer} {key} {principal} {from} {to} {serial}"))))
    }

    fn read(&self, certificate: &Certificate) -> Result<Claims, IdentityError> {
        Ok(parse(certificate)?.2)
    }

    fn fingerprint(&self, certificate: &Certificate) -> Fingerprint {
        fingerprint(certificate)
    }

    fn seal(&self, master: &MasterKey, secret: &[u8]) -> Result<Bytes, IdentityError> {
        let tag = *blake3::keyed_hash(&master.0, secret).as_bytes();
        Ok([&tag[..], &apply_key_stream(master, &tag, secret)].concat().into())
    }

    fn open(&self, master: &MasterKey, sealed: &[u8]) -> Result<Bytes, IdentityError> {
        let opened = sealed.split_first_chunk::<32>().and_then(|(tag, rest)| {
            let secret = apply_key_stream(master, tag, rest);
            (blake3::keyed_hash(&master.0, &secret) == *tag).then_some(secret.into())
        });
        opened.ok_or_else(|| IdentityError::new("the master key is wrong, or the sealed secret is damaged"))
    }

    fn create_slice_key(&self) -> SliceKey {
        let mut key = *blake3::hash(&self.keys.fetch_add(1, Ordering::Relaxed).to_le_bytes()).as_bytes();
        key[KEY_BYTES - CLEAR_KEY_END.len()..].copy_from_slice(CLEAR_KEY_END);
        SliceKey(key)
    }

    fn slice_cipher(&self, key: &SliceKey) -> Box<dyn SliceCipher> {
        Box::new(Mask::new(&key.0))
    }

    fn wrap_key(&self, class: &ClassKey, key: &SliceKey) -> WrappedKey {
        let mut wrapped = [0; WRAPPED_KEY_BYTES];
        let (bytes, check) = wrapped.split_at_mut(KEY_BYTES);
        bytes.copy_from_slice(&key.0);
        check.copy_from_slice(&Mask::new(&class.0).seal(0, bytes)[..WRAPPED_KEY_BYTES - KEY_BYTES]);
        WrappedKey(wrapped)
    }

    fn unwrap_key(&self, class: &ClassKey, wrapped: &WrappedKey) -> Option<SliceKey> {
        let mut key = SliceKey(*wrapped.0.first_chunk::<KEY_BYTES>()?);
        Mask::new(&class.0).apply(0, &mut key.0);
        (self.wrap_key(class, &key) == *wrapped).then_some(key)
    }
}

/// A checked credential.
#[derive(Debug)]
pub struct Adopted {
    claims: Claims,
    issuer: u64,
    issuer_fingerprint: Fingerprint,
    trusted: Vec<u64>,
    authorities: Vec<Certificate>,
}

impl Adopted {
    pub fn new(credential: &Credential) -> Result<Arc<Self>, IdentityError> {
        let (issuer, key, claims) = parse(&credential.certificate)?;
        if key != public_key(&credential.key)? {
            return Err(IdentityError::new("the key does not belong to the certificate"));
        }
        let trusted = credential.authorities.iter().map(authority_key).collect::<Result<Vec<_>, _>>()?;
        let index = trusted.iter().position(|trusted| *trusted == issuer);
        let index = index.ok_or_else(|| IdentityError::new("none of its CAs has signed the certificate"))?;
        let issuer_fingerprint = fingerprint(&credential.authorities[index]);
        Ok(Arc::new(Self {
            claims,
            issuer,
            issuer_fingerprint,
            trusted,
            authorities: credential.authorities.clone(),
        }))
    }

    pub fn principal(&self) -> &Principal {
        &self.claims.principal
    }

    fn check(
        &self,
        peer: &Adopted,
        regions: &[ForeignRegion],
        now: WallTime,
    ) -> Result<Claims, &'static str> {
        let claims = if self.trusted.contains(&peer.issuer) {
            peer.claims.clone()
        } else {
            let is_issuer = |authority: &Certificate| fingerprint(authority) == peer.issuer_fingerprint;
            let region = regions.iter().find(|region| region.authorities.iter().any(is_issuer));
            let claims = region.and_then(|region| region.admit(&peer.claims));
            claims.ok_or("the certificate belongs to another cluster")?
        };
        if peer.claims.validity.has_expired(Some(self.claims.validity), now) {
            return Err("the certificate has expired");
        }
        Ok(claims)
    }
}

/// How a caller presents itself.
#[derive(Clone, Debug)]
pub enum Dialler {
    Member(Arc<Adopted>, Arc<Vec<ForeignRegion>>),
    /// It has no certificate, and trusts only this CA.
    Anonymous(Fingerprint),
}

/// The current credential of a process.
#[derive(Default)]
pub struct Keyring(Mutex<Option<Arc<Adopted>>>, TrustedAuthorities);

impl Keyring {
    pub fn new(adopted: Option<Arc<Adopted>>) -> Self {
        Self(Mutex::new(adopted), TrustedAuthorities::default())
    }

    fn current(&self) -> Option<Arc<Adopted>> {
        self.0.lock().clone()
    }

    pub fn adopt(&self, credential: &Credential) -> Result<(), IdentityError> {
        *self.0.lock() = Some(Adopted::new(credential)?);
        self.1.replace(&credential.authorities);
        Ok(())
    }

    pub fn trust_regions(&self, regions: Vec<ForeignRegion>) {
        self.1.replace_regions(regions);
    }

    pub fn trust(&self) -> Trust {
        self.1.trust()
    }

    pub fn authorities(&self) -> Vec<Certificate> {
        self.current().map(|adopted| adopted.authorities.clone()).unwrap_or_default()
    }

    pub fn claims(&self) -> Option<Claims> {
        self.current().map(|adopted| adopted.claims.clone())
    }

    pub fn dialler(&self) -> Result<Dialler, &'static str> {
        Ok(Dialler::Member(self.current().ok_or("this process has no credential")?, self.1.regions()))
    }

    /// Decides a handshake with this process as the server. `clocks` are those of the caller and of the server.
    /// Returns the server's claims and the caller's.
    pub fn handshake(
        &self,
        dialler: &Dialler,
        clocks: [WallTime; 2],
    ) -> Result<(Claims, Option<Claims>), &'static str> {
        let server = self.current().ok_or("the server has no credential")?;
        match dialler {
            Dialler::Member(caller, regions) => Ok((
                caller.check(&server, regions, clocks[0])?,
                Some(server.check(caller, &self.1.regions(), clocks[1])?),
            )),
            Dialler::Anonymous(trusted) if *trusted != server.issuer_fingerprint => {
                Err("the certificate belongs to another cluster")
            }
            Dialler::Anonymous(_) if server.claims.validity.has_expired(None, clocks[0]) => {
                Err("the certificate has expired")
            }
            Dialler::Anonymous(_) => Ok((server.claims.clone(), None)),
        }
    }
}
