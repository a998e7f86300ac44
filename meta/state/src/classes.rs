//! The root group's definitions of named storage classes. No rule of `apply` depends on them, and none is ever deleted.

use crate::subject::subject;
use crate::{Result, SliceTime, SmallTable, State, fields};
use mooseng_core::class::{CLASSES_MAX, ClassDefinition, ClassId, Classes};
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::label::Label;
use mooseng_core::namespace::Refusal;
use std::collections::BTreeSet;

subject! {
    /// The named storage classes.
    pub struct NamedClasses {
        tables {
            records: SmallTable<ClassDefinition> => pub(crate) records,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ClassCommand {
    /// Adds a class, or replaces the definition with this name.
    Define(ClassDefinition),
    /// Raises the times of slices that mounts have read. Any group applies this.
    Renew(Vec<(SliceId, SliceTime)>),
    /// Lets chunk servers serve the bucket that stages name by this label.
    AddBucket {
        label: Label,
        bucket: ServerId,
        servers: BTreeSet<ServerId>,
    },
    RemoveBucket {
        label: Label,
        servers: BTreeSet<ServerId>,
    },
}

fields!(enum ClassCommand {
    1 => Define(definition),
    2 => Renew(times),
    3 => AddBucket { label, bucket, servers },
    4 => RemoveBucket { label, servers },
});

impl NamedClasses {
    pub fn all(&self) -> Classes {
        Classes(self.records.iter().map(|(id, definition)| (*id, definition.clone())).collect())
    }

    pub fn records_hash(&self) -> u128 {
        self.records.sum()
    }
}

impl State {
    /// The number that a definition has or would get. The error is one line for the operator.
    pub fn admit_class(&self, new: &ClassDefinition) -> Result<ClassId, String> {
        new.check()?;
        let bucket_of =
            |definition: &ClassDefinition| definition.stages.last().filter(|stage| stage.is_bucket())?.pool;
        if self.keys.current_key(new.key.as_ref()).is_none() {
            if let Some(key) = &new.key {
                return Err(format!(
                    "key: there is no key `{key}`; run `mooseng security key create {key}` first"
                ));
            }
            if bucket_of(new).is_some() {
                return Err("key: a bucket takes only encrypted data; name a key with --key".into());
            }
        }
        let Some((id, old)) = self.classes.records.iter().find(|(_, old)| old.name == new.name) else {
            let next = self.classes.records.iter().next_back().map_or(1, |(last, _)| last.get() + 1);
            return ClassId::new(next)
                .ok_or_else(|| format!("name: all {CLASSES_MAX} classes are taken; redefine one of them"));
        };
        // A format does not say which bucket has the slice, so nothing would move.
        match bucket_of(old).zip(bucket_of(new)) {
            Some((old, new)) if old != new => Err(format!(
                "on: data cannot move from the bucket `{old}` straight to `{new}`; define the class without a bucket, \
                 and wait until `mooseng class ls` shows nothing due"
            )),
            _ => Ok(*id),
        }
    }

    pub(crate) fn apply_classes(&mut self, command: &ClassCommand) -> Result<()> {
        match command {
            ClassCommand::Define(definition) => {
                let id = self.admit_class(definition).map_err(|_| Refusal::Invalid)?;
                self.classes.records.insert(id, definition.clone());
                self.keys.note_key_change();
            }
            ClassCommand::AddBucket { label, bucket, servers } => {
                self.disks.add_bucket(*label, *bucket, servers)?
            }
            ClassCommand::RemoveBucket { label, servers } => self.disks.remove_bucket(*label, servers),
            ClassCommand::Renew(times) => {
                for &(slice, time) in times {
                    if !self.moves.is_frozen(&self.layout, slice.slot()) {
                        self.data.renew(slice, time);
                    }
                }
            }
        }
        Ok(())
    }
}
