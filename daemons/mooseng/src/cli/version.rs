//! `mooseng --version`, by which a server learns the format levels of another build.

use mooseng_admin::actions::upgrade::own_levels;
use mooseng_core::level::{Level, LevelRange};
use std::path::Path;
use std::process::Stdio;
use std::sync::LazyLock;

pub(super) const BUILD: &str = concat!(env!("CARGO_PKG_VERSION"), " (commit ", env!("MOOSENG_COMMIT"), ")");
/// Begins a line of `--version`. It must never change.
const LEVELS: &str = "format levels ";

/// The output of `--version` after the program's name. Servers of other builds read its second line.
pub(super) fn version() -> &'static str {
    static VERSION: LazyLock<String> = LazyLock::new(|| {
        let LevelRange { oldest, newest } = own_levels();
        format!("{BUILD}\n{LEVELS}{oldest} to {newest}")
    });
    &VERSION
}

/// Asks another build for its levels. That also shows that it can run here.
pub(super) fn installed_levels(program: &Path) -> Result<LevelRange, String> {
    let output = std::process::Command::new(program).arg("--version").stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("{error}; install MooseNG there"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let numbers = text.lines().find_map(|line| line.strip_prefix(LEVELS)).unwrap_or_default();
    let mut levels = numbers.split(" to ").map(|word| word.parse().ok().and_then(Level::new));
    match (levels.next().flatten(), levels.next().flatten()) {
        (Some(oldest), Some(newest)) if output.status.success() => Ok(LevelRange { oldest, newest }),
        _ => Err("it does not report its format levels; install version 0.1 or later".to_owned()),
    }
}
