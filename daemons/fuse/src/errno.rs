//! The errno of a reply. `mooseng_fs` has the table.

use fuser::Errno;
use mooseng_client::mount::FsError;

pub(super) fn errno(error: &FsError) -> Errno {
    Errno::from_i32(mooseng_fs::errno::errno(error).raw_os_error())
}
