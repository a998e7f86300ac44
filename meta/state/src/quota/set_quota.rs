//! Sets the quota of a directory.

use crate::State;
use crate::apply::ApplyContext;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Outcome, QuotaLimits, Refusal};

/// Only root may. The limits may be below the current use. The directory's attributes do not change.
pub(crate) fn set(
    state: &mut State,
    ctx: &ApplyContext<'_>,
    directory: InodeId,
    limits: QuotaLimits,
) -> Outcome {
    state.namespace.directory(directory)?;

    if !ctx.caller.is_root() {
        return Err(Refusal::NotPermitted);
    }
    if !limits.is_valid() {
        return Err(Refusal::Invalid);
    }
    state.quotas.set(&state.layout, &state.scalars, directory, limits);
    Ok(Answer::Done)
}
