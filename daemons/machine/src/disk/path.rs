//! Validation of disk paths.

use mooseng_core::env::DiskError;

/// Rejects paths that could escape the data directory or are not canonical.
pub(super) fn check(path: &str) -> Result<(), DiskError> {
    let what = if path.is_empty() {
        "path must not be empty"
    } else if path.contains('\0') {
        "path must not contain NUL"
    } else if path.starts_with('/') {
        "path must be relative to the data directory"
    } else if path.split('/').any(|part| matches!(part, "" | "." | "..")) {
        "path must not have empty, `.` or `..` components"
    } else {
        return Ok(());
    };
    Err(DiskError::Io { path: path.to_owned(), what: what.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_canonical_relative_paths() {
        for good in ["a", "a/b", "...", "a..b/.c", "ä b"] {
            assert_eq!(check(good), Ok(()), "{good:?}");
        }
        for bad in ["", "/", "/a", "a/", "a//b", ".", "..", "a/..", "./a", "a/./b", "a\0"] {
            assert!(check(bad).is_err(), "{bad:?}");
        }
    }
}
