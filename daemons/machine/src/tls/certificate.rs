//! Reads X.509 certificates and PKCS #10 signing requests. webpki parses names and verifies certificates; this file
//! extracts the fields that it does not expose.
//!
//! A principal is the URI `spiffe://cluster-ID/ROLE/NAME`. A CA has the URI `spiffe://cluster-ID`.

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use mooseng_core::identity::{Claims, Fingerprint, IdentityError, Validity};
use mooseng_core::time::WallTime;
use rustls::pki_types::CertificateDer;
use webpki::EndEntityCert;

pub(super) struct Parsed {
    pub(super) claims: Claims,
    /// The SPIFFE trust domain, which names the cluster.
    pub(super) domain: String,
}

fn malformed() -> IdentityError {
    IdentityError::new("not an X.509 certificate with one SPIFFE name")
}

/// Returns the SPIFFE name without its scheme, and the low 64 bits of the serial number.
pub(super) fn name_and_serial(der: &[u8]) -> Result<(String, u64), IdentityError> {
    let der = CertificateDer::from(der);
    let certificate = EndEntityCert::try_from(&der).map_err(|_| malformed())?;
    let [name] = certificate.valid_uri_names().collect::<Vec<_>>()[..] else { return Err(malformed()) };
    let serial = certificate.serial().iter().fold(0, |serial, byte| serial << 8 | u64::from(*byte));
    Ok((name.strip_prefix("spiffe://").ok_or_else(malformed)?.to_owned(), serial))
}

/// Reads a principal's certificate, without verifying it.
pub(super) fn read(der: &[u8]) -> Result<Parsed, IdentityError> {
    let (name, serial) = name_and_serial(der)?;
    let (domain, principal) = name.split_once('/').ok_or_else(malformed)?;
    let claims =
        Claims { principal: principal.parse()?, validity: validity(der).ok_or_else(malformed)?, serial };
    Ok(Parsed { claims, domain: domain.to_owned() })
}

pub(super) fn fingerprint(der: &[u8]) -> Fingerprint {
    Fingerprint(digest(&SHA256, der).as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

/// Returns the P-256 key of a signing request, if the request is signed with it.
pub(super) fn requested_key(der: &[u8]) -> Option<&[u8]> {
    let info = child(child(der, 0)?.contents, 0)?.contents;
    // Keys and signatures are bit strings without unused bits.
    let key = child(child(info, 2)?.contents, 1)?.contents.strip_prefix(&[0])?;
    verify(der, key)?;
    let is_uncompressed_point = key.len() == 65 && key[0] == 4;
    is_uncompressed_point.then_some(key)
}

/// Checks that this P-256 key has signed a certificate or a signing request.
pub(super) fn verify(der: &[u8], key: &[u8]) -> Option<()> {
    let parts = child(der, 0)?.contents;
    let signature = child(parts, 2)?.contents.strip_prefix(&[0])?;
    UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, key).verify(child(parts, 0)?.whole, signature).ok()
}

fn validity(der: &[u8]) -> Option<Validity> {
    let signed = child(child(der, 0)?.contents, 0)?.contents;
    // It follows the version, the serial number, the algorithm and the issuer.
    let times = child(signed, 4)?.contents;
    Some(Validity {
        not_before: time(child(times, 0)?.contents)?,
        not_after: time(child(times, 1)?.contents)?,
    })
}

/// Parses `YYMMDDhhmmssZ` or `YYYYMMDDhhmmssZ`. Times beyond the range of `WallTime` saturate.
fn time(text: &[u8]) -> Option<WallTime> {
    let digits = text.strip_suffix(b"Z").filter(|digits| digits.iter().all(u8::is_ascii_digit))?;
    let (pairs, _) = digits.as_chunks();
    let pairs = pairs.iter().map(|[tens, ones]| i64::from((tens - b'0') * 10 + (ones - b'0')));
    let (year, [month, day, hour, minute, second]) = match pairs.collect::<Vec<_>>()[..] {
        [year, a, b, c, d, e] => (year + if year < 50 { 2_000 } else { 1_900 }, [a, b, c, d, e]),
        [century, year, a, b, c, d, e] => (century * 100 + year, [a, b, c, d, e]),
        _ => return None,
    };
    // Years begin in March here, so that a leap day is the last day of its year.
    let (year, month) = if month <= 2 { (year - 1, month + 9) } else { (year, month - 3) };
    let days = year * 365 + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day - 719_469;
    Some(WallTime((days * 86_400 + hour * 3_600 + minute * 60 + second).saturating_mul(1_000_000_000)))
}

/// One DER element, with and without its tag and length.
struct Element<'a> {
    whole: &'a [u8],
    contents: &'a [u8],
}

/// The element number `index` of a sequence's contents.
fn child(mut bytes: &[u8], index: usize) -> Option<Element<'_>> {
    for _ in 0..index {
        bytes = &bytes[child(bytes, 0)?.whole.len()..];
    }
    let (start, length) = match *bytes {
        [_, length @ 0..=0x7f, ..] => (2, usize::from(length)),
        [_, 0x81, length, ..] => (3, usize::from(length)),
        [_, 0x82, high, low, ..] => (4, usize::from(u16::from_be_bytes([high, low]))),
        _ => return None,
    };
    let whole = bytes.get(..start + length)?;
    Some(Element { whole, contents: &whole[start..] })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_parsed() {
        let parsed = |text: &str| time(text.as_bytes()).map(crate::calendar::utc);
        assert_eq!(parsed("700101000000Z").as_deref(), Some("1970-01-01T00:00:00.000Z"));
        assert_eq!(parsed("280229235958Z").as_deref(), Some("2028-02-29T23:59:58.000Z"));
        assert_eq!(parsed("21000301010203Z").as_deref(), Some("2100-03-01T01:02:03.000Z"));
        assert_eq!(time(b"99991231235959Z"), Some(WallTime(i64::MAX)));
        assert_eq!([parsed(""), parsed("70010100000Z"), parsed("7001010000+0Z")], [None, None, None]);
    }
}
