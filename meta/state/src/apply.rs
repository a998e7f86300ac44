//! Applies log commands to a shard's state. [`apply`] is the only function that changes a shard.
//!
//! It is deterministic and total: refusals are values, ids come from the state, and time comes from the
//! command. A refused operation changes only the reply cache. It never logs or blocks, and is unaware of
//! replication.

mod maintenance;

#[cfg(test)]
mod tests;

use crate::chunk_servers::set_mode;
use crate::namespace::{attr, create, flags, plan, set_xattr, unlink};
use crate::quota::set_quota;
use crate::sessions::SessionRequest;
use crate::transaction::footprint::Paths;
use crate::{Result, data, delegations, groups, hierarchy, locks, trash, volumes};

use crate::command::{Applied, Command, CommandKind, Effect, Plan, Reply};
use crate::{AllocatedReplica, Inode, State, sessions};
use mooseng_core::id::{GroupId, InodeId, ServerId, SessionId};
use mooseng_core::namespace::{Answer, Caller, Op, Outcome, Refusal};
use mooseng_core::time::WallTime;

/// Time, region, session and credentials of the operation being applied.
#[derive(Clone, Copy)]
pub struct ApplyContext<'a> {
    pub(crate) time: WallTime,
    pub(crate) region: u8,
    pub(crate) session: SessionId,
    pub(crate) caller: &'a Caller,
    /// The id that the leader has chosen for a new directory, or that a delegation has reserved for a new file.
    pub(crate) new_inode: Option<InodeId>,
    /// The only parent links that a rename may rely on.
    pub(crate) paths: Option<&'a Paths>,
    pub(crate) data: DataMode,
}

/// How an operation treats extents and slices.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DataMode {
    Direct,
    /// It leaves them to the file's volume, and changes only the inode.
    Deferred,
    /// Like `Deferred`, for a commit whose slices are in another region.
    Forwarded,
}

impl<'a> ApplyContext<'a> {
    pub(crate) fn new(time: WallTime, region: u8, session: SessionId, caller: &'a Caller) -> Self {
        Self { time, region, session, caller, new_inode: None, paths: None, data: DataMode::Direct }
    }

    /// Is `above`, a child of one parent of a rename, the other parent `below` or one of its ancestors?
    pub(crate) fn is_ancestor(&self, above: InodeId, below: InodeId) -> Result<bool> {
        self.paths.ok_or(Refusal::Stale)?.is_ancestor(above, below)
    }
}

/// Like [`apply_in_term`], for a command that decides no transaction across groups.
pub fn apply(state: &mut State, index: u64, command: &Command) -> Applied {
    apply_in_term(state, (index, 0), command)
}

/// Applies the command of the log entry with this index and Raft term. The index must exceed the last applied one.
pub fn apply_in_term(state: &mut State, (index, term): (u64, u64), command: &Command) -> Applied {
    assert!(index > state.scalars.applied, "index {index} after {}", state.scalars.applied);
    state.scalars.applied = index;
    state.scalars.stamp = state.scalars.stamp.max(command.stamp);
    state.scalars.clock.observe(command.time, command.elapsed);
    state.data.deletable = command.deleted_max;
    state.current.time = command.time;
    state.current.changes = None;
    state.current.batch = None;
    state.begin_saving();
    let mut effects = Vec::new();
    let reply = dispatch(state, term, command, &mut effects).unwrap_or_else(Reply::Refused);
    state.quotas.update_grace_periods(hierarchy!(state), command.time);
    state.quotas.propagate(hierarchy!(state));
    state.end_saving();
    Applied { reply, effects }
}

/// A rule without a reply of its own ends in `Done`.
fn dispatch(state: &mut State, term: u64, command: &Command, effects: &mut Vec<Effect>) -> Result<Reply> {
    let time = command.time;
    match &command.kind {
        kind if kind.level() > state.level() => return Err(Refusal::Unsupported),
        CommandKind::Noop => {}
        CommandKind::Undo(command) => crate::undo::apply(state, command),
        CommandKind::Keys(step) => return Ok(state.apply_keys(time, step)),
        CommandKind::Volume(step) => return Ok(volumes::apply(state, time, step)),
        CommandKind::Federation(step) => {
            return Ok(state.volumes.apply_federation(&state.layout, time, step));
        }
        CommandKind::Export(command) => return Ok(crate::exports::apply(state, command)),
        CommandKind::Backup(step) => state.apply_backup(time, step)?,
        CommandKind::RaiseLevel { level } => state.config.level = state.level().max(*level),
        CommandKind::Groups(kind) => return groups::apply(state, time, kind, effects),
        CommandKind::OpenSession { .. }
        | CommandKind::CloseSession { .. }
        | CommandKind::ExpireSessions { .. }
            if state.layout.group() != GroupId::ROOT =>
        {
            return Ok(Reply::WrongGroup { slot: InodeId::ROOT.slot() });
        }
        CommandKind::OpenSession { nonce, caches } => {
            return Ok(sessions::open(state, *nonce, *caches, effects));
        }
        CommandKind::CloseSession { session } => effects.extend(sessions::end(state, *session)),
        CommandKind::ExpireSessions { sessions } => {
            effects.extend(sessions.iter().filter_map(|session| sessions::end(state, *session)));
        }
        CommandKind::SetCaching { sessions, caches } => {
            for session in sessions {
                effects.extend(sessions::set_caching(state, *session, *caches));
            }
        }
        CommandKind::Revoke { sessions } => delegations::revoke(state, sessions),
        CommandKind::Mutate { session, sequence, low_water, slot: _, op, caller, plan } => {
            if request_has_to_wait(state, command.deleted_max, (*session, *sequence), op) {
                return Ok(Reply::HasToWait);
            }
            let request = SessionRequest { session: *session, sequence: *sequence, low_water: *low_water };
            let ctx = ApplyContext::new(time, command.region, *session, caller);
            let no_plan = Plan::default();
            return Ok(groups::mutate(state, term, &request, &ctx, op, plan.as_deref().unwrap_or(&no_plan)));
        }
        CommandKind::Hosts(hosts) => return Ok(Reply::Hosts(crate::hosts::execute(state, time, hosts))),
        CommandKind::AllotReplica { server, nonce } => return Ok(allot_replica(state, *server, *nonce)),
        CommandKind::Collect { orphans } => unlink::collect(state, orphans),
        CommandKind::PurgeTrash { items, reason } => trash::purge(state, time, items, *reason),
        CommandKind::DeleteCut { first } => maintenance::delete_cut(&mut state.data, &state.backups, *first),
        CommandKind::RegisterServer { server, process, kind, address, rack } => {
            maintenance::register(state, *server, *process, *kind, address, rack)?;
        }
        CommandKind::ServerMode { server, change } => set_mode::change(state, *server, *change)?,
        CommandKind::SetSetting { setting, value, marks_hosts } => {
            if *marks_hosts {
                state.hosts.mark_all();
            }
            state.apply_setting(*setting, *value)?;
        }
        CommandKind::Chain(report) => state.audit.apply_chain(&state.hosts, time, report)?,
        CommandKind::Classes(step) => state.apply_classes(step)?,
        CommandKind::Rebalance(change) => state.disks.apply_rebalance(&state.scalars, *change)?,
        CommandKind::ForgetSlices { slices } => maintenance::forget(state, slices),
        CommandKind::AbandonSlices { slices } => maintenance::abandon(&mut state.data, slices),
        CommandKind::MovePart { slice, index, source, target } => {
            maintenance::move_part(state, *slice, *index, *source, *target)?;
        }
    }
    Ok(Reply::Done)
}

/// Must this request wait until cuts are deleted or old data saved? A retry of an executed request never waits.
pub fn request_has_to_wait(
    state: &State,
    cuts_max: u32,
    (session, sequence): (SessionId, u64),
    op: &Op,
) -> bool {
    data::has_to_wait(state, op, cuts_max) && sessions::answered(state, session, sequence).is_none()
}

pub fn execute(state: &mut State, ctx: &ApplyContext<'_>, op: &Op) -> Outcome {
    check_target(state, op)?;
    run_rule(state, ctx, op).inspect(|_| state.report_op(ctx, op))
}

/// Refuses a change of an inode that the trash or a flag protects. It comes before every rule.
pub(crate) fn check_target(state: &State, op: &Op) -> Result<()> {
    trash::refuse_hidden(state, op)?;
    flags::check_data_change(state, op)
}

fn run_rule(state: &mut State, ctx: &ApplyContext<'_>, op: &Op) -> Outcome {
    match op {
        Op::Mkdir { .. }
        | Op::Create { .. }
        | Op::Symlink { .. }
        | Op::Mknod { .. }
        | Op::Link { .. }
        | Op::Unlink { .. }
        | Op::Rmdir { .. }
        | Op::Rename { .. } => plan::execute(state, ctx, op),
        Op::CreateUnnamed { parent, mode, umasked, uid, gid } => {
            create::unnamed(state, ctx, *parent, Inode::file(*mode, *uid, *gid, ctx.time), *umasked)
        }
        Op::SetAttr { inode, change } => attr::set(state, ctx, *inode, change),
        Op::GrantSlices { inode, count } => data::grant(state, ctx, *inode, *count),
        Op::AbandonSlices { slices } => data::abandon(state, ctx, slices),
        Op::Commit { inode, slices, extents, mtime, terms } => {
            data::commit(state, ctx, *inode, (slices, extents), (*mtime, terms))
        }
        Op::Compact { inode, replaced, slices, extents } => {
            data::compact(state, ctx, *inode, replaced, (slices, extents))
        }
        Op::StoreInline { slice, places } => data::store_inline(state, ctx, slice, places),
        Op::Rewrite { old, slice } => data::rewrite::rewrite(state, ctx, *old, slice),
        Op::Punch { inode, offset, length } => data::punch(state, ctx, *inode, *offset, *length),
        Op::Lengthen { inode, size } => data::lengthen(state, ctx, *inode, *size),
        Op::CopyRange { .. } => data::copy_range(state, ctx, op, None),
        Op::SetClass { inode, class } => data::set_class(state, ctx, *inode, *class),
        Op::SetXattr { inode, name, value, mode } => set_xattr::set(state, ctx, *inode, name, (value, *mode)),
        Op::RemoveXattr { inode, name } => set_xattr::remove(state, ctx, *inode, name),
        Op::Lock { inode, lock } => locks::lock(state, ctx, *inode, lock),
        Op::Unlock { inode, owner, range } => locks::unlock(state, ctx, *inode, *owner, *range),
        Op::SetAccessTimes { times } => attr::set_access_times(state, times),
        Op::SetFlags { inode, flags } => flags::set(state, ctx, *inode, *flags),
        Op::SetQuota { directory, limits } => set_quota::set(state, ctx, *directory, *limits),
        Op::SetRetention { directory, retention } => trash::set_retention(state, ctx, *directory, *retention),
        Op::PurgeTrash { directory, after, last, inodes } => {
            trash::purge_in(state, ctx, *directory, *after..*last, inodes)
        }
        // Only a request of a session can be a batch.
        Op::Batch(_) => Err(Refusal::Invalid),
    }
}

/// Changes an inode and returns its new attributes.
pub(crate) fn update(state: &mut State, inode: InodeId, change: impl FnOnce(&mut Inode)) -> Outcome {
    state.change_inode(inode, change).map(|record| Answer::Attr(record.attr(inode))).ok_or(Refusal::Stale)
}

/// Allocates a replica id. A retry with the server's last nonce gets the same id.
fn allot_replica(state: &mut State, server: ServerId, nonce: [u8; 16]) -> Reply {
    if let Some((last, replica)) = state.layout.allocated_replica(server)
        && last == nonce
    {
        return Reply::Replica { replica };
    }
    let replica = state.allocate_replica();
    state.layout.record_replica(server, AllocatedReplica { nonce, replica });
    Reply::Replica { replica }
}
