//! The options that change the plans of a scenario.

use crate::table::{self, Groups, draw};
use clap::Args;
use mooseng_core::random;
use mooseng_sim_plan::{GROUPS_MAX, Plan};
use std::fmt;
use std::time::Duration;

#[derive(Args, Clone, Copy, Debug, Default)]
pub struct Variation {
    /// Run this many Raft groups. With `any`, each seed draws 2 to 6.
    #[arg(long, value_name = "N|any", value_parser = parse_groups)]
    pub groups: Option<GroupCount>,
    /// Keep moving slots between the groups.
    #[arg(long)]
    pub slot_moves: bool,
    /// For how many simulated seconds the clients of the scenario `moves` work.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=86_000))]
    pub seconds: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
pub enum GroupCount {
    Any,
    Exactly(u32),
}

fn parse_groups(text: &str) -> Result<GroupCount, String> {
    match text.parse() {
        Ok(count @ 1..=GROUPS_MAX) => Ok(GroupCount::Exactly(count)),
        _ if text == "any" => Ok(GroupCount::Any),
        _ => Err(format!("use a number from 1 to {GROUPS_MAX}, or `any`")),
    }
}

impl Variation {
    /// Generates the plan for a scenario and seed. An error does not depend on the seed.
    pub fn draw(self, scenario: &str, seed: u64) -> Result<Plan, String> {
        let plan = match self.seconds {
            None => draw(scenario, seed),
            Some(seconds) if scenario == "moves" => Plan::moves(seed, Duration::from_secs(seconds)),
            Some(_) => {
                return Err("seconds: only the scenario `moves` has a length: remove the option".to_owned());
            }
        };
        let groups = table::groups(scenario);
        if groups == Groups::Drawn && (self.groups.is_some() || self.slot_moves) {
            return Err(format!(
                "groups: the scenario `{scenario}` draws groups and slot moves: remove the option"
            ));
        }
        let has_groups = matches!(groups, Groups::Often | Groups::OftenWithMoves) && !self.slot_moves;
        let plan = match self.groups {
            None if has_groups => Ok(with_drawn_groups(plan, seed, groups)),
            None => Ok(plan),
            Some(GroupCount::Exactly(1)) if plan.topology.groups == 1 => Ok(plan),
            Some(_) if matches!(groups, Groups::One | Groups::Several) => Err(format!(
                "groups: the scenario `{scenario}` sets its own number of groups: remove the option"
            )),
            Some(GroupCount::Any) => Ok(plan.with_groups(None)),
            Some(GroupCount::Exactly(count)) => Ok(plan.with_groups(Some(count))),
        }?;
        match self.slot_moves {
            true if plan.topology.groups == 1 => {
                Err("slot-moves: plans of one group have none: add `--groups any`".to_owned())
            }
            true => Ok(plan.with_slot_moves()),
            false => Ok(plan),
        }
    }
}

/// Plans get few groups, because the cost of a seed grows with their number.
fn with_drawn_groups(plan: Plan, seed: u64, groups: Groups) -> Plan {
    // Scenarios choose their scenes by remainders of the seed, and each scene needs all cases.
    match random::once(seed, "plan: number of groups", 0, 0) % 16 {
        0..6 | 10.. => plan,
        6 if groups == Groups::OftenWithMoves => plan.with_groups(Some(3)).with_slot_moves(),
        _ => plan.with_groups(Some(2)),
    }
}

/// The options as a command line has them, each after a space.
impl fmt::Display for Variation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.slot_moves {
            write!(f, " --slot-moves")?;
        }
        if let Some(seconds) = self.seconds {
            write!(f, " --seconds {seconds}")?;
        }
        match self.groups {
            None => Ok(()),
            Some(GroupCount::Any) => write!(f, " --groups any"),
            Some(GroupCount::Exactly(count)) => write!(f, " --groups {count}"),
        }
    }
}
