//! Judges the gateways, links and volumes of a region.

use super::Topic;
use crate::regions::{Link, Regions, Volume, percent};
use crate::words::{count, human_duration, human_estimate};
use mooseng_volume::{MemberStatus, Mode, Phase};

const CLOCK_ERROR_MS_MAX: u64 = 1_000;
const LAG_MS_MAX: u64 = 60_000;
const BACKLOG_WARNING_PERCENT: u64 = 50;

pub(super) fn judge(regions: &Regions) -> Topic {
    let mut topic = Topic::new("regions");
    let Regions { name, links, volumes, .. } = regions;
    let up = links.iter().filter(|link| link.is_up()).count();
    let gateways = count(regions.gateways.len() as u64, "gateway");
    topic.facts.push(format!("this is {name}, with {gateways}; {up} of {} links are up", links.len()));
    if regions.gateways.is_empty() {
        topic
            .warn("no gateway runs, so no change leaves or arrives; start one with `mooseng server gateway`");
        return topic;
    }
    links.iter().for_each(|link| judge_link(&mut topic, link));
    let members = volumes.iter().filter(|volume| volume.status.is_some()).count();
    let conflicts = volumes.iter().map(Volume::conflicts).fold(0, u64::saturating_add);
    let hint = if conflicts > 0 { "; see `mooseng volume conflict ls`" } else { "" };
    topic.facts.push(format!("{}, {}{hint}", count(members as u64, "volume"), count(conflicts, "conflict")));
    for volume in volumes {
        if let Some(status) = &volume.status {
            judge_member(&mut topic, regions, volume, status);
        }
    }
    topic
}

fn judge_link(topic: &mut Topic, link: &Link) {
    let name = &link.name;
    if !link.is_up() {
        let time = link.report.as_ref().map(|report| format!(" for {}", human_duration(report.silent_ms)));
        topic.warn(format!(
            "region {name} has been silent{}; check its gateways and the link",
            time.unwrap_or_default()
        ));
    } else if link.clock_error_ms() >= CLOCK_ERROR_MS_MAX {
        let offset = human_duration(link.clock_error_ms());
        topic.warn(format!(
            "the clock of {name} differs by {offset}, so an earlier change may win; correct it"
        ));
    }
}

/// Another region chooses the path, and operators paste the remedies into a shell.
fn argument(volume: &Volume) -> String {
    let is_plain = volume.name.chars().all(|letter| letter.is_alphanumeric() || "/._-".contains(letter));
    if is_plain { volume.name.clone() } else { volume.id.get().to_string() }
}

fn shown_reason(why: &str) -> &str {
    if why.is_empty() { "an operator's `mooseng status` has the reason" } else { why }
}

fn judge_member(topic: &mut Topic, regions: &Regions, volume: &Volume, status: &MemberStatus) {
    let name = argument(volume);
    let resync = format!("`mooseng volume resync {name}`");
    if let Some(why) = &volume.obstacle {
        topic.warn(format!("the resync of volume {name} waits: {}", shown_reason(why)));
    }
    if let Some(why) = &volume.merge_failure {
        topic.warn(format!("volume {name} cannot merge the changes of other regions: {}", shown_reason(why)));
    }
    match &status.progress.phase {
        Phase::Active => {
            judge_home(topic, regions, volume, status);
            judge_backlog(topic, volume, status);
            judge_unsent(topic, volume);
        }
        Phase::Joining | Phase::Loading { .. } | Phase::Filling => {
            topic.warn(format!("volume {name} copies the state of another region; calls in it wait until then"));
            judge_sources(topic, regions, volume);
        }
        Phase::Leaving => {
            // `volume join` takes no number.
            let path = if name.starts_with('/') { name.as_str() } else { "PATH" };
            topic.warn(format!(
                "volume {name} is leaving this region, and read-only; keep it with `mooseng volume join {path}` \
                 unless it is removed already, or delete this copy with `mooseng volume rm {name}`"
            ));
        }
        Phase::Dropped => {
            topic.warn(format!("volume {name} is leaving this region; finish with `mooseng volume rm {name} --yes`"));
        }
        Phase::Restored => topic.error(format!(
            "volume {name} is read-only after a restore; take the state of the other regions with {resync}, or give \
             them this one with `mooseng volume promote {name} --force`"
        )),
        Phase::Stopped { reason } => {
            let reason = if reason.is_empty() { String::new() } else { format!(" ({reason})") };
            topic.error(format!("volume {name} merges nothing{reason}; run {resync}"));
        }
    }
}

fn judge_sources(topic: &mut Topic, regions: &Regions, volume: &Volume) {
    let is_silent = |region: &String| !regions.reaches(volume, region);
    let mut full = volume.lags.iter().filter(|lag| !lag.is_cache).peekable();
    let is_alone = full.peek().is_some() && full.all(|lag| is_silent(&lag.region));
    if is_alone || (volume.mode == Mode::Home && volume.home.as_ref().is_some_and(is_silent)) {
        let name = argument(volume);
        topic.warn(format!(
            "the source of volume {name} is silent; repair the link, or accept a loss and return to the copy from \
             before the resync with `mooseng volume promote {name} --force`"
        ));
    }
}

/// A volume with a home resyncs without an operator, and has no other kind of conflict.
fn judge_unsent(topic: &mut Topic, volume: &Volume) {
    if volume.mode != Mode::Convergent && volume.conflicts() > 0 {
        let name = argument(volume);
        let files = count(volume.conflicts(), "unsent file");
        topic.warn(format!(
            "volume {name} keeps {files} that only this region has; see `mooseng volume conflict ls {name}`, and copy each \
             to /lost+found with `mooseng volume conflict resolve PATH --keep this`"
        ));
    }
}

fn judge_home(topic: &mut Topic, regions: &Regions, volume: &Volume, status: &MemberStatus) {
    let Some(home) = &volume.home else { return };
    let own = usize::from(status.limits.cache_bytes_max.is_none());
    let voters = volume.lags.iter().filter(|lag| !lag.is_cache);
    let heard = own + voters.clone().filter(|lag| regions.reaches(volume, &lag.region)).count();
    let is_minority = volume.mode == Mode::Strong && 2 * heard <= own + voters.count();
    let name = argument(volume);
    let reaches_home = regions.reaches(volume, home);
    let problem = if is_minority && (status.is_home || !reaches_home) {
        "most of its regions are silent".to_owned()
    } else if reaches_home {
        if !regions.hears(home) {
            topic.facts.push(format!("volume {name} reaches its home {home} through another region"));
        }
        return;
    } else if volume.mode == Mode::Strong {
        return topic.error(format!(
            "writes to volume {name} wait for an election, because its home {home} is silent; if that lasts, run \
             `mooseng status` in the other regions"
        ));
    } else {
        format!("its home {home} is silent")
    };
    topic.error(format!(
        "writes to volume {name} wait, because {problem}; repair the link, or accept a loss with \
         `mooseng volume promote {name} --force`"
    ));
}

fn judge_backlog(topic: &mut Topic, volume: &Volume, status: &MemberStatus) {
    let name = argument(volume);
    let used = volume.backlog_percent();
    if used < BACKLOG_WARNING_PERCENT {
        for lag in volume.lags.iter().filter(|lag| lag.age_ms > LAG_MS_MAX) {
            let age = human_duration(lag.age_ms);
            topic.warn(format!(
                "region {} is {age} behind in volume {name}; run `mooseng status` there",
                lag.region
            ));
        }
        return;
    }
    let (option, bytes) = if percent(status.held_bytes, status.limits.held_bytes_max) == used {
        ("held", status.held_bytes)
    } else {
        ("backlog", status.backlog_bytes)
    };
    let mut remedy = format!("run `mooseng volume set {name} --{option} {}GiB`", 4 * bytes.div_ceil(1 << 30));
    if let Some(region) = volume.slowest().map(|lag| &lag.region) {
        remedy = format!(
            "let {region} catch up, {remedy}, or give it up with `mooseng volume unshare {name} {region} --force`"
        );
    }
    let is_convergent = volume.mode == Mode::Convergent;
    if used >= 100 && is_convergent {
        return topic
            .error(format!("the backlog of volume {name} is full, so changes fail with ENOSPC; {remedy}"));
    }
    let effect = if is_convergent { "changes fail" } else { "absent regions need a resync" };
    let when =
        volume.backlog_ms_left().map_or("at 100 %".to_owned(), |ms| format!("in {}", human_estimate(ms)));
    topic.warn(format!("the backlog of volume {name} is {used} % full, and {effect} {when}; {remedy}"));
}
