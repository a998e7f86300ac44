//! Shows what a command is about to do, and asks before it does what cannot be undone.

use super::failure::CliError;
use super::output::{escaped, print_bytes, print_line};
use clap::Args;
use std::io::{IsTerminal, stdin};

#[derive(Args, Clone, Copy)]
pub(super) struct Consent {
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Only say what would happen
    #[arg(long)]
    dry_run: bool,
}

impl Consent {
    /// Whether the command goes on without a word about its effect.
    pub(super) fn is_given(self) -> bool {
        self.yes && !self.dry_run
    }

    pub(super) fn is_dry_run(self) -> bool {
        self.dry_run
    }

    /// Whether [`Self::ask_on_terminal`] would show an effect.
    pub(super) fn has_audience(self) -> bool {
        self.dry_run || (!self.yes && stdin().is_terminal())
    }

    /// Ends a dry run. For an effect that needs no question.
    pub(super) fn announce(self, effect: &str) -> Result<(), CliError> {
        if !self.dry_run {
            return Ok(());
        }
        print_line(escaped(effect))?;
        Err(CliError::Reported { exit_code: 0 })
    }

    /// Fails unless the user has passed `--yes`, or types `yes` at a terminal.
    pub(super) async fn ask(self, effect: &str) -> Result<(), CliError> {
        self.announce(effect)?;
        if self.yes {
            return Ok(());
        }
        print_line(escaped(effect))?;
        // The command's connections and session stay alive meanwhile.
        tokio::task::spawn_blocking(confirm).await.map_err(|error| CliError::Other(error.to_string()))?
    }

    /// Asks only at a terminal. For the commands with which scripts fence a client or fail over.
    pub(super) async fn ask_on_terminal(self, effect: &str) -> Result<(), CliError> {
        if stdin().is_terminal() { self.ask(effect).await } else { self.announce(effect) }
    }
}

/// Fails unless the user types `yes` at a terminal.
pub(super) fn confirm() -> Result<(), CliError> {
    let mut answer = String::new();
    if stdin().is_terminal() {
        print_bytes(b"Type `yes` to continue: ")?;
        let _ = stdin().read_line(&mut answer);
    }
    match answer.trim() {
        "yes" => Ok(()),
        _ => Err(CliError::Other("not confirmed, so nothing was changed; scripts can pass --yes".into())),
    }
}
