//! Validated directory entry names and symlink targets.

use super::Refusal;
use bytes::Bytes;
use std::borrow::Borrow;
use std::fmt;

/// Max length of a directory entry name.
pub const NAME_BYTES_MAX: usize = 255;
/// Max length of a symlink target: Linux's PATH_MAX minus the NUL.
pub const TARGET_BYTES_MAX: usize = 4095;

/// A name or a path for people and for JSON. A backslash, and each byte that is not printable UTF-8, becomes `\xNN`.
pub fn path_text(bytes: &[u8]) -> String {
    let escape = |bytes: &[u8]| String::from_iter(bytes.iter().map(|byte| format!("\\x{byte:02x}")));
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for letter in chunk.valid().chars() {
            let moves_text = matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
            if letter.is_control() || letter == '\\' || moves_text {
                text += &escape(letter.to_string().as_bytes());
            } else {
                text.push(letter);
            }
        }
        text += &escape(chunk.invalid());
    }
    text
}

/// The inverse of [`path_text`].
pub fn parse_path_text(text: &str) -> Option<Vec<u8>> {
    let mut pieces = text.split('\\');
    let mut bytes = pieces.next()?.as_bytes().to_vec();
    for piece in pieces {
        let (digits, rest) = piece.strip_prefix('x')?.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok().filter(|_| !digits.starts_with('+'))?);
        bytes.extend(rest.bytes());
    }
    Some(bytes)
}

/// The name of a directory entry: 1 to 255 bytes, neither `.` nor `..`, no `/`, no NUL.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(Bytes);

impl Name {
    pub fn new(name: impl Into<Bytes>) -> Result<Self, Refusal> {
        let name = name.into();
        Self::check(&name).map(|()| Self(name))
    }

    pub(super) fn check(name: &[u8]) -> Result<(), Refusal> {
        if name.len() > NAME_BYTES_MAX {
            return Err(Refusal::NameTooLong);
        }
        let forbidden = name.is_empty() || name == b"." || name == b"..";
        if forbidden || name.iter().any(|byte| matches!(byte, 0 | b'/')) {
            return Err(Refusal::Invalid);
        }
        Ok(())
    }

    /// For bytes that have passed [`Self::check`].
    pub(super) fn checked(name: Bytes) -> Self {
        Self(name)
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn into_bytes(self) -> Bytes {
        self.0
    }
}

impl Borrow<[u8]> for Name {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", String::from_utf8_lossy(&self.0))
    }
}

/// A symlink target: 1 to 4,095 bytes without NUL. It need not exist.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Target(Bytes);

impl Target {
    pub fn new(target: impl Into<Bytes>) -> Result<Self, Refusal> {
        let target = target.into();
        if target.is_empty() {
            return Err(Refusal::NotFound);
        }
        if target.len() > TARGET_BYTES_MAX {
            return Err(Refusal::NameTooLong);
        }
        if target.contains(&0) { Err(Refusal::Invalid) } else { Ok(Self(target)) }
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn into_bytes(self) -> Bytes {
        self.0
    }
}

impl fmt::Debug for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "-> {:?}", String::from_utf8_lossy(&self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_names_are_refused() {
        for bad in [&b""[..], b".", b"..", b"a/b", b"a\0b"] {
            assert_eq!(Name::new(bad), Err(Refusal::Invalid), "{bad:?}");
        }
        assert_eq!(Name::new(vec![b'x'; 256]), Err(Refusal::NameTooLong));
        assert!(Name::new(vec![b'x'; 255]).is_ok());
        assert!(Name::new(&b"..."[..]).is_ok());
    }

    #[test]
    fn invalid_symlink_targets_are_refused() {
        assert_eq!(Target::new(&b""[..]), Err(Refusal::NotFound));
        assert_eq!(Target::new(&b"a\0b"[..]), Err(Refusal::Invalid));
        assert_eq!(Target::new(vec![b'x'; 4_096]), Err(Refusal::NameTooLong));
        assert!(Target::new(vec![b'/'; 4_095]).is_ok());
    }
}
