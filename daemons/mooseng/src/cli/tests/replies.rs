//! The rules for routes, replies and their keys, checked on the OpenAPI description.

use super::members;
use crate::cli::failure::CliError;
use mooseng_admin::error::{ErrorCode, failed};
use mooseng_gateway::operator::UNFINISHED;
use serde_json::Value;
use std::collections::BTreeSet;

/// These routes serve what only the console has. No command has their reply.
const WITHOUT_COMMAND: &str =
    "bench/runs files files/paths live login metaloggers openapi.json series servers slots";

const UNITS: &str = "byte bytes ns us ms seconds percent per_second per_day";
/// A number of these units is a duration, so its key has one of the words below. A point in time is a string.
const TIME_UNITS: &str = "ns us ms seconds";
const DURATIONS: &str = "after age bands duration grace idle lag left mean offset p50 p90 p99 pause period retention \
    silent step trip trips";

/// Numbers without a unit: counts, and numbers that stay far below 2^53. Add no size, time, rate or ID of 64 bits.
const COUNTS: &str = "applied at_risk awaited_count backlog_changes changes chunks commit conflicts cores count damaged \
    delegations directories disk_busy disks errors files gaps garbage held_slices held_unreadable hosts inodes \
    last_index latencies live locks lost objects open_files owners_over_limit parts parts_alive parts_expected \
    parts_needed moved_parts racks records repaired repairing requests schedules schedules_missed scrubs servers \
    sessions short_of_servers slices slots snapshot_index snapshots soft_inodes trash_files unavailable \
    under_replicated unreadable uploads uses_left voters voters_available without_rack without_server without_space \
    working_disks writable_disks";
const SMALL_NUMBERS: &str = "awaited_server bucket chunk failing_server gid group groups host_number index key_version \
    leader learners level mode moved newest number oldest pid pinned_to process region replica server slot stage step \
    successor term uid version volume";
/// These have their unit in the key of their object, or are the ID of a user or group.
const EXCEPTIONS: &str =
    "ResourceUse.used ResourceUse.soft ResourceUse.hard QuotaUse.id quota/set.id quota/show.id";

/// One value has one name. Each row has a type, a key that it must not have, and the name that other replies use.
const OTHER_NAMES: [(&str, &str, &str); 10] = [
    ("", "free_bytes", "disk_free_bytes"),
    ("", "size_bytes", "bytes"),
    ("", "backup_bytes", "held_bytes"),
    ("", "disk", "name"),
    ("", "votes", "voter"),
    ("LastBackup", "index", "number"),
    ("ListedDisk", "total_bytes", "disk_bytes"),
    ("ListedSession", "process", "pid"),
    ("HeldLock", "process", "pid"),
    ("Server", "parts", "parts_expected"),
];

fn has(list: &str, word: &str) -> bool {
    list.split(' ').any(|known| known == word)
}

/// Each route without `/api/v1/`, with each of its operations.
fn operations(api: &Value) -> impl Iterator<Item = (&str, &Value)> {
    members(&api["paths"]).flat_map(|(path, methods)| {
        members(methods).map(move |(_, operation)| (path.trim_start_matches("/api/v1/"), operation))
    })
}

fn reply(operation: &Value) -> &Value {
    &operation["responses"]["200"]["content"]["application/json"]["schema"]
}

/// The forms that a value may take, each with the name of its type.
fn forms<'a>(api: &'a Value, owner: &'a str, schema: &'a Value) -> Vec<(&'a str, &'a Value)> {
    if let Some(name) = schema["$ref"].as_str().and_then(|path| path.rsplit('/').next()) {
        let named = api["components"]["schemas"].get(name);
        return forms(api, name, named.unwrap_or_else(|| panic!("the type {name} is not described")));
    }
    match ["oneOf", "anyOf", "allOf"].iter().find_map(|key| schema[key].as_array()) {
        Some(parts) => parts.iter().flat_map(|part| forms(api, owner, part)).collect(),
        None => vec![(owner, schema)],
    }
}

fn kind(schema: &Value) -> &str {
    schema["type"].as_str().or(schema["type"][0].as_str()).unwrap_or_default()
}

/// The type that has the key, the key, and whether its values are numbers.
type Key<'a> = (&'a str, &'a str, bool);

fn collect<'a>(
    api: &'a Value,
    owner: &'a str,
    key: &'a str,
    schema: &'a Value,
    keys: &mut BTreeSet<Key<'a>>,
) {
    for (name, form) in forms(api, owner, schema) {
        keys.insert((owner, key, has("integer number", kind(form))));
        for element in
            [&form["items"], &form["additionalProperties"]].into_iter().filter(|one| one.is_object())
        {
            collect(api, owner, key, element, keys);
        }
        members(&form["properties"]).for_each(|(key, value)| collect(api, name, key, value, keys));
    }
}

/// The keys of all replies. The formats of `bench` are not frozen.
fn keys(api: &Value) -> BTreeSet<Key<'_>> {
    let mut keys = BTreeSet::new();
    for (route, operation) in operations(api).filter(|(route, _)| !route.starts_with("bench/")) {
        collect(api, route, "", reply(operation), &mut keys);
    }
    assert!(keys.len() > 500, "the walk has found only {} keys", keys.len());
    keys
}

fn is_valid_for_a_number(key: &str) -> bool {
    // As in all names, these two follow the unit.
    let stem = format!("_{}", key.trim_end_matches("_max").trim_end_matches("_left"));
    match UNITS.split(' ').find(|unit| stem.ends_with(&format!("_{unit}"))) {
        Some(unit) if has(TIME_UNITS, unit) => key == unit || key.split('_').any(|word| has(DURATIONS, word)),
        Some(_) => true,
        None => has(COUNTS, key) || has(SMALL_NUMBERS, key),
    }
}

#[test]
fn a_route_has_the_words_of_its_command() {
    let api = mooseng_console::description();
    let program = crate::cli::command();
    for (route, _) in operations(&api) {
        let command = route.split('/').try_fold(&program, |command, word| command.find_subcommand(word));
        assert_ne!(command.is_some(), has(WITHOUT_COMMAND, route), "{route}");
    }
}

#[test]
fn a_reply_is_an_object() {
    let api = mooseng_console::description();
    for (route, operation) in operations(&api).filter(|(_, operation)| !reply(operation).is_null()) {
        assert!(
            forms(&api, route, reply(operation)).iter().all(|(_, form)| kind(form) == "object"),
            "{route}"
        );
    }
}

#[test]
fn a_number_has_a_unit_and_is_no_point_in_time_or_long_id() {
    for bad in ["time", "time_ms", "full_at", "expires_ms", "p99", "id", "inode", "session", "size"] {
        assert!(!is_valid_for_a_number(bad), "{bad}");
    }
    let api = mooseng_console::description();
    let numbers =
        keys(&api).into_iter().filter(|(_, key, is_number)| *is_number && !is_valid_for_a_number(key));
    let bad = numbers.map(|(owner, key, _)| format!("{owner}.{key}")).filter(|key| !has(EXCEPTIONS, key));
    assert_eq!(Vec::from_iter(bad), [""; 0], "add the unit, or use a `Timestamp` or a string");
}

#[test]
fn a_value_has_one_name() {
    let api = mooseng_console::description();
    for (owner, key, _) in keys(&api) {
        for (kind, other, name) in OTHER_NAMES {
            assert!(key != other || !["", owner].contains(&kind), "{owner}: rename `{key}` to `{name}`");
        }
    }
}

#[test]
fn an_order_that_has_timed_out_exits_with_3() {
    let late = CliError::from(failed(format!("region b does not answer{UNFINISHED}"))).code();
    assert!(late == ErrorCode::NoAnswer && late.exit_code() == 3);
    assert_eq!(CliError::from(failed("region b has refused".to_owned())).code().exit_code(), 1);
}
