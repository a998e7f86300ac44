//! Pure functions that turn a plan into a smaller or simpler one. The shrinker checks whether the result
//! still fails.

use crate::run::Reached;
use mooseng_core::time::Instant;
use mooseng_sim_plan::{Action, Milestone, NodeName, OperationTrigger, Plan, Step, When};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Max paths to try. There are many, and other reductions remove the steps on most of them.
const PATHS_MAX: usize = 12;
const END_MARGIN: Duration = Duration::from_secs(2);

/// Removes a client and the faults that name it. Later clients are renumbered.
pub(super) fn without_client(plan: &Plan, client: usize) -> Plan {
    let mut plan = plan.clone();
    plan.clients.remove(client);
    let removed = client as u32 + 1;
    rename(&mut plan, |member| match member {
        NodeName::Client(number) if number == removed => None,
        NodeName::Client(number) if number > removed => Some(NodeName::Client(number - 1)),
        other => Some(other),
    });
    plan
}

/// Reduces the number of servers, drops events that name removed ones, and renumbers the spares.
pub(super) fn with_servers(plan: &Plan, servers: u32) -> Plan {
    let mut plan = plan.clone();
    let before = std::mem::replace(&mut plan.topology.servers, servers);
    rename(&mut plan, |member| match member {
        NodeName::Server(number) if number > before => Some(NodeName::Server(number - before + servers)),
        NodeName::Server(number) if number > servers => None,
        other => Some(other),
    });
    plan
}

/// Reduces the number of spares and drops events that name removed ones.
pub(super) fn with_spares(plan: &Plan, spares: u32) -> Plan {
    let mut plan = plan.clone();
    plan.topology.spares = spares;
    let last = plan.topology.servers + spares;
    rename(&mut plan, |member| match member {
        NodeName::Server(number) if number > last => None,
        other => Some(other),
    });
    plan
}

/// Removes a chunk server and the faults that name it. Later chunk servers are renumbered.
pub(super) fn without_chunk_server(plan: &Plan, removed: u32) -> Plan {
    let mut plan = plan.clone();
    plan.topology.chunk_servers -= 1;
    rename(&mut plan, |member| match member {
        NodeName::Chunk(number) if number == removed => None,
        NodeName::Chunk(number) if number > removed => Some(NodeName::Chunk(number - 1)),
        other => Some(other),
    });
    plan
}

/// Renames nodes and drops events whose node maps to `None`. Roles (`leader`, `follower-1`) are unchanged.
fn rename(plan: &mut Plan, new: impl Fn(NodeName) -> Option<NodeName>) {
    let rename = |name: &str| match name.parse::<NodeName>() {
        Ok(member) => new(member).map(|member| member.to_string()),
        Err(_) => Some(name.to_owned()),
    };
    plan.faults = plan.faults.iter().filter_map(|planned| planned.renamed(&rename)).collect();
    for steps in &mut plan.clients {
        steps.retain_mut(|step| match &mut step.action {
            Action::AddServer { server } | Action::RemoveServer { server } => {
                match new(NodeName::Server(*server)) {
                    Some(NodeName::Server(number)) => *server = number,
                    _ => return false,
                }
                true
            }
            Action::Drain { server, .. }
            | Action::Maintain { server, .. }
            | Action::Retire { server, .. } => {
                let Some(NodeName::Chunk(number)) = new(NodeName::Chunk(*server)) else { return false };
                *server = number;
                true
            }
            _ => true,
        });
    }
}

/// Removes events by number: faults come first, then each client's steps. A removed step's wait is added to
/// the next step, so that other steps keep their times.
pub(super) fn without_events(plan: &Plan, removed: &BTreeSet<usize>) -> Plan {
    let mut numbers = 0..;
    let mut stays = || numbers.next().is_some_and(|number: usize| !removed.contains(&number));
    let mut plan = plan.clone();
    plan.faults.retain(|_| stays());
    for steps in &mut plan.clients {
        let mut waited = Duration::ZERO;
        steps.retain_mut(|step| {
            if !stays() {
                waited += step.wait;
                return false;
            }
            step.wait += std::mem::take(&mut waited);
            true
        });
    }
    plan
}

/// Lowers each fault's milestone count by what the `removed` events contributed, so that the fault triggers
/// at the same point without them.
pub(super) fn with_counts_lowered(plan: &Plan, reached: &Reached, removed: &BTreeSet<usize>) -> Plan {
    let mut lowered = plan.clone();
    let steps = plan.clients.iter().zip(&reached.steps).flat_map(|(steps, reached)| {
        let times = reached.iter().copied().map(Some).chain(std::iter::repeat(None));
        steps.iter().zip(times)
    });
    let removed: Vec<Instant> = steps
        .enumerate()
        .filter(|(number, (step, _))| {
            removed.contains(&(plan.faults.len() + number)) && !step.action.is_query()
        })
        .filter_map(|(_, (_, reached))| reached)
        .collect();
    for (planned, reached) in lowered.faults.iter_mut().zip(&reached.faults) {
        let each = match planned.when.after {
            Some((Milestone::Answered, _)) => 1,
            Some((Milestone::Applied | Milestone::Acknowledged, _)) => plan.topology.servers,
            _ => continue,
        };
        let before =
            removed.iter().filter(|begun| reached.is_none_or(|reached| **begun < reached)).count() as u32;
        if let Some((_, count)) = &mut planned.when.after {
            *count = count.saturating_sub(each.saturating_mul(before)).max(1);
        }
    }
    lowered
}

/// The numbers of all events, in plan order.
pub(super) fn by_number(plan: &Plan, _: &Reached) -> Vec<usize> {
    (0..plan.events()).collect()
}

/// The numbers of all events, in the order in which they occurred.
pub(super) fn by_time(plan: &Plan, reached: &Reached) -> Vec<usize> {
    let steps = plan.clients.iter().enumerate().flat_map(|(client, steps)| {
        let reached = reached.steps.get(client).map_or(&[][..], Vec::as_slice);
        (0..steps.len()).map(|step| reached.get(step).copied())
    });
    let faults = (0..plan.faults.len()).map(|fault| reached.faults.get(fault).copied().flatten());
    let times: Vec<Instant> = faults.chain(steps).map(|reached| reached.unwrap_or(Instant::MAX)).collect();
    let mut numbers: Vec<usize> = (0..times.len()).collect();
    numbers.sort_by_key(|number| times[*number]);
    numbers
}

/// Removes the events that the run had not reached by `end`, and the time after `end`. Keeps a margin,
/// because the failure may take a little longer with fewer events.
pub(super) fn without_unreached(plan: &Plan, reached: &Reached, end: Instant) -> Plan {
    let mut plan = plan.clone();
    if reached.faults.len() == plan.faults.len() {
        let mut reached = reached.faults.iter();
        plan.faults.retain(|_| reached.next().is_some_and(Option::is_some));
    }
    for (steps, reached) in plan.clients.iter_mut().zip(&reached.steps) {
        steps.truncate(reached.len());
    }
    let end = Duration::from_millis(end.as_nanos().div_ceil(1_000_000)) + END_MARGIN;
    if end < plan.faults_end {
        plan.end -= plan.faults_end - end;
        plan.faults_end = end;
    }
    plan
}

/// The plan's fault kinds and step verbs, the most frequent first.
pub(super) fn kinds(plan: &Plan) -> Vec<String> {
    let faults = plan.faults.iter().map(|planned| planned.fault.kind().to_owned());
    by_frequency(faults.chain(plan.clients.iter().flatten().map(verb)), 1).collect()
}

/// The words that occur at least `count_min` times, the most frequent first.
fn by_frequency(words: impl Iterator<Item = String>, count_min: usize) -> impl Iterator<Item = String> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    words.for_each(|word| *counts.entry(word).or_default() += 1);
    let mut counts: Vec<_> = counts.into_iter().filter(|(_, count)| *count >= count_min).collect();
    counts.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    counts.into_iter().map(|(word, _)| word)
}

fn verb(step: &Step) -> String {
    let line = step.action.to_string();
    line.split(' ').next().unwrap_or_default().to_owned()
}

/// The numbers of all events of a kind.
pub(super) fn of_kind(plan: &Plan, kind: &str) -> BTreeSet<usize> {
    let faults = plan.faults.iter().map(|planned| planned.fault.kind() == kind);
    let steps = plan.clients.iter().flatten().map(|step| verb(step) == kind);
    let of_kind = faults.chain(steps).enumerate().filter(|(_, of_kind)| *of_kind);
    of_kind.map(|(number, _)| number).collect()
}

/// Up to `PATHS_MAX` paths that several steps use, the most frequent first.
pub(super) fn paths(plan: &Plan) -> Vec<String> {
    by_frequency(plan.clients.iter().flatten().flat_map(paths_of), 2).take(PATHS_MAX).collect()
}

/// The paths and labels that a step uses, including its own label.
fn paths_of(step: &Step) -> BTreeSet<String> {
    let line = step.action.to_string();
    let words = line.split(' ').skip(1).filter(|word| word.starts_with(['/', '@']));
    words.map(str::to_owned).chain(step.label.map(|label| format!("@{label}"))).collect()
}

/// The numbers of all steps that use a path.
pub(super) fn at_path(plan: &Plan, path: &str) -> BTreeSet<usize> {
    let steps = plan.clients.iter().flatten().enumerate();
    let named = steps.filter(|(_, step)| paths_of(step).contains(path));
    named.map(|(number, _)| plan.faults.len() + number).collect()
}

/// Sets the wait of every step to zero.
pub(super) fn without_waits(plan: &Plan) -> Plan {
    let mut plan = plan.clone();
    plan.clients.iter_mut().flatten().for_each(|step| step.wait = Duration::ZERO);
    plan
}

/// Candidates with one step's wait rounded, the roundest first.
pub(super) fn rounder_waits(plan: &Plan, number: usize) -> Vec<Plan> {
    let wait = plan.clients.iter().flatten().nth(number).map_or(Duration::ZERO, |step| step.wait);
    let with = |rounded: Duration| {
        let mut plan = plan.clone();
        if let Some(step) = plan.clients.iter_mut().flatten().nth(number) {
            step.wait = rounded;
        }
        plan
    };
    let rounded =
        [1_000_000, 100_000, 10_000, 1_000].map(|micros| round(wait, Duration::from_micros(micros)));
    let zero = (!wait.is_zero()).then_some(Duration::ZERO);
    zero.into_iter().chain(rounded).filter(|rounded| *rounded != wait).map(with).collect()
}

/// Candidates with a simpler trigger for one fault: without the operation trigger, with the observed time
/// instead of the milestone, or with lower counts.
pub(super) fn simpler_triggers(plan: &Plan, number: usize, reached: Option<Instant>) -> Vec<Plan> {
    const SOON_MS: [u64; 6] = [0, 20, 100, 300, 1_000, 2_000];
    // The fault may be gone: an accepted candidate loses the faults that its run did not reach.
    let Some(when) = plan.faults.get(number).map(|planned| &planned.when) else { return Vec::new() };
    let reached = reached.map(|reached| reached.as_nanos() as f64 / 1e6);
    let mut simpler = Vec::new();
    if when.then.is_some() {
        let soon = SOON_MS.map(Duration::from_millis);
        simpler.extend(soon.map(|soon| When { then: None, wait: when.wait + soon, ..when.clone() }));
    }
    if let Some((milestone, count)) = when.after {
        for millis in reached.into_iter().flat_map(|millis| [millis.round(), millis.floor(), millis.ceil()]) {
            simpler.push(When { after: None, wait: Duration::from_millis(millis as u64), ..when.clone() });
        }
        let fewer = [1, count / 4, count / 2, count - count / 8, count.saturating_sub(1)];
        let fewer = fewer.into_iter().filter(|fewer| (1..count).contains(fewer));
        simpler.extend(fewer.map(|fewer| When { after: Some((milestone, fewer)), ..when.clone() }));
    }
    if let Some(then) = &when.then {
        let fewer = [1, then.count / 2].into_iter().filter(|fewer| (1..then.count).contains(fewer));
        simpler.extend(fewer.map(|count| {
            let then = OperationTrigger { count, ..then.clone() };
            When { then: Some(then), ..when.clone() }
        }));
    }
    simpler.into_iter().map(|when| with_trigger(plan, number, when)).collect()
}

/// Candidates with one fault's wait rounded, the roundest first.
pub(super) fn rounder_faults(plan: &Plan, number: usize) -> Vec<Plan> {
    let Some(when) = plan.faults.get(number).map(|planned| &planned.when) else { return Vec::new() };
    let rounder = [1_000, 100, 10].map(|millis| round(when.wait, Duration::from_millis(millis)));
    let rounder = rounder.into_iter().filter(|wait| *wait != when.wait);
    rounder.map(|wait| with_trigger(plan, number, When { wait, ..when.clone() })).collect()
}

fn with_trigger(plan: &Plan, number: usize, when: When) -> Plan {
    let mut plan = plan.clone();
    plan.faults[number].when = when;
    plan
}

/// To the nearest multiple of `unit`.
fn round(span: Duration, unit: Duration) -> Duration {
    let (span, unit) = (span.as_micros() as u64, unit.as_micros() as u64);
    Duration::from_micros((span + unit / 2) / unit * unit)
}
