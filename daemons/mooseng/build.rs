//! Finds the commit that `--version` names. MOOSENG_COMMIT replaces it, for a copy of the sources without their history.

use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=MOOSENG_COMMIT");
    let named = std::env::var_os("MOOSENG_COMMIT").and_then(|commit| commit.into_string().ok());
    let commit = named.or_else(checked_out);
    println!("cargo::rustc-env=MOOSENG_COMMIT={}", commit.as_deref().unwrap_or("unknown"));
}

fn checked_out() -> Option<String> {
    // Each commit and each checkout appends to this file. Cargo would always rebuild for one that is missing.
    let log = git("rev-parse --git-path logs/HEAD")?;
    if std::path::Path::new(&log).exists() {
        println!("cargo::rerun-if-changed={log}");
    }
    git("rev-parse --short=12 HEAD")
}

fn git(arguments: &str) -> Option<String> {
    // Sources that were unpacked in another project's checkout must not name its commit.
    let output = Command::new("git").arg("--git-dir=../../.git").args(arguments.split(' ')).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
