//! Parsers for setting values.

use mooseng_core::env::Address;
use mooseng_core::id::{ClusterId, ServerId};
use std::path::PathBuf;
use std::time::Duration;

/// A type that can be parsed from a setting's text.
pub trait FromText: Sized {
    /// Describes the valid format, for error messages.
    const FORM: &'static str;

    /// The error completes a sentence about the text, such as "has no port".
    fn from_text(text: &str) -> Result<Self, String>;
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
        let (number, unit) = split_unit(text)?;
        let millis = match unit {
            "ms" => 1,
            "s" => 1_000,
            "m" => 60_000,
            "h" => 3_600_000,
            "d" => 86_400_000,
            "" => return Err("has no unit".to_owned()),
            other => return Err(format!("has the unknown unit `{other}`")),
        };
        let millis = number.checked_mul(millis).ok_or("is too long")?;
        Ok(Duration::from_millis(millis))
    }
}

/// A number of bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ByteSize(pub u64);

impl FromText for ByteSize {
    const FORM: &'static str = "a size, like 4096, 64KiB, 64MiB or 1GiB";

    fn from_text(text: &str) -> Result<Self, String> {
        let (number, unit) = split_unit(text)?;
        let shift = match unit {
            "" | "B" => 0,
            "KiB" => 10,
            "MiB" => 20,
            "GiB" => 30,
            "TiB" => 40,
            other => return Err(format!("has the unknown unit `{other}`")),
        };
        number.checked_mul(1 << shift).map(ByteSize).ok_or("is too large".to_owned())
    }
}

fn split_unit(text: &str) -> Result<(u64, &str), String> {
    let digits = text.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    if number.is_empty() || unit.starts_with('.') {
        return Err("does not begin with a whole number".to_owned());
    }
    Ok((number.parse().map_err(|_| "is too large".to_owned())?, unit.trim()))
}

/// A non-empty, comma-separated list. Order is preserved.
impl<T: FromText> FromText for Vec<T> {
    const FORM: &'static str = T::FORM;

    fn from_text(text: &str) -> Result<Self, String> {
        let items = text.split(',').map(|item| T::from_text(item.trim()));
        items.collect::<Result<_, _>>().map_err(|why| format!("contains an item that {why}"))
    }
}
