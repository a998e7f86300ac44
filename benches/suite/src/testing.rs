//! Example results for tests.

use crate::{Better, Machine, Measurement, Profile, Round, Run, RunInfo, RunState};

/// A run in which `old` creates about 1,000 files a second, and `new` about `rate`.
pub(crate) fn run(id: i64, rate: f64) -> Run {
    let info = RunInfo {
        id,
        started_ms: 1_800_000_000_000 + id,
        machine: Machine { name: "lab".to_owned(), processor: "Xeon".to_owned(), cores: 2, memory_gib: 8 },
        commit: "1a2b3c4".to_owned(),
        profile: Profile::Quick,
        targets: vec!["old".to_owned(), "new".to_owned()],
        state: RunState::Complete,
        progress: None,
        notes: vec!["fio is left out.".to_owned()],
    };
    Run { info, measurements: vec![creates(0, 1_000.0), creates(1, rate)] }
}

fn creates(target: u32, rate: f64) -> Measurement {
    let round = |number| Round {
        value: rate * (1.0 + f64::from(number) / 2_250.0),
        seconds: 1.0,
        cpu_seconds: 0.5,
        memory_bytes: 5 << 30,
    };
    Measurement {
        name: "create".to_owned(),
        unit: "ops/s".to_owned(),
        better: Better::Higher,
        target,
        stable: target == 0,
        rounds: (0..10).map(round).collect(),
    }
}
