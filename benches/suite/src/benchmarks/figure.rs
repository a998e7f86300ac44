//! One number that a round has measured.

use crate::{Better, Error, Result};
use std::time::Duration;

pub(crate) struct Figure {
    /// Empty for the benchmark's main figure.
    pub(crate) name: String,
    pub(crate) unit: &'static str,
    pub(crate) better: Better,
    pub(crate) value: f64,
}

impl Figure {
    pub(crate) fn higher(unit: &'static str, value: f64) -> Self {
        Self { name: String::new(), unit, better: Better::Higher, value }
    }

    pub(super) fn lower(unit: &'static str, value: f64) -> Self {
        Self { better: Better::Lower, ..Self::higher(unit, value) }
    }

    pub(super) fn rate(unit: &'static str, count: u64, time: Duration) -> Self {
        Self::higher(unit, count as f64 / time.as_secs_f64())
    }

    pub(super) fn latency(time: Duration) -> Self {
        Self::lower("ms", time.as_secs_f64() * 1e3)
    }

    pub(super) fn named(self, name: &str) -> Self {
        Self { name: name.to_owned(), ..self }
    }
}

/// The number at a pointer into a program's JSON.
pub(super) fn number_at(json: &str, pointer: &str) -> Result<f64> {
    let document: serde_json::Value = serde_json::from_str(json).unwrap_or_default();
    let number = document.pointer(pointer).and_then(serde_json::Value::as_f64);
    number.ok_or_else(|| Error::Failed(format!("the program's output has no number at {pointer}")))
}
