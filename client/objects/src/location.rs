//! How buckets and keys become names, and which names are hidden.

use crate::{Error, Result};
use mooseng_core::history::VIEWS_NAME;
use mooseng_core::namespace::{Name, Refusal};

pub(crate) const KEY_BYTES_MAX: usize = 1_024;
pub(crate) const HIDDEN_PREFIX: &str = ".s3-";
/// The file in `dir` that is the object `dir/`.
pub(crate) const DIRECTORY_OBJECT: &str = ".s3-object";

/// A valid bucket and key. Its path stays in the bucket.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Location {
    bucket: String,
    key: String,
    /// The bucket, and then the directories of the key.
    pub(crate) directories: Vec<Name>,
    pub(crate) name: Name,
}

impl Location {
    pub fn new(bucket: &str, key: &str) -> Result<Self> {
        if key.len() > KEY_BYTES_MAX {
            return Err(Error::KeyTooLong);
        }
        let (path, last) = split_path(key);
        let directories = directories_of(bucket, path)?;
        let name = if key.ends_with('/') { fixed_name(DIRECTORY_OBJECT) } else { component(last)? };
        Ok(Self { bucket: bucket.to_owned(), key: key.to_owned(), directories, name })
    }

    pub fn bucket(&self) -> &str {
        &self.bucket
    }

    pub fn key(&self) -> &str {
        &self.key
    }
}

/// Splits a key after its last slash.
pub(crate) fn split_path(key: &str) -> (&str, &str) {
    key.split_at(key.rfind('/').map_or(0, |slash| slash + 1))
}

/// The bucket, and then the names in a path that is empty or ends with a slash.
pub(crate) fn directories_of(bucket: &str, path: &str) -> Result<Vec<Name>> {
    [bucket_name(bucket)].into_iter().chain(path.split_terminator('/').map(component)).collect()
}

pub(crate) fn bucket_name(bucket: &str) -> Result<Name> {
    let is_plain = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit();
    let is_valid = (3..=63).contains(&bucket.len())
        && bucket.starts_with(is_plain)
        && bucket.ends_with(is_plain)
        && bucket.chars().all(|letter| is_plain(letter) || letter == '.' || letter == '-');
    if is_valid { component(bucket) } else { Err(Error::InvalidBucketName) }
}

pub(crate) fn component(text: &str) -> Result<Name> {
    if is_reserved(text) {
        return Err(Error::InvalidArgument("no part of a key may be `.mooseng`, or begin with `.s3-`"));
    }
    Name::new(text.to_owned()).map_err(|refusal| match refusal {
        Refusal::NameTooLong => Error::KeyTooLong,
        _ => Error::InvalidArgument(
            "keys are paths, so no part of one may be empty, `.` or `..`, or contain NUL",
        ),
    })
}

pub(crate) fn is_reserved(name: &str) -> bool {
    name == VIEWS_NAME || name.starts_with(HIDDEN_PREFIX)
}

pub(crate) fn fixed_name(name: &'static str) -> Name {
    Name::new(name).expect("the constant is a name")
}
