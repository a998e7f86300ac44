//! One stage of a named class, such as `after=2d ec=8+3 on=hdd zstd`.

use super::StorageClass;
use crate::blocks::Codec;
use crate::codec::{Field, Reader, Sink};
use crate::label::Label;
use crate::schedule::{parse_seconds, show_seconds};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Stage {
    /// The age at which a slice moves here, in whole seconds.
    pub after: Duration,
    /// `None` if the pool is a bucket, which supplies the redundancy.
    pub redundancy: Option<StorageClass>,
    /// `None` stands for all disks.
    pub pool: Option<Label>,
    pub codec: Codec,
}

impl Stage {
    pub fn is_bucket(&self) -> bool {
        self.redundancy.is_none()
    }

    fn after_seconds(&self) -> u32 {
        u32::try_from(self.after.as_secs()).unwrap_or(u32::MAX)
    }
}

/// Shortens a text from an operator, so that it fits in one line.
pub(super) fn shown(text: &str) -> String {
    text.chars().take(64).flat_map(char::escape_debug).collect()
}

impl FromStr for Stage {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut stage = Self::default();
        let mut seen = Vec::new();
        for word in text.split_whitespace() {
            let field = match word.split_once('=') {
                Some(("after", age)) => {
                    let seconds = parse_seconds(age)
                        .ok_or("after: write a number with the unit s, m, h or d, such as after=2d")?;
                    stage.after = Duration::from_secs(seconds.into());
                    "age"
                }
                Some(("on", label)) => {
                    stage.pool = Some(label.parse::<Label>().map_err(|error| format!("on: {error}"))?);
                    "pool"
                }
                Some(("copies" | "ec", _)) => {
                    stage.redundancy = Some(word.parse::<StorageClass>().map_err(|error| error.to_string())?);
                    "redundancy"
                }
                _ => {
                    let words = "after=AGE, copies=N, ec=K+M, on=LABEL, lz4 or zstd";
                    let unknown = |_| format!("`{}` has no meaning in a stage; use {words}", shown(word));
                    stage.codec = word.parse::<Codec>().map_err(unknown)?;
                    "codec"
                }
            };
            if seen.contains(&field) {
                return Err(format!("a stage has one {field}; put each stage in quotes of its own"));
            }
            seen.push(field);
        }
        Ok(stage)
    }
}

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = [
            (!self.after.is_zero()).then(|| format!("after={}", show_seconds(self.after_seconds()))),
            self.redundancy.map(|redundancy| redundancy.to_string()),
            self.pool.map(|pool| format!("on={pool}")),
            (self.codec != Codec::None).then(|| self.codec.to_string()),
        ];
        f.pad(&Vec::from_iter(words.into_iter().flatten()).join(" "))
    }
}

impl Field for Stage {
    fn write<S: Sink>(&self, sink: &mut S) {
        sink.u32(self.after_seconds());
        self.redundancy.write(sink);
        self.pool.write(sink);
        sink.u8(self.codec.to_raw());
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        Ok(Self {
            after: Duration::from_secs(reader.u32("age of a stage")?.into()),
            redundancy: Field::read(reader)?,
            pool: Field::read(reader)?,
            codec: Codec::from_raw(reader.u8("codec")?.into()).ok_or("codec")?,
        })
    }
}
