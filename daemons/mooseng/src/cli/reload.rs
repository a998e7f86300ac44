//! SIGHUP makes a server or mount read its settings file again. SIGUSR1 is ignored, and a mount also
//! ignores SIGUSR2.

use super::SECTIONS;
use super::failure::{CliError, Result};
use super::output::escaped;
use crate::settings::{RoleSettings, SettingKey, SettingsError, key};
use mooseng_machine::{LogFormat, LogLevel, RealEnv};
use std::sync::Arc;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::spawn_blocking;

/// The only setting that changes at run time.
pub(super) const LOG_LEVEL: SettingKey =
    key("log-level", "LEVEL", Some("info"), "How much to log: error, warning, info or debug");

pub(super) const LOG_FORMAT: SettingKey = key(
    "log-format",
    "FORMAT",
    Some("text"),
    "The form of log lines: text, or json with one object on each line",
);

pub(super) const HELP: &str = "SIGHUP reloads the settings file. Only log-level changes at run time; other settings \
                               need a restart. An invalid file changes nothing. SIGUSR1 is ignored. \
                               After SIGUSR2, a server restarts as soon as the leader permits it; a mount ignores it.";

/// Rejects the settings that a role would reject at startup.
type Check = fn(&RoleSettings) -> Result<()>;

pub(super) fn log_level(settings: &RoleSettings) -> Result<LogLevel, SettingsError> {
    settings.get(LOG_LEVEL.name)
}

pub(super) fn listen(kind: SignalKind) -> Result<Signal> {
    signal(kind).map_err(|error| CliError::Other(format!("signal handler: {error}")))
}

/// From now on, SIGUSR1 does not end the process. Must be called on a tokio runtime.
pub(super) fn ignore_user_signal() -> Result<()> {
    // The handler stays installed without its receiver.
    listen(SignalKind::user_defined1()).map(drop)
}

pub(super) struct Reloader {
    hangups: Signal,
    /// The settings at startup.
    settings: RoleSettings,
    level: LogLevel,
    check: Check,
}

impl Reloader {
    /// From now on, none of these signals ends the process. Must be called on a tokio runtime.
    pub(super) fn new(settings: &RoleSettings, check: Check) -> Result<Self> {
        settings.get::<LogFormat>(LOG_FORMAT.name)?.set();
        ignore_user_signal()?;
        drop(listen(SignalKind::user_defined2())?);
        let hangups = listen(SignalKind::hangup())?;
        Ok(Self { hangups, settings: settings.clone(), level: log_level(settings)?, check })
    }

    /// Sets the log level, now and after each SIGHUP.
    pub(super) fn start(self, env: &RealEnv) {
        self.start_with(env, || Ok(()));
    }

    /// Like [`Self::start`], and calls `reopen_log` before each reload.
    pub(super) fn start_with(
        self,
        env: &RealEnv,
        reopen_log: impl Fn() -> Result<()> + Send + Sync + 'static,
    ) {
        let (Self { mut hangups, settings, level, check }, env) = (self, env.clone());
        env.set_log_level(level);
        let on_hangup = Arc::new(move || {
            if let Err(error) = reopen_log() {
                env.log(LogLevel::Error, error);
            }
            let line = reload(&env, &settings, check)
                .unwrap_or_else(|error| format!("settings are unchanged: {error}"));
            // The operator waits for this line, so every level includes it.
            env.log(LogLevel::Error, escaped(&line));
        });
        tokio::spawn(async move {
            while hangups.recv().await.is_some() {
                let on_hangup = on_hangup.clone();
                // The file may be on a slow disk, or on the mount that this runtime serves.
                let _ = spawn_blocking(move || on_hangup()).await;
            }
        });
    }
}

/// Applies the file if all of it is valid, and returns the line to log.
fn reload(env: &RealEnv, at_startup: &RoleSettings, check: Check) -> Result<String> {
    let path = at_startup.file().ok_or(CliError::Other("this process has no settings file".to_owned()))?;
    let settings = at_startup.clone().with_file(Some(path), &SECTIONS)?;
    check(&settings)?;
    settings.get::<LogFormat>(LOG_FORMAT.name)?;
    let level = log_level(&settings)?;
    env.set_log_level(level);
    let mut others = settings.differences(at_startup);
    others.retain(|name| *name != LOG_LEVEL.name);
    let restart =
        if others.is_empty() { String::new() } else { format!("; restart to change {}", others.join(", ")) };
    Ok(format!("reloaded {}: log-level is {level}{restart}", path.display()))
}
