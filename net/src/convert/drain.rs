//! The drain mode of a chunk server.

use super::Malformed;
use crate::proto::drain::DrainMode;
use mooseng_core::setting::Drain;

pub fn drain(field: &'static str, raw: i32) -> Result<Drain, Malformed> {
    match DrainMode::try_from(raw) {
        Ok(DrainMode::Off) => Ok(Drain::Off),
        Ok(DrainMode::KeepSpread) => Ok(Drain::KeepSpread),
        Ok(DrainMode::IgnoreRacks) => Ok(Drain::IgnoreRacks),
        Err(_) => Err(Malformed::new(field, format!("{raw} is not a drain mode"))),
    }
}

impl From<Drain> for DrainMode {
    fn from(drain: Drain) -> Self {
        match drain {
            Drain::Off => Self::Off,
            Drain::KeepSpread => Self::KeepSpread,
            Drain::IgnoreRacks => Self::IgnoreRacks,
        }
    }
}
