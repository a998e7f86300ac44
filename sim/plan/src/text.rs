//! The plan file format: TOML with one line per fault and per step, and only the non-default knobs.

use super::budget::FaultBudget;
use super::fault::{Milestone, OperationTrigger, PlannedFault, When};
use super::knobs::{Differences, Knobs, Topology, merge};
use super::workload::{Action, Step, read_duration, write_duration};
use crate::{NodeName, Plan, VERSION, Workloads, budget};
use mooseng_core::class::FileClass;
use mooseng_core::namespace::Op;
use mooseng_sim_machine::{Fault, MachineConfig, OperationKind, Timing};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;
use toml::{Table, Value};

const SERVERS_MAX: u32 = 64;
pub const GROUPS_MAX: u32 = 32;
const CLIENTS_MAX: usize = 256;
const EVENTS_MAX: usize = 100_000;
const END_MAX: Duration = Duration::from_secs(24 * 3600);

/// Why a plan is invalid: one line that names the field and the remedy.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct BadPlan(String);

impl From<String> for BadPlan {
    fn from(line: String) -> Self {
        Self(line.replace(['\n', '\r'], " "))
    }
}

fn quoted(text: &str) -> Value {
    Value::String(text.to_owned())
}

impl Plan {
    pub fn to_text(&self) -> String {
        let mut text = String::new();
        self.write(&mut text).expect("writing to a string does not fail");
        text
    }

    fn write(&self, text: &mut String) -> std::fmt::Result {
        let schedules: Vec<Value> = self.schedules.iter().map(|one| quoted(&format!("{one:#x}"))).collect();
        writeln!(text, "version = {VERSION}")?;
        writeln!(text, "story = {}", quoted(&self.story))?;
        writeln!(text, "seed = \"{:#x}\"", self.seed)?;
        writeln!(text, "schedules = {}", Value::Array(schedules))?;
        if let Some(planted) = &self.planted {
            writeln!(text, "planted = {}", quoted(planted))?;
        }
        writeln!(text, "budget = {}", value_of(&self.budget))?;
        writeln!(text, "faults_end = \"{}\"", write_duration(self.faults_end))?;
        writeln!(text, "end = \"{}\"", write_duration(self.end))?;
        writeln!(text, "\nfaults = [")?;
        for planned in &self.faults {
            writeln!(text, "  {},", write_fault(planned))?;
        }
        writeln!(text, "]\n\n[topology]")?;
        let Topology {
            regions,
            minimal_regions,
            gateways,
            servers,
            groups,
            spares,
            chunk_servers,
            racks,
            mounts,
            concurrent,
        } = self.topology;
        writeln!(text, "servers = {servers}\nspares = {spares}")?;
        if regions > 1 {
            writeln!(
                text,
                "regions = {regions}\nminimal_regions = {minimal_regions}\ngateways = {gateways}"
            )?;
        }
        if groups > 1 {
            writeln!(text, "groups = {groups}")?;
        }
        if chunk_servers > 0 {
            writeln!(text, "chunk_servers = {chunk_servers}\nracks = {racks}")?;
        }
        if mounts {
            writeln!(text, "mounts = true")?;
        }
        if concurrent {
            writeln!(text, "concurrent = true")?;
        }
        write_section(text, "workloads", &Differences::of(&self.workloads, &Workloads::default()))?;
        write_section(text, "knobs", &Differences::of(&self.knobs, &Knobs::default()))?;
        write_section(text, "machine", &Differences::of(&self.machine, &MachineConfig::calm()))?;
        for steps in &self.clients {
            writeln!(text, "\n[[client]]\nsteps = [")?;
            for step in steps {
                writeln!(text, "  {},", quoted(&step.to_string()))?;
            }
            writeln!(text, "]")?;
        }
        Ok(())
    }

    pub fn from_text(text: &str) -> Result<Self, BadPlan> {
        let table: Table = text.parse().map_err(|error: toml::de::Error| {
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or("");
            let line = before.matches('\n').count() + 1;
            format!("line {line}: {}: the file must be valid TOML", error.message())
        })?;
        let plan = Self::read(UnreadFields::new("", table))?;
        plan.check()?;
        Ok(plan)
    }

    fn read(mut fields: UnreadFields) -> Result<Self, String> {
        let version: i64 = fields.take("version", None)?;
        if version != i64::from(VERSION) {
            return Err(format!("version: {version} is not supported: use {VERSION}"));
        }
        let schedules: Vec<String> = fields.take("schedules", Some(vec!["0x0".to_owned()]))?;
        let faults: Vec<Table> = fields.take("faults", Some(Vec::new()))?;
        let clients: Vec<Table> = fields.take("client", Some(Vec::new()))?;
        let section = |fields: &mut UnreadFields, name| fields.take::<Table>(name, Some(Table::new()));
        let plan = Self {
            story: fields.take("story", Some("swarm".to_owned()))?,
            seed: read_u64("seed", &fields.take::<String>("seed", None)?)?,
            schedules: schedules.iter().map(|one| read_u64("schedules", one)).collect::<Result<_, _>>()?,
            planted: fields.take_optional("planted")?,
            budget: fields.take("budget", Some(FaultBudget::Within))?,
            faults_end: fields.take_duration("faults_end")?,
            end: fields.take_duration("end")?,
            topology: merge("topology", &Topology::default(), &section(&mut fields, "topology")?)?,
            workloads: merge("workloads", &Workloads::default(), &section(&mut fields, "workloads")?)?,
            knobs: merge("knobs", &Knobs::default(), &section(&mut fields, "knobs")?)?,
            machine: merge("machine", &MachineConfig::calm(), &section(&mut fields, "machine")?)?,
            faults: numbered("faults", faults, read_fault)?,
            clients: numbered("client", clients, read_client)?,
        };
        fields.done()?;
        Ok(plan)
    }

    /// Validates what the types cannot enforce: node names, limits, and the fault budget.
    pub fn check(&self) -> Result<(), BadPlan> {
        self.check_limits()?;
        self.knobs.check()?;
        self.check_groups()?;
        self.check_regions()?;
        self.check_workloads()?;
        self.check_links()?;
        self.check_fault_nodes()?;
        self.check_steps()?;
        Ok(budget::check(self)?)
    }

    fn check_limits(&self) -> Result<(), String> {
        if self.schedules.is_empty() {
            return Err("schedules: empty list: add one, such as \"0x0\"".to_owned());
        }
        if !(1..=SERVERS_MAX).contains(&self.topology.servers) || self.topology.spares > SERVERS_MAX {
            return Err(format!(
                "topology.servers: must be 1 to {SERVERS_MAX}, spares at most {SERVERS_MAX}"
            ));
        }
        if self.topology.chunk_servers > SERVERS_MAX || self.topology.racks == 0 {
            return Err(format!("topology.chunk_servers: at most {SERVERS_MAX}, in at least one rack"));
        }
        let wants_chunk_servers = |step: &Step| step.action.uses_open_file();
        if self.topology.chunk_servers == 0 && self.clients.iter().flatten().any(wants_chunk_servers) {
            return Err("topology.chunk_servers: steps on open files need chunk servers: add some".to_owned());
        }
        if self.topology.chunk_servers > 0 {
            self.check_classes()?;
        }
        if self.clients.len() > CLIENTS_MAX || self.events() > EVENTS_MAX {
            return Err(format!("client: at most {CLIENTS_MAX}, and {EVENTS_MAX} steps and faults"));
        }
        if self.faults_end > self.end || self.end > END_MAX {
            return Err("end: must be between faults_end and 24 hours".to_owned());
        }
        Ok(())
    }

    /// Several groups exclude the situations that the oracles can judge only for one.
    fn check_groups(&self) -> Result<(), String> {
        let problem = match self.topology.groups {
            _ if self.knobs.remote_directories_percent > 100 => {
                "knobs.remote_directories_percent: must be 0 to 100"
            }
            1.. if self.first_groups() == 0 => "topology.groups: must exceed the number of `add-group` steps",
            1 => return Ok(()),
            groups if !(1..=GROUPS_MAX).contains(&groups) => {
                return Err(format!("topology.groups: must be 1 to {GROUPS_MAX}"));
            }
            _ if self.budget != FaultBudget::Within => "budget: several groups need \"within\": use that",
            // Leaders skip numbers when they place a directory, so the model cannot tell when they run out.
            _ if self.knobs.inode_start > 1 << 43 => {
                "knobs.inode_start: must be at most 2^43 with several groups"
            }
            _ => return Ok(()),
        };
        Err(problem.to_owned())
    }

    fn check_links(&self) -> Result<(), String> {
        let mut nodes = self.machine.network.links.iter().flat_map(|link| &link.nodes);
        let checked = nodes.try_for_each(|node| node.parse::<NodeName>().and_then(|_| self.check_node(node)));
        checked.map_err(|line| format!("machine.network.links: {line}"))
    }

    fn check_fault_nodes(&self) -> Result<(), String> {
        for (number, planned) in self.faults.iter().enumerate() {
            for node in planned.nodes() {
                let at_server = planned.when.after.is_some_and(|(milestone, _)| milestone.is_server_event());
                let dies = matches!(&planned.fault, Fault::Die { node: dead } if dead == node);
                match (node, at_server) {
                    _ if dies
                        && (node == "there" || node.starts_with("chunk-") || node.starts_with("client-")) =>
                    {
                        Err("only a metadata server can `die`: name one".to_owned())
                    }
                    ("there", true) => Ok(()),
                    ("there", false) => {
                        Err("`there` requires a server milestone in `after`: add one".to_owned())
                    }
                    _ => self.check_node(node),
                }
                .map_err(|line| format!("faults.{number}: {line}"))?;
            }
        }
        Ok(())
    }

    fn check_steps(&self) -> Result<(), String> {
        for action in self.clients.iter().flatten().map(|step| &step.action) {
            let Some(server) = action.server() else { continue };
            self.check_node(&NodeName::Server(server).to_string())
                .map_err(|line| format!("client: {line}"))?;
            if matches!(action, Action::AddServer { .. }) && server <= self.topology.servers {
                return Err(format!("client: `{action}`: already an initial voter: name a spare"));
            }
        }
        self.check_retirements()?;
        let has_late_client = self.clients.iter().flatten().any(|step| step.action.join_ms().is_some());
        if has_late_client && self.may_remove_initial_voters() {
            return Err("client: `join` needs an initial voter that is never removed: keep one".to_owned());
        }
        let mounts = self.topology.mounts;
        if mounts && self.topology.chunk_servers == 0 {
            return Err("topology.mounts: a mount needs chunk servers: add some".to_owned());
        }
        if self.topology.concurrent && !mounts {
            return Err("topology.concurrent: requires mounts: set topology.mounts".to_owned());
        }
        for action in self.clients.iter().flatten().map(|step| &step.action) {
            if mounts && action.requires_raw_session() {
                return Err(format!("client: `{action}`: not supported by mounts: remove it"));
            }
            if !mounts && action.requires_mount() {
                return Err(format!("client: `{action}`: requires mounts: set topology.mounts"));
            }
        }
        let mut labels = BTreeSet::new();
        for label in self.clients.iter().flatten().filter_map(|step| step.label) {
            if !labels.insert(label) {
                return Err(format!("client: the label @{label} is given twice: use another"));
            }
        }
        Ok(())
    }

    /// Checks the chunk servers that the operator names. A retirement may cost as much as a damaged server.
    fn check_retirements(&self) -> Result<(), String> {
        let actions = || self.clients.iter().flatten().map(|step| &step.action);
        for server in actions().filter_map(Action::chunk_server) {
            self.check_node(&NodeName::Chunk(server).to_string())
                .map_err(|line| format!("client: {line}"))?;
        }
        let is_forced = actions().any(|action| matches!(action, Action::Retire { force: true, .. }));
        // The check before a retirement notices a disk that was emptied earlier, but no rot.
        let mut harmful =
            self.faults.iter().filter(|planned| crate::harm(&planned.fault) != super::Harm::None);
        let is_noticed = !is_forced && harmful.all(|planned| planned.fault.kind() == "empty");
        match self.retiring_chunk_servers() {
            1.. if self.chunk_servers_damaged() > 0 && !is_noticed => {
                Err("client: `retire` does not go with damage to chunk servers: remove either".to_owned())
            }
            2.. if is_forced => {
                Err("client: `retire force=1` allows no other retirement: remove it".to_owned())
            }
            _ => Ok(()),
        }
    }

    fn retiring_chunk_servers(&self) -> u32 {
        let retiring = self.clients.iter().flatten().filter_map(|step| match step.action {
            Action::Retire { server, .. } => Some(server),
            _ => None,
        });
        retiring.collect::<BTreeSet<_>>().len() as u32
    }

    /// Checks that there is one chunk server for each part of the widest class, without those that may be retired.
    fn check_classes(&self) -> Result<(), String> {
        let classes = self.clients.iter().flatten().filter_map(|step| match step.action {
            Action::Change(Op::SetClass { class, .. }) => Some(crate::tiers::assumed_redundancy(class)),
            _ => None,
        });
        let is_staged = self.workloads.stages && !self.workloads.is_scripted();
        let root = if is_staged { crate::tiers::staged_class() } else { FileClass::default() };
        let default = u32::from(crate::tiers::assumed_redundancy(root).parts());
        let widest = classes.map(|class| u32::from(class.parts())).fold(default, u32::max);
        let has = self.topology.chunk_servers.saturating_sub(self.retiring_chunk_servers());
        if has < widest {
            return Err(format!("topology.chunk_servers: {has}, but a class has {widest} parts: add some"));
        }
        Ok(())
    }

    fn check_node(&self, name: &str) -> Result<(), String> {
        if let Some(group) = name.strip_prefix("leader-") {
            let groups = self.topology.groups;
            let exists = group.parse().is_ok_and(|group: u32| (1..=groups).contains(&group));
            return exists
                .then_some(())
                .ok_or_else(|| format!("there is no `{name}`: name a group from 1 to {groups}"));
        }
        let followers = self.topology.servers.saturating_sub(1);
        let servers = self.topology.servers + self.topology.spares;
        let follower = name.strip_prefix("follower-").map(|number| number.parse::<u32>());
        let fits = match (follower, name) {
            (_, "leader") => true,
            (Some(number), _) => number.is_ok_and(|number| (1..=followers).contains(&number)),
            (None, _) => match name.parse::<NodeName>()? {
                NodeName::Server(number) => number <= servers,
                NodeName::Chunk(number) => number <= self.topology.chunk_servers,
                NodeName::Client(number) => number as usize <= self.client_machines(),
                NodeName::Logger(_) | NodeName::Watcher => {
                    return Err(format!("`{name}` has its own faults: set workloads.metaloggers.faults"));
                }
                node @ NodeName::Regional { region, role, .. } => {
                    self.workloads.has_volumes()
                        && region <= self.topology.regions
                        && self.nodes_in(region, role).contains(&node.to_string())
                }
            },
        };
        match fits {
            true => Ok(()),
            false => Err(format!(
                "there is no node `{name}`: nodes are meta-1 to meta-{servers}, client-1 to client-{}, leader, \
                 and follower-1 to follower-{followers}",
                self.client_machines()
            )),
        }
    }
}

/// The fields of a table that have not been read yet.
struct UnreadFields {
    section: String,
    table: Table,
}

impl UnreadFields {
    fn new(section: &str, table: Table) -> Self {
        Self { section: section.to_owned(), table }
    }

    fn take_optional<T: DeserializeOwned>(&mut self, key: &str) -> Result<Option<T>, String> {
        let Some(value) = self.table.remove(key) else { return Ok(None) };
        let read = value.try_into();
        read.map(Some).map_err(|error: toml::de::Error| {
            format!("{}{key}: {}: use a value of the expected type", self.section, error.message())
        })
    }

    fn take<T: DeserializeOwned>(&mut self, key: &str, default: Option<T>) -> Result<T, String> {
        let value = self.take_optional(key)?.or(default);
        value.ok_or_else(|| format!("{}{key}: missing field: add it", self.section))
    }

    fn take_duration(&mut self, key: &str) -> Result<Duration, String> {
        let text: String = self.take(key, None)?;
        read_duration(&text).map_err(|line| format!("{}{key}: {line}", self.section))
    }

    fn done(self) -> Result<(), String> {
        match self.table.keys().next() {
            None => Ok(()),
            Some(key) => Err(format!("{}{key}: unknown field: remove it", self.section)),
        }
    }
}

fn numbered<T>(
    section: &str,
    tables: Vec<Table>,
    read: impl Fn(UnreadFields) -> Result<T, String>,
) -> Result<Vec<T>, String> {
    let numbered = tables.into_iter().enumerate();
    numbered.map(|(number, table)| read(UnreadFields::new(&format!("{section}.{number}."), table))).collect()
}

fn read_u64(field: &str, text: &str) -> Result<u64, String> {
    let read = text.strip_prefix("0x").map_or_else(|| text.parse(), |digits| u64::from_str_radix(digits, 16));
    read.map_err(|_| format!("{field}: `{text}` is not a 64-bit number: write \"0x1828\""))
}

fn read_client(mut fields: UnreadFields) -> Result<Vec<Step>, String> {
    let section = fields.section.clone();
    let lines: Vec<String> = fields.take("steps", None)?;
    fields.done()?;
    let steps = lines.iter().enumerate();
    steps
        .map(|(number, line)| line.parse().map_err(|why| format!("{section}steps.{number}: {why}")))
        .collect()
}

fn value_of<T: Serialize>(value: &T) -> Value {
    Value::try_from(value).expect("plain values convert to TOML")
}

/// Writes nested tables with dotted keys, so that each setting is one line.
fn write_section(text: &mut String, name: &str, differences: &Differences) -> std::fmt::Result {
    if differences.is_empty() {
        return Ok(());
    }
    writeln!(text, "\n[{name}]")?;
    differences.lines().try_for_each(|(path, value)| writeln!(text, "{path} = {value}"))
}

fn write_fault(planned: &PlannedFault) -> String {
    let PlannedFault { when, fault } = planned;
    let mut parts: Vec<(&str, Value)> = Vec::new();
    if let Some((milestone, times)) = &when.after {
        parts.push(("after", value_of(milestone)));
        parts.push(("times", value_of(times)));
    }
    if when.after.is_none() || !when.wait.is_zero() {
        let millis = u64::try_from(when.wait.as_millis()).unwrap_or(u64::MAX);
        parts.push((if when.after.is_none() { "at_ms" } else { "wait_ms" }, value_of(&millis)));
    }
    if let Some(OperationTrigger { node, kind, count, timing, prefix }) = &when.then {
        parts.push(("on", value_of(kind)));
        parts.push(("of", quoted(node)));
        parts.push(("count", value_of(count)));
        parts.push(("timing", value_of(timing)));
        if !prefix.is_empty() {
            parts.push(("under", quoted(prefix)));
        }
    }
    parts.push(("fault", quoted(fault.kind())));
    let table = Table::try_from(fault).expect("faults are tables of plain values");
    parts.extend(table.iter().filter(|(key, _)| *key != "fault").map(|(key, value)| (&**key, value.clone())));
    let parts: Vec<String> = parts.iter().map(|(key, value)| format!("{key} = {value}")).collect();
    format!("{{ {} }}", parts.join(", "))
}

fn read_fault(mut fields: UnreadFields) -> Result<PlannedFault, String> {
    let section = fields.section.clone();
    let after: Option<Milestone> = fields.take_optional("after")?;
    let times: Option<u32> = fields.take_optional("times")?;
    if after.is_none() && times.is_some() {
        return Err(format!("{section}times: requires a milestone in `after`: add one"));
    }
    let wait: u64 = match after {
        None => fields.take("at_ms", None)?,
        Some(_) => fields.take("wait_ms", Some(0))?,
    };
    let then = match fields.take_optional::<OperationKind>("on")? {
        None => None,
        Some(kind) => Some(OperationTrigger {
            node: fields.take("of", None)?,
            kind,
            count: fields.take("count", Some(1))?,
            timing: fields.take("timing", Some(Timing::After))?,
            prefix: fields.take("under", Some(String::new()))?,
        }),
    };
    let after = after.map(|milestone| (milestone, times.unwrap_or(1)));
    let is_zero =
        after.is_some_and(|(_, times)| times == 0) || then.as_ref().is_some_and(|then| then.count == 0);
    if is_zero {
        return Err(format!("{section}count: `count` and `times` must be at least 1"));
    }
    let when = When { after, wait: Duration::from_millis(wait), then };
    let given = fields.table;
    let fault: Fault = given.clone().try_into().map_err(|error: toml::de::Error| {
        format!(
            "{}: {}: see the faults in `sim/machine/src/fault.rs`",
            section.trim_end_matches('.'),
            error.message()
        )
    })?;
    // A key that is absent after serializing the fault again was ignored by the parser.
    let known = Table::try_from(&fault).expect("faults are tables of plain values");
    match given.keys().find(|key| !known.contains_key(*key)) {
        None => Ok(PlannedFault { when, fault }),
        Some(key) => Err(format!("{section}{key}: `{}` has no such field: remove it", fault.kind())),
    }
}
