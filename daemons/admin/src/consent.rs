//! Shows what a command is about to do, and asks before it does what cannot be undone.

use crate::context::Surface;
use crate::error::{AdminError, Result};
use clap::Args;
use std::io::{IsTerminal, Write, stdin};

#[derive(Args, Clone, Copy)]
pub struct Consent {
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Only say what would happen
    #[arg(long)]
    dry_run: bool,
}

impl Consent {
    /// Whether the command goes on without a word about its effect.
    pub fn is_given(self) -> bool {
        self.yes && !self.dry_run
    }

    pub fn is_dry_run(self) -> bool {
        self.dry_run
    }

    /// Whether [`Self::ask_on_terminal`] would show an effect.
    pub fn has_audience(self, surface: Surface) -> bool {
        self.dry_run || (!self.yes && has_terminal(surface))
    }

    /// Ends a dry run. For an effect that needs no question.
    pub fn announce(self, effect: &str) -> Result<()> {
        if self.dry_run { Err(AdminError::DryRun(effect.to_owned())) } else { Ok(()) }
    }

    /// Fails unless the user has passed `--yes`, or types `yes` at a terminal.
    pub async fn ask(self, surface: Surface, effect: &str) -> Result<()> {
        self.announce(effect)?;
        if self.yes {
            return Ok(());
        }
        if surface == Surface::Rest {
            return Err(AdminError::Unconfirmed(format!("{effect} To go on, add \"yes\": true.")));
        }
        surface.say(effect)?;
        // The command's connections and session stay alive meanwhile.
        tokio::task::spawn_blocking(confirm).await.map_err(|error| AdminError::Other(error.to_string()))?
    }

    /// Asks only at a terminal. For the commands with which scripts fence a client or fail over.
    pub async fn ask_on_terminal(self, surface: Surface, effect: &str) -> Result<()> {
        if has_terminal(surface) { self.ask(surface, effect).await } else { self.announce(effect) }
    }
}

/// Fails unless the user types `yes` at a terminal.
pub fn confirm() -> Result<()> {
    let mut answer = String::new();
    if stdin().is_terminal() {
        let _ = write!(std::io::stderr(), "Type `yes` to continue: ");
        let _ = stdin().read_line(&mut answer);
    }
    match answer.trim() {
        "yes" => Ok(()),
        _ => Err(AdminError::Unconfirmed(
            "not confirmed, so nothing was changed; scripts can pass --yes".into(),
        )),
    }
}

fn has_terminal(surface: Surface) -> bool {
    surface != Surface::Rest && stdin().is_terminal()
}
