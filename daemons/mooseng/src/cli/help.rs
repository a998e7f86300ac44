//! `mooseng help`: prints the help of a command or a completion script, or writes the man pages.

use super::failure::{CliError, Result};
use super::output::print_line;
use super::{client, manual, tree};
use clap::{ArgMatches, Args, ValueHint};
use clap_complete::{Shell, generate};
use std::path::PathBuf;

/// Show the help of a command, write the man pages, or print a completion script
#[derive(Args)]
#[group(multiple = false)]
#[command(after_help = "For the current bash: source <(mooseng help --completion bash)")]
pub(super) struct HelpOptions {
    /// The words of a command
    #[arg(value_name = "COMMAND")]
    words: Vec<String>,
    /// Create man1/ and man8/ here, like /usr/local/share/man
    #[arg(long, value_name = "DIRECTORY", value_hint = ValueHint::DirPath)]
    man: Option<PathBuf>,
    /// Print the completion script for this shell
    #[arg(long, value_name = "SHELL")]
    completion: Option<Shell>,
}

pub(super) fn run(matches: &ArgMatches) -> Result<()> {
    let options: HelpOptions = client::parse(matches)?;
    if let Some(directory) = options.man {
        return manual::write_all(&directory).map_err(|error| {
            CliError::Other(format!("{}: {error}; specify a writable directory", directory.display()))
        });
    }
    let mut program = tree::command();
    if let Some(shell) = options.completion {
        // The generator panics if a write fails, so it writes to memory.
        let mut script = Vec::new();
        generate(shell, &mut program, "mooseng", &mut script);
        return print_line(String::from_utf8_lossy(&script).trim_end());
    }
    program.build();
    let mut command = &mut program;
    for word in &options.words {
        let unknown = || CliError::Usage(format!("unrecognized subcommand '{word}'; see --help"));
        command = command.find_subcommand_mut(word).ok_or_else(unknown)?;
    }
    print_line(command.render_long_help().to_string().trim_end())
}
