//! Shows what a command is about to do, and asks before it does what cannot be undone.

use super::failure::CliError;
use super::output::{escaped, print_bytes, print_line};
use clap::Args;
use std::io::{IsTerminal, stdin, stdout};

#[derive(Args, Clone, Copy)]
pub(super) struct Consent {
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

impl Consent {
    pub(super) fn is_given(self) -> bool {
        self.yes
    }

    /// Whether a person at a terminal has yet to answer.
    pub(super) fn is_interactive(self) -> bool {
        !self.yes && stdin().is_terminal() && stdout().is_terminal()
    }

    /// Fails unless the user has passed `--yes`, or types `yes`.
    pub(super) async fn ask(self, effect: &str) -> Result<(), CliError> {
        if self.yes {
            return Ok(());
        }
        print_line(escaped(effect))?;
        // The command's connections and session stay alive meanwhile.
        tokio::task::spawn_blocking(confirm).await.map_err(|error| CliError::Other(error.to_string()))?
    }

    /// Asks only on a terminal. For the commands with which scripts fence a client or fail over.
    pub(super) async fn ask_on_terminal(self, effect: &str) -> Result<(), CliError> {
        if self.is_interactive() { self.ask(effect).await } else { Ok(()) }
    }
}

/// Fails unless the user types `yes`.
pub(super) fn confirm() -> Result<(), CliError> {
    print_bytes(b"Type `yes` to continue: ")?;
    let mut answer = String::new();
    match stdin().read_line(&mut answer) {
        Ok(_) if answer.trim() == "yes" => Ok(()),
        _ => Err(CliError::Other("not confirmed, so nothing was changed; scripts can pass --yes".into())),
    }
}
