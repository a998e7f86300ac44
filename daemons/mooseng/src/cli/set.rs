//! `mooseng config`: lists, changes and resets the cluster-wide settings.

use super::client::{self, ClientSettings, run_client};
use super::failure::CliError;
use super::leader::Leader;
use super::output::{escaped, human_size, print_line, table};
use crate::settings::{ByteSize, FromText, Percent};
use clap::{ArgMatches, Args};
use mooseng_core::label::Label;
use mooseng_core::schedule::PointSchedule;
use mooseng_core::setting::{BACKUPS_HELD, Setting};
use mooseng_net::proto::admin::{ClusterSetting, ListSettingsRequest, SetSettingRequest};
use serde_json::Value;

/// Stands for the value of a setting that is not set.
const DEFAULT: &str = "default";
const SETTINGS_HELP: &str = "\
Settings:
  repair.rate      How fast each chunk server reads to rebuild or move parts; overrides its --repair-rate
  repair.share     How much of the time it may do so while clients use it; overrides its --repair-share
  scrub.rate       How fast each chunk server verifies its parts; overrides its --scrub-rate
  metadata.voters  How many metadata servers vote, 3 or 5; the others stand by
  backups.held     For how many backups the cluster keeps the data of removed and overwritten files
  workers.label    Only hosts with a disk of this label compact and rewrite files, and so see their data
  points.keep      Which restore points of the metaloggers the cluster keeps the data of, such as 10m=6,1h=24, or `off`";

/// List the settings, or show one
#[derive(Args)]
#[command(after_help = SETTINGS_HELP)]
pub(super) struct ConfigLs {
    /// A setting; without it, all are listed
    name: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Change a setting
#[derive(Args)]
#[command(after_help = SETTINGS_HELP)]
pub(super) struct ConfigSet {
    /// The setting
    name: String,
    /// Such as 200MiB/s or 25%
    value: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Give a setting its default again
#[derive(Args)]
pub(super) struct ConfigReset {
    /// The setting
    name: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn list(matches: &ArgMatches) -> Result<(), CliError> {
    let ConfigLs { name, json } = client::parse(matches)?;
    let setting = name.as_deref().map(Setting::named).transpose().map_err(CliError::Other)?;
    run(matches, setting, None, json)
}

pub(super) fn set(matches: &ArgMatches) -> Result<(), CliError> {
    let ConfigSet { name, value, json } = client::parse(matches)?;
    let setting = Setting::named(&name).map_err(CliError::Other)?;
    run(matches, Some(setting), Some(parse(setting, &value).map_err(CliError::Other)?), json)
}

pub(super) fn reset(matches: &ArgMatches) -> Result<(), CliError> {
    let ConfigReset { name, json } = client::parse(matches)?;
    let setting = Setting::named(&name).map_err(CliError::Other)?;
    run(matches, Some(setting), Some(ClusterSetting { name, value: None }), json)
}

fn run(
    matches: &ArgMatches,
    setting: Option<Setting>,
    change: Option<ClusterSetting>,
    is_json: bool,
) -> Result<(), CliError> {
    run_client(ClientSettings::read(matches)?, async |env, settings| {
        let mut leader = Leader::new(&env, settings);
        if change.is_some() {
            let request = SetSettingRequest { setting: change };
            leader.call(async |admin, deadline| admin.set_setting(&request, deadline).await).await?;
        }
        let list =
            leader.call(async |admin, deadline| admin.list_settings(&ListSettingsRequest {}, deadline).await);
        let mut list = list.await?.settings;
        list.retain(|entry| setting.is_none_or(|setting| setting.name() == entry.name));
        if is_json {
            let entries = list.into_iter().map(|entry| (entry.name.clone(), json_value(&entry)));
            return print_line(format_args!("{:#}", Value::Object(entries.collect())));
        }
        table(["SETTING", "VALUE"], list.into_iter().map(row)).iter().try_for_each(print_line)
    })
}

fn parse(setting: Setting, text: &str) -> Result<ClusterSetting, String> {
    let name = setting.name().to_owned();
    if text == DEFAULT {
        return Err(format!("{name}: `{DEFAULT}` is no value; run `mooseng config reset {name}`"));
    }
    if setting == Setting::WorkersLabel {
        let label = text.parse::<Label>().map_err(|error| format!("{name}: {error}"))?;
        return Ok(ClusterSetting { name, value: Some(label.to_raw()) });
    }
    if setting == Setting::PointsKeep {
        let schedule = text.parse::<PointSchedule>().map_err(|error| format!("{name}: {error}"))?;
        return Ok(ClusterSetting { name, value: Some(schedule.to_raw()) });
    }
    let (value, example) = if setting == Setting::RepairShare {
        (Percent::from_text(text).map(|Percent(number)| number), Percent::FORM)
    } else if matches!(setting, Setting::Voters | Setting::BackupsHeld) {
        (text.parse().map_err(|_| "is not a whole number".to_owned()), "a number such as 3")
    } else {
        let rate = ByteSize::from_text(text.strip_suffix("/s").unwrap_or(text));
        (rate.map(|ByteSize(bytes)| bytes), "a rate such as 200MiB/s")
    };
    let value =
        value.map_err(|why| format!("{name}: `{}` {}; write {example}", escaped(text), escaped(&why)))?;
    setting.check(value)?;
    Ok(ClusterSetting { name, value: Some(value) })
}

fn json_value(entry: &ClusterSetting) -> Value {
    if entry.name == Setting::WorkersLabel.name() {
        return entry.value.and_then(Label::from_raw).map(|label| label.to_string()).into();
    }
    if entry.name == Setting::PointsKeep.name() {
        return entry.value.and_then(PointSchedule::from_raw).map(|schedule| schedule.to_string()).into();
    }
    entry.value.into()
}

fn row(ClusterSetting { name, value }: ClusterSetting) -> [String; 2] {
    let is_voters = name == Setting::Voters.name();
    let is_backups = name == Setting::BackupsHeld.name();
    let shown = match value {
        _ if name == Setting::WorkersLabel.name() => value
            .and_then(Label::from_raw)
            .map_or(format!("{DEFAULT} (all hosts)"), |label| label.to_string()),
        _ if name == Setting::PointsKeep.name() => value
            .and_then(PointSchedule::from_raw)
            .map_or(format!("{DEFAULT} ({})", PointSchedule::default()), |schedule| schedule.to_string()),
        None if is_voters => format!("{DEFAULT} (3, or 5 from seven hosts on)"),
        None if is_backups => format!("{DEFAULT} ({BACKUPS_HELD})"),
        Some(count) if is_voters || is_backups => count.to_string(),
        None => format!("{DEFAULT} (each server's own)"),
        Some(percent) if name == Setting::RepairShare.name() => format!("{percent}%"),
        Some(rate) => format!("{}/s", human_size(rate)),
    };
    [name, shown]
}
