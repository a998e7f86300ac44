//! `mooseng config`: lists, changes and resets the cluster-wide settings.

use crate::action::Outcome;
use crate::call;
use crate::consent::Consent;
use crate::context::Admin;
use crate::error::{AdminError, Result};
use crate::value::{ByteSize, FromText, Percent};
use crate::words::{escaped, human_size, table};
use clap::Args;
use mooseng_core::label::Label;
use mooseng_core::schedule::PointSchedule;
use mooseng_core::setting::{BACKUPS_HELD, Setting};
use mooseng_net::proto::admin::{AdminClient, ClusterSetting, ListSettingsRequest, SetSettingRequest};
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;
use utoipa::ToSchema;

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
pub struct ConfigLs {
    /// A setting; without it, all are listed
    name: Option<String>,
}

pub(crate) async fn ls(admin: &Admin, options: ConfigLs) -> Result<Outcome<Settings>> {
    list(admin, options.name.as_deref().map(Setting::named).transpose().map_err(AdminError::Usage)?).await
}

/// Change a setting
#[derive(Args)]
#[command(after_help = SETTINGS_HELP)]
pub struct ConfigSet {
    /// The setting
    name: String,
    /// Such as 200MiB/s or 25%
    value: String,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) async fn set(admin: &Admin, options: ConfigSet) -> Result<Outcome<Settings>> {
    let setting = Setting::named(&options.name).map_err(AdminError::Usage)?;
    change(admin, setting, Some(parse(setting, &options.value).map_err(AdminError::Usage)?), options.consent)
        .await
}

/// Give a setting its default again
#[derive(Args)]
pub struct ConfigReset {
    /// The setting
    name: String,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) async fn reset(admin: &Admin, options: ConfigReset) -> Result<Outcome<Settings>> {
    change(admin, Setting::named(&options.name).map_err(AdminError::Usage)?, None, options.consent).await
}

/// By name: a number, a text, or null for the default.
#[derive(Serialize, ToSchema)]
pub struct Settings(BTreeMap<String, Value>);

async fn change(
    admin: &Admin,
    setting: Setting,
    value: Option<u64>,
    consent: Consent,
) -> Result<Outcome<Settings>> {
    if !consent.is_given()
        && let Some(loss) = loss(admin, setting, value).await?
    {
        consent.ask(admin.surface, loss).await?;
    }
    consent.announce(&format!("This changes {} on all servers.", setting.name()))?;
    let request =
        SetSettingRequest { setting: Some(ClusterSetting { name: setting.name().to_owned(), value }) };
    call!(admin.leader(), AdminClient::set_setting, request)?;
    list(admin, Some(setting)).await
}

/// What the cluster may no longer keep under a new value.
async fn loss(admin: &Admin, setting: Setting, value: Option<u64>) -> Result<Option<&'static str>> {
    Ok(match setting {
        Setting::PointsKeep if !admin.leader().report().await?.points.is_empty() => {
            Some("The restore points that this schedule does not keep lose their removed data for good.")
        }
        Setting::BackupsHeld
            if admin.leader().report().await?.held_backups.len() as u64 > value.unwrap_or(BACKUPS_HELD) =>
        {
            Some("The oldest backups lose their removed data for good.")
        }
        _ => None,
    })
}

async fn list(admin: &Admin, only: Option<Setting>) -> Result<Outcome<Settings>> {
    let mut all = call!(admin.leader(), AdminClient::list_settings, ListSettingsRequest {})?.settings;
    all.retain(|entry| only.is_none_or(|setting| setting.name() == entry.name));
    let reply = Settings(all.iter().map(|entry| (entry.name.clone(), json_value(entry))).collect());
    Ok(Outcome::new(reply, table(["SETTING", "VALUE"], all.into_iter().map(row))))
}

fn parse(setting: Setting, text: &str) -> Result<u64, String> {
    let name = setting.name();
    if text == DEFAULT {
        return Err(format!("{name}: `{DEFAULT}` is no value; run `mooseng config reset {name}`"));
    }
    if setting == Setting::WorkersLabel {
        let label = text.parse::<Label>().map_err(|error| format!("{name}: {error}"))?;
        return Ok(label.to_raw());
    }
    if setting == Setting::PointsKeep {
        let schedule = text.parse::<PointSchedule>().map_err(|error| format!("{name}: {error}"))?;
        return Ok(schedule.to_raw());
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
    Ok(value)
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
