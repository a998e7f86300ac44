//! Plans the operations that change names. Their rules only read the state, and return what [`State::commit`] must do.

use super::create::create;
use super::{link, rename, unlink};
use crate::apply::ApplyContext;
use crate::{EntryKey, Inode, Keyed, Result, State};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{
    Acl, Answer, ExpectedEntry, FileKind, Name, Op, Outcome, Refusal, Shape, Target,
};
use mooseng_core::plant;

pub(crate) type Planned<'a> = Result<(Answer, TreeChange<'a>)>;

/// What a rule decides. Link counts, times, parents, orphans and totals follow from it.
#[derive(Default)]
pub(crate) struct TreeChange<'a> {
    /// A rename's source comes first.
    pub(crate) entries: Vec<EntryChange<'a>>,
    pub(crate) created: Option<NewInode<'a>>,
}

/// A name with its inode before and after. A replaced entry keeps its key, so a concurrent listing sees it once.
pub(crate) struct EntryChange<'a> {
    pub(crate) key: EntryKey,
    pub(crate) name: &'a Name,
    pub(crate) old: Option<InodeId>,
    pub(crate) new: Option<(InodeId, FileKind)>,
}

pub(crate) struct NewInode<'a> {
    pub(crate) id: InodeId,
    pub(crate) inode: Inode,
    pub(crate) acls: Vec<Keyed<Acl>>,
    pub(crate) target: Option<&'a Target>,
    /// A delegation has reserved the id.
    pub(crate) is_reserved: bool,
}

impl<'a> From<EntryChange<'a>> for TreeChange<'a> {
    fn from(entry: EntryChange<'a>) -> Self {
        Self { entries: vec![entry], created: None }
    }
}

/// Executes an operation whose names and inodes are all in this group.
pub(crate) fn execute(state: &mut State, ctx: &ApplyContext<'_>, op: &Op) -> Outcome {
    let planned = plan(state, ctx, op);
    if let Err(Refusal::NoSpace) = planned {
        plant!("enospc-leaves-half-an-inode", (), crate::planted::add_dangling_entry(state, ctx.region, op));
    }
    let (answer, change) = planned?;
    state.commit(change, &[], ctx)?;
    Ok(answer)
}

pub(crate) fn plan<'a>(state: &State, ctx: &ApplyContext<'_>, op: &'a Op) -> Planned<'a> {
    // The rule comes first, so a caller without permission learns nothing from a condition.
    let planned = run_rule(state, ctx, op)?;
    check_expected(state, op)?;
    Ok(planned)
}

/// Refuses a tenant's move or link that gives a file less protection than its new directory demands, or another key.
pub(super) fn check_class(
    state: &State,
    ctx: &ApplyContext<'_>,
    inode: &Inode,
    directory: &Inode,
) -> Result<()> {
    let is_met = !matches!(inode.kind, FileKind::Regular | FileKind::Directory)
        || inode.class().meets(directory.class());
    let is_operator = || ctx.caller.is_root_itself() && state.export_of(ctx.session).is_none();
    let is_allowed = plant!("move-ignores-class", is_met, true) || is_operator();
    if is_allowed { Ok(()) } else { Err(Refusal::CrossesClasses) }
}

fn check_expected(state: &State, op: &Op) -> Result<()> {
    let Shape { expected: Some(expected), names: [source, target], .. } = op.shape() else { return Ok(()) };
    let found = match target.or(source).and_then(|(parent, name)| state.find(parent, name).ok()) {
        Some((_, inode)) => ExpectedEntry::from(&state.namespace.linked_inode(inode)?.attr(inode)),
        None => ExpectedEntry::Free,
    };
    if plant!("condition-is-ignored", found == expected, true) { Ok(()) } else { Err(Refusal::Conflict) }
}

fn run_rule<'a>(state: &State, ctx: &ApplyContext<'_>, op: &'a Op) -> Planned<'a> {
    match op {
        Op::Mkdir { parent, name, mode, umasked, uid, gid } => {
            let directory = Inode::directory(*parent, *mode, *uid, *gid, ctx.time);
            create(state, ctx, *parent, name, directory, *umasked)
        }
        Op::Create { parent, name, mode, umasked, uid, gid } => {
            let mode = plant!(
                "apply-reads-ambient-counter",
                *mode,
                *mode ^ (mooseng_core::plant::reached() % 2) as u16
            );
            create(state, ctx, *parent, name, Inode::file(mode, *uid, *gid, ctx.time), *umasked)
        }
        Op::Symlink { parent, name, target, uid, gid } => {
            let (answer, change) =
                create(state, ctx, *parent, name, Inode::symlink(target, *uid, *gid, ctx.time), 0)?;
            let created = change.created.map(|created| NewInode { target: Some(target), ..created });
            Ok((answer, TreeChange { created, ..change }))
        }
        Op::Mknod { parent, name, kind, mode, umasked, rdev, uid, gid } => {
            let node = Inode::node(*kind, *rdev, Inode::file(*mode, *uid, *gid, ctx.time));
            create(state, ctx, *parent, name, node.ok_or(Refusal::Invalid)?, *umasked)
        }
        Op::Unlink { parent, name, .. } => unlink::file(state, ctx, *parent, name),
        Op::Rmdir { parent, name } => unlink::directory(state, ctx, *parent, name),
        Op::Rename { source_parent, source_name, target_parent, target_name, mode, .. } => {
            let source = (*source_parent, source_name);
            let target = (*target_parent, target_name);
            rename::rename(state, ctx, source, target, *mode)
        }
        Op::Link { inode, parent, name } => link::link(state, ctx, *inode, *parent, name),
        _ => Err(Refusal::Invalid),
    }
}
