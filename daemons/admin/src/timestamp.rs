//! A point in time in a reply or a parameter.

use mooseng_core::calendar::{parse_utc, utc};
use mooseng_core::time::WallTime;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

// It holds milliseconds since 1970.
/// A point in time: RFC 3339, in UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(into = "String", try_from = "String")]
#[schema(value_type = String, format = DateTime)]
pub struct Timestamp(pub i64);

impl Timestamp {
    pub fn from_nanos(nanos: i64) -> Self {
        Self(nanos / 1_000_000)
    }

    pub fn seconds(self) -> i64 {
        self.0 / 1_000
    }
}

impl From<Timestamp> for String {
    fn from(time: Timestamp) -> Self {
        utc(WallTime(time.0.saturating_mul(1_000_000)))
    }
}

impl TryFrom<String> for Timestamp {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let time = parse_utc(&text).or_else(|| parse_utc(&text.replace('Z', ".000Z")));
        Ok(Self::from_nanos(time.ok_or("write a time such as 2027-03-01T14:05:30Z")?.0))
    }
}
