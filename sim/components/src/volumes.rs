//! The members of a volume, without Raft. `sim/regions` has the drivers and the model.

use crate::Component;
use mooseng_sim_machine::MachineConfig;
use mooseng_sim_oracle::Promise;
use mooseng_sim_regions::{home, ring};

pub(super) const ALL: &[Component] = &[
    Component {
        name: "volume-merges",
        promise: Promise(11),
        machine: |_| MachineConfig::calm(),
        play: |trial| ring::play_merges(&mut trial.rng, &|describe| trial.log.step(describe)),
    },
    Component {
        name: "volume-ring",
        promise: Promise(11),
        machine: |_| MachineConfig::calm(),
        play: |trial| ring::play_members(&mut trial.rng, &|describe| trial.log.step(describe)),
    },
    Component {
        name: "volume-home",
        promise: Promise(11),
        machine: |_| MachineConfig::calm(),
        play: |trial| home::play(&mut trial.rng, &|describe| trial.log.step(describe)),
    },
];
