//! Frees the memory of departed slots on a thread for computations.

use crate::FileStateMachine;
use mooseng_core::env::sleep;
use std::time::Duration;

const POLL_PAUSE: Duration = Duration::from_secs(1);
/// Longer than a snapshot or a backup keeps its copy of the state.
const POLLS_MAX: u32 = 600;

impl FileStateMachine {
    pub(crate) fn free_discarded(&mut self) {
        let Some(discarded) = self.group.state.take_discarded() else { return };
        let env = self.group.env.clone();
        self.group.env.spawn("slots freed", async move {
            // The first pause leaves the processor to the rest of the move.
            for _ in 0..POLLS_MAX {
                sleep(&env, POLL_PAUSE).await;
                if !discarded.is_shared() {
                    break;
                }
            }
            env.compute(discarded.bytes(), move || drop(discarded)).await;
        });
    }
}
