//! The `generation` file of a chunk server: the newest generation of the metadata group that it has followed.
//!
//! The file is an envelope (see `envelope`) with the magic `MOOSEGEN` and a body of one u64. It exists only after the
//! cluster was restored or recovered.

use crate::SmallFile;
use crate::error::Result;
use mooseng_core::env::Env;

/// Reads the generation. Without a file, it is 0.
pub async fn read(env: &Env) -> Result<u64> {
    Ok(SmallFile::GENERATION.read(env, |body| body.try_into().ok()).await?.map_or(0, u64::from_le_bytes))
}

/// Replaces the generation atomically.
pub async fn write(env: &Env, generation: u64) -> Result<()> {
    SmallFile::GENERATION.write(env, &generation.to_le_bytes()).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Faults, TestMachine};
    use mooseng_core::env::Machine;

    #[test]
    fn a_crash_leaves_the_old_or_the_new_generation() {
        let seen = (0..12).map(|crash_at| {
            let machine = TestMachine::new(crash_at);
            assert_eq!(machine.finish(read(&machine.env())), Ok(0));
            assert_eq!(machine.finish(write(&machine.env(), 5)), Ok(()));
            let _ = machine
                .run(Faults { crash_at: Some(crash_at), ..Faults::default() }, write(&machine.env(), 9));
            machine.lose_power();
            machine.finish(read(&machine.env())).unwrap()
        });
        assert_eq!(seen.collect::<std::collections::BTreeSet<u64>>(), [5, 9].into());
    }
}
