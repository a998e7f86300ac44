//! Logs refused handshakes. Any stranger can cause one, so the rate of lines is limited.

use crate::log::{Log, LogLevel};
use mooseng_core::sync::Mutex;
use rustls::{CertificateError, Error};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// Min time between two lines.
const INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Refusals {
    pub(super) log: OnceLock<Arc<Log>>,
    /// The time of the last line, and the number of refusals since.
    last: Mutex<Option<(Instant, u64)>>,
}

impl Refusals {
    pub(super) fn report(&self, peer: SocketAddr, error: &io::Error) {
        if let Some(log) = self.log.get()
            && let Some(line) = self.line(peer, error, Instant::now())
        {
            log.write_line(LogLevel::Warning, line);
        }
    }

    /// A peer that only closes its connection, as a port check does, gets no line.
    fn line(&self, peer: SocketAddr, error: &io::Error, now: Instant) -> Option<String> {
        let error = error.get_ref()?.downcast_ref::<Error>()?;
        let mut last = self.last.lock();
        if let Some((time, skipped)) = last.as_mut()
            && now.duration_since(*time) < INTERVAL
        {
            *skipped += 1;
            return None;
        }
        let others = match last.replace((now, 0)) {
            Some((_, skipped @ 1..)) => format!(" ({skipped} more failed since the last such line)"),
            _ => String::new(),
        };
        let why = match error {
            Error::InvalidCertificate(CertificateError::Expired) => "its certificate has expired".to_owned(),
            Error::InvalidCertificate(_) => "its certificate is not from this cluster".to_owned(),
            Error::AlertReceived(alert) => format!("it refuses this server ({alert:?})"),
            other => other.to_string(),
        };
        Some(format!("{peer} failed the TLS handshake: {why}{others}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_are_logged_at_a_limited_rate() {
        let (refusals, now) = (Refusals::default(), Instant::now());
        let peer = SocketAddr::from(([10, 0, 0, 1], 7));
        let expired = io::Error::other(Error::InvalidCertificate(CertificateError::Expired));
        let line = "10.0.0.1:7 failed the TLS handshake: its certificate has expired";
        assert_eq!(refusals.line(peer, &io::Error::from(io::ErrorKind::UnexpectedEof), now), None);
        assert_eq!(refusals.line(peer, &expired, now).as_deref(), Some(line));
        assert_eq!(refusals.line(peer, &expired, now), None);
        let later = refusals.line(peer, &expired, now + INTERVAL);
        assert_eq!(later, Some(format!("{line} (1 more failed since the last such line)")));
    }
}
