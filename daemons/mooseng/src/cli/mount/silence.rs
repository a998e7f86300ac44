//! Logs when no metadata leader answers a mount, and when one does again. Programs on a hard mount only hang.

use mooseng_client::LeaderSilence;
use mooseng_machine::{LogEvent, LogLevel, RealEnv};
use std::time::Duration;

/// Much longer than an election.
pub(super) const SILENCE_MIN: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn log_changes(env: RealEnv, silence: LeaderSilence) {
    let mut is_reported = false;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let long = silence.get().filter(|(span, _)| *span >= SILENCE_MIN);
        match (std::mem::replace(&mut is_reported, long.is_some()), long) {
            (false, Some((span, why))) => {
                let line =
                    format!("no metadata leader has answered for {} s, still trying; {why}", span.as_secs());
                env.log_event(&LogEvent::new(LogLevel::Warning, "leader_silent", line));
            }
            (true, None) => {
                let line = "a metadata leader answers again";
                env.log_event(&LogEvent::new(LogLevel::Warning, "leader_back", line));
            }
            _ => {}
        }
    }
}
