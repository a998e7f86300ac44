//! The definitions of named classes, and what follows from them for a slice. They know nothing about actual disks.

use super::format::full_slice_bytes;
use super::stage::shown;
use super::{ClassId, FileClass, SliceFormat, SliceTarget, Stage, StorageClass};
use crate::key::KeyName;
use crate::label::Label;
use crate::{fields, limit};
use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

pub const STAGES_MAX: usize = 4;
/// Shorter slices do not move to a bucket.
pub const OBJECT_BYTES_MIN: u32 = 256 << 10;
const NAME_BYTES_MAX: usize = 32;
/// The redundancy of a slice in a bucket.
const ONE_OBJECT: StorageClass = StorageClass { data: 1, parity: 0, strict: true };

/// The event from which the age of a slice counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum Since {
    #[default]
    Write,
    Read,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClassDefinition {
    pub name: String,
    pub stages: Vec<Stage>,
    pub since: Since,
    /// The name of its key. Without one, the key `default` applies if it exists.
    pub key: Option<KeyName>,
}

/// All named classes of a region.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Classes(pub BTreeMap<ClassId, ClassDefinition>);

fields!(enum Since { 1 => Write, 2 => Read, });
fields!(struct ClassDefinition { name, stages, since, key });
fields!(struct Classes { 0 });

fn check_name(name: &str) -> Result<(), String> {
    let is_name = name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_lowercase())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_'));
    if is_name {
        return Ok(());
    }
    Err(format!(
        "`{}` is not valid; begin with a letter, and use at most {NAME_BYTES_MAX} of a-z, 0-9, `-` and `_`",
        shown(name)
    ))
}

impl ClassDefinition {
    /// Parses and validates a definition. The error is one line for the operator.
    pub fn parse(
        name: &str,
        stages: &[impl AsRef<str>],
        since: Since,
        key: Option<&str>,
    ) -> Result<Self, String> {
        let stages = (1..).zip(stages).map(|(number, text)| {
            text.as_ref().parse::<Stage>().map_err(|error| format!("stage {number}: {error}"))
        });
        let stages = stages.collect::<Result<_, _>>()?;
        let key = key.map(str::parse::<KeyName>).transpose().map_err(|error| format!("key: {error}"))?;
        let definition = Self { name: name.to_owned(), stages, since, key };
        definition.check().map(|()| definition)
    }

    /// Validates all that does not depend on the cluster. The error is one line for the operator.
    pub fn check(&self) -> Result<(), String> {
        check_name(&self.name).map_err(|error| format!("name: {error}"))?;
        if !(1..=STAGES_MAX).contains(&self.stages.len()) {
            return Err(format!("stages: name 1 to {STAGES_MAX} of them"));
        }
        for (index, stage) in self.stages.iter().enumerate() {
            let before = self.stages[..index].last();
            let may_be_bucket = index > 0 && index + 1 == self.stages.len() && stage.pool.is_some();
            let problem = if before.is_none() && !stage.after.is_zero() {
                "new data go to the first stage at once; remove `after`"
            } else if before.is_some_and(|before| before.after >= stage.after) {
                "it must begin later than the stage before; give it a longer `after`, such as after=30d"
            } else if stage.is_bucket() && !may_be_bucket {
                "add copies=N or ec=K+M; only the last of several stages can be on a bucket, which needs neither"
            } else {
                continue;
            };
            return Err(format!("stage {}: {problem}", index + 1));
        }
        Ok(())
    }

    /// The stage of a slice with this age and plain length.
    pub fn stage_for(&self, age: Duration, length: u32) -> u8 {
        let admits = |stage: &Stage| !stage.is_bucket() || length >= limit!(OBJECT_BYTES_MIN, 1 << 10);
        self.stages.iter().rposition(|stage| stage.after <= age && admits(stage)).unwrap_or(0) as u8
    }
}

impl Classes {
    pub fn definition(&self, class: FileClass) -> Option<&ClassDefinition> {
        match class {
            FileClass::Named(id) => self.0.get(&id),
            FileClass::Plain(_) => None,
        }
    }

    /// Finds a class by its name, or parses a redundancy. The error is one line for the operator.
    pub fn parse(&self, text: &str) -> Result<FileClass, String> {
        if text.contains('=') {
            return text.parse::<StorageClass>().map(FileClass::Plain).map_err(|error| error.to_string());
        }
        let found = self.0.iter().find(|(_, definition)| definition.name == text);
        found.map(|(id, _)| FileClass::Named(*id)).ok_or_else(|| {
            let remedy = "write copies=N, ec=K+M or a name from `mooseng class ls`";
            format!("`{}` is not a storage class: {remedy}", shown(text))
        })
    }

    /// A class as [`Self::name_of`] shows it. A name need not be defined yet.
    pub fn canonical(text: &str) -> Result<String, String> {
        if text.contains('=') {
            return Ok(text.parse::<StorageClass>().map_err(|error| error.to_string())?.to_string());
        }
        check_name(text).map(|()| text.to_owned())
    }

    /// Refuses a change of class that would take data out of the reach of their own key.
    pub fn check_keeps_key(&self, old: FileClass, new: FileClass) -> Result<(), String> {
        let key_of = |class| self.definition(class).and_then(|definition| definition.key.as_ref());
        match key_of(old) {
            Some(key) if Some(key) != key_of(new) => Err(format!(
                "has the key `{key}`, which the class {} lacks; name a class with that key, or add --change-key",
                self.name_of(new)
            )),
            _ => Ok(()),
        }
    }

    pub fn name_of(&self, class: FileClass) -> String {
        self.definition(class).map_or_else(|| class.to_string(), |definition| definition.name.clone())
    }

    /// The pool in which the parts of such a slice belong. `None` if any disk will do, or if a rewrite must move them.
    pub fn pool_of(&self, format: SliceFormat) -> Option<Label> {
        let stage = self.definition(format.class)?.stages.get(usize::from(format.stage))?;
        if stage.is_bucket() == format.in_bucket { stage.pool } else { None }
    }

    /// How to store a slice. A plain class has only stage 0. `None` if the class or the stage is unknown.
    pub fn target(&self, class: FileClass, stage: u8, has_default_key: bool) -> Option<SliceTarget> {
        if let FileClass::Plain(redundancy) = class {
            let target = SliceTarget { is_sealed: has_default_key, ..SliceTarget::from(redundancy) };
            return (stage == 0).then_some(target);
        }
        let definition = self.definition(class)?;
        let Stage { redundancy, pool, codec, .. } = *definition.stages.get(usize::from(stage))?;
        let widest =
            definition.stages.iter().filter_map(|stage| stage.redundancy).map(StorageClass::data).max();
        let in_bucket = redundancy.is_none();
        let redundancy = redundancy.unwrap_or(ONE_OBJECT);
        Some(SliceTarget {
            format: SliceFormat { class, stage, redundancy, codec, in_bucket, key: None },
            pool,
            is_sealed: has_default_key || definition.key.is_some(),
            slice_bytes: full_slice_bytes(widest.unwrap_or(1)),
        })
    }
}

impl FromStr for Since {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "write" => Ok(Self::Write),
            "read" => Ok(Self::Read),
            _ => Err(format!("since: `{}` is not possible; use write or read", shown(text))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::Field;

    const MEDIA: [&str; 3] = ["copies=2 on=ssd", "after=2d ec=8+3 on=hdd zstd", "after=90d on=cloud"];

    fn media() -> ClassDefinition {
        ClassDefinition::parse("media", &MEDIA, Since::Read, Some("acme")).unwrap()
    }

    #[test]
    fn a_definition_round_trips() {
        assert_eq!(Vec::from_iter(media().stages.iter().map(Stage::to_string)), MEDIA);
        assert_eq!(ClassDefinition::from_bytes(&media().to_bytes()), Ok(media()));
    }

    #[test]
    fn an_error_names_the_stage_and_the_remedy() {
        let cases: [(&[&str], &str); 9] = [
            (&[], "stages: name 1 to 4"),
            (&["after=1d copies=2"], "stage 1: new data go"),
            (&["on=cloud"], "stage 1: add copies=N"),
            (&["copies=2 gzip"], "stage 1: `gzip` has no meaning"),
            (&["copies=2 after=2d ec=4+2"], "stage 1: a stage has one redundancy"),
            (&["copies=2", "ec=4+2"], "stage 2: it must begin later"),
            (&["copies=2", "after=2 ec=4+2"], "stage 2: after: write a number"),
            (&["copies=2", "after=2d zstd"], "stage 2: add copies=N"),
            (&["copies=2", "after=2d on=cloud", "after=3d copies=2"], "stage 2: add copies=N"),
        ];
        for (stages, expected) in cases {
            let error = ClassDefinition::parse("media", stages, Since::Write, None).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
        assert!(ClassDefinition::parse("copies=2", &MEDIA, Since::Write, None).is_err());
    }

    #[test]
    fn age_and_length_decide_the_stage() {
        let stage = |days: u64, length| media().stage_for(Duration::from_secs(days * 86_400), length);
        assert_eq!([1, 2, 89, 90].map(|days| stage(days, OBJECT_BYTES_MIN)), [0, 1, 1, 2]);
        assert_eq!(stage(90, OBJECT_BYTES_MIN - 1), 1);
    }

    #[test]
    fn the_widest_stage_decides_the_size_of_new_slices() {
        let classes = Classes([(ClassId::new(1).unwrap(), media())].into());
        let mebibytes =
            |name| classes.target(classes.parse(name).unwrap(), 0, false).unwrap().slice_bytes >> 20;
        assert_eq!(["media", "copies=3", "ec=3+1", "ec=20+4"].map(mebibytes), [16, 4, 6, 16]);
    }
}
