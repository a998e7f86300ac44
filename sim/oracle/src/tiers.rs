//! The oracles of stages and keys. They read only the states of the groups, so they hold beside any workload. That
//! workload's own oracles check the bytes.

use crate::Promise;
use crate::queues::Property;
use mooseng_core::class::{ClassDefinition, Stage};
use mooseng_core::extent::SliceInfo;
use mooseng_core::key::KeyVersion;
use mooseng_meta_state::State;
use std::time::Duration;

/// Each slice reaches the stage of its age and no later one, with its redundancy, codec, pool and key. Then it rests.
pub const STAGES: Property = Property("stages", Promise(17));
/// Each slice in a bucket has its object, and no other object stays there.
pub const BUCKET: Property = Property("bucket", Promise(8));
/// No disk holds contents of a file, or a clear key.
pub const SEALED: Property = Property("sealed", Promise(18));
/// Each slice has its key, unless the operator has erased it. A version without slices can be destroyed.
pub const KEYS: Property = Property("keys", Promise(18));

/// A stage that begins later than this is never due in a run.
const AGE_MAX: Duration = Duration::from_secs(3_600);

/// Checks that the keys of a group's slices exist in the root group. That includes the slices of backups.
pub fn check_keys(root: &State, state: &State, erased: Option<KeyVersion>) -> Result<(), String> {
    let keys = root.class_keys();
    for (slice, live) in state.data.live().iter() {
        if let Some(version) = live.format().key
            && Some(version) != erased
            && keys.record(version).is_none()
        {
            return Err(format!("{slice:?} needs the key version {version}, which does not exist"));
        }
    }
    Ok(())
}

/// Describes each slice of a group that the workers must still change. `is_aged` says that all clocks were right.
pub fn unfinished(root: &State, state: &State, is_aged: bool) -> Vec<String> {
    let classes = root.classes.all();
    let check = |info: &SliceInfo| {
        let definition = classes.definition(info.format.class);
        let key = root.keys.current_key(definition.and_then(|definition| definition.key.as_ref()));
        if info.format.key != key {
            return Err(format!("lacks the key version {key:?}"));
        }
        // The age decides where the slices of a redefined stage go, so they wait for clocks that agree.
        if let Some(definition) = definition
            && !is_aged
            && definition.stages.len() > 1
            && check_stage(definition, info, false).is_err()
        {
            return Ok(());
        }
        definition
            .map_or(Ok(()), |definition| check_pool(root, info, check_stage(definition, info, is_aged)?))
    };
    let mut found = Vec::new();
    for info in state.data.slices_from(None).filter(|info| !state.data.is_held(info.slice)) {
        found.extend(check(&info).err().map(|what| format!("{info:?} in {:?} {what}", info.format)));
    }
    for (file, extent) in state.extents() {
        if let (Some(attr), Some(live)) = (state.attr(file), state.data.resolve_record(extent.slice))
            && attr.class.plain().is_none()
            && attr.links > 0
            && !live.is_remote()
            && live.format().class != attr.class
        {
            found.push(format!("{extent:?} of {file:?} is not stored in {}", attr.class));
        }
    }
    found
}

/// Returns the slice's stage.
fn check_stage(definition: &ClassDefinition, info: &SliceInfo, is_aged: bool) -> Result<Stage, String> {
    let format = info.format;
    let due = definition.stage_for(AGE_MAX, info.plain_length);
    if is_aged && format.stage != due {
        return Err(format!("belongs in stage {due}"));
    }
    let stage = *definition.stages.get(usize::from(format.stage)).ok_or("is in a stage that is gone")?;
    let has_redundancy = stage.redundancy.is_none_or(|class| class.is_met_by(info.class, info.length));
    if has_redundancy && format.codec == stage.codec && format.in_bucket == stage.is_bucket() {
        Ok(stage)
    } else {
        Err(format!("is not stored as `{stage}`"))
    }
}

fn check_pool(root: &State, info: &SliceInfo, stage: Stage) -> Result<(), String> {
    for server in info.parts.iter().flatten() {
        if root.disks.get(*server).is_some_and(|disk| !disk.kind.is_in(disk.labels, stage.pool)) {
            return Err(format!("has a part on {server}, outside the pool of `{stage}`"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::blocks::Codec;
    use mooseng_core::class::Since;
    use mooseng_core::id::SliceId;

    #[test]
    fn a_slice_in_another_stage_or_format_is_found() {
        let stages = ["copies=2", "after=1s copies=3 lz4", "after=9d copies=3 lz4"];
        let definition = ClassDefinition::parse("a", &stages, Since::Write, None).unwrap();
        let passes = |stage, class: &str, codec| {
            let mut info =
                SliceInfo::stored(SliceId::from_raw(1).unwrap(), class.parse().unwrap(), 9, Vec::new());
            info.format.stage = stage;
            info.format.codec = codec;
            [true, false].map(|is_aged| check_stage(&definition, &info, is_aged).is_ok())
        };
        assert_eq!(passes(1, "copies=3", Codec::Lz4), [true, true]);
        assert_eq!(passes(0, "copies=2", Codec::None), [false, true]);
        assert_eq!(passes(2, "copies=3", Codec::Lz4), [false, true]);
        assert_eq!(passes(1, "copies=2", Codec::Lz4), [false, false]);
        assert_eq!(passes(1, "copies=3", Codec::Zstd), [false, false]);
    }
}
