//! The data that the page's script draws. Times are in microseconds, and lanes are referenced by index.

use super::Timeline;
use crate::trace::{Line, LineKind, describe_ending, describe_fault, describe_input};
use mooseng_core::event::Event;
use mooseng_core::time::Instant;
use mooseng_sim_machine::{Fault, MachineEvent, SimEvent};
use mooseng_sim_oracle::history::Ending;
use mooseng_sim_plan::NodeName;
use serde::Serialize;
use std::collections::BTreeMap;

/// Limits on the page size. The oldest arrows and lines are dropped first.
const ARROWS_MAX: usize = 20_000;
const LINES_MAX: usize = 40_000;

#[derive(Serialize)]
pub(super) struct Scene {
    lanes: Vec<String>,
    /// The number of server lanes. The client lanes follow them.
    servers: usize,
    end: u64,
    /// The time of the violation, if any. The page opens there.
    failed_at: Option<u64>,
    arrows: Vec<Arrow>,
    /// The periods in which a node is leader, down, paused or affected by a fault.
    bands: Vec<Band>,
    operations: Vec<Bar>,
    marks: Vec<Mark>,
    lines: Vec<(u64, String)>,
    /// Arrows and lines before this time may have been dropped.
    complete_from: u64,
}

#[derive(Serialize)]
struct Arrow {
    from: usize,
    to: usize,
    sent: u64,
    /// The delivery time. `None` if the message was lost or the run ended first.
    got: Option<u64>,
    bytes: u64,
}

#[derive(Serialize)]
struct Band {
    lanes: Vec<usize>,
    from: u64,
    to: u64,
    kind: &'static str,
    text: String,
}

#[derive(Serialize)]
struct Bar {
    lane: usize,
    from: u64,
    to: u64,
    kind: &'static str,
    text: String,
}

#[derive(Serialize)]
struct Mark {
    lane: usize,
    at: u64,
    kind: &'static str,
    text: String,
}

fn micros(at: Instant) -> u64 {
    at.as_nanos() / 1_000
}

/// Builds bands, marks and arrows from trace lines.
#[derive(Default)]
struct SceneBuilder<'a> {
    members: &'a [NodeName],
    end: u64,
    open: BTreeMap<(&'static str, String), Band>,
    bands: Vec<Band>,
    marks: Vec<Mark>,
    arrows: Vec<Arrow>,
    in_flight: BTreeMap<(NodeName, NodeName, u64), usize>,
}

impl SceneBuilder<'_> {
    fn lane(&self, member: NodeName) -> Option<usize> {
        self.members.iter().position(|other| *other == member)
    }

    fn begin(&mut self, kind: &'static str, key: String, lanes: Vec<usize>, at: u64, text: String) {
        self.finish(kind, key.clone(), at);
        self.open.insert((kind, key), Band { lanes, from: at, to: self.end, kind, text });
    }

    fn finish(&mut self, kind: &'static str, key: String, at: u64) {
        self.bands.extend(self.open.remove(&(kind, key)).map(|band| Band { to: at, ..band }));
    }

    fn machine(&mut self, at: u64, who: Option<NodeName>, event: &MachineEvent) {
        let lane = who.and_then(|who| self.lane(who));
        let lanes: Vec<usize> = lane.into_iter().collect();
        let key = format!("{who:?}");
        let down = |what: &str| format!("{} {what}", who.map_or(String::new(), |who| who.to_string()));
        match event {
            MachineEvent::Crashed | MachineEvent::Killed | MachineEvent::Finished => {
                self.finish("leader", key.clone(), at);
                self.begin("down", key, lanes, at, down("is down"));
            }
            MachineEvent::Halted { reason } => {
                self.finish("leader", key.clone(), at);
                self.begin("down", key, lanes, at, down(&format!("stopped itself: {reason}")));
            }
            MachineEvent::Booted { .. } => self.finish("down", key, at),
            MachineEvent::Paused => self.begin("paused", key, lanes, at, down("is paused")),
            MachineEvent::Suspended => self.begin("paused", key, lanes, at, down("is suspended")),
            MachineEvent::Resumed | MachineEvent::Woke => self.finish("paused", key, at),
            MachineEvent::Fault(fault) => self.fault(at, fault),
            MachineEvent::FaultOver(fault) => self.finish("fault", describe_fault(fault), at),
            MachineEvent::Struck { .. } => {
                let text = crate::trace::describe_machine_event(event);
                self.marks.extend(lane.map(|lane| Mark { lane, at, kind: "fault", text }));
            }
            MachineEvent::Triggered(_) | MachineEvent::Probe(_) => {}
            MachineEvent::Healed => {
                let ended = self.open.extract_if(.., |(kind, _), _| *kind == "fault");
                self.bands.extend(ended.map(|(_, band)| Band { to: at, ..band }));
            }
        }
    }

    fn fault(&mut self, at: u64, fault: &Fault) {
        let nodes = fault.nodes();
        let lanes: Vec<usize> = nodes.iter().filter_map(|node| self.lane(node.parse().ok()?)).collect();
        let text = describe_fault(fault);
        let lasting = serde_json::to_value(fault).is_ok_and(|value| value.get("for_ms").is_some());
        if lasting {
            self.begin("fault", text.clone(), lanes, at, text);
        } else {
            self.marks.extend(lanes.iter().map(|lane| Mark {
                lane: *lane,
                at,
                kind: "fault",
                text: text.clone(),
            }));
        }
    }

    fn event(&mut self, at: u64, who: NodeName, event: &Event) {
        let Some(lane) = self.lane(who) else { return };
        let key = format!("{:?}", Some(who));
        let kind = match event {
            Event::Elected { term, .. } => {
                self.begin("leader", key, vec![lane], at, format!("{who} leads term {term}"));
                "elected"
            }
            Event::SteppedDown { .. } => {
                self.finish("leader", key, at);
                "stepped-down"
            }
            Event::Applied { .. } => "applied",
            Event::LeaseRead { .. } | Event::Acknowledged { .. } | Event::Committed { .. } => return,
            Event::Fenced { .. } => "fault",
            _ => "event",
        };
        self.marks.push(Mark { lane, at, kind, text: crate::trace::describe_event(event) });
    }

    fn line(&mut self, line: &Line) {
        let at = micros(line.at);
        let LineKind::Event(event) = &line.what else { return };
        match (event, line.who) {
            (SimEvent::Sent { target, serial, bytes }, Some(source)) => {
                let (Some(from), Some(to)) = (self.lane(source), self.lane(*target)) else { return };
                self.in_flight.insert((source, *target, *serial), self.arrows.len());
                self.arrows.push(Arrow { from, to, sent: at, got: None, bytes: *bytes });
            }
            (SimEvent::Delivered { source, serial }, Some(target)) => {
                if let Some(number) = self.in_flight.remove(&(*source, target, *serial)) {
                    self.arrows[number].got = Some(at);
                }
            }
            (SimEvent::Logic(event), Some(who)) => self.event(at, who, event),
            (SimEvent::Machine(event), who) => self.machine(at, who, event),
            _ => {}
        }
    }
}

impl Scene {
    pub(super) fn of(timeline: &Timeline) -> Self {
        let end = micros(timeline.end);
        let mut builder = SceneBuilder { members: &timeline.members, end, ..SceneBuilder::default() };
        timeline.lines.iter().for_each(|line| builder.line(line));
        let operations = bars(timeline, &builder, end);
        let servers = timeline
            .members
            .iter()
            .filter(|one| matches!(one, NodeName::Server(_) | NodeName::Chunk(_)))
            .count();
        let SceneBuilder { open, mut bands, marks, mut arrows, .. } = builder;
        bands.extend(open.into_values());
        arrows.drain(..arrows.len().saturating_sub(ARROWS_MAX));
        let listed = timeline.lines.iter().filter(|line| {
            !matches!(line.what, LineKind::Event(SimEvent::Sent { .. } | SimEvent::Delivered { .. }))
        });
        let mut lines: Vec<(u64, String)> = listed.map(|line| (micros(line.at), line.to_string())).collect();
        lines.drain(..lines.len().saturating_sub(LINES_MAX));
        let first_arrow = if arrows.len() == ARROWS_MAX { arrows[0].sent } else { 0 };
        let first_line = if lines.len() == LINES_MAX { lines[0].0 } else { 0 };
        Self {
            lanes: timeline.members.iter().map(NodeName::to_string).collect(),
            servers,
            end,
            failed_at: timeline.failure.as_ref().map(|failure| micros(failure.at)),
            arrows,
            bands,
            operations,
            marks,
            lines,
            complete_from: first_arrow.max(first_line),
        }
    }
}

fn bars(timeline: &Timeline, builder: &SceneBuilder<'_>, end: u64) -> Vec<Bar> {
    let failed = timeline.failure.as_ref().and_then(|failure| failure.operation);
    let operations = timeline.history.operations().iter();
    let bar = |operation: &mooseng_sim_oracle::history::Operation| {
        let kind = match &operation.ending {
            _ if failed == Some(operation.number) => "failed",
            Ending::Answered { outcome: Ok(_), .. } if operation.change().is_some() => "changed",
            Ending::Answered { outcome: Ok(_), .. } => "read",
            Ending::Answered { outcome: Err(_), .. } => "refused",
            Ending::StoreFirst { .. } | Ending::Denied { .. } => "refused",
            Ending::Never | Ending::NotExecuted { .. } | Ending::Unknown { .. } => "unknown",
        };
        Some(Bar {
            lane: builder.lane(NodeName::Client(operation.client as u32 + 1))?,
            from: micros(operation.called),
            to: operation.ended().map_or(end, micros),
            kind,
            text: format!(
                "[{}] {} = {}",
                operation.number,
                describe_input(&operation.input),
                describe_ending(operation)
            ),
        })
    };
    let file_bar = |line: &Line| {
        let LineKind::File { text, ended } = &line.what else { return None };
        let (from, to) = (micros(line.at), ended.map_or(end, micros));
        Some(Bar { lane: builder.lane(line.who?)?, from, to, kind: "file", text: text.clone() })
    };
    operations.filter_map(bar).chain(timeline.lines.iter().filter_map(file_bar)).collect()
}
