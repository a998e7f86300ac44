//! Pins the tree of `--help`, the settings and the API, as pages of the manual. `INSTA_UPDATE=always` rewrites them.

mod replies;

use clap::Command;
use mooseng_admin::action::to_json;
use mooseng_admin::error::ErrorCode;
use serde_json::Value;
use std::path::Path;

/// Fails if a page in `docs/manual/reference` differs from `text`.
#[track_caller]
pub(super) fn assert_current(name: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/manual/reference").join(name);
    if std::env::var("INSTA_UPDATE").is_ok_and(|mode| mode == "always") {
        std::fs::write(&path, text).expect("a writable page");
    }
    let saved = std::fs::read_to_string(&path).unwrap_or_default();
    let first = saved.lines().zip(text.lines()).find(|(saved, new)| saved != new);
    assert!(saved == text, "{name} is stale, from {first:?} on; run this test with INSTA_UPDATE=always");
}

/// The connection's flags appear only once, so they are cut off here.
fn describe(command: &mut Command, page: &mut String) {
    let about = command.get_long_about().or(command.get_about()).cloned().unwrap_or_default();
    let help = command.clone().about(about).render_help().to_string();
    let lines = Vec::from_iter(help.lines().map(str::trim_end));
    let start = lines.iter().position(|line| *line == "Connection:").unwrap_or(lines.len());
    let is_note = |line: &&&str| !line.is_empty() && !line.starts_with(' ');
    let notes = lines[start..].iter().skip(1).skip_while(|line| !is_note(line));
    let own = Vec::from_iter(lines[..start].iter().chain(notes).copied().filter(|line| !line.is_empty()));
    let name = command.get_bin_name().unwrap_or("mooseng");
    let level = "#".repeat(name.split(' ').count().clamp(2, 3));
    *page += &format!("\n{level} {name}\n\n```text\n{}\n```\n", own.join("\n"));
    for child in command.get_subcommands_mut().filter(|child| !child.is_hide_set()) {
        describe(child, page);
    }
}

#[test]
fn the_page_of_commands_is_current() {
    let mut connection =
        super::client::flags(Command::new("connection")).disable_help_flag(true).help_template("{all-args}");
    let mut page = format!(
        "# Commands\n\nThis page is generated from the parser. It has the `--help` of each command.\n\n\
         All commands that call a cluster also take these flags:\n\n```text\n{}\n```\n",
        connection.render_help().to_string().trim_end()
    );
    let mut program = super::command();
    program.build();
    describe(&mut program, &mut page);
    assert_current("commands.md", &page);
}

#[test]
fn the_page_of_settings_is_current() {
    let mut page = String::from(
        "# Settings\n\nThis page is generated from the tables of settings.\n\n\
A setting comes from its flag, else from its variable, else from its section in the file of `--config`. Only \
`MOOSENG_METADATA` and `MOOSENG_CREDENTIAL` rank below that file. `mooseng config ls` has the settings of the whole \
cluster.\n",
    );
    let mut ports = String::new();
    for section in super::SECTIONS {
        page += &format!(
            "\n## [{}]\n\n| key | value | default | variable | meaning |\n|---|---|---|---|---|\n",
            section.name
        );
        for key in section.keys {
            let default = key.default.map(|text| format!("`{text}`")).unwrap_or_default();
            page += &row(&[
                format!("`{}`", key.name),
                key.value_name.into(),
                default.clone(),
                format!("`{}`", section.variable(key.name)),
                key.help.into(),
            ]);
            if key.name.ends_with("port") || ["listen", "http", "grpc"].contains(&key.name) {
                ports += &row(&[format!("`[{}]` `{}`", section.name, key.name), default, key.help.into()]);
            }
        }
    }
    page += &format!("\n## Ports\n\n| setting | default | meaning |\n|---|---|---|\n{ports}");
    page += "\n## Mount options\n\nThese are for `mount -t mooseng` and /etc/fstab.\n\n| option | meaning |\n|---|---|\n";
    for (option, meaning) in super::fstab::option_meanings() {
        page += &row(&[format!("`{option}`"), meaning]);
    }
    assert_current("settings.md", &page);
}

fn row(cells: &[String]) -> String {
    format!("| {} |\n", Vec::from_iter(cells.iter().map(|cell| cell.replace('|', "\\|"))).join(" | "))
}

fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn text_of(value: &Value) -> String {
    value.as_str().unwrap_or_default().replace('\n', " ")
}

/// Such as `{disks: [ListedDisk]}`. A `?` marks what may be null.
fn shape(schema: &Value) -> String {
    if let Some(name) = schema["$ref"].as_str() {
        return name.rsplit('/').next().unwrap_or(name).to_owned();
    }
    for (key, separator) in [("oneOf", " or "), ("anyOf", " or "), ("allOf", " and ")] {
        if let Some(parts) = schema[key].as_array() {
            return Vec::from_iter(parts.iter().map(shape)).join(separator);
        }
    }
    let (kind, mark) = match &schema["type"] {
        Value::Array(kinds) => (text_of(&kinds[0]), "?"),
        kind => (text_of(kind), ""),
    };
    let keys =
        Vec::from_iter(members(&schema["properties"]).map(|(key, value)| format!("{key}: {}", shape(value))));
    match kind.as_str() {
        "array" => format!("[{}]{mark}", shape(&schema["items"])),
        _ if schema["enum"].is_array() => schema["enum"].to_string(),
        _ if keys.is_empty() => format!("{kind}{mark}"),
        _ => format!("{{{}}}{mark}", keys.join(", ")),
    }
}

const API_INTRODUCTION: &str = "\
# JSON and REST

This page is generated from the actions, as is [openapi.json](openapi.json).

A command with `--json` prints the body of the console's route with the same words. `mooseng snapshot ls /home --json`
equals `GET /api/v1/snapshot/ls?path=/home`. A change is a POST, with the parameters as a JSON object.

- A parameter has the name of its flag or argument, with `_` for `-`. Its value is written as on the command line.
- In a path, `\\xNN` stands for a backslash, and for a byte that is not printable UTF-8.
- A change that cannot be undone needs `\"yes\": true`. With `\"dry_run\": true`, it returns only its `effect`.
- A reply is an object. For a stream, a command prints one object on each line, and the route returns some as `items`:
  the first 2,000 with `complete`, or as many as its `limit`.
- A command that reports its progress, such as `host join`, prints each sentence as the `message` of such an object.
- IDs of 64 bits are strings. Points in time are RFC 3339, in UTC. Other numbers are counts, or their key has their unit.
- Later releases only add keys, except below `debug` and `bench`.
- An operator may use every route.

## Errors

An error is `{\"error\": {\"code\", \"message\"}}`. Codes never change; messages may. A check exits with 3 for each.

| code | exit code | HTTP status | meaning |
|---|--:|--:|---|
";

const ERROR_CODES: [(ErrorCode, &str); 7] = [
    (ErrorCode::Usage, "An argument or a setting is wrong"),
    (ErrorCode::Unconfirmed, "The change cannot be undone, and needs a confirmation"),
    (ErrorCode::SignedOut, "The sign-in is missing, has ended or was revoked"),
    (ErrorCode::Denied, "The credential may not do this"),
    (ErrorCode::NotFound, "The path or the object does not exist"),
    (ErrorCode::Failed, "The cluster has refused, or the action has failed"),
    (ErrorCode::NoAnswer, "No server has answered, so the outcome is unknown"),
];

#[test]
fn the_description_of_the_api_is_current() {
    let api = mooseng_console::description();
    assert_current("openapi.json", &format!("{api:#}\n"));
    let mut page = API_INTRODUCTION.to_owned();
    for (code, meaning) in ERROR_CODES {
        page += &row(&[
            format!("`{}`", text_of(&to_json(&code))),
            code.exit_code().to_string(),
            code.http_status().to_string(),
            meaning.into(),
        ]);
    }
    assert_eq!(
        api["components"]["schemas"]["ErrorCode"]["enum"],
        to_json(&ERROR_CODES.map(|(code, _)| code))
    );
    page += "\n## Routes\n\nAll begin with `/api/v1`.\n\n| route | role | parameters | reply |\n|---|---|---|---|\n";
    for (path, methods) in members(&api["paths"]) {
        for (method, operation) in members(methods) {
            let body = &operation["requestBody"]["content"]["application/json"]["schema"];
            let mut names = Vec::from_iter(
                operation["parameters"].as_array().into_iter().flatten().map(|one| text_of(&one["name"])),
            );
            names.extend(members(&body["properties"]).map(|(name, _)| name.clone()));
            names.extend(body.get("$ref").map(|_| shape(body)));
            let reply = shape(&operation["responses"]["200"]["content"]["application/json"]["schema"]);
            let route = format!("`{} {}`", method.to_uppercase(), path.trim_start_matches("/api/v1"));
            page += &row(&[
                route,
                text_of(&operation["tags"][0]),
                names.join(", "),
                if reply.is_empty() { reply } else { format!("`{reply}`") },
            ]);
        }
    }
    page += "\n## Types\n\nA `?` marks a key that may be null.\n\n| type | keys |\n|---|---|\n";
    for (name, schema) in members(&api["components"]["schemas"]) {
        page += &row(&[name.clone(), format!("`{}`", shape(schema))]);
    }
    assert_current("api.md", &page);
}
