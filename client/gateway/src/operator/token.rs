//! A region's token: `mooseng-region1.<SHA-256 of the CA>.<secret>@HOST:PORT,…`.

use mooseng_core::env::Address;
use mooseng_core::identity::Fingerprint;
use mooseng_net::hosts::{from_hex, to_hex};
use std::fmt;
use std::str::FromStr;

const PREFIX: &str = "mooseng-region1.";

pub(super) struct Token {
    /// The holder sends the secret only to a gateway that this CA has certified.
    pub(super) authority: Fingerprint,
    pub(super) secret: [u8; 32],
    pub(super) gateways: Vec<Address>,
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let gateways = Vec::from_iter(self.gateways.iter().map(Address::as_str)).join(",");
        write!(f, "{PREFIX}{}.{}@{gateways}", to_hex(&self.authority.0), to_hex(&self.secret))
    }
}

/// The error does not quote the text, which may contain a secret.
impl FromStr for Token {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse(text).ok_or_else(|| {
            format!("token: is incomplete; copy all of it, from `{PREFIX}` to the last port number")
        })
    }
}

fn parse(text: &str) -> Option<Token> {
    let (head, gateways) = text.trim().strip_prefix(PREFIX)?.split_once('@')?;
    let (authority, secret) = head.split_once('.')?;
    let address = |text: &str| {
        let (host, port) = text.rsplit_once(':')?;
        (!host.is_empty() && port.parse::<u16>().is_ok()).then(|| Address::new(text))
    };
    Some(Token {
        authority: Fingerprint(from_hex(authority)?),
        secret: from_hex(secret)?,
        gateways: gateways.split(',').map(address).collect::<Option<_>>()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_token_is_read() {
        let text =
            Token { authority: Fingerprint([1; 32]), secret: [2; 32], gateways: vec![Address::new("a:7")] }
                .to_string();
        assert_eq!(parse(&text).unwrap().to_string(), text);
        assert!((0..text.len()).all(|length| parse(&text[..length]).is_none()));
    }
}
