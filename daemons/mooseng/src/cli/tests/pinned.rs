//! Pins the whole tree of `--help`, as a page of the manual. `INSTA_UPDATE=always` rewrites it.

use clap::Command;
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
    let help = command.render_long_help().to_string();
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
