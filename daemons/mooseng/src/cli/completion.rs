//! `mooseng completion`: prints a shell completion script, generated from the command line's definition.

use super::failure::CliError;
use super::output::print_line;
use clap::{Arg, ArgMatches, Command, value_parser};
use clap_complete::{Shell, generate};

pub(super) fn command() -> Command {
    let shell = Arg::new("shell").value_name("SHELL").required(true).value_parser(value_parser!(Shell));
    Command::new("completion")
        .about("Print a shell completion script")
        .arg(shell.help("The shell that loads the script"))
        .after_help("For the current bash: source <(mooseng completion bash)")
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let shell: &Shell = matches.get_one("shell").expect("a required argument");
    // The generator panics if a write fails, so it writes to memory.
    let mut script = Vec::new();
    generate(*shell, &mut super::command(), "mooseng", &mut script);
    print_line(String::from_utf8_lossy(&script).trim_end())
}
