//! The leader's rules for upgrades: when the format level may rise, and which server may restart.
//!
//! Both rest on a survey, in which the leader asks every server directly. Earlier reports never count, because a
//! server may have changed its build since. Pure: `meta/server/src/upgrade/` makes the calls.

mod groups;
mod restart;
#[cfg(test)]
mod tests;

pub use restart::{RestartPlanner, RestartStep, check_slices};

use mooseng_core::id::{ReplicaId, ServerId};
use mooseng_core::level::Level;
use mooseng_net::proto::upgrade::{GroupSurvey, ProcessReport, ServerKind, SurveyedServer};

/// Max servers that a refusal names.
const NAMED_MAX: usize = 8;

/// The leader's state, and the replies of all members and chunk servers to calls that it made afterwards.
#[derive(Clone, Debug)]
pub struct BuildSurvey {
    pub level: Level,
    pub leader: ServerId,
    pub term: u64,
    /// The end of the leader's log, and how much of it the leader has applied.
    pub last_index: u64,
    pub applied: u64,
    pub is_changing_voters: bool,
    /// The other voters that could lead at once. One with a full disk would hand the leadership back.
    pub successors: Vec<ReplicaId>,
    pub servers: Vec<SurveyedServer>,
    /// The groups other than the root.
    pub groups: Vec<GroupSurvey>,
}

impl BuildSurvey {
    fn reports(&self) -> impl Iterator<Item = (&SurveyedServer, &ProcessReport)> {
        self.servers.iter().filter_map(|server| Some((server, server.report.as_ref()?)))
    }

    /// The newest level of any server. Fails, and names the servers, unless all are known to support it.
    pub fn level_to_reach(&self) -> Result<Level, String> {
        let newest = self.reports().filter_map(|(_, report)| Level::new(report.levels?.newest));
        let Some(level) = newest.max().filter(|level| *level > self.level) else { return Ok(self.level) };
        let mut obstacles: Vec<String> =
            self.servers.iter().filter_map(|server| obstacle(server, level)).collect();
        if obstacles.len() > NAMED_MAX {
            let more = obstacles.split_off(NAMED_MAX).len();
            obstacles.push(format!("and {more} more"));
        }
        if obstacles.is_empty() {
            return Ok(level);
        }
        Err(format!("not all servers support format level {level}: {}", obstacles.join(", ")))
    }
}

/// Why this server prevents a rise to `level`.
fn obstacle(server: &SurveyedServer, level: Level) -> Option<String> {
    let why = match &server.report {
        None => "does not answer".to_owned(),
        Some(report) if !report.levels.is_some_and(|levels| levels.contains(level)) => {
            format!("runs {}", report.build)
        }
        Some(report) if report.next_levels.is_some_and(|next| !next.contains(level)) => {
            "is about to return to an older build".to_owned()
        }
        Some(_) => return None,
    };
    Some(format!("{} {why}", name(server)))
}

/// Names a server for an operator.
pub fn name(server: &SurveyedServer) -> String {
    let kind = if server.kind() == ServerKind::Chunk { "chunk" } else { "metadata" };
    format!("{kind} server {} on {}", server.server, server.host)
}
