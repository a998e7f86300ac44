//! A join token: `mooseng1.<SHA-256 of the CA>.<secret>@HOST:PORT,…`.

use super::{from_hex, to_hex};
use mooseng_core::env::Address;
use mooseng_core::identity::{Fingerprint, IdentityError};
use std::fmt;
use std::str::FromStr;

const PREFIX: &str = "mooseng1.";
const SERVERS_MAX: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct TokenSecret(pub [u8; 16]);

impl TokenSecret {
    /// What the log and the state hold instead of the secret.
    pub fn hash(&self) -> [u8; 32] {
        *blake3::hash(&self.0).as_bytes()
    }
}

impl fmt::Debug for TokenSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenSecret(..)")
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Token {
    /// The holder sends the secret only to a server that this CA has certified.
    pub authority: Fingerprint,
    pub secret: TokenSecret,
    /// The metadata servers. Never empty.
    pub servers: Vec<Address>,
}

impl Token {
    /// Whether a word on the command line is meant to be a token.
    pub fn is_meant(text: &str) -> bool {
        text.starts_with(PREFIX) && text.contains('@')
    }
}

/// The line that passes a token of any kind to a command, in whose arguments `-` stands for it.
///
/// Other users can read the arguments of a process. The shell runs `echo` itself, so no process has the token there.
pub fn command_with_token(token: impl fmt::Display, arguments: &str) -> String {
    format!("echo {token} | mooseng {arguments}")
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let servers = self.servers.iter().map(Address::as_str).collect::<Vec<_>>().join(",");
        write!(f, "{PREFIX}{}.{}@{servers}", to_hex(&self.authority.0), to_hex(&self.secret.0))
    }
}

/// The error does not quote the text, which may contain a secret.
impl FromStr for Token {
    type Err = IdentityError;

    fn from_str(text: &str) -> Result<Self, IdentityError> {
        let parse = || {
            let (head, servers) = text.trim().strip_prefix(PREFIX)?.split_once('@')?;
            let (authority, secret) = head.split_once('.')?;
            let address = |text: &str| {
                let (host, port) = text.rsplit_once(':')?;
                let is_plain = !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_graphic());
                (is_plain && port.parse::<u16>().is_ok()).then(|| Address::new(text))
            };
            Some(Self {
                authority: Fingerprint(from_hex(authority)?),
                secret: TokenSecret(from_hex(secret)?),
                servers: servers.split(',').take(SERVERS_MAX).map(address).collect::<Option<_>>()?,
            })
        };
        parse().ok_or_else(|| {
            IdentityError::new(
                "token: is incomplete; copy all of it, from `mooseng1.` to the last port number",
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_round_trips_and_a_damaged_one_is_refused() {
        let servers = ["10.0.0.1:9421", "[::1]:7"].map(Address::new).to_vec();
        let token = Token { authority: Fingerprint([0x9c; 32]), secret: TokenSecret([0x0f; 16]), servers };
        let text = token.to_string();
        assert_eq!(text, format!("mooseng1.{}.{}@10.0.0.1:9421,[::1]:7", "9c".repeat(32), "0f".repeat(16)));
        assert_eq!(text.parse(), Ok(token.clone()));
        assert!(!format!("{token:?}").contains("15, 15"));
        let before_port = text.find(":9421").unwrap();
        assert!((0..=before_port + 1).all(|end| text[..end].parse::<Token>().is_err()));
        for (from, to) in [("9c.", "9."), ("0f@", "0é@"), ("0f@", "+f@"), (",", ",,"), (":7", ":70000")] {
            assert!(text.replace(from, to).parse::<Token>().is_err(), "{to}");
        }
    }
}
