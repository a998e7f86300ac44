//! `mooseng class create` and `ls`.

use crate::cli::client::ClientSettings;
use crate::cli::failure::CliError;
use crate::cli::leader::Leader;
use crate::cli::ns::with_namespace;
use crate::cli::output::{human_size, or_dash, print_line, table};
use clap::Args;
use mooseng_admin::classes::{ClassSummary, ratio, summaries};
use mooseng_admin::words::silent_groups;
use mooseng_core::class::{ClassDefinition, Since};
use mooseng_machine::stderr;
use mooseng_net::proto::admin::HealthRequest;
use mooseng_net::rpc::{CallError, Status};
use serde_json::Value;

#[derive(Args)]
pub(super) struct DefineOptions {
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
}

pub(super) fn define(settings: ClientSettings, options: &DefineOptions) -> Result<(), CliError> {
    let DefineOptions { name, stages, since, key, force } = options;
    let new = ClassDefinition::parse(name, stages, *since, key.as_deref()).map_err(CliError::Other)?;
    with_namespace(settings, async |namespace| {
        let classes = namespace.classes().await?;
        mooseng_net::classes::define(namespace.leader().route(), &new, *force).await?;
        print_line(match classes.0.values().find(|old| old.name == *name) {
            None => format!("defined {name}; use it with `mooseng class set -r PATH {name}`"),
            Some(old) if *old == new => format!("{name} has this definition already"),
            Some(old) if old.key != new.key => format!(
                "redefined {name}; its data will get the new key, also in snapshots and the trash; it was {}",
                arguments(old)
            ),
            Some(old) => format!("redefined {name}, and its data will follow; it was {}", arguments(old)),
        })
    })
}

fn arguments(definition: &ClassDefinition) -> String {
    let mut words = Vec::from_iter(definition.stages.iter().map(|stage| format!("'{stage}'")));
    words.extend((definition.since == Since::Read).then(|| "--age-from read".to_owned()));
    words.extend(definition.key.iter().map(|key| format!("--key {key}")));
    words.join(" ")
}

pub(super) async fn list(leader: &mut Leader, json: bool) -> Result<(), CliError> {
    let call = leader.call(async |admin, deadline| {
        let reply = admin.health(&HealthRequest { brief: true }, deadline).await?;
        reply.report.ok_or_else(|| CallError::Status(Status::not_leader(None)))
    });
    let report = call.await?;
    if let Some(silent) = silent_groups(&report.silent_groups) {
        stderr::log(format_args!("warning: {silent}, so the sizes are too low; see `mooseng status`"));
    }
    let all = summaries(&report);
    if json {
        return print_line(Value::from_iter(all.iter().map(ClassSummary::to_json)));
    }
    let header = ["CLASS", "STAGE", "SIZE", "RATIO", "DUE", "MISPLACED", "SINCE", "KEY"];
    table(header, all.iter().flat_map(rows)).iter().try_for_each(print_line)
}

/// What concerns the whole class is in its first row.
fn rows(class: &ClassSummary) -> impl Iterator<Item = [String; 8]> {
    let unless_zero = |bytes: u64| or_dash((bytes > 0).then(|| human_size(bytes)));
    class.stages.iter().enumerate().map(move |(position, summary)| {
        let once = |text: String| if position == 0 { text } else { String::new() };
        [
            once(class.name.clone()),
            summary.stage.map_or("(no longer defined)".to_owned(), |stage| stage.to_string()),
            human_size(summary.bytes),
            or_dash(ratio(summary.bytes, summary.stored_bytes)),
            unless_zero(summary.due_bytes),
            once(unless_zero(class.misplaced_bytes)),
            once(or_dash(class.since())),
            once(or_dash(class.key())),
        ]
    })
}
