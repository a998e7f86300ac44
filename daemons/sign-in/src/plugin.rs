//! Runs a program that reads a proof as JSON, and prints a name and groups. Exit code 1 refuses the user.

use crate::settings::Plugin;
use crate::user::{Failure, User};
use serde_json::json;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::process::{ExitStatus, Stdio};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

const OUTPUT_BYTES_MAX: u64 = 64 << 10;

pub(crate) async fn authenticate(
    plugin: &Plugin,
    form: &BTreeMap<String, String>,
    address: IpAddr,
) -> Result<User, Failure> {
    let value = |field: &String| form.get(field).cloned().unwrap_or_default();
    let fields = BTreeMap::from_iter(plugin.fields.iter().map(|field| (field, value(field))));
    let proof = json!({ "fields": fields, "address": address.to_string() });
    let (status, output) = run(&plugin.command, &format!("{proof}\n")).await.map_err(Failure::unavailable)?;
    match status.code() {
        Some(0) => serde_json::from_slice(&output).map_err(Failure::unavailable),
        Some(1) => Err(Failure::refused("the plugin does not accept the proof")),
        _ => Err(Failure::Unavailable(format!("the plugin ends with {status}"))),
    }
}

/// The program is killed when the future is dropped.
async fn run(command: &[String], input: &str) -> io::Result<(ExitStatus, Vec<u8>)> {
    let (program, arguments) = command.split_first().expect("the settings were checked");
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().map_err(|error| io::Error::other(format!("{program}: {error}")))?;
    // It may end without reading.
    let _ = child.stdin.take().expect("it is piped").write_all(input.as_bytes()).await;
    let mut output = Vec::new();
    child.stdout.take().expect("it is piped").take(OUTPUT_BYTES_MAX).read_to_end(&mut output).await?;
    if output.len() as u64 == OUTPUT_BYTES_MAX {
        return Err(io::Error::other(format!("{program} prints too much")));
    }
    Ok((child.wait().await?, output))
}
