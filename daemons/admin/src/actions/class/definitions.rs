//! `mooseng class create` and `ls`.

use crate::action::{Done, Outcome, done};
use crate::classes::{Class, ratio, summaries};
use crate::consent::Consent;
use crate::context::Admin;
use crate::error::{AdminError, Result};
use crate::words::{human_size, or_dash, silent_groups, table};
use clap::Args;
use mooseng_core::class::{ClassDefinition, Since};
use mooseng_net::proto::admin::HealthRequest;
use serde::Serialize;
use utoipa::ToSchema;

/// Define a named class, or replace its definition; its existing data then follow the new one
#[derive(Args)]
pub struct ClassCreate {
    /// Its name
    name: String,
    /// Up to four stages, each in quotes, such as 'copies=2 on=ssd' 'after=2d ec=8+3 on=hdd zstd'
    #[arg(required = true, value_name = "STAGE")]
    stages: Vec<String>,
    /// What `after` counts from: write or read
    #[arg(long = "age-from", value_name = "EVENT", default_value = "write")]
    since: Since,
    /// Encrypt its data with this key instead of `default`
    #[arg(long, value_name = "NAME")]
    key: Option<String>,
    /// Accept a stage that the loss of one host or rack makes unreadable, and the removal of the key
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) async fn create(admin: &Admin, options: ClassCreate) -> Result<Outcome<Done>> {
    let ClassCreate { name, stages, since, key, force, consent } = &options;
    let new = ClassDefinition::parse(name, stages, *since, key.as_deref()).map_err(AdminError::Usage)?;
    let classes = admin.namespace().await?.classes().await?;
    let old = classes.0.values().find(|old| old.name == *name);
    if let Some(old) = old.filter(|old| **old != new) {
        let effect =
            format!("{name} exists as {}. All its data will follow the new definition.", arguments(old));
        consent.ask(admin.surface, &effect).await?;
    }
    consent.announce(&format!("This defines {name}."))?;
    mooseng_net::classes::define(admin.leader().route(), &new, *force).await?;
    done(match old {
        None => format!("defined {name}; use it with `mooseng class set -r PATH {name}`"),
        Some(old) if *old == new => format!("{name} has this definition already"),
        Some(old) if old.key != new.key => format!(
            "redefined {name}; its data will get the new key, also in snapshots and the trash; it was {}",
            arguments(old)
        ),
        Some(old) => format!("redefined {name}, and its data will follow; it was {}", arguments(old)),
    })
}

/// List the classes, with the data in each stage
#[derive(Args)]
pub struct ClassLs {}

pub(crate) async fn ls(admin: &Admin, _: ClassLs) -> Result<Outcome<ClassList>> {
    let report = admin.leader().health_for(HealthRequest { brief: true }).await?.report.unwrap_or_default();
    if let Some(silent) = silent_groups(&report.silent_groups) {
        admin.surface.warn(format_args!("warning: {silent}, so the sizes are too low; see `mooseng status`"));
    }
    let all = summaries(&report);
    let lines = table(
        ["CLASS", "STAGE", "SIZE", "RATIO", "DUE", "MISPLACED", "AGE FROM", "KEY"],
        all.iter().flat_map(rows),
    );
    Ok(Outcome::new(ClassList { classes: all }, lines))
}

#[derive(Clone, Serialize, ToSchema)]
pub struct ClassList {
    classes: Vec<Class>,
}

fn arguments(definition: &ClassDefinition) -> String {
    let mut words = Vec::from_iter(definition.stages.iter().map(|stage| format!("'{stage}'")));
    words.extend((definition.since == Since::Read).then(|| "--age-from read".to_owned()));
    words.extend(definition.key.iter().map(|key| format!("--key {key}")));
    words.join(" ")
}

/// What concerns the whole class is in its first row.
fn rows(class: &Class) -> impl Iterator<Item = [String; 8]> {
    let unless_zero = |bytes: u64| or_dash((bytes > 0).then(|| human_size(bytes)));
    class.stages.iter().enumerate().map(move |(position, summary)| {
        let once = |text: String| if position == 0 { text } else { String::new() };
        [
            once(class.name.clone()),
            summary.stage.as_deref().unwrap_or("(no longer defined)").to_owned(),
            human_size(summary.bytes),
            or_dash(ratio(summary.bytes, summary.stored_bytes)),
            unless_zero(summary.due_bytes),
            once(unless_zero(class.misplaced_bytes)),
            once(or_dash(class.age_from.as_ref())),
            once(or_dash(class.key.as_ref())),
        ]
    })
}
