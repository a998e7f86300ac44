//! `mooseng security key`: creates, lists, rotates and destroys the keys that encrypt file data.

use crate::action::{Done, Outcome, all_done, done};
use crate::consent::Consent;
use crate::context::Admin;
use crate::error::{AdminError, Result};
use crate::keys::{Keys, state_name};
use crate::words::{count, human_size, or_dash, table};
use clap::Args;
use mooseng_core::calendar::utc;
use mooseng_core::key::{KeyName, KeyVersion};
use mooseng_core::time::WallTime;
use mooseng_net::keys::{KeyClient, unknown_key};
use mooseng_net::proto::keys::{KeyReport, KeyUse, KeyVersionStatus};
use std::time::Duration;

/// A connected mount learns of the key `default` within this time. Until then it stores plain parts.
const MOUNTS_WAIT: Duration = Duration::from_secs(3);

/// Create a key
///
/// The key `default` encrypts the data of all classes that name no other key, also those that exist already. Any
/// other key serves the classes that name it with `mooseng class create --key`.
#[derive(Args)]
pub struct KeyCreate {
    /// Its name
    name: KeyName,
}

pub(crate) async fn create(admin: &Admin, KeyCreate { name }: KeyCreate) -> Result<Outcome<Done>> {
    let client = &mut KeyClient::new(admin.leader().into_route());
    if client.list().await?.versions_of(&name).next().is_some() {
        let line =
            format!("name: the key {name} exists; `mooseng security key rotate {name}` starts a new version");
        return Err(AdminError::Other(line));
    }
    let version = client.create(&name).await?;
    if name.as_str() == KeyName::DEFAULT {
        tokio::time::sleep(MOUNTS_WAIT).await;
    }
    let effect = match name.as_str() {
        KeyName::DEFAULT => "it encrypts new data, and the existing ones in the background".to_owned(),
        _ => format!("use it with `mooseng class create CLASS STAGE --key {name}`"),
    };
    all_done(vec![
        format!("created version {version} of {name}; {effect}"),
        "keep a copy of master.key: without it, encrypted data cannot be read".to_owned(),
    ])
}

/// List the versions of all keys, and the data that need each
#[derive(Args)]
pub struct KeyLs {}

pub(crate) async fn ls(admin: &Admin, _: KeyLs) -> Result<Outcome<Keys>> {
    let report = KeyClient::new(admin.leader().into_route()).list().await?;
    Ok(Outcome::new(Keys::of(&report), lines(&report)))
}

/// Start a new version of a key, for all new data
#[derive(Args)]
pub struct KeyRotate {
    /// The key
    name: KeyName,
    /// Also encrypt the existing data anew, in the background
    #[arg(long)]
    rewrite: bool,
}

pub(crate) async fn rotate(admin: &Admin, KeyRotate { name, rewrite }: KeyRotate) -> Result<Outcome<Done>> {
    let client = &mut KeyClient::new(admin.leader().into_route());
    let version = client.rotate(&name, rewrite).await?;
    let old = if rewrite {
        "`mooseng security key ls` shows how the others follow. Then take a backup: one that is not held cannot read them"
    } else {
        "the others keep theirs"
    };
    done(format_args!("new data get version {version} of {name}; {old}"))
}

/// Destroy a version of a key, or all its versions
///
/// The command refuses while a file, the trash, a snapshot, a held backup or a restore point needs one of them.
#[derive(Args)]
pub struct KeyDestroy {
    /// The key
    name: KeyName,
    /// The version that `mooseng security key ls` shows [default: all]
    version: Option<u32>,
    /// Destroy it although data need it; they become unreadable
    #[arg(long)]
    erase: bool,
    #[command(flatten)]
    consent: Consent,
}

/// Destroys only versions that exist before it asks.
pub(crate) async fn destroy(admin: &Admin, options: KeyDestroy) -> Result<Outcome<Done>> {
    let KeyDestroy { ref name, version: number, erase, consent } = options;
    let client = &mut KeyClient::new(admin.leader().into_route());

    let report = client.list().await?;
    let is_chosen = |status: &&KeyVersionStatus| number.is_none_or(|number| number == status.version);
    let chosen = Vec::from_iter(report.versions_of(name).filter(is_chosen));
    if chosen.is_empty() {
        return Err(AdminError::Other(match number {
            Some(number) => format!("version: {name} has no version {number}; see `mooseng security key ls`"),
            None => unknown_key(name).message,
        }));
    }
    let subject =
        number.map_or(format!("all versions of {name}"), |number| format!("version {number} of {name}"));
    let is_active = chosen.iter().any(|status| status.active);
    if erase {
        consent.ask(admin.surface, &erasure_effect(&subject, &chosen, report.complete)).await?;
        if is_active {
            let version = client.rotate(name, false).await?;
            admin.surface.say(format_args!(
                "classes still use {name}, so their new data get the new version {version}"
            ))?;
        }
    } else if is_active && number.is_none() {
        let line = format!(
            "name: new data still get {name}; name one of its earlier versions from `mooseng security key ls`"
        );
        return Err(AdminError::Other(line));
    } else {
        let effect = format!("This destroys {subject} for good, unless data still need it.");
        consent.ask(admin.surface, &effect).await?;
    }
    let versions = Vec::from_iter(chosen.iter().filter_map(|status| KeyVersion::from_raw(status.version)));
    client.destroy(&versions, erase).await?;
    let numbers = Vec::from_iter(versions.iter().map(KeyVersion::to_string)).join(", ");
    let mut lines =
        vec![format!("destroyed {} of {name}: {numbers}", count(versions.len() as u64, "version"))];
    if erase {
        lines.push(
            "remove the erased files and their snapshots, to free their disk space and metadata memory"
                .to_owned(),
        );
    }
    lines.push(
        "earlier backups and logs keep a sealed copy, until `mooseng security ca rotate --forget`".to_owned(),
    );
    all_done(lines)
}

fn erasure_effect(subject: &str, chosen: &[&KeyVersionStatus], is_complete: bool) -> String {
    let mut sum = KeyUse::default();
    chosen.iter().filter_map(|status| status.used).for_each(|used| sum.include(used));
    let bound = if is_complete { "" } else { "at least " };
    format!(
        "This destroys {subject}, and makes {bound}{} in {} unreadable for good, also in snapshots and the trash, \
         and in files that were moved or cloned to other directories.",
        human_size(sum.bytes),
        count(sum.slices, "slice")
    )
}

fn lines(report: &KeyReport) -> Vec<String> {
    let row = |status: Option<&KeyVersionStatus>, state: &str, used: KeyUse| {
        let amount = |text: String| or_dash(report.complete.then_some(text));
        [
            or_dash(status.map(|status| &status.name)),
            or_dash(status.map(|status| status.version)),
            or_dash(status.map(|status| utc(WallTime(status.created)))),
            state.to_owned(),
            amount(human_size(used.bytes)),
            amount(used.slices.to_string()),
            amount(used.held_slices.to_string()),
        ]
    };
    let mut versions = Vec::from_iter(&report.versions);
    versions.sort_by(|one, other| one.name.cmp(&other.name));
    let rows = versions
        .into_iter()
        .map(|status| row(Some(status), state_name(status), status.used.unwrap_or_default()))
        .chain(report.without_key.map(|used| row(None, "not encrypted", used)))
        .chain(report.erased.map(|used| row(None, "erased", used)));
    let mut lines = table(["KEY", "VERSION", "CREATED", "STATE", "DATA", "SLICES", "FOR BACKUPS"], rows);
    if !report.complete {
        lines.push("the amounts are unknown while a group is silent or a slot moves".to_owned());
    }
    lines
}
