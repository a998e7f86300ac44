//! Parses HTTP requests, without I/O.

/// A longer header counts as malformed.
pub(super) const HEADER_BYTES_MAX: usize = 8 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum HttpRequest {
    Health,
    Ready,
    Metrics,
    Unknown,
    NotGet,
    Malformed,
}

/// Parses the bytes received so far; `None` while the header is incomplete.
pub(super) fn parse(bytes: &[u8]) -> Option<HttpRequest> {
    let end = bytes.windows(4).position(|window| window == b"\r\n\r\n")?;
    let line = bytes[..end].split(|byte| *byte == b'\r').next().unwrap_or_default();
    let Ok(line) = std::str::from_utf8(line) else { return Some(HttpRequest::Malformed) };
    let words: Vec<&str> = line.split(' ').collect();
    let [method, target, version] = words[..] else { return Some(HttpRequest::Malformed) };
    if !version.starts_with("HTTP/1.") {
        return Some(HttpRequest::Malformed);
    }
    if method != "GET" {
        return Some(HttpRequest::NotGet);
    }
    Some(match target.split('?').next() {
        Some("/health") => HttpRequest::Health,
        Some("/ready") => HttpRequest::Ready,
        Some("/metrics") => HttpRequest::Metrics,
        _ => HttpRequest::Unknown,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_is_parsed_only_when_complete() {
        let whole = b"GET /ready HTTP/1.1\r\nHost: a\r\n\r\n";
        for length in 0..whole.len() {
            assert_eq!(parse(&whole[..length]), None, "{length} bytes");
        }
        assert_eq!(parse(whole), Some(HttpRequest::Ready));
    }

    #[test]
    fn malformed_requests_are_detected() {
        for malformed in
            [&b"\r\n\r\n"[..], b"GET\r\n\r\n", b"GET / FTP/1\r\n\r\n", b"\xff /ready HTTP/1.1\r\n\r\n"]
        {
            assert_eq!(parse(malformed), Some(HttpRequest::Malformed), "{malformed:?}");
        }
    }
}
