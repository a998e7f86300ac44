//! The only mapping from errors to errno values.

use fuser::Errno;
use mooseng_client::mount::FsError;
use mooseng_core::namespace::Refusal;

pub(super) fn errno(error: &FsError) -> Errno {
    match error {
        FsError::Refused(refusal) => refused(*refusal),
        FsError::TimedOut { .. } => Errno::ETIMEDOUT,
        FsError::SessionLost | FsError::Fenced | FsError::Io { .. } => Errno::EIO,
        FsError::BadHandle => Errno::EBADF,
        FsError::TooManyHandles => Errno::ENFILE,
        FsError::Unsupported => Errno::EOPNOTSUPP,
        FsError::NoSpace { .. } => Errno::ENOSPC,
        FsError::TooLarge => Errno::EFBIG,
    }
}

/// The way back, for the system calls of the copier.
pub(super) fn from_system(error: rustix::io::Errno) -> FsError {
    use Refusal::*;
    let of_names =
        [NotFound, Exists, NotDirectory, IsDirectory, NotEmpty, TooManyLinks, CrossesVolumes, Stale];
    let others = [NotPermitted, AccessDenied, NoSpace, NoAttribute, Unsupported, ReadOnly, QuotaExceeded];
    let known =
        of_names.into_iter().chain(others).find(|refusal| refused(*refusal).code() == error.raw_os_error());
    known.map_or_else(|| FsError::Io { what: error.to_string() }, FsError::Refused)
}

fn refused(refusal: Refusal) -> Errno {
    match refusal {
        Refusal::NotFound => Errno::ENOENT,
        Refusal::Exists => Errno::EEXIST,
        Refusal::NotDirectory => Errno::ENOTDIR,
        Refusal::IsDirectory => Errno::EISDIR,
        Refusal::NotEmpty => Errno::ENOTEMPTY,
        Refusal::Invalid => Errno::EINVAL,
        Refusal::NameTooLong => Errno::ENAMETOOLONG,
        Refusal::TooManyLinks => Errno::EMLINK,
        Refusal::NotPermitted => Errno::EPERM,
        Refusal::AccessDenied => Errno::EACCES,
        // ESTALE makes the kernel retry the path lookup.
        Refusal::Stale => Errno::ESTALE,
        Refusal::NoSpace => Errno::ENOSPC,
        Refusal::NoAttribute => Errno::NO_XATTR,
        Refusal::TooBig => Errno::E2BIG,
        Refusal::Unsupported => Errno::EOPNOTSUPP,
        Refusal::Locked => Errno::EAGAIN,
        Refusal::TooManyLocks => Errno::ENOLCK,
        Refusal::Deadlock => Errno::EDEADLK,
        Refusal::ReadOnly => Errno::EROFS,
        Refusal::QuotaExceeded | Refusal::OwnerQuotaExceeded => Errno::EDQUOT,
        Refusal::LocksLost => Errno::EIO,
        Refusal::CrossesVolumes => Errno::EXDEV,
        Refusal::VolumeRoot => Errno::EBUSY,
        // Internal to the protocol. Applications see these only if the client and the service are out of
        // sync.
        Refusal::NotPending | Refusal::TooManyPending | Refusal::ServerRetired | Refusal::Conflict => {
            Errno::EIO
        }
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
            assert_eq!(errno(&error), Errno::from_i32(number), "{error}");
        }
    }
}
