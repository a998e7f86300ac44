//! TODO

use super::Component;

pub(super) const ALL: &[Component] = &[];
