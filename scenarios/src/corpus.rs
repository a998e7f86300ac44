//! The regression plans in `scenarios/corpus/`. Unlike seeds, plans stay the same when the code changes.
#![allow(clippy::disallowed_methods, reason = "the files belong to the runner, not to a simulation")]

use mooseng_core::random::{self, Rng};
use mooseng_sim_plan::Plan;
use std::time::Duration;

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/corpus");
/// Max time by which a variant shifts a fault.
const SHIFT_MAX: Duration = Duration::from_millis(16);

/// The sorted names of all plans, without `.toml`.
pub fn names() -> Vec<String> {
    let entries = std::fs::read_dir(FOLDER).expect("scenarios/corpus exists");
    let files = entries.map(|entry| entry.expect("a readable folder").file_name());
    let mut names: Vec<_> =
        files.filter_map(|file| Some(file.to_str()?.strip_suffix(".toml")?.to_owned())).collect();
    names.sort();
    names
}

pub fn load(name: &str) -> Plan {
    let path = format!("{FOLDER}/{name}.toml");
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"));
    Plan::from_text(&text).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Variant 0 is the plan itself. The others have a different seed and shifted faults, because a change of the code
/// shifts the critical timing.
pub fn variant(mut plan: Plan, number: u64) -> Plan {
    if number > 0 {
        let mut rng = random::stream(number, "a plan like it", 0, 0);
        plan.seed = rng.word();
        for fault in plan.faults.iter_mut().filter(|fault| fault.when.after.is_none()) {
            let shift = Duration::from_millis(rng.below(2 * SHIFT_MAX.as_millis() as u64 + 1));
            fault.when.wait = (fault.when.wait + shift).saturating_sub(SHIFT_MAX);
        }
    }
    plan
}
