//! Both ends of `mooseng file cache`. It reads extended attributes, so the kernel names the file and the user.
//!
//! ```text
//! system.mooseng.cache.stats           bytes, max bytes, hit bytes, miss bytes, errors
//! system.mooseng.cache.ACTION.OFFSET   bytes, cached bytes, the next offset or 0
//! ```
//!
//! Each number has 8 bytes, little-endian. A mount without a disk cache replies EOPNOTSUPP.

use super::adapter::{Adapter, MountRef, reply_xattr};
use bytes::Bytes;
use fuser::{Errno, INodeNo, ReplyXattr, Request};
use mooseng_client::disk_cache::DiskCacheStats;
use mooseng_client::file::{CacheAction, CacheStep};
use mooseng_client::mount::FsError;
use mooseng_core::namespace::Caller;
use std::io;
use std::path::Path;

pub(super) const CACHE_XATTR_PREFIX: &str = "system.mooseng.cache.";
const STATS: &str = "stats";

/// The counters of the mount that has `path`, which must not be a symbolic link.
pub fn cache_stats(path: &Path) -> io::Result<DiskCacheStats> {
    let [bytes, bytes_max, hit_bytes, miss_bytes, errors] = ask::<5>(path, STATS)?;
    Ok(DiskCacheStats { bytes, bytes_max, hit_bytes, miss_bytes, errors })
}

/// Asks the mount of a regular file for one step.
pub fn cache_step(path: &Path, action: CacheAction, offset: u64) -> io::Result<CacheStep> {
    let [bytes, cached_bytes, next] = ask::<3>(path, &format!("{}.{offset}", name_of(action)))?;
    Ok(CacheStep { bytes, cached_bytes, next: (next > offset).then_some(next) })
}

fn ask<const N: usize>(path: &Path, command: &str) -> io::Result<[u64; N]> {
    let mut words = [[0_u8; 8]; N];
    rustix::fs::lgetxattr(path, format!("{CACHE_XATTR_PREFIX}{command}"), words.as_flattened_mut())?;
    Ok(words.map(u64::from_le_bytes))
}

fn encode(words: &[u64]) -> Bytes {
    words.iter().flat_map(|word| word.to_le_bytes()).collect()
}

fn name_of(action: CacheAction) -> &'static str {
    match action {
        CacheAction::Warm => "warm",
        CacheAction::Status => "status",
        CacheAction::Drop => "drop",
    }
}

#[derive(Clone, Copy)]
struct StepRequest {
    action: CacheAction,
    offset: u64,
}

fn parse(command: &str) -> Option<StepRequest> {
    let (name, offset) = command.split_once('.')?;
    let actions = [CacheAction::Warm, CacheAction::Status, CacheAction::Drop];
    let action = actions.into_iter().find(|action| name_of(*action) == name)?;
    Some(StepRequest { action, offset: offset.parse().ok()? })
}

impl Adapter {
    pub(super) fn control_cache(
        &self,
        request: &Request,
        number: INodeNo,
        command: &str,
        size: u32,
        reply: ReplyXattr,
    ) {
        if command == STATS {
            let value = self.mount.stats().disk_cache.map(|stats| {
                encode(&[stats.bytes, stats.bytes_max, stats.hit_bytes, stats.miss_bytes, stats.errors])
            });
            return reply_xattr(reply, size, value.ok_or(Errno::EOPNOTSUPP));
        }
        let work = move |mount: MountRef, caller: Caller, wanted: StepRequest| async move {
            let inode = mount.inode(number)?;
            let step = mount.cache_step(&caller, inode, wanted.action, wanted.offset).await;
            step.map(|step| encode(&[step.bytes, step.cached_bytes, step.next.unwrap_or(0)]))
        };
        let wanted = parse(command).ok_or(FsError::Unsupported);
        // The kernel checks no permission for `system.` attributes.
        self.serve_with(request, wanted, work, move |result| reply_xattr(reply, size, result));
    }
}
