//! Metrics in the Prometheus text format.

use std::fmt::Write;

#[derive(Default)]
pub struct Metrics {
    text: String,
}

impl Metrics {
    /// Adds a gauge without labels. `value` is empty if it is currently unknown.
    pub fn gauge(&mut self, name: &str, value: impl IntoIterator<Item = u64>) {
        self.add(name, "gauge", value.into_iter().map(|value| (String::new(), value)));
    }

    /// Adds a metric of type `kind`, with one sample per (labels, value) pair.
    pub fn add(&mut self, name: &str, kind: &str, values: impl IntoIterator<Item = (String, u64)>) {
        let _ = writeln!(self.text, "# TYPE {name} {kind}");
        for (labels, value) in values {
            let _ = writeln!(self.text, "{name}{labels} {value}");
        }
    }

    pub fn into_text(self) -> String {
        self.text
    }
}
