//! What to mount: the first field of a line in /etc/fstab.

use super::super::redeem::{is_token_place, parse_token};
use crate::settings::FromText;
use mooseng_admin::path::NsPath;
use mooseng_core::env::Address;
use mooseng_net::hosts::Token;
use std::str::FromStr;

pub(super) const HELP: &str = "A directory of the cluster. `mooseng:/PATH` takes the metadata servers from the settings, \
                               by default those in /etc/mooseng/host.toml. `HOST[:PORT],…:/PATH` names them. `-`, @FILE and env:NAME \
    read a token from `mooseng export create`, save a credential and the servers, and mount its export";
/// Stands for the metadata servers of the settings.
const CONFIGURED: &str = "mooseng";
const DEFAULT_PORT: u16 = 9421;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct MountSource {
    /// As written. `mount -a` finds an existing mount by this text in the mount table.
    pub(super) text: String,
    /// `HOST:PORT,…`; `None` for the servers of the settings.
    pub(super) servers: Option<String>,
    pub(super) directory: NsPath,
    pub(super) token: Option<Token>,
}

impl MountSource {
    pub(super) fn token_and_text(&self) -> Option<(&Token, &str)> {
        Some((self.token.as_ref()?, &self.text))
    }
}

impl FromStr for MountSource {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if Token::is_meant(text) || is_token_place(text) {
            let token = parse_token(text).map_err(|error| error.to_string())?;
            let servers = Some(token.servers.iter().map(Address::as_str).collect::<Vec<_>>().join(","));
            let directory = NsPath::default();
            return Ok(Self { text: text.to_owned(), servers, directory, token: Some(token) });
        }
        let invalid = |why: &str| format!("`{text}` {why}; use mooseng:/PATH or HOST[:PORT],…:/PATH");
        let (hosts, path) = match text.find(":/") {
            Some(colon) => (&text[..colon], &text[colon + 1..]),
            // The mount table may omit the last slash, and a remount passes its source.
            None if text.ends_with(':') => (&text[..text.len() - 1], "/"),
            None if text == CONFIGURED || <Vec<Address>>::from_text(text).is_ok() => (text, "/"),
            None => return Err(invalid("has no `:/`")),
        };
        let directory = path.parse().map_err(|why| format!("`{text}`: {why}"))?;
        let servers =
            (hosts != CONFIGURED).then(|| hosts.split(',').map(with_port).collect::<Vec<_>>().join(","));
        servers.as_deref().map(<Vec<Address>>::from_text).transpose().map_err(|why| invalid(&why))?;
        Ok(Self { text: text.to_owned(), servers, directory, token: None })
    }
}

fn with_port(host: &str) -> String {
    // An IPv6 address has colons within its brackets.
    let has_port = host.contains(':') && !host.ends_with(']');
    if has_port { host.to_owned() } else { format!("{host}:{DEFAULT_PORT}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_names_servers_and_a_directory() {
        for (text, servers, directory) in [
            ("mooseng", None, "/"),
            ("mooseng:/", None, "/"),
            ("mooseng:", None, "/"),
            ("mooseng:/a b/c:/d/", None, "/a b/c:/d"),
            ("mooseng:9421:/a", Some("mooseng:9421"), "/a"),
            ("a:1,b:2", Some("a:1,b:2"), "/"),
            ("a,b:2,[::1],[::2]:3:/c", Some("a:9421,b:2,[::1]:9421,[::2]:3"), "/c"),
        ] {
            let source: MountSource = text.parse().unwrap();
            assert_eq!(source.servers.as_deref(), servers, "{text}");
            assert_eq!(source.directory.to_string(), directory, "{text}");
        }
        for text in ["", "a", "/dev/sda", ":/", "a,:/", "a:0:/", "mooseng:a", "mooseng:/a/.."] {
            assert!(text.parse::<MountSource>().is_err(), "{text}");
        }
    }
}
