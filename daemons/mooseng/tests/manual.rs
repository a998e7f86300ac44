//! The generated man pages and completion scripts, as man and bash use them.

#![allow(clippy::disallowed_methods, reason = "these tests run real processes")]

#[path = "support/binary.rs"]
mod binary;
mod support;

use binary::{failure, run, stdout};
use std::process::Command;
use support::TempDir;

/// The first words of the lines under some headings of `-h`.
fn listed(command: &[&str], is_heading: impl Fn(&str) -> bool) -> Vec<String> {
    let help = stdout(run(&[command, &["-h"]].concat()));
    let sections = help.split("\n\n").filter_map(|section| section.split_once(":\n"));
    let lines = sections.filter(|(heading, _)| is_heading(heading)).flat_map(|(_, body)| body.lines());
    let words = lines.filter_map(|line| line.split_whitespace().find(|word| !word.ends_with(',')));
    let names = words.filter_map(|word| word.split('[').next());
    names.map(str::to_owned).collect()
}

/// Calls `check` for this command and for all its subcommands.
fn for_each_command(command: &[&str], check: &impl Fn(&[&str])) {
    check(command);
    for name in
        listed(command, |heading| heading == "Commands" || (command.is_empty() && heading != "Options"))
    {
        for_each_command(&[command, &[&name]].concat(), check);
    }
}

#[test]
fn each_command_has_a_man_page_with_all_its_flags() {
    if Command::new("man").arg("--version").output().is_err() {
        return support::leave_out("man pages", "man is not installed");
    }
    let directory = TempDir::fresh();
    stdout(run(&["help", "--man", directory.as_str()]));
    let page = |section: &str, name: &str| {
        let mut man = Command::new("man");
        man.args(["--warnings", "-M", directory.as_str(), section, name]);
        let output = man.env("LC_ALL", "C.UTF-8").env("MANWIDTH", "80").output().expect("man");
        assert_eq!(String::from_utf8_lossy(&output.stderr), "", "{name}");
        stdout(output)
    };
    for_each_command(&[], &|command| {
        let text = page("1", &[&["mooseng"], command].concat().join("-"));
        let flags = listed(command, |heading| ["Options", "Connection"].contains(&heading));
        assert!(!flags.is_empty() && flags.iter().all(|flag| text.contains(flag)), "{flags:?}\n{text}");
        assert!(!text.contains("--parent ") && !text.contains("--detached"), "hidden flags:\n{text}");
    });
    assert!(page("1", "mooseng-class-set").contains("mooseng class set ["));
    let helper = page("8", "mount.mooseng");
    for expected in ["mount.mooseng(8)", "mooseng:/PATH", "timeo=TIME", "noatime", "_netdev", "EXIT STATUS"] {
        assert!(helper.contains(expected), "{expected} is not in\n{helper}");
    }
    let refused = "mooseng: /etc/passwd: Not a directory (os error 20); specify a writable directory\n";
    assert_eq!(failure(run(&["help", "--man", "/etc/passwd"])), (Some(1), refused.to_owned()));
}

#[test]
fn bash_completes_commands_and_flags() {
    let directory = TempDir::fresh();
    let script = directory.path().join("mooseng.bash");
    std::fs::write(&script, stdout(run(&["help", "--completion", "bash"]))).expect("write");
    // Calls the registered function as bash does for the Tab key.
    let tab = r#"source "$0"; COMP_WORDS=(mooseng "$@"); COMP_CWORD=$#
                 function=$(complete -p mooseng | sed 's/.*-F \([^ ]*\).*/\1/')
                 $function mooseng "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"; echo -n "${COMPREPLY[*]}""#;
    for (line, expected) in [
        ("mou", "mount"),
        ("class se", "set"),
        ("mount --log-", "--log-file --log-format --log-level"),
        ("class set --js", "--json"),
        ("server meta --config mooseng.b", "mooseng.bash"),
        ("help --completion z", "zsh"),
    ] {
        let mut bash = Command::new("bash");
        bash.args(["-c", tab]).arg(&script).args(line.split(' ')).current_dir(directory.path());
        assert_eq!(stdout(bash.output().expect("bash")), expected, "{line}");
    }
    for shell in ["zsh", "fish", "elvish", "powershell"] {
        assert!(stdout(run(&["help", "--completion", shell])).contains("log-level"), "{shell}");
    }
}
