//! Paths in requests.
//!
//! Names are bytes, and JSON carries text. So a byte that is not printable UTF-8 is written as `\xNN`, and so is a
//! backslash. No two paths have the same text.

use crate::error::{ConsoleError, Result};
pub(crate) use mooseng_core::namespace::path_text;
use mooseng_core::namespace::{Name, parse_path_text};

pub(crate) fn path_bytes(text: &str) -> Result<Vec<u8>> {
    parse_path_text(text).filter(|_| text.starts_with('/')).ok_or_else(|| {
        ConsoleError::Invalid("path: begin it with `/`, and write a backslash as \\x5c".to_owned())
    })
}

pub(crate) fn path_names(text: &str) -> Result<Vec<Name>> {
    Ok(mooseng_fs::path::names(&path_bytes(text)?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_path_becomes_printable_text_and_back() {
        let path = [b"/a\n\xff\\x41/", "é\u{202e}".as_bytes()].concat();
        assert_eq!(path_text(&path), r"/a\x0a\xff\x5cx41/é\xe2\x80\xae");
        assert_eq!(path_bytes(&path_text(&path)).unwrap(), path);
        assert!(["", "a", r"/\", r"/\x4", r"/\x4é", r"/\y41"].iter().all(|text| path_bytes(text).is_err()));
    }
}
