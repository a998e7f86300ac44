//! `cargo sim costs`: compares what each operation costs with the committed table, `costs.txt`.

use mooseng_sim_cluster::costs::{Cost, measure};
use std::fmt;
use std::str::FromStr;

pub const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/costs.txt");
const GROWTH_PERCENT_MAX: u64 = 5;
const HEADER: &str = "\
# What one operation of a mount costs all nodes together. `cargo sim costs --update` writes this table.
# Frames, syncs, log entries and seeks must match it. Bytes and polls may exceed it by 5 %.
#
# frames    syncs  entries    seeks    bytes    polls  operation
";

pub struct CostTable(Vec<(String, Cost)>);

impl CostTable {
    pub fn measure(seed: u64) -> Result<Self, String> {
        measure(seed).map(Self)
    }

    /// One line for each cost that the committed table does not allow.
    pub fn differences(&self, committed: &Self) -> Vec<String> {
        let gone = committed.0.iter().filter(|(name, _)| self.find(name).is_none());
        let mut lines: Vec<String> = gone.map(|(name, _)| format!("{name}: not measured")).collect();
        for (name, cost) in &self.0 {
            match committed.find(name) {
                Some(expected) => {
                    lines.extend(differences(cost, expected).map(|line| format!("{name}: {line}")))
                }
                None => lines.push(format!("{name}: not in the table")),
            }
        }
        lines
    }

    fn find(&self, operation: &str) -> Option<&Cost> {
        self.0.iter().find(|(name, _)| name == operation).map(|(_, cost)| cost)
    }
}

fn differences(cost: &Cost, expected: &Cost) -> impl Iterator<Item = String> {
    let exact = |what, found: u64, expected: u64| {
        (found != expected).then(|| format!("{found} {what} instead of {expected}"))
    };
    let bounded = |what, found: u64, expected: u64| {
        if found.saturating_sub(expected) > expected.div_ceil(100 / GROWTH_PERCENT_MAX) {
            exact(what, found, expected)
        } else {
            None
        }
    };
    let lines = [
        exact("frames", cost.frames, expected.frames),
        exact("syncs", cost.syncs, expected.syncs),
        exact("log entries", cost.log_entries, expected.log_entries),
        exact("seeks", cost.seeks, expected.seeks),
        bounded("bytes", cost.bytes, expected.bytes),
        bounded("polls", cost.polls, expected.polls),
    ];
    lines.into_iter().flatten()
}

impl fmt::Display for CostTable {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(HEADER)?;
        for (name, Cost { frames, syncs, log_entries, seeks, bytes, polls }) in &self.0 {
            writeln!(
                formatter,
                "{frames:8} {syncs:8} {log_entries:8} {seeks:8} {bytes:8} {polls:8}  {name}"
            )?;
        }
        Ok(())
    }
}

impl FromStr for CostTable {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        let rows = lines.map(|line| {
            parse_row(line).ok_or_else(|| format!("costs.txt: `{line}` is malformed; use --update"))
        });
        rows.collect::<Result<_, _>>().map(Self)
    }
}

fn parse_row(line: &str) -> Option<(String, Cost)> {
    let mut words = line.split_whitespace();
    let mut next = || words.next()?.parse().ok();
    let cost = Cost {
        frames: next()?,
        syncs: next()?,
        log_entries: next()?,
        seeks: next()?,
        bytes: next()?,
        polls: next()?,
    };
    Some((Vec::from_iter(words).join(" "), cost))
}
