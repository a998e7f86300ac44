//! The only mapping from errors to errno values.

use mooseng_client::mount::FsError;
use mooseng_core::namespace::Refusal;
use rustix::io::Errno;
use std::io;

pub fn errno(error: &FsError) -> Errno {
    match error {
        FsError::Refused(refusal) => refused(*refusal),
        FsError::TimedOut { .. } => Errno::TIMEDOUT,
        FsError::SessionLost | FsError::Fenced | FsError::Io { .. } => Errno::IO,
        FsError::BadHandle => Errno::BADF,
        FsError::TooManyHandles => Errno::NFILE,
        FsError::Unsupported => Errno::OPNOTSUPP,
        FsError::NoSpace { .. } => Errno::NOSPC,
        FsError::TooLarge => Errno::FBIG,
    }
}

/// A refusal has the errno that a mount would give. Any other error has the kind of its errno, and keeps its text.
pub fn io_error(error: impl Into<FsError>) -> io::Error {
    let error = error.into();
    let system = io::Error::from(errno(&error));
    match error {
        FsError::Refused(_) | FsError::BadHandle => system,
        other => io::Error::new(system.kind(), other),
    }
}

/// The way back, for the system calls of the copier.
pub fn from_system(error: Errno) -> FsError {
    use Refusal::*;
    let of_names = [
        NotFound,
        Exists,
        NotDirectory,
        IsDirectory,
        NotEmpty,
        TooManyLinks,
        CrossesVolumes,
        CrossesClasses,
        Stale,
    ];
    let others = [NotPermitted, AccessDenied, NoSpace, NoAttribute, Unsupported, ReadOnly, QuotaExceeded];
    let known = of_names.into_iter().chain(others).find(|refusal| refused(*refusal) == error);
    known.map_or_else(|| FsError::Io { what: error.to_string() }, FsError::Refused)
}

fn refused(refusal: Refusal) -> Errno {
    match refusal {
        Refusal::NotFound => Errno::NOENT,
        Refusal::Exists => Errno::EXIST,
        Refusal::NotDirectory => Errno::NOTDIR,
        Refusal::IsDirectory => Errno::ISDIR,
        Refusal::NotEmpty => Errno::NOTEMPTY,
        Refusal::Invalid => Errno::INVAL,
        Refusal::NameTooLong => Errno::NAMETOOLONG,
        Refusal::TooManyLinks => Errno::MLINK,
        Refusal::NotPermitted => Errno::PERM,
        Refusal::AccessDenied => Errno::ACCESS,
        // ESTALE makes the kernel retry the path lookup.
        Refusal::Stale => Errno::STALE,
        Refusal::NoSpace => Errno::NOSPC,
        Refusal::NoAttribute => Errno::NODATA,
        Refusal::TooBig => Errno::TOOBIG,
        Refusal::Unsupported => Errno::OPNOTSUPP,
        Refusal::Locked => Errno::AGAIN,
        Refusal::TooManyLocks => Errno::NOLCK,
        Refusal::Deadlock => Errno::DEADLK,
        Refusal::ReadOnly => Errno::ROFS,
        Refusal::QuotaExceeded | Refusal::OwnerQuotaExceeded => Errno::DQUOT,
        Refusal::LocksLost => Errno::IO,
        Refusal::CrossesVolumes | Refusal::CrossesClasses => Errno::XDEV,
        Refusal::VolumeRoot => Errno::BUSY,
        // Internal to the protocol. Applications see these only if the client and the service are out of
        // sync.
        Refusal::NotPending
        | Refusal::TooManyPending
        | Refusal::ServerRetired
        | Refusal::NotStored
        | Refusal::Conflict => Errno::IO,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Mirrors the errno table in docs/manual/posix.md.
    #[test]
    fn errors_map_to_documented_errnos() {
        let last = String::new();
        for (error, number) in [
            (FsError::Refused(Refusal::NotPermitted), 1),
            (FsError::Refused(Refusal::NotFound), 2),
            (FsError::Refused(Refusal::TooBig), 7),
            (FsError::Refused(Refusal::NoAttribute), 61),
            (FsError::Refused(Refusal::Unsupported), 95),
            (FsError::SessionLost, 5),
            (FsError::Fenced, 5),
            (FsError::Io { what: String::new() }, 5),
            (FsError::Refused(Refusal::NotPending), 5),
            (FsError::BadHandle, 9),
            (FsError::Refused(Refusal::Locked), 11),
            (FsError::Refused(Refusal::Deadlock), 35),
            (FsError::Refused(Refusal::TooManyLocks), 37),
            (FsError::Refused(Refusal::AccessDenied), 13),
            (FsError::Refused(Refusal::Exists), 17),
            (FsError::Refused(Refusal::NotDirectory), 20),
            (FsError::Refused(Refusal::IsDirectory), 21),
            (FsError::Refused(Refusal::Invalid), 22),
            (FsError::TooManyHandles, 23),
            (FsError::TooLarge, 27),
            (FsError::Refused(Refusal::NoSpace), 28),
            (FsError::NoSpace { what: String::new() }, 28),
            (FsError::Refused(Refusal::ReadOnly), 30),
            (FsError::Refused(Refusal::QuotaExceeded), 122),
            (FsError::Refused(Refusal::TooManyLinks), 31),
            (FsError::Refused(Refusal::NameTooLong), 36),
            (FsError::Refused(Refusal::NotEmpty), 39),
            (FsError::Unsupported, 95),
            (FsError::TimedOut { last }, 110),
            (FsError::Refused(Refusal::Stale), 116),
        ] {
            assert_eq!(errno(&error), Errno::from_raw_os_error(number), "{error}");
        }
    }
}
