//! Credential files. One PEM file holds a certificate, its key, and the trusted CAs, in this order. So it also works
//! as the certificate, key and CA file of curl or grpcurl.

#![allow(clippy::disallowed_methods, reason = "credentials lie outside the data directory")]

use mooseng_core::env::{Address, Authority};
use mooseng_core::identity::{Certificate, Claims, Credential, PrivateKey, Role};
use mooseng_machine::X509;
use mooseng_machine::calendar::utc;
use pem::{EncodeConfig, LineEnding, Pem};
use std::fmt::Display;
use std::fs::{self, DirBuilder, File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

const DIRECTORY: &str = "/etc/mooseng";
/// Names another directory for the default credentials.
pub const DIRECTORY_VARIABLE: &str = "MOOSENG_CREDENTIALS";
const CERTIFICATE: &str = "CERTIFICATE";
const KEY: &str = "PRIVATE KEY";
/// Begins the line with the addresses of the metadata servers.
const SERVERS: &str = "# Metadata servers: ";
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Why a credential file cannot be used or written, as one line.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("credential: {}: {problem}", path.display())]
pub struct CredentialError {
    pub path: PathBuf,
    /// Includes the remedy.
    pub problem: String,
}

impl CredentialError {
    pub fn new(path: &Path, problem: impl Display) -> Self {
        Self { path: path.to_owned(), problem: problem.to_string() }
    }

    pub fn damaged(path: &Path, why: impl Display) -> Self {
        Self::new(path, format!("{why}; restore the file, or get a new credential"))
    }
}

/// The directory with the default credentials.
pub fn directory() -> PathBuf {
    std::env::var_os(DIRECTORY_VARIABLE).map_or(DIRECTORY.into(), PathBuf::from)
}

/// The directory in which this user can save a credential.
pub fn own_directory() -> PathBuf {
    let named = std::env::var_os(DIRECTORY_VARIABLE).map(PathBuf::from);
    named.or_else(crate::user::config_directory).unwrap_or_else(directory)
}

/// This user's file for a role if it exists, or else that of the computer.
pub fn default_path(role: Role) -> PathBuf {
    let name = format!("{}.pem", role.as_str());
    let own = own_directory().join(&name);
    if own.exists() { own } else { directory().join(name) }
}

/// The text of a credential file.
pub fn encode(credential: &Credential) -> String {
    let authorities = credential.authorities.iter().map(|authority| Pem::new(CERTIFICATE, &authority.0[..]));
    let own = [Pem::new(CERTIFICATE, &credential.certificate.0[..]), Pem::new(KEY, &credential.key.0[..])];
    let blocks: Vec<Pem> = own.into_iter().chain(authorities).collect();
    let comment = X509.read(&credential.certificate).map(|Claims { principal, validity, .. }| {
        let end = utc(validity.not_after);
        format!("# MooseNG credential of {principal}, valid until {end}. Keep it secret.\n")
    });
    comment.unwrap_or_default()
        + &pem::encode_many_config(&blocks, EncodeConfig::new().set_line_ending(LineEnding::LF))
}

/// Reverses [`encode`]. Ignores text outside the PEM blocks, and does not check their contents.
pub fn decode(text: &[u8]) -> Option<Credential> {
    let blocks = pem::parse_many(text).ok()?;
    let all =
        |tag| blocks.iter().filter(move |block| block.tag() == tag).map(|block| block.contents().to_vec());
    let mut certificates = all(CERTIFICATE).map(|der| Certificate(der.into()));
    let (certificate, key) = (certificates.next()?, PrivateKey(all(KEY).next()?.into()));
    Some(Credential { certificate, key, authorities: certificates.collect() })
}

pub fn load(path: &Path) -> Result<Credential, CredentialError> {
    let mut text = Vec::new();
    File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut text)).map_err(|error| {
        let problem = match error.kind() {
            io::ErrorKind::NotFound => "does not exist; name another file with --credential".to_owned(),
            io::ErrorKind::PermissionDenied => {
                "permission denied; run as its owner, or name your own with --credential".to_owned()
            }
            _ => format!("{error}; name another file with --credential"),
        };
        CredentialError::new(path, problem)
    })?;
    decode(&text).ok_or_else(|| CredentialError::damaged(path, "has no certificate or no key in PEM format"))
}

pub fn save(path: &Path, credential: &Credential) -> Result<(), CredentialError> {
    save_with_servers(path, credential, &[])
}

/// Also records the metadata servers, so that a client needs no other file.
pub fn save_with_servers(
    path: &Path,
    credential: &Credential,
    servers: &[Address],
) -> Result<(), CredentialError> {
    write_secret(path, encode_with_servers(credential, servers).as_bytes())
        .map_err(|error| CredentialError::new(path, error))
}

/// Like [`save_with_servers`], but keeps the file's owner, group and mode, unless that is open to everybody. If it
/// cannot, it leaves the old file.
pub fn save_renewed(
    path: &Path,
    credential: &Credential,
    servers: &[Address],
) -> Result<(), CredentialError> {
    let old = fs::metadata(path).ok();
    replace_file(path, encode_with_servers(credential, servers).as_bytes(), old.as_ref())
        .map_err(|error| CredentialError::new(path, error))
}

/// Like [`encode`], with the addresses of the metadata servers.
pub fn encode_with_servers(credential: &Credential, servers: &[Address]) -> String {
    let addresses: Vec<_> =
        servers.iter().map(Address::as_str).filter(|one| !one.contains(char::is_control)).collect();
    let line =
        if addresses.is_empty() { String::new() } else { format!("{SERVERS}{}\n", addresses.join(",")) };
    line + &encode(credential)
}

/// The metadata servers that a credential file names. None if it cannot be read.
pub fn servers(path: &Path) -> Vec<Address> {
    let mut text = Vec::new();
    let _ = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut text));
    decode_servers(&text)
}

/// The metadata servers that the text of a credential file names.
pub fn decode_servers(text: &[u8]) -> Vec<Address> {
    let text = String::from_utf8_lossy(text);
    let addresses =
        text.lines().filter_map(|line| line.strip_prefix(SERVERS)).flat_map(|line| line.split(','));
    addresses.map(|address| Address::new(address.trim())).collect()
}

/// Replaces a file atomically and durably. Only its owner can read it, and the directories that this creates.
///
/// Then it overwrites the old contents, because a rename leaves them on the disk.
pub fn write_secret(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let old = File::options().write(true).open(path);
    replace_file(path, bytes, None)?;
    let Ok(mut old) = old else { return Ok(()) };
    // A hard link or a symlink's target keeps the old file in use, so its contents must stay.
    let metadata = old.metadata()?;
    if metadata.nlink() == 0 {
        io::copy(&mut io::Read::take(io::repeat(0), metadata.len()), &mut old)?;
        old.sync_data()?;
    }
    Ok(())
}

/// Leaves a file or directory to its owner if it is open to everybody, as after a careless copy.
pub fn protect(path: &Path) {
    if let Ok(found) = fs::metadata(path)
        && (found.is_file() || found.is_dir())
        && let Some(mode) = closed_mode(&found)
        && let Err(error) = fs::set_permissions(path, mode)
    {
        let path = path.display();
        mooseng_machine::stderr::log(format_args!(
            "warning: {path}: is open to other users ({error}); change its mode"
        ));
    }
}

/// `None` if the mode may stay: an operator may share a secret with a group, but not with everybody.
fn closed_mode(found: &Metadata) -> Option<fs::Permissions> {
    (found.mode() & 0o006 != 0).then(|| fs::Permissions::from_mode(found.mode() & 0o700))
}

fn copy_owner_and_mode(old: &Metadata, file: &File) -> io::Result<()> {
    let new = file.metadata()?;
    if (new.uid(), new.gid()) != (old.uid(), old.gid()) {
        fchown(file, Some(old.uid()), Some(old.gid()))?;
    }
    file.set_permissions(closed_mode(old).unwrap_or_else(|| old.permissions()))
}

/// With `old`, the new file gets that owner, group and mode.
fn replace_file(path: &Path, bytes: &[u8], old: Option<&Metadata>) -> io::Result<()> {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let temporary = path.with_added_extension(format!("{}.new", std::process::id()));
    let _ = fs::remove_file(&temporary);
    let written =
        File::options().write(true).create_new(true).mode(0o600).open(&temporary).and_then(|mut file| {
            file.write_all(bytes)?;
            if let Some(old) = old {
                copy_owner_and_mode(old, &file)?;
            }
            file.sync_all()?;
            fs::rename(&temporary, path)
        });
    if written.is_err() {
        let _ = fs::remove_file(&temporary);
    }
    written?;
    File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::chown;

    #[test]
    fn a_file_that_is_open_to_everybody_is_closed() {
        let path = std::env::temp_dir().join(format!("mooseng-open-{}.pem", std::process::id()));
        write_secret(&path, b"old").unwrap();
        let mode = || fs::metadata(&path).unwrap().mode() & 0o777;
        for (before, after) in [(0o644, 0o600), (0o640, 0o640)] {
            fs::set_permissions(&path, fs::Permissions::from_mode(before)).unwrap();
            let old = fs::metadata(&path).unwrap();
            protect(&path);
            assert_eq!(mode(), after);
            replace_file(&path, b"new", Some(&old)).unwrap();
            assert_eq!(mode(), after);
        }
        fs::remove_file(&path).unwrap();
    }

    #[test]
    fn a_renewed_file_keeps_its_owner_group_and_mode() {
        let path = std::env::temp_dir().join(format!("mooseng-renewed-{}.pem", std::process::id()));
        write_secret(&path, b"old").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        // Only root may do this.
        let _ = chown(&path, Some(1), Some(2));
        let access = || fs::metadata(&path).map(|file| (file.uid(), file.gid(), file.mode())).unwrap();
        let before = access();
        let (certificate, key) = (Certificate(vec![1_u8].into()), PrivateKey(vec![2_u8].into()));
        save_renewed(&path, &Credential { certificate, key, authorities: Vec::new() }, &[]).unwrap();
        assert_eq!(access(), before);
        assert!(load(&path).is_ok());
        fs::remove_file(&path).unwrap();
    }
}
