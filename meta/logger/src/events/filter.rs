//! Which events a consumer wants. Pure.

use crate::feed::event::{Event, EventOp, is_at_or_below};

/// Passes gaps, and never the lines that only the audit log has.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Filter {
    /// Absolute. Empty means `/`.
    pub path: Vec<u8>,
    /// Empty means all.
    pub operations: Vec<EventOp>,
}

impl Filter {
    /// The error completes a sentence about the list.
    pub fn parse_operations<'a>(names: impl IntoIterator<Item = &'a str>) -> Result<Vec<EventOp>, String> {
        let parse = |name: &str| {
            let operation = EventOp::from_name(name).filter(|operation| operation.is_in_feed());
            operation.ok_or_else(|| format!("has the unknown operation {name:?}"))
        };
        let mut operations = names.into_iter().map(parse).collect::<Result<Vec<_>, _>>()?;
        operations.sort_unstable();
        operations.dedup();
        Ok(operations)
    }

    pub fn passes(&self, event: &Event) -> bool {
        let is_wanted =
            event.op == EventOp::Gap || self.operations.is_empty() || self.operations.contains(&event.op);
        // The rename of a directory above the path moves the whole tree away, or brings another.
        let moves_tree = || {
            event.op == EventOp::Rename
                && event.path.iter().chain(&event.from).any(|moved| is_at_or_below(&self.path, moved))
        };
        event.op.is_in_feed() && is_wanted && (event.is_below(&self.path) || moves_tree())
    }
}
