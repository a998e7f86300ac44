//! Parsers for setting values.

use mooseng_core::env::Address;
use mooseng_core::id::{ClusterId, ServerId};
use mooseng_machine::{LogFormat, LogLevel};
use std::path::PathBuf;
use std::time::Duration;

/// A type that can be parsed from a setting's text.
pub trait FromText: Sized {
    /// Describes the valid format, for error messages.
    const FORM: &'static str;

    /// The error completes a sentence about the text, such as "has no port".
    fn from_text(text: &str) -> Result<Self, String>;
}

impl FromText for LogLevel {
    const FORM: &'static str = "error, warning, info or debug";

    fn from_text(text: &str) -> Result<Self, String> {
        text.parse()
    }
}

impl FromText for LogFormat {
    const FORM: &'static str = "text or json";

    fn from_text(text: &str) -> Result<Self, String> {
        match text {
            "text" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            _ => Err("is not a log format".to_owned()),
        }
    }
}

impl FromText for String {
    const FORM: &'static str = "a non-empty string";

    fn from_text(text: &str) -> Result<Self, String> {
        if text.is_empty() { Err("is empty".to_owned()) } else { Ok(text.to_owned()) }
    }
}

impl FromText for PathBuf {
    const FORM: &'static str = "the path of a directory";

    fn from_text(text: &str) -> Result<Self, String> {
        String::from_text(text).map(PathBuf::from)
    }
}

impl FromText for u64 {
    const FORM: &'static str = "a whole number, like 3";

    fn from_text(text: &str) -> Result<Self, String> {
        text.parse().map_err(|_| "is not a whole number".to_owned())
    }
}

/// A whole number, with or without a percent sign.
pub struct Percent(pub u64);

impl FromText for Percent {
    const FORM: &'static str = "a share such as 25%";

    fn from_text(text: &str) -> Result<Self, String> {
        let number = text.strip_suffix('%').unwrap_or(text).parse();
        number.map(Self).map_err(|_| "is not a whole number".to_owned())
    }
}

impl FromText for bool {
    const FORM: &'static str = "true or false";

    fn from_text(text: &str) -> Result<Self, String> {
        text.parse().map_err(|_| "is neither true nor false".to_owned())
    }
}

impl FromText for ClusterId {
    const FORM: &'static str = "a cluster ID of 1 or more";

    fn from_text(text: &str) -> Result<Self, String> {
        id(text).map(ClusterId)
    }
}

impl FromText for ServerId {
    const FORM: &'static str = "a server ID of 1 or more";

    fn from_text(text: &str) -> Result<Self, String> {
        id(text).map(ServerId)
    }
}

fn id(text: &str) -> Result<u64, String> {
    Some(u64::from_text(text)?).filter(|id| *id != 0).ok_or("is not a valid ID".to_owned())
}

impl FromText for Address {
    const FORM: &'static str = "HOST:PORT, like 10.0.0.1:9421";

    fn from_text(text: &str) -> Result<Self, String> {
        let Some((host, port)) = text.rsplit_once(':') else {
            return Err("has no port".to_owned());
        };
        if host.is_empty() {
            return Err("has no host".to_owned());
        }
        match port.parse::<u16>() {
            Ok(0) => Err("has port 0".to_owned()),
            Ok(_) => Ok(Address::new(text)),
            Err(_) => Err("has an invalid port".to_owned()),
        }
    }
}

impl FromText for Duration {
    const FORM: &'static str = "a duration in ms, s, m, h or d, like 250ms, 10s or 5m";

    fn from_text(text: &str) -> Result<Self, String> {
        let (number, unit) = split_number(text)?;
        let millis = match unit.trim() {
            "ms" => 1,
            "s" => 1_000,
            "m" => 60_000,
            "h" => 3_600_000,
            "d" => 86_400_000,
            "" => return Err("has no unit".to_owned()),
            _ if unit.starts_with('.') => return Err("does not begin with a whole number".to_owned()),
            other => return Err(format!("has the unknown unit `{other}`")),
        };
        let millis = number.checked_mul(millis).ok_or("is too long")?;
        Ok(Duration::from_millis(millis))
    }
}

/// A number of bytes. As for `truncate`, `G` means `GiB`. The result is rounded down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ByteSize(pub u64);

impl FromText for ByteSize {
    const FORM: &'static str = "a size, like 4096, 64KiB, 1.5GiB or 10G";

    fn from_text(text: &str) -> Result<Self, String> {
        let (whole, rest) = split_number(text)?;
        let (fraction, unit) = rest.strip_prefix('.').map_or(("", rest), split_digits);
        let unit_bytes = unit_bytes(unit.trim())?;
        if rest.starts_with('.') && fraction.is_empty() {
            return Err("has no digit after the point".to_owned());
        }
        if unit_bytes == 1 && !fraction.is_empty() {
            return Err("has a fraction of a byte".to_owned());
        }
        // From the last digit to the first, so that the sum stays below 10 units.
        let part =
            fraction.bytes().rfold(0, |part, digit| (u64::from(digit - b'0') * unit_bytes + part) / 10);
        whole.checked_mul(unit_bytes).map(|bytes| ByteSize(bytes + part)).ok_or("is too large".to_owned())
    }
}

/// Refuses `GB` and the like: some programs mean powers of 1,000 by them, and others powers of 1,024.
fn unit_bytes(unit: &str) -> Result<u64, String> {
    if matches!(unit, "" | "B") {
        return Ok(1);
    }
    let prefix = unit.strip_suffix("iB").unwrap_or(unit);
    let index = ["K", "M", "G", "T", "P", "E"].iter().position(|known| known.eq_ignore_ascii_case(prefix));
    index.map(|index| 1024 << (10 * index)).ok_or_else(|| format!("has the unknown unit `{unit}`"))
}

/// Splits a text after the whole number that it begins with.
fn split_number(text: &str) -> Result<(u64, &str), String> {
    let (number, rest) = split_digits(text);
    if number.is_empty() {
        return Err("does not begin with a number".to_owned());
    }
    Ok((number.parse().map_err(|_| "is too large".to_owned())?, rest))
}

fn split_digits(text: &str) -> (&str, &str) {
    text.split_at(text.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(text.len()))
}

/// A non-empty, comma-separated list. Order is preserved.
impl<T: FromText> FromText for Vec<T> {
    const FORM: &'static str = T::FORM;

    fn from_text(text: &str) -> Result<Self, String> {
        let items = text.split(',').map(|item| T::from_text(item.trim()));
        items.collect::<Result<_, _>>().map_err(|why| format!("contains an item that {why}"))
    }
}

/// Parses an argument, with the remedy in the error.
pub fn parse_value<T: FromText>(text: &str) -> Result<T, String> {
    T::from_text(text).map_err(|why| format!("it {why}; use {}", T::FORM))
}

/// A token of any kind. The command line reads it from the place that its argument names.
#[derive(Clone)]
pub struct TokenText(pub String);

impl From<&str> for TokenText {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}
